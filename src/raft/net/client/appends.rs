//! [`Appends`]: sends one stream of openraft's appends to a peer, and returns the results in order.
//!
//! openraft puts all entries that are ready into the request that is read next. So the later that is,
//! the fewer syncs the peer needs. On a short path, a request is read once the previous one has its
//! response. On a long one, several are in flight.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use aqueduct_proto::time::Time;
use aqueduct_rpc::internal::has_queued_body;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesOrdered, FuturesUnordered};
use futures_util::{FutureExt, Stream, StreamExt};
use openraft::RPCTypes;
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, ConflictHint};
use openraft::type_config::alias::LogIdOf;
use tokio::time::sleep;

use super::{RaftPeer, heartbeat, network, unreachable};
use crate::net::failure::Failure;
use crate::net::peer::{Called, Class, Peer};
use crate::types::NetTypes;
use crate::wire::{APPEND, APPEND_AHEAD, AppendResponse};

/// On a shorter path the disk is the limit, and further appends would only cause further syncs.
const RTT_MIN: Duration = Duration::from_millis(5);
/// Appends are spaced so that there are at most this many in one RTT.
const APPENDS_PER_RTT: u32 = 8;
/// The limit on appends in flight, which leaves one RTT for a retransmission.
const APPENDS_MAX: usize = 32;
/// Nothing more is sent while this multiple of the byte limit of one append is in flight.
const LIMITS_MAX: usize = 4;
/// The least time between two commit notifications. Under load, the next append carries the commit
/// index sooner.
const NOTIFY_INTERVAL: Duration = Duration::from_millis(10);

/// The time that a peer which still acknowledges packets has for an append, and for each byte in
/// flight. That is enough for 16 kbit/s.
const TIMEOUT: (Duration, Duration) = (Duration::from_secs(60), Duration::from_micros(500));
/// How much longer a connection may be silent for each byte in flight: 2 s for a megabyte. A large
/// append fills the queue of a slow link, which delays and drops packets, and reconnecting would
/// send all of it again.
const SILENCE_PER_BYTE: Duration = Duration::from_micros(2);

type Request<C> = AppendEntriesRequest<C>;
type Call<C> = BoxFuture<'static, (Sent<C>, Called<AppendResponse<C>>)>;

pub(super) struct Appends<'a, C: NetTypes, S> {
    client: &'a mut RaftPeer<C>,
    /// It is `None` once it has ended.
    input: Option<S>,
    /// The parts of a request that are still to be sent.
    parts: VecDeque<Request<C>>,
    calls: FuturesOrdered<Call<C>>,
    /// The number and the size of the calls that have entries.
    in_flight: (usize, usize),
    /// When the last call began.
    sent: Option<Time>,
    /// A request that only advances the commit index, and is due at `notify_at`.
    notification: Option<Request<C>>,
    notify_at: Time,
    notifying: FuturesUnordered<BoxFuture<'static, ()>>,
}

/// What a response refers to.
struct Sent<C: NetTypes> {
    prev: Option<LogIdOf<C>>,
    last: Option<LogIdOf<C>>,
    /// The last entry that the peer had acknowledged.
    matched: Option<LogIdOf<C>>,
    /// The size of the request, unless it has no entries.
    bytes: Option<usize>,
    is_ahead: bool,
}

impl<'a, C: NetTypes, S: Stream<Item = Request<C>> + Unpin> Appends<'a, C, S> {
    pub(super) fn new(client: &'a mut RaftPeer<C>, input: S) -> Self {
        Appends {
            client,
            input: Some(input),
            parts: VecDeque::new(),
            calls: FuturesOrdered::new(),
            in_flight: (0, 0),
            sent: None,
            notification: None,
            notify_at: Time::ZERO,
            notifying: FuturesUnordered::new(),
        }
    }

    /// Returns the next result. The stream must end after any but a success.
    pub(super) async fn next(&mut self) -> Option<Result<AppendResult<C>, RPCError<C>>> {
        let mut stopped = self.client.shared.has_stopped.subscribe();
        loop {
            let (delay, now) = (self.delay(), self.client.peer.clock.now());
            let is_due = delay == Some(Duration::ZERO);
            if is_due && let Some(request) = self.parts.pop_front() {
                match self.send(request) {
                    Ok(()) => continue,
                    Err(error) => return Some(Err(error)),
                }
            }
            if let Some(request) = self.notification.take_if(|_| now >= self.notify_at) {
                self.notify(request);
            }
            if self.input.is_none() && self.calls.is_empty() {
                return None;
            }
            let notify_in = self.notification.as_ref().map(|_| self.notify_at - now);
            let timer = delay.filter(|_| !is_due).into_iter().chain(notify_in).min();
            let input = self.input.as_mut().filter(|_| is_due);
            tokio::select! {
                biased;
                Some((sent, called)) = self.calls.next() => return Some(self.on_result(sent, called)),
                Some(request) = async { Some(input?.next().await) } => self.on_input(request),
                Some(()) = self.notifying.next() => {}
                () = async { sleep(timer.unwrap_or_default()).await }, if timer.is_some() => {}
                // openraft keeps the log open until this stream ends.
                _ = stopped.wait_for(|it| *it) => return Some(Err(unreachable("Raft has stopped").into())),
            }
        }
    }

    fn on_input(&mut self, request: Option<Request<C>>) {
        let was_held = self.notification.take().is_some();
        match request {
            None => self.input = None,
            Some(it) if it.entries.is_empty() && self.sent.is_some() => {
                self.notification = Some(it)
            }
            Some(request) => {
                // It carries the commit index, so it counts as the notification.
                if was_held {
                    self.notify_at = self.client.peer.clock.now() + NOTIFY_INTERVAL;
                }
                self.parts.push_back(request);
            }
        }
    }

    /// Returns how long the next append must wait, or `None` if it must wait for a response.
    fn delay(&self) -> Option<Duration> {
        let (peer, (count, bytes)) = (&self.client.peer, self.in_flight);
        if count == 0 {
            return Some(Duration::ZERO);
        }
        let (rtt, bytes_max) = (peer.srtt(Class::Log), self.bytes_max());
        if rtt < RTT_MIN || count >= APPENDS_MAX || bytes / LIMITS_MAX >= bytes_max {
            return None;
        }
        let interval = rtt / APPENDS_PER_RTT;
        // Large bodies share the connection, so a further one would delay the one before it.
        match has_queued_body(&peer.connection(Class::Log).open_client()?) {
            true => Some(interval),
            false => Some(interval.saturating_sub(peer.clock.now() - self.sent?)),
        }
    }

    fn bytes_max(&self) -> usize {
        self.client.shared.settings.append_bytes_max
    }

    /// Starts a call, or splits a request that is too large.
    fn send(&mut self, mut request: Request<C>) -> Result<(), RPCError<C>> {
        let (shared, peer) = (self.client.shared.clone(), self.client.peer.clone());
        if !shared.may_send() {
            return Err(unreachable(Failure::Silent).into());
        }
        let body = shared.header().request(&request).map_err(unreachable)?;
        if body.len() > self.bytes_max() && request.entries.len() > 1 {
            let rest = Request {
                entries: request.entries.split_off(request.entries.len() / 2),
                prev_log_id: request.last_log_id(),
                vote: request.vote.clone(),
                leader_commit: request.leader_commit.clone(),
            };
            self.parts.push_front(rest);
            self.parts.push_front(request);
            return Ok(());
        }
        let bytes = (!request.entries.is_empty()).then_some(body.len());
        // A heartbeat names an entry that the peer has acknowledged.
        let named = request.prev_log_id.clone().filter(|_| bytes.is_none());
        let matched = shared.matched(&self.client.target).max(named);
        let sent = Sent {
            last: request.last_log_id(),
            prev: request.prev_log_id,
            matched: matched.max(self.client.matched.clone()),
            bytes,
            is_ahead: self.in_flight.0 > 0,
        };
        self.sent = Some(peer.clock.now());
        let call = match bytes {
            None => heartbeat::send(shared, peer, body).boxed(),
            Some(bytes) => {
                self.in_flight = (self.in_flight.0 + 1, self.in_flight.1 + bytes);
                let method = if sent.is_ahead { APPEND_AHEAD } else { APPEND };
                let silence = shared.settings.election_max;
                append(peer, (method, body), silence, self.in_flight.1).boxed()
            }
        };
        self.calls.push_back(call.map(|it| (sent, it)).boxed());
        Ok(())
    }

    /// Sends a commit notification on the control connection, and ignores its result. If it is lost,
    /// the next heartbeat carries the same commit index.
    fn notify(&mut self, mut request: Request<C>) {
        let (shared, peer) = (&self.client.shared, self.client.peer.clone());
        self.notify_at = peer.clock.now() + NOTIFY_INTERVAL;
        // It may overtake the entries in flight.
        request.prev_log_id = request.prev_log_id.min(self.client.matched.clone());
        if let (Ok(body), true) = (shared.header().request(&request), shared.may_send()) {
            let timeout = shared.settings.heartbeat;
            self.notifying.push(Box::pin(async move {
                let _: Called<AppendResponse<C>> =
                    peer.call(Class::Control, APPEND, body, timeout).await;
            }));
        }
    }

    fn on_result(
        &mut self,
        sent: Sent<C>,
        called: Called<AppendResponse<C>>,
    ) -> Result<AppendResult<C>, RPCError<C>> {
        let client = &mut *self.client;
        let mut class = Class::Control;
        if let Some(bytes) = sent.bytes {
            (class, self.in_flight) =
                (Class::Log, (self.in_flight.0 - 1, self.in_flight.1 - bytes));
        }
        let response = called.map_err(|failed| {
            let failed = client.peer.classify(class, failed);
            client.to_rpc_error(RPCTypes::AppendEntries, failed, TIMEOUT.0)
        })?;
        let hint = match response {
            AppendResponse::Success => {
                sent.bytes.inspect(|_| client.peer.on_progress());
                client.matched = sent.matched.max(sent.last.clone());
                return Ok(Ok(sent.last));
            }
            AppendResponse::HigherVote(vote) => return Ok(Err(AppendError::HigherVote(vote))),
            AppendResponse::Reserved(never) => match never {},
            AppendResponse::Conflict => None,
            AppendResponse::ConflictAmong(log_ids) => Some(log_ids),
        };
        // It may have overtaken its predecessor, so this says nothing about the peer's log.
        if sent.is_ahead {
            return Err(network("the entries arrived out of order").into());
        }
        let Some(log_id) = sent.prev else {
            return Err(unreachable("the peer rejects the start of the log").into());
        };
        let ends_early = |log_ids: &Vec<_>| log_ids.last() < sent.matched.as_ref();
        if Some(&log_id) <= sent.matched.as_ref() || hint.as_ref().is_some_and(ends_early) {
            // openraft would panic on this response.
            client.shared.on_lost_entries(&client.target, &client.peer);
            return Err(unreachable("the peer has lost entries that it acknowledged").into());
        }
        let hint = hint.map(ConflictHint::new);
        Ok(Err(AppendError::Conflict { log_id, hint }))
    }
}

/// Sends entries. `in_flight` is their size, with that of the appends before them.
async fn append<C: NetTypes>(
    peer: Arc<Peer>,
    (method, body): (u16, Bytes),
    silence: Duration,
    in_flight: usize,
) -> Called<AppendResponse<C>> {
    let bytes = u32::try_from(in_flight).unwrap_or(u32::MAX);
    // Connect first, so that the latency sample excludes the handshake.
    let opened = peer.connection(Class::Log).client(TIMEOUT.0).await;
    let (client, number) = opened.map_err(|failure| (failure, None))?;
    let (sent, silence) = (peer.clock.now(), silence + SILENCE_PER_BYTE * bytes);
    let call = peer.call_on(
        Class::Log,
        (&client, number),
        method,
        body,
        TIMEOUT.0 + TIMEOUT.1 * bytes,
    );
    let called = peer.while_alive(Class::Log, &client, silence, call).await;
    let response = called.ok_or((Failure::TimedOut { heard: false }, Some(number)))??;
    if matches!(response, AppendResponse::Success) {
        peer.record_write(sent);
    }
    Ok(response)
}
