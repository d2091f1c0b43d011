//! [`Unserved`]: why a request has no result, and whether it may still take effect.

use openraft::BasicNode;
use openraft::error::{
    ChangeMembershipError, CheckIsLeaderError, ClientWriteError, ForwardToLeader, RaftError,
};
use openraft::metrics::RaftServerMetrics;

/// The node that leads a cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Leader {
    /// Its node ID.
    pub id: u64,
    /// The address at which the other nodes reach it.
    pub address: String,
}

impl Leader {
    pub(crate) fn of(metrics: &RaftServerMetrics<u64, BasicNode>) -> Option<Self> {
        let (id, members) = (
            metrics.current_leader?,
            metrics.membership_config.membership(),
        );
        let address = members.get_node(&id)?.addr.clone();
        Some(Leader { id, address })
    }

    fn named_by(forward: ForwardToLeader<u64, BasicNode>) -> Option<Self> {
        let (id, address) = (forward.leader_id?, forward.leader_node?.addr);
        Some(Leader { id, address })
    }
}

/// The reason why a request has no result.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Unserved {
    /// The request was not executed, because this node does not lead.
    NotLeader(Option<Leader>),
    /// The request was not executed, because the node cannot reach a majority.
    NoQuorum,
    /// Another error occurred. The request may have been executed.
    Failed(String),
    /// The node lost leadership after it proposed the request. The new leader may still commit it.
    Superseded(Option<Leader>),
    /// The request was not executed, and every node would reject it.
    Invalid(String),
}

impl Unserved {
    pub(crate) fn stopped() -> Self {
        Unserved::Failed("the node has stopped".into())
    }

    /// Converts the error of a write that this node proposed as the leader. A write whose entry was
    /// truncated here may still be applied, because another node may have the entry and be elected.
    pub fn of_write(error: RaftError<u64, ClientWriteError<u64, BasicNode>>) -> Self {
        match error {
            RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => {
                Unserved::Superseded(Leader::named_by(forward))
            }
            // The previous membership change is still in progress, so the client should retry.
            RaftError::APIError(ClientWriteError::ChangeMembershipError(
                error @ ChangeMembershipError::InProgress(_),
            )) => Unserved::Failed(error.to_string()),
            RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => {
                Unserved::Invalid(error.to_string())
            }
            RaftError::Fatal(error) => Unserved::Failed(error.to_string()),
        }
    }

    /// Converts the error of a linearizable read.
    pub fn of_read(error: RaftError<u64, CheckIsLeaderError<u64, BasicNode>>) -> Self {
        match error {
            RaftError::APIError(CheckIsLeaderError::ForwardToLeader(forward)) => {
                Unserved::NotLeader(Leader::named_by(forward))
            }
            RaftError::APIError(CheckIsLeaderError::QuorumNotEnough(_)) => Unserved::NoQuorum,
            RaftError::Fatal(error) => Unserved::Failed(error.to_string()),
        }
    }
}
