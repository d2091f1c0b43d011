//! The former names of items that have been renamed.

use std::time::Duration;

use aqueduct_proto::time::Time;
use openraft::{LogId, RaftTypeConfig, StorageError};

// A re-export cannot be deprecated, so these two give no warning. `Place` is not a type alias,
// because its variants could not be imported through one.
/// The former name of [`PreVoteTransport`](crate::PreVoteTransport).
pub use crate::elections::PreVoteTransport as Electorate;
/// The former name of [`CorruptionLocation`](crate::CorruptionLocation).
pub use crate::log::CorruptionLocation as Place;
use crate::{QuorumGuard, RaftNetBuilder, RaftService, RedbLog};

/// The former name of [`check_admission`](crate::check_admission).
#[cfg(fuzzing)]
#[deprecated(note = "renamed to `check_admission`")]
pub fn check_cards(bytes: &[u8]) {
    crate::check_admission(bytes);
}

/// The former name of [`is_client_compatible`](crate::is_client_compatible).
#[deprecated(note = "renamed to `is_client_compatible`")]
pub fn is_same_for_clients(one: u16, other: u16) -> bool {
    crate::is_client_compatible(one, other)
}

impl QuorumGuard {
    /// The former name of [`QuorumGuard::may_send`].
    #[deprecated(note = "renamed to `may_send`")]
    pub fn may_speak(&mut self, now: Time, since_quorum: Option<Duration>) -> bool {
        self.may_send(now, since_quorum)
    }
}

impl<C: RaftTypeConfig> RaftNetBuilder<C> {
    /// The former name of [`RaftNetBuilder::shared_settings`].
    #[deprecated(note = "renamed to `shared_settings`")]
    pub fn alike(self, settings: impl Into<String>) -> Self {
        self.shared_settings(settings)
    }
}

impl<C: RaftTypeConfig> RaftService<C> {
    /// The former name of [`RaftService::handles`].
    #[deprecated(note = "renamed to `handles`")]
    pub fn takes(method: u16) -> bool {
        Self::handles(method)
    }
}

impl<C: RaftTypeConfig> RedbLog<C> {
    /// The former name of [`RedbLog::reconcile`].
    ///
    /// # Errors
    /// As [`RedbLog::reconcile`].
    ///
    /// # Cancel safety
    /// As [`RedbLog::reconcile`].
    #[deprecated(note = "renamed to `reconcile`")]
    pub async fn follow(
        &mut self,
        applied: Option<LogId<C::NodeId>>,
    ) -> Result<(), StorageError<C::NodeId>> {
        self.reconcile(applied).await
    }
}
