//! Runs a cluster as processes, kills replicas under load, and reads every write back.

use std::error::Error;
use std::time::Duration;

use aqueduct_chain::{ChainClient, ChainError, ReadFrom, Store};
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::cli::{Chain, ControlPlane, DemoArguments, Target};
use crate::cluster::demo::{Demo, address};
use crate::cluster::output::{Done, Output};

const WRITERS: usize = 8;
const CONTROL_NODES: u16 = 3;
const REPLICAS: u16 = 3;
/// Each step may take this long, plus two lease periods.
const TIMEOUT: Duration = Duration::from_secs(30);

struct Cluster {
    arguments: DemoArguments,
    timeout: Duration,
}

pub(crate) async fn run(arguments: DemoArguments, out: Output) -> Done {
    let timeout = TIMEOUT + Duration::from_secs(arguments.lease_ms / 500);
    let ports = (arguments.port, CONTROL_NODES + REPLICAS);
    let cluster = Cluster { arguments, timeout };
    Demo::run(ports, timeout, async |demo| {
        cluster.demonstrate(demo, out).await
    })
    .await
}

impl Cluster {
    async fn demonstrate(&self, demo: &mut Demo, out: Output) -> Done {
        out.progress("starting three control nodes and three replicas");
        let client = self.start(demo).await?;
        for writer in std::iter::repeat_n(client.clone(), WRITERS) {
            demo.add_writer(move |key, value| {
                let client = writer.clone();
                async move { client.put(key, value).await }
            });
        }
        let is_whole = async |_: &Demo| client.chain().members.len() == usize::from(REPLICAS);
        let mut outages = Vec::new();
        for round in 1..=self.arguments.rounds {
            demo.until(is_whole).await?;
            demo.await_writes(100).await?;
            let chain = client.chain();
            let victim = &chain.members[(round - 1) % chain.members.len()];
            let (id, role) = (u16::try_from(victim.id)?, chain.role(victim.lease));
            let begin = Instant::now();
            demo.kill(self.replica_port(id))?;
            // Time a new write. The writers' requests may have passed the victim before it was
            // killed.
            client.put("demo/round", round.to_string()).await?;
            let outage = begin.elapsed();
            out.print(
                format!("round {round}: {role} {id} killed, writes resumed after {} ms", outage.as_millis()),
                json!({ "round": round, "role": role.to_string(), "id": id, "seconds": outage.as_secs_f64() }),
            )?;
            outages.push(outage);
            demo.until(async |_| !client.chain().role(victim.lease).is_member())
                .await?;
            self.start_replica(demo, id)?;
        }
        demo.until(is_whole).await?;
        verify(&client, demo.stop_writers().await).await?;
        demo.report("write outage", outages, out)
    }

    async fn start(&self, demo: &mut Demo) -> Result<ChainClient<Store>, Box<dyn Error>> {
        let control = self.control();
        for id in 1..=CONTROL_NODES {
            let arguments = [
                "chain",
                "control",
                "--id",
                &id.to_string(),
                "--control",
                &control.join(","),
            ];
            demo.spawn(self.arguments.port + (id - 1), &arguments)?;
        }
        (1..=REPLICAS).try_for_each(|id| self.start_replica(demo, id))?;
        let target = Target {
            chain: Chain {
                plane: ControlPlane { control },
                name: "demo".into(),
            },
            timeout: self.timeout.as_secs(),
            keys: Default::default(),
        };
        let exists =
            async |_: &Demo| !matches!(target.connect().await, Err(ChainError::UnknownChain(_)));
        demo.until(exists).await?;
        Ok(target.connect().await?)
    }

    fn control(&self) -> Vec<String> {
        (0..CONTROL_NODES)
            .map(|at| address(self.arguments.port + at))
            .collect()
    }

    fn replica_port(&self, id: u16) -> u16 {
        self.arguments.port + (CONTROL_NODES + id - 1)
    }

    fn start_replica(&self, demo: &mut Demo, id: u16) -> Done {
        let (port, lease) = (self.replica_port(id), self.arguments.lease_ms.to_string());
        let (id, listen, control) = (id.to_string(), address(port), self.control().join(","));
        let identity = ["node", "--chain", "demo", "--id", &id, "--listen", &listen];
        let settings = ["--lease-ms", &lease, "--control", &control];
        demo.spawn(port, &[&["chain"][..], &identity, &settings].concat())
    }
}

/// Reads every acknowledged write from every member.
async fn verify(client: &ChainClient<Store>, written: Vec<Vec<(String, String)>>) -> Done {
    let mut readers = JoinSet::new();
    for member in client.chain().members {
        for records in written.clone() {
            let client = client.clone();
            readers.spawn(async move {
                for (key, value) in records {
                    let found = client.get(key.clone(), ReadFrom::Replica(member.id)).await;
                    if found
                        .map_err(|it| it.to_string())?
                        .is_none_or(|it| it.value != value)
                    {
                        return Err(format!("{key} is lost or altered on replica {}", member.id));
                    }
                }
                Ok(())
            });
        }
    }
    Ok(Result::<(), String>::from_iter(readers.join_all().await)?)
}
