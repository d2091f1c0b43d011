//! [`Term`], which ends a wait when this node stops leading.
//!
//! openraft responds to a proposal once its entry is applied or replaced. A leader that was removed or
//! is cut off learns neither, while its callers could already try the successor.

use openraft::ServerState;

use super::BasicTypes;
use super::unserved::{Leader, Unserved};
use crate::monitor::Monitor;
use crate::types::leader_mode::LeaderId;

/// The term in which a proposal is made. It does not keep Raft running.
#[derive(Debug)]
#[doc(hidden)]
pub struct Term<C: BasicTypes> {
    leader: LeaderId,
    monitor: Monitor<C>,
}

impl<C: BasicTypes> Term<C> {
    /// Returns the node's current term. Call it before proposing.
    pub fn current(monitor: &Monitor<C>) -> Self {
        Term {
            leader: monitor.server().vote.leader_id,
            monitor: monitor.clone(),
        }
    }

    /// Waits for a proposal for as long as this node leads in this term.
    ///
    /// # Errors
    /// An outcome that leaves the result unknown, because a later leader may commit the entry.
    ///
    /// # Cancel safety
    /// The entry may still be committed.
    pub async fn wait<T>(&self, proposal: impl Future<Output = T>) -> Result<T, Unserved> {
        let ended = self.monitor.until(|now| {
            let has_ended = now.state != ServerState::Leader || now.vote.leader_id != self.leader;
            has_ended.then(|| Unserved::Superseded(Leader::of(now)))
        });
        tokio::select! {
            // A leader that removes itself steps down just after its response.
            biased;
            response = proposal => Ok(response),
            ended = ended => Err(ended.unwrap_or_else(Unserved::stopped)),
        }
    }
}
