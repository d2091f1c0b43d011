//! The state that a node's handle, RPC service and background tasks share.

use std::sync::Arc;

use aqueduct_raft::internal::{Leadership, LocalNode};
use aqueduct_raft::{RaftNet, ReadBatcher, RedbLog};
use openraft::{Raft, ServerState};
use tokio::sync::RwLock;

use super::access::Access;
use super::config::{NodeError, raft};
use super::machine::{KvStore, KvTypes};
use super::proposer::Proposer;
use super::protocol::{NodeReport, NodeStatus, PeerProblem};

/// The state that a node's tasks and RPC handlers share.
pub(super) struct NodeShared {
    pub(super) id: u64,
    pub(super) access: Access,
    /// The transport settings for connections to the leader.
    pub(super) transport: aqueduct_proto::Config,
    pub(super) raft: Raft<KvTypes>,
    pub(super) store: KvStore,
    pub(super) log: RedbLog<KvTypes>,
    pub(super) net: RaftNet<KvTypes>,
    pub(super) reads: ReadBatcher<KvTypes>,
    pub(super) proposer: Proposer,
    pub(super) local: LocalNode<KvTypes>,
    /// Locked exclusively during a leadership transfer, which holds back new writes so that the
    /// next leader can catch up.
    pub(super) writes: RwLock<()>,
}

impl NodeShared {
    pub(super) fn status(&self) -> NodeStatus {
        let server = self.raft.server_metrics().borrow().clone();
        let data = self.raft.data_metrics().borrow().clone();
        let membership = server.membership_config.membership();
        let nodes = membership.nodes();
        let (state, leader) = match self.local.has_stopped() {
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

    /// Returns why the node has stopped by itself, if it has.
    pub(super) fn failure(&self) -> Option<NodeError> {
        if let Some(refusal) = self.net.refusal() {
            return Some(refusal.into());
        }
        if let Some(why) = self.log.failure().or(self.store.disk_failure().get()) {
            return Some(raft(why));
        }
        let fatal = self.raft.metrics().borrow().running_state.clone().err();
        fatal.map(raft)
    }

    pub(super) fn state_bytes(&self) -> u64 {
        u64::try_from(self.store.read(|state| state.bytes())).unwrap_or(u64::MAX)
    }

    /// Takes snapshots and purges the log until Raft stops.
    pub(super) async fn purge(self: Arc<Self>, every: u64, bytes: u64) {
        let (state, snapshot) = (|| self.state_bytes(), || self.store.snapshot_bytes());
        self.local
            .purge(&self.log, [&state, &snapshot], every, bytes)
            .await;
    }

    pub(super) fn report(&self) -> NodeReport {
        let status = self.status();
        let last_log = self.raft.data_metrics().borrow().last_log;
        let is_partitioned = *self.local.is_partitioned.borrow();
        // A follower that has a leader contacts no other node, so its peer health is outdated.
        let is_calling = is_partitioned || status.leader == Some(self.id);
        let peers = status.nodes.iter().filter(|_| is_calling);
        let problems = peers.filter_map(|(id, _)| {
            let health = self.net.peer_health(id)?;
            Some(PeerProblem {
                id: *id,
                is_refused: health.is_refused,
                text: health.problem?,
            })
        });
        let (leases, sessions) = self
            .store
            .read(|it| (it.parts().0.lease_count(), it.session_count()));
        NodeReport {
            problems: problems.collect(),
            last_log_term: last_log.map_or(0, |id| id.leader_id.term),
            founding_id: self.net.founding_id(),
            is_serving: !is_partitioned && status.leader.is_some() && status.has_quorum,
            failure: self.failure().map(|error| error.to_string()),
            state_bytes: self.state_bytes(),
            log_bytes: self.log.bytes_from(0),
            leases,
            sessions,
            commit_p99: self.log.commit_p99(),
            status,
        }
    }

    /// Returns the leader's address, or `None` if it is unknown or this node is partitioned.
    pub(super) fn leader_address(&self) -> Option<String> {
        match self.local.leader() {
            Leadership::At(leader) => {
                (!*self.local.is_partitioned.borrow()).then_some(leader.address)
            }
            Leadership::Here if self.net.has_quorum() => {
                let metrics = self.raft.server_metrics();
                let metrics = metrics.borrow();
                let membership = metrics.membership_config.membership();
                membership.get_node(&self.id).map(|node| node.addr.clone())
            }
            Leadership::Here | Leadership::Unknown => None,
        }
    }
}
