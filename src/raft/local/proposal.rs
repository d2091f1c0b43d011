//! [`Proposal`]: an entry on its way through Raft.

use std::fmt;

use openraft::errors::Fatal;
use openraft::impls::ProgressResponder;
use openraft::raft::{ClientWriteResponse, ClientWriteResult};
use openraft::type_config::alias::OneshotReceiverOf;

use super::{BasicTypes, Term, Unserved};
use crate::monitor::Monitor;
use crate::types::RaftOf;

/// An entry that Raft has taken. It may be committed even if this is dropped.
#[doc(hidden)]
pub struct Proposal<C: BasicTypes> {
    term: Term<C>,
    response: OneshotReceiverOf<C, ClientWriteResult<C>>,
}

impl<C: BasicTypes> Proposal<C> {
    /// Hands an entry to Raft. Entries enter the log in the order of these calls.
    ///
    /// # Errors
    /// If Raft has stopped. The entry then has no effect.
    ///
    /// # Cancel safety
    /// The entry may have been taken.
    pub async fn make(
        raft: &RaftOf<C>,
        monitor: &Monitor<C>,
        entry: C::D,
    ) -> Result<Self, Fatal<C>> {
        let (term, (responder, response)) =
            (Term::current(monitor), ProgressResponder::complete_only());
        raft.client_write_ff(entry, Some(responder)).await?;
        Ok(Proposal { term, response })
    }

    /// Waits until the entry is applied, for as long as this node leads in the entry's term.
    ///
    /// # Errors
    /// An outcome that leaves the result unknown, because a later leader may commit the entry.
    ///
    /// # Cancel safety
    /// The entry may still be committed.
    pub async fn applied(self) -> Result<ClientWriteResponse<C>, Unserved> {
        let written = self.term.wait(self.response).await?;
        let written = written.map_err(|_| Unserved::stopped())?;
        written.map_err(Unserved::of_write)
    }
}

impl<C: BasicTypes> fmt::Debug for Proposal<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Proposal").finish_non_exhaustive()
    }
}
