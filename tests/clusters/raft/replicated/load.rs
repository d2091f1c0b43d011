//! Clients that read and swap a register, and the check of their history.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use aqueduct_clusters::history::Recorder;
use aqueduct_clusters::linearizability::is_linearizable;
use aqueduct_clusters::register::{Call, Reply};
use aqueduct_raft::RequestError;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::cluster::{Cluster, Node, Nodes, PAUSE};
use crate::chain::journal::Set;
use crate::kv::cluster::until;

pub(super) struct Load {
    shared: Arc<Shared>,
    clients: JoinSet<()>,
}

#[derive(Default)]
struct Shared {
    nodes: Nodes,
    recorder: Recorder,
    swaps: AtomicU64,
    is_paused: AtomicBool,
    is_forwarding: bool,
}

impl Load {
    pub(super) fn start(cluster: &Cluster) -> Self {
        Load::new(cluster, false)
    }

    /// Starts clients that each stay with one node, which forwards their writes.
    pub(super) fn forwarding(cluster: &Cluster) -> Self {
        Load::new(cluster, true)
    }

    fn new(cluster: &Cluster, is_forwarding: bool) -> Self {
        let shared = Arc::new(Shared {
            is_forwarding,
            nodes: cluster.nodes.clone(),
            ..Shared::default()
        });
        let clients = (1..=3).map(|client| shared.clone().work(client)).collect();
        Load { shared, clients }
    }

    pub(super) fn pause(&self, is_paused: bool) {
        self.shared.is_paused.store(is_paused, SeqCst);
    }

    /// Waits until further swaps have succeeded.
    pub(super) async fn progress(&self) {
        let swaps = || self.shared.swaps.load(SeqCst);
        let wanted = swaps() + 6;
        until(|| swaps() >= wanted).await;
    }

    /// Checks the history, and that all running nodes reach the leader's state.
    pub(super) async fn finish(mut self, cluster: &Cluster) {
        self.progress().await;
        self.clients.shutdown().await;
        let nodes = cluster.nodes.lock().unwrap().clone();
        for node in nodes.values() {
            while self.shared.call(&mut 1, Call::Get).await
                != node.read_local(&0).await.ok().map(Reply::Value)
            {
                sleep(PAUSE).await;
            }
        }
        let history = &self.shared.recorder.histories()[""];
        assert!(is_linearizable(history), "{history:#?}");
    }
}

impl Shared {
    async fn work(self: Arc<Self>, client: u64) {
        let mut at = client;
        for value in (client << 32..).map(Some) {
            sleep(PAUSE * 3).await;
            if self.is_forwarding {
                // Otherwise all clients could end up at one node, and wait there if it is isolated.
                at = client;
            }
            if !self.is_paused.load(SeqCst)
                && let Some(Reply::Value(expect)) = self.call(&mut at, Call::Get).await
                && self.call(&mut at, Call::Swap { expect, value }).await == Some(Reply::Done)
            {
                self.swaps.fetch_add(1, SeqCst);
            }
        }
    }

    /// Tries one node after another while the errors say that the call was not applied.
    async fn call(&self, at: &mut u64, call: Call) -> Option<Reply> {
        let open = self.recorder.call("", call.clone());
        let node_at = |id| self.nodes.lock().unwrap().get(&id).cloned();
        loop {
            if let Some(node) = node_at(*at) {
                match execute(&node, &call, self.is_forwarding).await {
                    Err(error) if !error.maybe_applied() => {}
                    // A node that has lost power meanwhile could not have responded.
                    Ok(reply) if node_at(*at).is_some_and(|it| Arc::ptr_eq(&it, &node)) => {
                        open.reply(reply.clone());
                        return Some(reply);
                    }
                    _ => return None,
                }
            }
            *at = *at % 3 + 1;
            sleep(PAUSE).await;
        }
    }
}

async fn execute(node: &Node, call: &Call, is_forwarding: bool) -> Result<Reply, RequestError> {
    let Call::Swap {
        expect,
        value: Some(id),
    } = *call
    else {
        return node.read(&0).await.map(Reply::Value);
    };
    let (key, expect) = (0, Some(expect));
    let set = Set { id, key, expect };
    let swapped = match is_forwarding {
        true => node.submit(&set).await?,
        false => node.write(&set).await?,
    };
    Ok(swapped.map_or_else(Reply::Not, |()| Reply::Done))
}
