//! The state that a node's handle, RPC service and background tasks share.

use aqueduct_raft::{RaftNet, ReadBatcher};
use openraft::{BasicNode, Membership, Raft, ServerState};
use tokio::sync::watch;

use super::machine::{KvStore, KvTypes};
use super::proposer::Proposer;
use super::protocol::NodeStatus;

/// What the node's tasks and handlers share.
pub(super) struct NodeShared {
    pub(super) id: u64,
    pub(super) raft: Raft<KvTypes>,
    pub(super) store: KvStore,
    pub(super) net: RaftNet<KvTypes>,
    pub(super) reads: ReadBatcher<KvTypes>,
    pub(super) proposer: Proposer,
    /// Others may decide what this node does not get to know.
    pub(super) is_cut_off: watch::Receiver<bool>,
}

/// Who leads, as a node sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Leader {
    Here,
    At(String),
    Unknown,
}

impl NodeShared {
    /// Whether Raft has ended for good, as after a failed disk. openraft's news of the server then stay as they were.
    pub(super) fn has_stopped(&self) -> bool {
        self.raft.server_metrics().has_changed().is_err()
    }

    pub(super) fn status(&self) -> NodeStatus {
        let server = self.raft.server_metrics().borrow().clone();
        let data = self.raft.data_metrics().borrow().clone();
        let membership = server.membership_config.membership();
        let nodes = membership.nodes();
        let (state, leader) = match self.has_stopped() {
            true => (ServerState::Shutdown, None),
            false => (server.state, server.current_leader),
        };
        NodeStatus {
            id: self.id,
            state: format!("{state:?}"),
            term: server.vote.leader_id().get_term(),
            leader,
            last_log_index: data.last_log.map(|id| id.index),
            applied_index: self.store.applied_index(),
            snapshot_index: data.snapshot.map(|id| id.index),
            voters: membership.voter_ids().collect(),
            nodes: nodes.map(|(id, node)| (*id, node.addr.clone())).collect(),
            has_quorum: state != ServerState::Shutdown && self.net.has_quorum(),
            records: self
                .store
                .read(|state| u64::try_from(state.records()).unwrap_or(u64::MAX)),
        }
    }

    /// Who is in the cluster, as far as it knows.
    pub(super) fn members(&self) -> Membership<u64, BasicNode> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow();
        metrics.membership_config.membership().clone()
    }

    pub(super) fn leader(&self) -> Leader {
        if self.has_stopped() {
            return Leader::Unknown;
        }
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow();
        if metrics.state == ServerState::Leader {
            return Leader::Here;
        }
        let leader = metrics.current_leader.filter(|leader| *leader != self.id);
        let membership = metrics.membership_config.membership();
        let node = leader.and_then(|leader| membership.get_node(&leader));
        node.map_or(Leader::Unknown, |node| Leader::At(node.addr.clone()))
    }

    /// The address of whoever leads, this node if it does and reaches a majority.
    pub(super) fn leader_address(&self) -> Option<String> {
        match self.leader() {
            Leader::At(address) => Some(address),
            Leader::Here if self.net.has_quorum() => {
                let metrics = self.raft.server_metrics();
                let metrics = metrics.borrow();
                let membership = metrics.membership_config.membership();
                membership.get_node(&self.id).map(|node| node.addr.clone())
            }
            Leader::Here | Leader::Unknown => None,
        }
    }
}
