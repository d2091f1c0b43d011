//! Runs a cluster as processes, kills replicas under load, and reads every write back.

use std::collections::BTreeMap;
use std::error::Error;
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use aqueduct_chain::{ChainClient, ChainError, ReadFrom, Store};
use serde_json::json;
use tempfile::TempDir;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::cli::{Chain, ControlPlane, DemoArguments, Target};
use crate::cluster::output::{Done, Output};
use crate::cluster::signal::interrupted;

const WRITERS: usize = 8;
const REPLICAS: u16 = 3;
/// Each step may take this long, plus two lease periods.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The number of acknowledged writes of each writer.
type Counts = Arc<[AtomicU64; WRITERS]>;

struct Demo {
    arguments: DemoArguments,
    target: Target,
    /// The child processes, keyed by port.
    processes: BTreeMap<u16, Child>,
    writers: JoinSet<ChainError>,
    counts: Counts,
    directory: TempDir,
}

pub(crate) async fn run(arguments: DemoArguments, out: Output) -> Done {
    let control = (0..3).map(|at| address(arguments.port + at)).collect();
    let chain = Chain {
        plane: ControlPlane { control },
        name: "demo".into(),
    };
    let timeout = TIMEOUT.as_secs() + arguments.lease_ms / 500;
    let mut demo = Demo {
        arguments,
        target: Target {
            chain,
            timeout,
            keys: Default::default(),
        },
        processes: BTreeMap::new(),
        writers: JoinSet::new(),
        counts: Counts::default(),
        directory: tempfile::tempdir()?,
    };
    tokio::select! {
        biased;
        () = interrupted() => Err("interrupted".into()),
        result = demo.run(out) => result,
    }
}

impl Demo {
    async fn run(&mut self, out: Output) -> Done {
        out.progress("starting three control nodes and three replicas");
        let client = self.start().await?;
        for writer in 0..WRITERS {
            self.writers
                .spawn(write(client.clone(), writer, self.counts.clone()));
        }
        let mut outages = Vec::new();
        for round in 1..=self.arguments.rounds {
            self.until(|_| client.chain().members.len() == usize::from(REPLICAS))
                .await?;
            let before = self.acknowledged();
            self.until(|it| it.acknowledged() >= before + 100).await?;
            let chain = client.chain();
            let victim = &chain.members[(round - 1) % chain.members.len()];
            let (id, role) = (u16::try_from(victim.id)?, chain.role(victim.lease));
            let begin = Instant::now();
            self.kill(self.replica_port(id))?;
            // Time a new write. The writers' requests may have passed the victim before it was
            // killed.
            client.put("demo/round", round.to_string()).await?;
            let outage = begin.elapsed();
            out.print(
                format!("round {round}: {role} {id} killed, writes resumed after {} ms", outage.as_millis()),
                json!({ "round": round, "role": role.to_string(), "id": id, "seconds": outage.as_secs_f64() }),
            )?;
            outages.push(outage);
            self.until(|_| !client.chain().role(victim.lease).is_member())
                .await?;
            self.start_replica(id)?;
        }
        self.until(|_| client.chain().members.len() == usize::from(REPLICAS))
            .await?;
        self.writers.shutdown().await;
        outages.sort_unstable();
        if let (Some(median), Some(longest)) = (outages.get(outages.len() / 2), outages.last()) {
            out.print(
                format!("write outage: median {} ms, longest {} ms", median.as_millis(), longest.as_millis()),
                json!({ "median_seconds": median.as_secs_f64(), "longest_seconds": longest.as_secs_f64() }),
            )?;
        }
        self.verify(&client).await?;
        let count = self.acknowledged();
        let text = format!("{count} writes were acknowledged; no acknowledged write lost");
        out.print(text, json!({ "acknowledged": count, "lost": 0 }))
    }

    async fn start(&mut self) -> Result<ChainClient<Store>, Box<dyn Error>> {
        for port in self.arguments.port..=self.replica_port(REPLICAS) {
            std::net::UdpSocket::bind(address(port)).map_err(|error| {
                format!("cannot use port {port}: {error}; choose another --port")
            })?;
        }
        for id in 1..=3 {
            self.spawn(
                self.arguments.port + id - 1,
                &["control", "--id", &id.to_string()],
            )?;
        }
        (1..=REPLICAS).try_for_each(|id| self.start_replica(id))?;
        let start = Instant::now();
        loop {
            match self.target.connect().await {
                Err(ChainError::UnknownChain(_)) if start.elapsed() < TIMEOUT => {
                    self.pause().await?
                }
                connected => return Ok(connected?),
            }
        }
    }

    fn replica_port(&self, id: u16) -> u16 {
        self.arguments.port + 2 + id
    }

    fn start_replica(&mut self, id: u16) -> Done {
        let (port, lease) = (self.replica_port(id), self.arguments.lease_ms.to_string());
        let (id, listen) = (id.to_string(), address(port));
        self.spawn(
            port,
            &[
                "node",
                "--chain",
                "demo",
                "--id",
                &id,
                "--listen",
                &listen,
                "--lease-ms",
                &lease,
            ],
        )
    }

    fn spawn(&mut self, port: u16, arguments: &[&str]) -> Done {
        let child = crate::cluster::program::command(arguments)?
            .args(["--control", &self.target.chain.plane.control.join(",")])
            .arg("--data")
            .arg(self.directory.path().join(port.to_string()))
            .stdout(Stdio::null())
            .spawn()?;
        self.processes.insert(port, child);
        Ok(())
    }

    fn kill(&mut self, port: u16) -> Done {
        let mut child = self
            .processes
            .remove(&port)
            .ok_or("the replica is not running")?;
        child.kill()?;
        child.wait()?;
        Ok(())
    }

    fn acknowledged(&self) -> u64 {
        self.counts.iter().map(|it| it.load(Ordering::SeqCst)).sum()
    }

    async fn until(&mut self, condition: impl Fn(&Demo) -> bool) -> Done {
        let start = Instant::now();
        while !condition(self) {
            if start.elapsed().as_secs() > self.target.timeout {
                return Err(
                    format!("the chain did not recover in {} s", self.target.timeout).into(),
                );
            }
            self.pause().await?;
        }
        Ok(())
    }

    /// Sleeps briefly. Fails if a process or a writer has ended.
    async fn pause(&mut self) -> Done {
        sleep(Duration::from_millis(5)).await;
        for (port, child) in &mut self.processes {
            if let Some(status) = child.try_wait()? {
                return Err(format!("the node on port {port} has ended with {status}").into());
            }
        }
        match self.writers.try_join_next() {
            Some(ended) => Err(ended?.into()),
            None => Ok(()),
        }
    }

    /// Reads every acknowledged write from every member.
    async fn verify(&self, client: &ChainClient<Store>) -> Done {
        let mut readers = JoinSet::new();
        for member in client.chain().members {
            for (writer, count) in self.counts.iter().enumerate() {
                let (client, count) = (client.clone(), count.load(Ordering::SeqCst));
                readers.spawn(async move {
                    for (key, value) in (0..count).map(|number| record(writer, number)) {
                        let found = client.get(key.clone(), ReadFrom::Replica(member.id)).await;
                        if found
                            .map_err(|it| it.to_string())?
                            .is_none_or(|it| it.value != value)
                        {
                            return Err(format!(
                                "{key} is lost or altered on replica {}",
                                member.id
                            ));
                        }
                    }
                    Ok(())
                });
            }
        }
        Ok(readers
            .join_all()
            .await
            .into_iter()
            .collect::<Result<(), String>>()?)
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        for child in self.processes.values_mut() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

fn address(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

fn record(writer: usize, number: u64) -> (String, String) {
    (
        format!("demo/{writer}/{number}"),
        format!("write {number} of writer {writer}"),
    )
}

async fn write(client: ChainClient<Store>, writer: usize, counts: Counts) -> ChainError {
    loop {
        let (key, value) = record(writer, counts[writer].load(Ordering::SeqCst));
        if let Err(error) = client.put(key, value).await {
            return error;
        }
        counts[writer].fetch_add(1, Ordering::SeqCst);
    }
}
