//! [`Load`], which runs clients while a test injects faults, and then verifies what they saw.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aqueduct_kv::{Consistency, KvClient};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::nodes::Processes;
use crate::kv::cluster::work;
use crate::kv::history::Recorder;
use crate::kv::linearizability::is_linearizable;

/// Three clients: one writes new records in sequence, and two write, swap and read a few shared
/// keys.
pub(super) struct Load {
    /// The client that writes new records.
    pub(super) client: KvClient,
    others: [KvClient; 2],
    acknowledged: Acknowledged,
    recorder: Recorder,
    stop: Arc<AtomicBool>,
    tasks: JoinSet<()>,
}

impl Load {
    pub(super) async fn begin(processes: &Processes) -> Self {
        let client = processes.client().await;
        let (recorder, acknowledged) = (Recorder::default(), Acknowledged::default());
        let (stop, mut tasks) = (Arc::<AtomicBool>::default(), JoinSet::new());
        let others = [processes.client().await, processes.client().await];
        for (seed, other) in (0..).zip(others.clone()) {
            let working = work(other, recorder.clone(), stop.clone(), seed);
            tasks.spawn(async { _ = working.await });
        }
        tasks.spawn(write(client.clone(), acknowledged.clone(), stop.clone()));
        Load {
            client,
            others,
            acknowledged,
            recorder,
            stop,
            tasks,
        }
    }

    /// Refreshes each client's member list now, instead of waiting for the periodic refresh.
    pub(super) async fn sync_members(&self) {
        for client in self.others.iter().chain([&self.client]) {
            client.sync_members().await.unwrap();
        }
    }

    fn written(&self) -> usize {
        self.acknowledged.lock().unwrap().len()
    }

    /// Waits until the number of acknowledged writes has grown by `more`.
    pub(super) async fn wait_for_writes(&mut self, more: usize) {
        let wanted = self.written() + more;
        while self.written() < wanted {
            assert!(self.tasks.try_join_next().is_none(), "a client has failed");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Returns the longest gap between consecutive acknowledged writes. Ignores gaps that end
    /// before the instant `around`.
    pub(super) fn gap(&self, around: Instant) -> Duration {
        let times = self.acknowledged.lock().unwrap();
        let gaps = times.windows(2).filter(|pair| pair[1] > around);
        gaps.map(|pair| pair[1] - pair[0]).max().unwrap()
    }

    /// Stops the clients, and asserts that no acknowledged write is lost and that every history is
    /// linearizable.
    pub(super) async fn stop_and_verify(mut self) {
        self.stop.store(true, Ordering::Relaxed);
        std::mem::take(&mut self.tasks).join_all().await;
        verify(&self.client, self.written()).await;
        let histories = self.recorder.histories();
        for (key, history) in &histories {
            assert!(is_linearizable(history), "{key}: {history:#?}");
        }
        let (written, histories) = (self.written(), histories.len());
        println!("{written} writes acknowledged, none lost, {histories} histories linearizable");
    }
}

/// The time at which each write was acknowledged. A write's index determines its key.
type Acknowledged = Arc<Mutex<Vec<Instant>>>;

/// Writes one record after the other, as fast as they are acknowledged.
async fn write(client: KvClient, acknowledged: Acknowledged, stop: Arc<AtomicBool>) {
    while !stop.load(Ordering::Relaxed) {
        let number = acknowledged.lock().unwrap().len();
        client
            .put(format!("written/{number:08}"), number.to_string())
            .await
            .unwrap();
        acknowledged.lock().unwrap().push(Instant::now());
    }
}

/// Asserts that every acknowledged write is in the store.
async fn verify(client: &KvClient, written: usize) {
    let (mut found, mut after) = (0, None);
    loop {
        let range = client.range("written/", after, Consistency::Linearizable);
        let range = range.await.unwrap();
        for (key, record) in &range.records {
            assert_eq!(*key, format!("written/{found:08}"), "one is lost");
            assert_eq!(record.value, found.to_string());
            found += 1;
        }
        after = range.records.last().map(|(key, _)| key.clone());
        if !range.has_more {
            break;
        }
    }
    assert!(
        found >= written,
        "{written} were acknowledged, {found} are there"
    );
}
