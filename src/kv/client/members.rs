//! The cluster itself: who is in it, and changes of that.

use super::ask::Who;
use super::{KvClient, KvError};
use crate::protocol::{MEMBERS, Members, NodeStatus, STATUS};

impl KvClient {
    /// Learns the addresses of all members, so as to find the cluster when the nodes that it was told of have been replaced.
    /// A client with a session does so every 15 s.
    ///
    /// # Errors
    /// [`KvError::Unavailable`].
    ///
    /// # Cancel safety
    /// It knows whom it knew.
    pub async fn sync_members(&self) -> Result<(), KvError> {
        self.shared.nodes.sync_members().await
    }

    /// What the node at this address says of itself, without asking others.
    ///
    /// # Cancel safety
    /// Nothing has changed.
    pub async fn status(&self, address: &str) -> Result<NodeStatus, KvError> {
        self.shared.nodes.ask_only(address, STATUS).await
    }

    /// Adds a node that gets the log, but does not vote. It catches up by itself, and [`KvClient::status`] says how far it is: let it
    /// vote when it is there. One that was added under another address moves to this one.
    ///
    /// # Errors
    /// [`KvError::Invalid`] if the cluster cannot take it, or it votes under another address.
    ///
    /// # Cancel safety
    /// It may be done or not; to ask again does no harm.
    pub async fn add_learner(&self, id: u64, addr: &str) -> Result<(), KvError> {
        let addr = addr.to_owned();
        self.change_members(Members::AddLearner { id, addr }).await
    }

    /// Makes these nodes, all of them learners or voters, those that vote. Voters that are not named leave; learners stay.
    ///
    /// # Errors
    /// [`KvError::Invalid`] if one of them is not in the cluster, or there is none, or most of them are silent; or if the leader
    /// is to leave, and the other voters that answer are no majority without it.
    ///
    /// # Cancel safety
    /// As [`KvClient::add_learner`].
    pub async fn change_membership(&self, voters: Vec<u64>) -> Result<(), KvError> {
        self.change_members(Members::Change { voters }).await
    }

    /// Has a node leave that does not vote. One that is not in the cluster is no error.
    ///
    /// # Errors
    /// [`KvError::Invalid`] if it votes.
    ///
    /// # Cancel safety
    /// As [`KvClient::add_learner`].
    pub async fn remove_learner(&self, id: u64) -> Result<(), KvError> {
        self.change_members(Members::RemoveLearner { id }).await
    }

    async fn change_members(&self, change: Members) -> Result<(), KvError> {
        let nodes = &self.shared.nodes;
        let patience = nodes.patience();
        nodes.ask(MEMBERS, &change, Who::Leader, patience).await
    }
}
