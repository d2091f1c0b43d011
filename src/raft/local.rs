//! [`LocalNode`]: what a service on Raft needs besides its state machine.

mod members;
mod partition;
mod purge;
mod term;
mod unserved;

use std::sync::Arc;
use std::time::Duration;

use openraft::impls::OneshotResponder;
use openraft::{BasicNode, Membership, Raft, RaftTypeConfig, ServerState, TokioRuntime};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;

pub use self::members::Members;
pub(crate) use self::members::{ADDR_BYTES_MAX, MEMBERS_MAX};
pub use self::term::Term;
pub use self::unserved::{Leader, Unserved};
use crate::elections::elections;
use crate::net::RaftNet;

/// A follower counts as unreachable if nothing has arrived from it for this long.
const SILENCE: Duration = Duration::from_secs(5);

/// A type configuration with openraft's default IDs, addresses and runtime.
pub trait BasicTypes:
    RaftTypeConfig<
        NodeId = u64,
        Node = BasicNode,
        AsyncRuntime = TokioRuntime,
        Responder = OneshotResponder<Self>,
    >
{
}

/// This process's member of a cluster.
#[derive(Clone)]
pub struct LocalNode<C: BasicTypes> {
    pub(crate) id: u64,
    pub(crate) raft: Raft<C>,
    pub(crate) net: RaftNet<C>,
    /// True while the node is partitioned. The cluster may then commit entries that this node
    /// misses.
    pub is_partitioned: watch::Receiver<bool>,
    /// A single permit that serializes membership changes.
    changes: Arc<Semaphore>,
}

/// A node's view of which node is the leader.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Leadership {
    /// This node leads.
    Here,
    /// Another node leads.
    At(Leader),
    /// No leader is known.
    Unknown,
}

impl<C: BasicTypes> LocalNode<C> {
    /// Adds the election timer and the detection of partitions to `tasks`.
    pub fn start(id: u64, raft: Raft<C>, net: RaftNet<C>, tasks: &mut JoinSet<()>) -> Self {
        let (partitioned, is_partitioned) = watch::channel(false);
        tasks.spawn(partition::run(raft.clone(), net.clone(), partitioned));
        // The seed only keeps nodes from timing out together, so the ID can stand in for it.
        let seed = getrandom::u64().unwrap_or(id);
        tasks.spawn(elections(raft.clone(), net.clone(), seed));
        let changes = Arc::new(Semaphore::new(1));
        LocalNode {
            id,
            raft,
            net,
            is_partitioned,
            changes,
        }
    }

    /// Returns whether Raft has stopped permanently, for example after a disk failure. openraft's
    /// server metrics then keep their last values.
    pub fn has_stopped(&self) -> bool {
        self.raft.server_metrics().has_changed().is_err()
    }

    /// Returns the latest membership that this node knows.
    pub fn members(&self) -> Membership<u64, BasicNode> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow();
        metrics.membership_config.membership().clone()
    }

    /// Returns whether the latest membership that this node knows includes it.
    pub fn is_member(&self) -> bool {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow();
        metrics
            .membership_config
            .membership()
            .get_node(&self.id)
            .is_some()
    }

    /// Returns the last leader that this node has heard of.
    pub fn leader(&self) -> Leadership {
        if self.has_stopped() {
            return Leadership::Unknown;
        }
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow();
        if metrics.state == ServerState::Leader {
            return Leadership::Here;
        }
        let leader = Leader::of(&metrics).filter(|leader| leader.id != self.id);
        leader.map_or(Leadership::Unknown, Leadership::At)
    }

    /// Fails unless this node is the leader and has a quorum.
    pub fn check_leading(&self) -> Result<(), Unserved> {
        match self.leader() {
            Leadership::Here if self.net.has_quorum() => Ok(()),
            Leadership::Here => Err(Unserved::NoQuorum),
            Leadership::At(_) if *self.is_partitioned.borrow() => Err(Unserved::NoQuorum),
            Leadership::At(leader) => Err(Unserved::NotLeader(Some(leader))),
            Leadership::Unknown => Err(Unserved::NotLeader(None)),
        }
    }

    /// Returns whether a node has responded recently and has not been refused.
    fn is_reachable(&self, id: u64) -> bool {
        let health = self.net.peer_health(&id).unwrap_or_default();
        let heard = [health.control, health.log, health.snapshot].map(|class| class.since_heard);
        !health.is_refused && heard.into_iter().flatten().any(|since| since < SILENCE)
    }
}

impl<C: BasicTypes> std::fmt::Debug for LocalNode<C> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LocalNode")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}
