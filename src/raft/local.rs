//! [`LocalNode`]: what a service on Raft needs besides its state machine.

mod forward;
mod members;
mod partition;
mod problems;
mod proposal;
mod purge;
mod removal;
pub(crate) mod replicated;
mod start;
mod stop;
mod term;
mod unserved;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::impls::{ProgressResponder, TokioRuntime};
use openraft::raft::ClientWriteResult;
use openraft::{BasicNode, ChangeMembers, ServerState};
use tokio::sync::{Semaphore, watch};

pub(crate) use self::members::MEMBERS_MAX;
pub use self::members::{MemberState, Members};
pub use self::problems::Problem;
pub use self::proposal::Proposal;
pub use self::purge::SnapshotInterval;
pub use self::start::{LocalConfig, StartError};
pub use self::stop::{CLOSE_TIMEOUT, Closing, Failure};
pub use self::term::Term;
pub use self::unserved::{Leader, Unserved};
use crate::files::durable::DiskFailure;
use crate::local::replicated::{Adapter, Replicated};
use crate::log::RedbLog;
use crate::monitor::Monitor;
use crate::net::RaftNet;
use crate::net::reads::ReadBatcher;
use crate::timing::elections::is_quorum;
use crate::types::leader_mode::{LeaderId, LogId, Membership};
use crate::types::{NetTypes, RaftOf};

/// A follower counts as unreachable if nothing has arrived from it for this long.
const SILENCE: Duration = Duration::from_secs(5);

/// A type configuration with openraft's default IDs, addresses and runtime.
// A struct with this bound must be `doc(hidden)`, because rustdoc 1.100 panics on its auto traits.
pub trait BasicTypes:
    NetTypes<
        NodeId = u64,
        Node = BasicNode,
        LeaderId = LeaderId,
        MembershipEdit = ChangeMembers<u64, BasicNode>,
        AsyncRuntime = TokioRuntime,
        Responder<ClientWriteResult<Self>> = ProgressResponder<Self, ClientWriteResult<Self>>,
        Machine = Adapter<<Self as BasicTypes>::Store>,
    >
{
    /// The state.
    type Store: Replicated<Entry = Self::Entry, Reply = Self::R>;
}

/// This process's member of a cluster. Each clone keeps the log open.
#[derive(Clone)]
#[doc(hidden)]
pub struct LocalNode<C: BasicTypes> {
    /// The node ID.
    pub id: u64,
    /// The openraft handle.
    pub raft: RaftOf<C>,
    /// Its metrics.
    pub monitor: Monitor<C>,
    /// The connections to the other nodes.
    pub net: RaftNet<C>,
    /// The log.
    pub log: RedbLog<C>,
    /// Confirms the leadership for linearizable reads.
    pub reads: ReadBatcher<C>,
    /// True while the node is partitioned. The cluster may then commit entries that this node
    /// misses.
    pub is_partitioned: watch::Receiver<bool>,
    /// The entry of the latest committed membership that, according to a member, lacks this node.
    removal: watch::Receiver<Option<LogId>>,
    /// The number of transfers of the leadership in progress. Proposals wait meanwhile, so that the
    /// successor can catch up.
    transfers: watch::Sender<usize>,
    /// A single permit that serializes membership changes.
    changes: Arc<Semaphore>,
    /// The failures of the log and of the state's files.
    disks: [DiskFailure; 2],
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
    /// Returns the latest membership that this node knows.
    pub fn members(&self) -> Membership {
        self.monitor.server().membership_config.membership().clone()
    }

    /// Returns whether these nodes include a majority of the voters.
    pub(crate) fn is_quorum(&self, ids: &BTreeSet<u64>) -> bool {
        is_quorum::<C>(&self.monitor.server().membership_config, ids)
    }

    /// Returns whether the latest membership that this node knows of includes it.
    fn is_member(&self) -> bool {
        let members = self.monitor.server().membership_config.clone();
        members.membership().get_node(&self.id).is_some() && !self.was_removed()
    }

    /// Fails unless this node may answer from its own state, without asking a leader.
    ///
    /// # Errors
    /// Why its state would stay empty or stale.
    pub fn check_local_read(&self) -> Result<(), String> {
        let id = self.id;
        if self.net.is_refused() {
            Err(format!("the data of node {id} was refused"))
        } else if !self.is_member() || self.net.is_catching_up() {
            Err(self.not_a_member())
        } else {
            Ok(())
        }
    }

    /// Returns the last leader that this node has heard of.
    pub fn leader(&self) -> Leadership {
        if self.has_stopped() {
            return Leadership::Unknown;
        }
        let metrics = self.monitor.server();
        if metrics.state == ServerState::Leader {
            return Leadership::Here;
        }
        Leader::of(&metrics).map_or(Leadership::Unknown, Leadership::At)
    }

    /// Returns the leader, which may be this node, unless this node has lost contact with it.
    pub fn reachable_leader(&self) -> Option<Leader> {
        let leader = Leader::of(&self.monitor.server());
        leader.filter(|_| !*self.is_partitioned.borrow())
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
