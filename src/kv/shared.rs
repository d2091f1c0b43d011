//! The state that a node's handle, RPC service and background tasks share.

use aqueduct_raft::Leader;
use aqueduct_raft::internal::{Leadership, LocalNode, Replicated};
use openraft::ServerState;

use super::access::Access;
use super::config::NodeError;
use super::machine::{KvStore, KvTypes};
use super::proposer::Proposer;
use super::protocol::{NodeReport, NodeStatus, PeerProblem};

/// The state that a node's tasks and RPC handlers share.
pub(super) struct NodeShared {
    pub(super) access: Access,
    pub(super) store: KvStore,
    pub(super) proposer: Proposer,
    pub(super) local: LocalNode<KvTypes>,
}

impl NodeShared {
    pub(super) fn status(&self) -> NodeStatus {
        let server = self.local.monitor.server().clone();
        let data = self.local.monitor.data().clone();
        let membership = server.membership_config.membership();
        let nodes = membership.nodes();
        let (state, leader) = match self.local.has_stopped() {
            true => (ServerState::Shutdown, None),
            false => (server.state, Leader::id_in(&server)),
        };
        NodeStatus {
            id: self.local.id,
            state: format!("{state:?}"),
            term: server.vote.leader_id.term,
            leader,
            last_log_index: data.last_log.map(|id| id.index),
            applied_index: self.store.applied_index(),
            snapshot_index: data.snapshot.map(|id| id.index),
            voters: membership.voter_ids().collect(),
            nodes: nodes.map(|(id, node)| (*id, node.addr.clone())).collect(),
            has_quorum: state != ServerState::Shutdown && self.local.net.has_quorum(),
            records: self
                .store
                .read(|state| u64::try_from(state.records()).unwrap_or(u64::MAX)),
        }
    }

    /// Returns why the node has stopped by itself, if it has.
    pub(super) fn failure(&self) -> Option<NodeError> {
        self.local.failure().map(NodeError::of)
    }

    pub(super) fn report(&self) -> NodeReport {
        let status = self.status();
        let last_log = self.local.monitor.data().last_log;
        let is_partitioned = *self.local.is_partitioned.borrow();
        let problems = self.local.problems().into_iter().map(|it| PeerProblem {
            id: it.id,
            is_refused: it.is_refused,
            text: it.text,
        });
        let (leases, sessions) = self
            .store
            .read(|it| (it.parts().0.lease_count(), it.session_count()));
        NodeReport {
            problems: problems.collect(),
            last_log_term: last_log.map_or(0, |id| id.leader_id.term),
            founding_id: self.local.net.founding_id(),
            is_serving: !is_partitioned
                && status.leader.is_some()
                && status.has_quorum
                && self.local.disk_problem().is_none(),
            failure: self.failure().map(|error| error.to_string()),
            state_bytes: self.store.state_bytes(),
            log_bytes: self.local.log.bytes_from(0),
            leases,
            sessions,
            commit_p99: self.local.log.commit_p99(),
            status,
        }
    }

    /// Returns the leader's address, or `None` if it is unknown or this node is partitioned.
    pub(super) fn leader_address(&self) -> Option<String> {
        match self.local.leader() {
            Leadership::At(_) => self.local.reachable_leader().map(|it| it.address),
            Leadership::Here if self.local.net.has_quorum() => {
                let members = self.local.members();
                members.get_node(&self.local.id).map(|it| it.addr.clone())
            }
            Leadership::Here | Leadership::Unknown => None,
        }
    }
}
