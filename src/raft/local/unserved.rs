//! [`Unserved`]: why a request has no result, and whether it may still take effect.

use openraft::ServerState;
use openraft::errors::{
    ChangeMembershipError, ClientWriteError, ForwardToLeader, LinearizableReadError, RaftError,
};
use openraft::metrics::RaftServerMetrics;

use super::BasicTypes;
use crate::net::reads::ReadError;

/// The node that leads a cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Leader {
    /// Its node ID.
    pub id: u64,
    /// The address at which the other nodes reach it.
    pub address: String,
}

impl Leader {
    pub(crate) fn of(metrics: &RaftServerMetrics<impl BasicTypes>) -> Option<Self> {
        let id = Leader::id_in(metrics)?;
        let members = metrics.membership_config.membership();
        let address = members.get_node(&id)?.addr.clone();
        Some(Leader { id, address })
    }

    /// A leader that has stepped down after its removal keeps its vote, and hears of no successor.
    #[doc(hidden)]
    pub fn id_in(metrics: &RaftServerMetrics<impl BasicTypes>) -> Option<u64> {
        let leads = metrics.state == ServerState::Leader;
        (metrics.current_leader).filter(|id| leads || *id != metrics.id)
    }

    fn named_by(forward: ForwardToLeader<impl BasicTypes>) -> Option<Self> {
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

    /// Converts the error of an entry. One that was discarded here may still be applied, because
    /// another node may have it and be elected.
    pub(super) fn of_write(error: ClientWriteError<impl BasicTypes>) -> Self {
        match error {
            ClientWriteError::ForwardToLeader(forward) => {
                Unserved::NotLeader(Leader::named_by(forward))
            }
            ClientWriteError::LogEntryDiscarded(forward) => {
                Unserved::Superseded(Leader::named_by(forward))
            }
            // An earlier entry is still uncommitted, so the client should retry.
            ClientWriteError::ChangeMembershipError(
                ChangeMembershipError::InProgress(_)
                | ChangeMembershipError::UncommittedLeaderLog(_),
            )
            | ClientWriteError::PreconditionFailed(_) => Unserved::Failed(error.to_string()),
            ClientWriteError::ChangeMembershipError(error) => Unserved::Invalid(error.to_string()),
        }
    }

    /// Converts the error of a membership change, whose first entry may have been committed.
    pub(super) fn of_change<C: BasicTypes>(error: RaftError<C, ClientWriteError<C>>) -> Self {
        match error {
            RaftError::APIError(error) => match Unserved::of_write(error) {
                Unserved::NotLeader(leader) => Unserved::Superseded(leader),
                unserved => unserved,
            },
            RaftError::Fatal(error) => Unserved::Failed(error.to_string()),
        }
    }

    /// Converts the error of a linearizable read.
    pub fn of_read(error: ReadError<impl BasicTypes>) -> Self {
        match error {
            RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)) => {
                Unserved::NotLeader(Leader::named_by(forward))
            }
            RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)) => Unserved::NoQuorum,
            RaftError::Fatal(error) => Unserved::Failed(error.to_string()),
        }
    }
}
