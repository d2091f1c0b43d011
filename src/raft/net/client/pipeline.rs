//! [`Pipeline`]: the appends that are in flight to one peer.
//!
//! openraft 0.9 asks for one append at a time, so a new entry would wait up to an RTT before it is
//! sent. On a long path, the pipeline reads new entries from the log and sends them ahead. When
//! openraft asks for them, it gets the responses to those calls.
//!
//! ```text
//!   openraft   append 7 ----------> ok   append 8..9 -> partial (8)   append 9 -> ok
//!   log        [===== entry 7 =====]
//!                                 [===== entry 8 =====]
//!                                                          [===== entry 9 =====]
//! ```
//!
//! Only entries that the stream's leader has created are sent ahead, and only after another such
//! entry. openraft could have made the same request, even if the log has changed since.

use std::collections::VecDeque;
use std::future::{pending, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use aqueduct_proto::time::Time;
use aqueduct_rpc::internal::has_queued_body;
use bytes::Bytes;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use openraft::{LogId, RaftLogId, RaftTypeConfig, Vote};

use crate::net::failure::Failure;
use crate::net::peer::{Class, Peer};
use crate::net::{Shared, lock};
use crate::wire::{AHEAD_FEATURE, APPEND, APPEND_AHEAD, last_of, leader_of};

/// The time allowed for each append in flight. It is enough for one megabyte at 150 kbit/s.
const APPEND_TIMEOUT: Duration = Duration::from_secs(60);
/// On a shorter path the disk is the limit, and further appends would only cause further syncs.
const RTT_MIN: Duration = Duration::from_millis(5);
/// Appends are spaced so that there are at most this many in one RTT.
const APPENDS_PER_RTT: u32 = 8;
/// The limit on appends in flight, which leaves one RTT for a retransmission.
const APPENDS_MAX: usize = 32;
/// Nothing is sent ahead while this multiple of the byte limit of one append is in flight.
const BUDGETS_MAX: usize = 4;

pub(super) type AppendResult<C> =
    Result<AppendEntriesResponse<<C as RaftTypeConfig>::NodeId>, (Failure, Option<u64>)>;

/// Consecutive appends, from the oldest that openraft has not been told about.
pub(super) struct Pipeline<C: RaftTypeConfig> {
    peer: Arc<Peer>,
    appends: VecDeque<Append<C>>,
    end: Option<End<C>>,
    /// Whether the peer has accepted the entries before the oldest append. Until it has, entries
    /// that are sent ahead may be wasted.
    is_matched: bool,
}

/// The end of the append that was sent last.
struct End<C: RaftTypeConfig> {
    vote: Vote<C::NodeId>,
    last: Option<LogId<C::NodeId>>,
    sent: Time,
}

pub(super) struct Append<C: RaftTypeConfig> {
    /// The ID of the entry that precedes this append's first entry.
    prev: Option<LogId<C::NodeId>>,
    last: Option<LogId<C::NodeId>>,
    pub(super) entries: usize,
    pub(super) bytes: usize,
    pub(super) begun: Time,
    method: u16,
    call: Call<C>,
}

enum Call<C: RaftTypeConfig> {
    Pending(Pin<Box<dyn Future<Output = AppendResult<C>> + Send>>),
    Done(AppendResult<C>),
}

impl<C: RaftTypeConfig> Pipeline<C> {
    pub(super) fn new(peer: Arc<Peer>) -> Self {
        Pipeline {
            peer,
            appends: VecDeque::new(),
            end: None,
            is_matched: false,
        }
    }

    /// Cancels all appends.
    pub(super) fn clear(&mut self) {
        self.appends.clear();
        (self.end, self.is_matched) = (None, false);
    }

    pub(super) fn oldest(&self) -> Option<&Append<C>> {
        self.appends.front()
    }

    pub(super) fn bytes(&self) -> usize {
        self.appends.iter().map(|it| it.bytes).sum()
    }

    /// Returns whether the pipeline starts where the request does.
    pub(super) fn starts_at(&self, rpc: &AppendEntriesRequest<C>) -> bool {
        self.end.as_ref().is_some_and(|end| {
            let start = self.oldest().map_or(&end.last, |it| &it.prev);
            end.vote == rpc.vote && *start == rpc.prev_log_id
        })
    }

    /// Replaces all appends with one that openraft has asked for. `body` is its encoding.
    pub(super) fn restart(&mut self, rpc: &AppendEntriesRequest<C>, body: Bytes) {
        self.is_matched &= self.starts_at(rpc);
        self.appends.clear();
        self.push(APPEND, rpc, body);
    }

    fn push(&mut self, method: u16, rpc: &AppendEntriesRequest<C>, body: Bytes) {
        let (vote, last, sent) = (rpc.vote.clone(), last_of(rpc), self.peer.clock.now());
        let megabytes_before = u32::try_from(self.bytes() >> 20).unwrap_or(u32::MAX);
        let timeout = APPEND_TIMEOUT * megabytes_before + APPEND_TIMEOUT;
        self.appends.push_back(Append {
            prev: rpc.prev_log_id.clone(),
            last: last.clone(),
            entries: rpc.entries.len(),
            bytes: body.len(),
            begun: sent,
            method,
            call: Call::Pending(Box::pin(call::<C>(
                self.peer.clone(),
                method,
                body,
                timeout,
            ))),
        });
        self.end = Some(End { vote, last, sent });
    }

    /// Waits for the result of the oldest append, and returns whether it is a success. Meanwhile it
    /// sends new entries ahead, with a commit index that must be durable on this node.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(super) async fn wait(
        &mut self,
        shared: &Shared<C>,
        committed: &Option<LogId<C::NodeId>>,
    ) -> bool {
        loop {
            let budget = lock(&self.peer.budget).bytes();
            let has_room = self.appends.len() < APPENDS_MAX && self.bytes() / BUDGETS_MAX < budget;
            let (peer, appends) = (&self.peer, &mut self.appends);
            let end = self.end.as_ref().filter(|_| self.is_matched && has_room);
            let ahead = async {
                let rpc = end?.next_request(shared, peer, committed.clone()).await?;
                Some((shared.header().request(&rpc).ok()?, rpc))
            };
            let oldest = poll_fn(|cx| {
                appends.iter_mut().for_each(|it| it.poll(cx));
                match appends.front() {
                    Some(it) if matches!(it.call, Call::Done(_)) => Poll::Ready(it.has_succeeded()),
                    _ => Poll::Pending,
                }
            });
            let (body, rpc) = tokio::select! {
                biased;
                has_succeeded = oldest => return has_succeeded,
                Some(ahead) = ahead => ahead,
            };
            self.push(APPEND_AHEAD, &rpc, body);
        }
    }

    /// Waits like [`Pipeline::wait`] until the peer accepts an append, which also answers the
    /// heartbeat `rpc`.
    pub(super) async fn confirm(&mut self, shared: &Shared<C>, rpc: &AppendEntriesRequest<C>) {
        if !self.starts_at(rpc) || !self.wait(shared, &rpc.leader_commit).await {
            pending().await
        }
    }

    /// After [`Pipeline::wait`], takes the result for a request that ends at `wanted`. Returns
    /// `None` if the entries must be sent again.
    pub(super) fn take(&mut self, wanted: Option<LogId<C::NodeId>>) -> Option<AppendResult<C>> {
        let mut matched = None;
        while let Some(oldest) = self.appends.front_mut().filter(|it| it.has_succeeded()) {
            self.is_matched = true;
            if oldest.last > wanted {
                oldest.prev = wanted;
                return Some(Ok(AppendEntriesResponse::Success));
            }
            lock(&self.peer.budget).on_response(oldest.bytes);
            matched = self.appends.pop_front()?.last;
        }
        if matched == wanted {
            return Some(Ok(AppendEntriesResponse::Success));
        } else if matched.is_some() {
            return Some(Ok(AppendEntriesResponse::PartialSuccess(matched)));
        }
        let failed = self.appends.pop_front()?;
        self.clear();
        match failed.call {
            // It may have overtaken its predecessor, so this says nothing about the peer's log.
            Call::Done(Ok(AppendEntriesResponse::Conflict)) if failed.method == APPEND_AHEAD => {
                None
            }
            Call::Done(Ok(AppendEntriesResponse::PartialSuccess(upto))) => {
                Some(Ok(AppendEntriesResponse::PartialSuccess(upto.min(wanted))))
            }
            Call::Done(result) => Some(result),
            Call::Pending(_) => None,
        }
    }
}

impl<C: RaftTypeConfig> End<C> {
    /// Waits until the following entries are due. Returns `None` if they cannot be sent ahead.
    async fn next_request(
        &self,
        shared: &Shared<C>,
        peer: &Peer,
        leader_commit: Option<LogId<C::NodeId>>,
    ) -> Option<AppendEntriesRequest<C>> {
        let (log, leader) = (shared.recent.as_ref()?, leader_of(&self.vote));
        let prev = self.last.clone().filter(|it| it.leader_id == leader)?;
        log.wait_for(prev.index + 1).await;
        let (client, rtt) = (
            peer.connection(Class::Log).open_client()?,
            peer.srtt(Class::Log),
        );
        if rtt < RTT_MIN || client.peer().features & AHEAD_FEATURE == 0 {
            return None;
        }
        let interval = rtt / APPENDS_PER_RTT;
        let left = interval.saturating_sub(peer.clock.now() - self.sent);
        if !left.is_zero() {
            tokio::time::sleep(left).await;
        }
        // Large bodies share the connection, so a further one would delay the one before it.
        while has_queued_body(&client) {
            tokio::time::sleep(interval).await;
        }
        let budget = lock(&peer.budget).bytes();
        let entries = log.read(prev.index + 1, budget)?;
        let are_own = entries.iter().all(|it| it.get_log_id().leader_id == leader);
        are_own.then(|| AppendEntriesRequest {
            vote: self.vote.clone(),
            prev_log_id: Some(prev),
            entries,
            leader_commit,
        })
    }
}

impl<C: RaftTypeConfig> Append<C> {
    fn poll(&mut self, cx: &mut Context<'_>) {
        if let Call::Pending(call) = &mut self.call
            && let Poll::Ready(result) = call.as_mut().poll(cx)
        {
            self.call = Call::Done(result);
        }
    }

    fn has_succeeded(&self) -> bool {
        matches!(self.call, Call::Done(Ok(AppendEntriesResponse::Success)))
    }
}

async fn call<C: RaftTypeConfig>(
    peer: Arc<Peer>,
    method: u16,
    body: Bytes,
    timeout: Duration,
) -> AppendResult<C> {
    // Connect first, so that the latency sample excludes the handshake.
    let opened = peer.connection(Class::Log).client(timeout).await;
    opened.map_err(|failure| (failure, None))?;
    let sent = peer.clock.now();
    let result: AppendResult<C> = peer.call(Class::Log, method, body, timeout).await;
    if result.as_ref().is_ok_and(|it| it.is_success()) {
        peer.record_write(sent);
    }
    result
}
