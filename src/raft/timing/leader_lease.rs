//! Replaces openraft's leader lease, which is fixed, so that timeouts can grow.
//!
//! An openraft leader refuses writes unless a quorum has acknowledged a request that it sent within
//! `election_timeout_max`. On a longer path, it would never accept one. The configuration therefore
//! adds [`UNUSED`] to that lease. Followers would then refuse other candidates for as long, so
//! [`handle_vote`] ends their lease at the profile's time.

use std::time::Duration;

use openraft::errors::RaftError;
use openraft::raft::{VoteRequest, VoteResponse};
use openraft::storage::RaftStateMachine;
use openraft::{Config, Instant, Raft};

use crate::monitor::read_state;
use crate::types::StandardTypes;

/// What is added to a lease that openraft must not enforce.
pub(crate) const UNUSED: Duration = Duration::from_hours(1);

/// Returns how long a follower refuses other candidates after it has heard its leader.
pub(crate) fn lease_of(config: &Config) -> Duration {
    replaced_lease(config).unwrap_or(Duration::from_millis(config.election_timeout_max))
}

/// Returns the profile's lease, unless openraft enforces that itself.
pub(crate) fn replaced_lease(config: &Config) -> Option<Duration> {
    Duration::from_millis(config.election_timeout_max).checked_sub(UNUSED)
}

/// Answers a vote request like `Raft::vote`, and also suits a
/// [`RaftProfile::growing_config`](crate::RaftProfile::growing_config).
/// [`RaftService`](crate::RaftService) calls it, so only another transport needs to.
///
/// # Errors
/// If Raft has stopped.
///
/// # Cancel safety
/// The vote may have been granted.
pub async fn handle_vote<C: StandardTypes>(
    raft: &Raft<C, impl RaftStateMachine<C>>,
    mut request: VoteRequest<C>,
) -> Result<VoteResponse<C>, RaftError<C>> {
    if let Some(lease) = replaced_lease(raft.config()) {
        let released = read_state(raft, move |state| {
            let has_ended = (state.vote_last_modified()).is_none_or(|at| at.elapsed() > lease);
            // A leader steps down for any later term, so its refusal would only delay the election.
            (has_ended || state.server_state.is_leader()).then(|| state.vote_ref().clone())
        });
        // openraft ignores the lease of a leader that has released its followers.
        request.leadership_transfer_from = released.await?.or(request.leadership_transfer_from);
    }
    raft.vote(request).await
}
