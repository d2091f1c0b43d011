//! [`elections`]: an election timer with staggered start times and pre-vote.
//!
//! openraft's timer is fixed, and waits for a random time on top of the leader lease. This one grows
//! with the measured latency, and gives each voter its own start time, called a slot. The voter with
//! the first slot sends its pre-vote (Ongaro's thesis, section 9.6) as soon as the lease expires:
//!
//! ```text
//!   last heartbeat | lease: election_max | slot: 0, 1, 2, ... half heartbeats | pre-vote | vote
//! ```

mod builtin;
mod view;

use std::collections::BTreeSet;
use std::time::Duration;

use aqueduct_rpc::internal::Backoff;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;
use openraft::raft::{VoteRequest, VoteResponse};
use openraft::storage::RaftStateMachine;
use openraft::{Raft, ServerState};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

pub(crate) use self::builtin::BuiltinElectionsOff;
pub(crate) use self::view::is_quorum;
use self::view::{Timeouts, View};
use crate::types::StandardTypes;

/// A transport for pre-vote requests, such as [`RaftNet`](crate::RaftNet).
pub trait PreVoteTransport<C: StandardTypes>: Clone + Send + Sync + 'static {
    /// Sends a pre-vote request to `target`, and returns that node's result of [`would_vote`], or
    /// `None` if it is unreachable. The caller applies a timeout.
    #[doc(alias = "pre_vote")]
    fn ask(
        &self,
        target: C::NodeId,
        node: C::Node,
        request: VoteRequest<C>,
    ) -> impl Future<Output = Option<VoteResponse<C>>> + Send;

    /// Returns what to add to the election timeouts for slow disks and long paths. The default is
    /// zero. A wrapper around [`RaftNet`](crate::RaftNet) should forward it.
    fn election_extension(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns false while this node must not campaign, because it was
    /// [readmitted](crate::RaftNet::readmit) and has not caught up. The default is true. A wrapper
    /// around [`RaftNet`](crate::RaftNet) should forward it.
    fn may_campaign(&self) -> bool {
        true
    }
}

/// Answers a pre-vote request without changing any state.
///
/// The vote is granted if the candidate's log is up to date, and this node has heard no leader for
/// the profile's `election_max` and no candidate for its `election_min`. A leader with a quorum
/// refuses. A node that is about to campaign itself also refuses, unless the candidate comes
/// earlier in the election order.
///
/// # Errors
/// If Raft has stopped.
///
/// # Cancel safety
/// This function is cancel safe.
pub async fn would_vote<C: StandardTypes>(
    raft: &Raft<C, impl RaftStateMachine<C>>,
    request: &VoteRequest<C>,
) -> Result<VoteResponse<C>, Fatal<C>> {
    handle_pre_vote(raft, request, || Duration::ZERO).await
}

/// As [`would_vote`], with timeouts that are longer by `extension`.
pub(crate) async fn handle_pre_vote<C: StandardTypes>(
    raft: &Raft<C, impl RaftStateMachine<C>>,
    request: &VoteRequest<C>,
    extension: impl FnOnce() -> Duration,
) -> Result<VoteResponse<C>, Fatal<C>> {
    let view = View::of(raft).await?.extended(extension());
    let grants = view.would_vote_for(request);
    Ok(VoteResponse::new(&view.vote, view.last_log, grants))
}

/// Returns the time since this node last heard from a leader or candidate. On a leader, returns the
/// time since a quorum last responded.
///
/// # Errors
/// If Raft has stopped.
///
/// # Cancel safety
/// This function is cancel safe.
pub(crate) async fn quiet_for<C: StandardTypes>(
    raft: &Raft<C, impl RaftStateMachine<C>>,
) -> Result<Duration, Fatal<C>> {
    Ok(View::of(raft).await?.quiet_for())
}

/// Replaces openraft's election timer with staggered pre-votes, until Raft stops.
///
/// Spawn it on every node, each with a different `seed` for its backoff.
///
/// The voters send a pre-vote one after another when the leader's lease expires (Ongaro's thesis,
/// section 9.6). A voter campaigns only if a quorum agrees, as [`would_vote`] describes. With a
/// [`RaftProfile::growing_config`](crate::RaftProfile::growing_config), these times follow the latency.
///
/// ```no_run
/// # mod aqueduct { pub use aqueduct_raft as raft; }
/// # use aqueduct::raft::{NetTypes, RaftNet, RaftOf};
/// # fn start<C: NetTypes>(raft: RaftOf<C>, net: RaftNet<C>) {
/// let seed = 7;
/// tokio::spawn(aqueduct::raft::elections(raft, net, seed));
/// # }
/// ```
///
/// # Cancel safety
/// Cancelling restores openraft's own elections, if its configuration has them.
pub async fn elections<C: StandardTypes>(
    raft: Raft<C, impl RaftStateMachine<C>>,
    transport: impl PreVoteTransport<C>,
    seed: u64,
) {
    let _guard = BuiltinElectionsOff::new(&raft);
    let timeouts = Timeouts::of(raft.config());
    let mut pre_vote_backoff = Backoff::new(timeouts.slot, timeouts.lease, seed);
    let mut campaign_backoff = Backoff::new(timeouts.campaign, timeouts.lease * 4, !seed);
    // Stagger the first attempt too, because all nodes may start at once without a leader.
    if let Ok(view) = View::of(&raft).await {
        sleep(timeouts.slot * view.slot_index()).await;
    }
    while let Ok(view) = View::of(&raft).await {
        let view = view.extended(transport.election_extension());
        let left = view.slot_start().saturating_sub(view.quiet_for());
        if !left.is_zero() || !view.may_campaign() || !transport.may_campaign() {
            pre_vote_backoff.reset();
            // Sleep for at least `timeouts.slot`, the delay between two voters' campaigns, so that
            // a node that cannot campaign does not spin. Sleep for at most one leader lease,
            // because timeouts that were extended for slow disks or paths may return to normal
            // during the wait.
            sleep(left.min(timeouts.lease).max(timeouts.slot)).await;
        } else if !wins_pre_vote(&view, &transport).await {
            let soon = timeouts.slot / 2;
            let delay = if view.is_in_own_slot() {
                soon
            } else {
                pre_vote_backoff.next_delay()
            };
            sleep(delay).await;
        } else if is_still_due(&raft, &view).await && raft.trigger().elect(false).await.is_ok() {
            let mut metrics = raft.server_metrics();
            let decided = metrics.wait_until(|metrics| metrics.state != ServerState::Candidate);
            if timeout(campaign_backoff.next_delay(), decided)
                .await
                .is_ok()
            {
                campaign_backoff.reset();
            }
        }
    }
}

/// Returns true if no leader or candidate appeared during the pre-vote. If one did, campaigning now
/// would depose it.
async fn is_still_due<C: StandardTypes>(
    raft: &Raft<C, impl RaftStateMachine<C>>,
    then: &View<C>,
) -> bool {
    let now = View::of(raft).await;
    now.is_ok_and(|now| now.is_quiet_since(then))
}

/// Runs a pre-vote, and returns whether a quorum would elect this node.
async fn wins_pre_vote<C: StandardTypes>(
    view: &View<C>,
    transport: &impl PreVoteTransport<C>,
) -> bool {
    let limit = view.pre_vote_timeout();
    let mut granted = BTreeSet::from([view.id.clone()]);
    let mut possible = granted.clone();
    let mut responses = JoinSet::new();
    for (id, node) in view.others() {
        possible.insert(id.clone());
        let (transport, request) = (transport.clone(), view.request());
        responses.spawn(async move {
            let pending = transport.ask(id.clone(), node, request);
            let response = timeout(limit, pending).await.ok().flatten();
            (id, response.is_some_and(|response| response.vote_granted))
        });
    }
    while !view.is_quorum(&granted) && view.is_quorum(&possible) {
        match responses.join_next().await {
            Some(Ok((id, true))) => _ = granted.insert(id),
            Some(Ok((id, false))) => _ = possible.remove(&id),
            Some(Err(_)) => {}
            None => return false,
        }
    }
    view.is_quorum(&granted)
}
