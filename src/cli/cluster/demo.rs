//! What the failover demonstrations share: their child processes, their writers and their report.

use std::collections::BTreeMap;
use std::error::Error;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde_json::json;
use tempfile::TempDir;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::output::{Done, Output};
use crate::signals;

/// Nodes on loopback, and tasks that write to them. Dropping it kills the nodes, and removes their data.
pub(crate) struct Demo {
    /// Keyed by port.
    processes: BTreeMap<u16, Child>,
    writers: JoinSet<String>,
    /// The number of acknowledged writes of each writer.
    counts: Vec<Arc<AtomicU64>>,
    /// How long each step may take.
    timeout: Duration,
    directory: TempDir,
}

impl Demo {
    /// Checks that `count` ports from `first` are free, and runs `steps` until they end or are
    /// interrupted.
    pub(crate) async fn run(
        (first, count): (u16, u16),
        timeout: Duration,
        steps: impl AsyncFnOnce(&mut Demo) -> Done,
    ) -> Done {
        let last = first.checked_add(count - 1);
        for port in
            first..=last.ok_or_else(|| format!("{count} ports must fit; choose a lower --port"))?
        {
            std::net::UdpSocket::bind(address(port)).map_err(|error| {
                format!("cannot use port {port}: {error}; choose another --port")
            })?;
        }
        let mut signals = signals::drain()?;
        let mut demo = Demo {
            processes: BTreeMap::new(),
            writers: JoinSet::new(),
            counts: Vec::new(),
            timeout,
            directory: tempfile::tempdir()?,
        };
        tokio::select! {
            biased;
            () = signals.wait() => {
                aqueduct::set_exit_drain(signals::EXIT_DRAIN);
                Err("interrupted".into())
            }
            result = steps(&mut demo) => result,
        }
    }

    /// Starts this program again as the node at `port`, with that node's directory.
    pub(crate) fn spawn(&mut self, port: u16, arguments: &[&str]) -> Done {
        let child = Command::new(std::env::current_exe()?)
            .args(arguments)
            .args(["--insecure", "--data"])
            .arg(self.directory.path().join(port.to_string()))
            .stdout(Stdio::null())
            .spawn()?;
        self.processes.insert(port, child);
        Ok(())
    }

    /// Kills a node, as `kill -9` does, and waits for it to exit.
    pub(crate) fn kill(&mut self, port: u16) -> Done {
        let mut child = self
            .processes
            .remove(&port)
            .ok_or("the node is not running")?;
        child.kill()?;
        child.wait()?;
        Ok(())
    }

    /// Starts a task that passes one new key and value after another to `put`.
    pub(crate) fn add_writer<F, T, E>(&mut self, put: impl Fn(String, String) -> F + Send + 'static)
    where
        F: Future<Output = Result<T, E>> + Send,
        E: Error,
    {
        let (writer, count) = (self.counts.len(), Arc::<AtomicU64>::default());
        self.counts.push(count.clone());
        self.writers.spawn(async move {
            loop {
                let (key, value) = record(writer, count.load(Ordering::SeqCst));
                let putting = put(key, value);
                if let Err(error) = putting.await {
                    return error.to_string();
                }
                count.fetch_add(1, Ordering::SeqCst);
            }
        });
    }

    /// Waits until the writers have made this many further writes.
    pub(crate) async fn await_writes(&mut self, count: u64) -> Done {
        let wanted = self.acknowledged() + count;
        self.until(async |it| it.acknowledged() >= wanted).await
    }

    /// Waits for a condition. Fails at the timeout, or if a process or a writer has ended.
    pub(crate) async fn until(&mut self, mut condition: impl AsyncFnMut(&Demo) -> bool) -> Done {
        let start = Instant::now();
        while !condition(self).await {
            if start.elapsed() > self.timeout {
                return Err(format!(
                    "the cluster did not recover in {} s",
                    self.timeout.as_secs()
                )
                .into());
            }
            sleep(Duration::from_millis(5)).await;
            for (port, child) in &mut self.processes {
                if let Some(status) = child.try_wait()? {
                    return Err(format!("the node on port {port} has ended with {status}").into());
                }
            }
            if let Some(ended) = self.writers.try_join_next() {
                return Err(ended?.into());
            }
        }
        Ok(())
    }

    /// Stops the writers, and returns the keys and values that were acknowledged to each.
    pub(crate) async fn stop_writers(&mut self) -> Vec<Vec<(String, String)>> {
        self.writers.shutdown().await;
        let records = |(writer, count): (_, &Arc<AtomicU64>)| {
            Vec::from_iter((0..count.load(Ordering::SeqCst)).map(|it| record(writer, it)))
        };
        self.counts.iter().enumerate().map(records).collect()
    }

    /// Prints the result. Call it once every acknowledged write has been read back.
    pub(crate) fn report(&self, name: &str, mut outages: Vec<Duration>, out: Output) -> Done {
        outages.sort_unstable();
        if let (Some(median), Some(longest)) = (outages.get(outages.len() / 2), outages.last()) {
            out.print(
                format!("{name}: median {} ms, longest {} ms", median.as_millis(), longest.as_millis()),
                json!({ "median_seconds": median.as_secs_f64(), "longest_seconds": longest.as_secs_f64() }),
            )?;
        }
        let count = self.acknowledged();
        let text = format!("{count} writes were acknowledged; no acknowledged write lost");
        out.print(text, json!({ "acknowledged": count, "lost": 0 }))
    }

    fn acknowledged(&self) -> u64 {
        self.counts.iter().map(|it| it.load(Ordering::SeqCst)).sum()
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

pub(crate) fn address(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

fn record(writer: usize, number: u64) -> (String, String) {
    (
        format!("demo/{writer}/{number}"),
        format!("write {number} of writer {writer}"),
    )
}
