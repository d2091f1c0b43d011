//! Client methods for node status and membership changes.

use aqueduct_raft::internal::MemberState;

use super::router::Target;
use super::{KvClient, KvError};
use crate::protocol::{
    Consistency, MEMBER_STATE, MEMBERS, Members, NodeReport, NodeStatus, REPORT, STATUS,
};

impl KvClient {
    /// Refreshes the member addresses. A client with a session does this every 15 s.
    ///
    /// # Errors
    /// [`KvError::Unavailable`].
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn sync_members(&self) -> Result<(), KvError> {
        self.shared.router.sync_members().await
    }

    /// Returns the status of the node at an address.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn status(&self, address: &str) -> Result<NodeStatus, KvError> {
        self.shared.router.request_at(address, STATUS, &()).await
    }

    /// Returns the status of the node at an address, with details for operators.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn report(&self, address: &str) -> Result<NodeReport, KvError> {
        self.shared.router.request_at(address, REPORT, &()).await
    }

    /// Changes the address of a voter or learner.
    ///
    /// # Errors
    /// [`KvError::Invalid`] if the node is unknown, the address is not `host:port` or is taken, or the other
    /// reachable voters do not form a majority. In the last case, use
    /// [`NodeConfig::moved`](crate::NodeConfig::moved).
    ///
    /// # Cancel safety
    /// As [`KvClient::add_learner`].
    pub async fn set_address(&self, id: u64, addr: &str) -> Result<(), KvError> {
        let addr = addr.to_owned();
        self.change_members(Members::SetAddress { id, addr }).await
    }

    /// Adds a non-voting node, or changes a learner's address. [`KvClient::status`] shows when it
    /// has caught up. A node that was removed may return under its ID with an empty directory.
    ///
    /// # Errors
    /// [`KvError::Invalid`] if a limit is exceeded, the address is not `host:port`, another node answers
    /// there, or the node is a voter at another address.
    ///
    /// # Cancel safety
    /// A cancelled change may have been applied, and is safe to repeat.
    pub async fn add_learner(&self, id: u64, addr: &str) -> Result<(), KvError> {
        let addr = addr.to_owned();
        self.change_members(Members::AddLearner { id, addr }).await
    }

    /// Sets the voters, which must already be members. Unlisted voters leave, and learners stay.
    ///
    /// The leader makes one change at a time, and the client retries a second one until its
    /// timeout. A change completes even if its client disconnects. If the leader changes too, both
    /// sets of voters are required until the request is repeated.
    ///
    /// # Errors
    /// [`KvError::Invalid`] if the set is empty, has an unknown node or is mostly unreachable.
    ///
    /// # Cancel safety
    /// As [`KvClient::add_learner`].
    pub async fn change_membership(&self, voters: Vec<u64>) -> Result<(), KvError> {
        self.change_members(Members::Change { voters }).await
    }

    /// Removes a non-voting node. An unknown node is ignored.
    ///
    /// # Errors
    /// [`KvError::Invalid`] if it is a voter.
    ///
    /// # Cancel safety
    /// As [`KvClient::add_learner`].
    pub async fn remove_learner(&self, id: u64) -> Result<(), KvError> {
        self.change_members(Members::RemoveLearner { id }).await
    }

    /// Returns the status of a node that has applied everything committed so far.
    pub(crate) async fn current_status(&self) -> Result<NodeStatus, KvError> {
        let revision = self.find("members", Consistency::Linearizable).await?;
        self.shared
            .router
            .status_after(revision.applied_index)
            .await
    }

    /// Lets the leader contact a member. Returns `None` for a node that is no member.
    pub(crate) async fn member_state(&self, id: u64) -> Result<Option<MemberState>, KvError> {
        let router = &self.shared.router;
        let timeout = router.timeout();
        router
            .request(MEMBER_STATE, &id, Target::Leader, timeout)
            .await
    }

    async fn change_members(&self, change: Members) -> Result<(), KvError> {
        let router = &self.shared.router;
        let timeout = router.timeout();
        router
            .request(MEMBERS, &change, Target::Leader, timeout)
            .await
    }
}
