//! The sans-I/O state machine for calls over one stream.
//!
//! ```text
//! bytes from the stream -> handle_bytes     call, respond, cancel, ... <- the application
//!                               |                        |
//!                               v                        v
//!          poll_output: one frame            poll_event            poll_timeout
//! ```
//!
//! After every input, a driver takes all events. It then polls for one frame at a time, and only
//! when it has room to write, so that urgent frames can overtake queued data. Control frames go
//! before body chunks, and bodies are sent round-robin.
//!
//! The driver stops reading while [`Session::wants_input`] is false. This applies backpressure to a
//! peer that sends requests but reads no responses.

mod close;
mod event;
mod frame_queue;
mod inbound;
mod keep_alive;
mod outbound;
mod serving;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use aqueduct_proto::time::Time;
use bytes::Bytes;

use super::error::{RpcError, Status};
use super::ext::Ext;
use super::flow::{BODY_WINDOW, BODY_WINDOW_MAX, BodyQueue, CONNECTION_WINDOW, RecvWindow};
use super::frame::{Frame, Kind, Parser};
use super::hello::{HELLO_BYTES_MAX, Hello};
use super::slots::SessionId;
use super::stamping::Stamping;

pub use event::{Event, Request, Role};
use frame_queue::FrameQueue;
#[cfg(test)]
pub(super) use keep_alive::Delivery;
use keep_alive::KeepAlive;

/// The maximum number of calls in progress in each direction.
///
/// An outgoing call counts while it awaits a response. An incoming call counts until its handler
/// has finished and its response has been sent.
pub const CALLS_MAX: usize = 256;
/// The most body bytes in a call's first frame, which is also the limit of a one-way message.
pub const INLINE_BYTES_MAX: usize = 64 << 10;
/// How long a client's write may make no progress. Servers use their `body_timeout` instead.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// An outgoing call.
#[derive(Debug)]
struct Call {
    /// Whether the REQUEST frame has been handed to the stream.
    is_sent: bool,
    deadline: Option<Time>,
    /// If set, the deadline is at least this long after the last part of a large message arrived.
    stall: Option<Duration>,
    /// The receive window of the response body, while it is being streamed.
    recv_window: Option<RecvWindow>,
    /// Whether the RESPONSE frame has been received.
    has_response: bool,
}

/// An incoming call whose handler has not finished.
#[derive(Debug)]
struct Served {
    deadline: Option<Time>,
    /// The receive window of the request body, while it is being streamed.
    recv_window: Option<RecvWindow>,
    is_cancelled: bool,
    /// Whether the RESPONSE frame has been queued.
    has_response: bool,
}

#[derive(Debug)]
enum Phase {
    /// The peer's HELLO has not arrived yet.
    Handshake,
    Open,
    Closed(RpcError),
}

/// The sans-I/O state machine for calls in both directions over one stream.
///
/// After each input, a driver takes all events, then writes frames while the stream has room. It
/// reads only while [`Session::wants_input`] is true.
///
/// ```
/// # mod aqueduct { pub use aqueduct_proto as protocol; pub use {aqueduct_proto::*, aqueduct_rpc::*}; }
/// use aqueduct::msg::{Ext, Event, Hello, Role, Session};
/// use aqueduct::protocol::time::Time;
///
/// let now = Time::from_millis(1);
/// let mut client = Session::new(Role::Connector, Hello::default());
/// let mut server = Session::new(Role::Acceptor, Hello::default());
/// let call = client.call(now, 7, Ext::default(), "ping".into(), None)?;
///
/// // Carry the bytes between the sessions, as a stream would.
/// let mut response = None;
/// while response.is_none() {
///     while let Some(bytes) = client.poll_output() {
///         server.handle_bytes(now, &bytes);
///     }
///     while let Some(event) = server.poll_event() {
///         if let Event::Request(request) = event {
///             assert_eq!((request.method, &request.body[..]), (7, &b"ping"[..]));
///             server.respond(request.id, Ext::default(), "pong".into());
///         }
///     }
///     while let Some(bytes) = server.poll_output() {
///         client.handle_bytes(now, &bytes);
///     }
///     while let Some(event) = client.poll_event() {
///         if let Event::Response { id, body, .. } = event {
///             assert_eq!(id, call);
///             response = Some(body);
///         }
///     }
/// }
/// assert_eq!(response.as_deref(), Some(&b"pong"[..]));
/// # Ok::<(), aqueduct::msg::RpcError>(())
/// ```
#[derive(Debug)]
pub struct Session {
    role: Role,
    hello: Hello,
    /// Whether this side's HELLO has been sent.
    has_sent_hello: bool,
    phase: Phase,
    latest: Time,
    parser: Parser,
    /// When a chunk of a body, or a part of a frame, last arrived.
    part_received_at: Option<Time>,
    frame_queue: FrameQueue,
    /// Whether input processing is paused because too many responses are queued.
    is_input_paused: bool,
    body_queue: BodyQueue,
    /// The call IDs for which a CREDIT frame is due. ID 0 stands for the connection.
    grants: BTreeSet<u64>,
    recv_window: RecvWindow,
    calls: BTreeMap<u64, Call>,
    served: BTreeMap<u64, Served>,
    /// The incoming calls whose responses are not completely sent. They count toward [`CALLS_MAX`],
    /// so that a peer that reads no responses cannot accumulate any number of them.
    unsent: BTreeSet<u64>,
    next_id: u64,
    last_peer_id: u64,
    events: VecDeque<Event>,
    /// Whether this side has queued GOAWAY and refuses new calls.
    has_sent_go_away: bool,
    /// The reason in the peer's GOAWAY, if it has sent one.
    peer_go_away: Option<String>,
    /// The reason why writing failed. Frames that the peer has already sent may still arrive.
    unwritable: Option<String>,
    keep_alive: KeepAlive,
    clock: Option<Arc<dyn Stamping>>,
    /// The deadline for the peer's HELLO.
    hello_deadline: Option<Time>,
    /// If set, the session refuses the peer with this reason as soon as its HELLO arrives.
    refusal: Option<String>,
    /// Whether a peer without a node name is refused, because the server is full.
    pub(super) is_reserved: bool,
    /// The session ID for at-most-once execution that this side offers in its HELLO.
    pub(super) offer: Option<SessionId>,
    /// The session ID for at-most-once execution that the peer offered in its HELLO.
    pub(super) peer_offer: Option<SessionId>,
}

impl Session {
    /// Creates a session that identifies this side with `hello`.
    ///
    /// # Panics
    /// If `hello` is invalid. See [`Hello::is_valid`].
    pub fn new(role: Role, hello: Hello) -> Self {
        hello.assert_valid();
        Session {
            role,
            parser: Parser::new(HELLO_BYTES_MAX),
            hello,
            has_sent_hello: false,
            phase: Phase::Handshake,
            latest: Time::ZERO,
            part_received_at: None,
            frame_queue: FrameQueue::default(),
            is_input_paused: false,
            body_queue: BodyQueue::new(),
            grants: BTreeSet::new(),
            recv_window: RecvWindow::of_connection(),
            calls: BTreeMap::new(),
            served: BTreeMap::new(),
            unsent: BTreeSet::new(),
            next_id: if role == Role::Connector { 1 } else { 2 },
            last_peer_id: 0,
            events: VecDeque::new(),
            has_sent_go_away: false,
            peer_go_away: None,
            unwritable: None,
            keep_alive: KeepAlive::default(),
            clock: None,
            hello_deadline: None,
            refusal: None,
            is_reserved: false,
            offer: None,
            peer_offer: None,
        }
    }

    /// Sets the deadline for the peer's HELLO.
    #[must_use]
    pub fn with_hello_deadline(mut self, at: Time) -> Self {
        self.hello_deadline = Some(at);
        self
    }

    /// Makes the session send GOAWAY with this reason after the peer's HELLO, and close.
    #[must_use]
    pub fn with_refusal(mut self, why: &str) -> Self {
        self.refusal = Some(why.to_owned());
        self
    }

    /// Attaches a logical clock, which timestamps every outgoing request, response and one-way
    /// message, and merges the timestamps of incoming ones.
    #[must_use]
    pub fn with_clock(mut self, clock: Arc<dyn Stamping>) -> Self {
        self.clock = Some(clock);
        self
    }

    /// Returns the next event. Call it until it returns `None`.
    pub fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// Returns when to call [`Session::handle_timeout`].
    pub fn poll_timeout(&self) -> Option<Time> {
        let calls = self.calls.values().filter_map(|call| call.deadline);
        let served = self.served.values().filter(|call| !call.is_cancelled);
        let served = served.filter_map(|call| call.deadline);
        let greeting = self
            .hello_deadline
            .filter(|_| matches!(self.phase, Phase::Handshake));
        let keep_alive = self.keep_alive.next_check(self.latest);
        let keep_alive = keep_alive.filter(|_| self.is_open());
        calls.chain(served).chain(greeting).chain(keep_alive).min()
    }

    /// Expires call deadlines, and pings or disconnects a silent peer.
    pub fn handle_timeout(&mut self, now: Time) {
        self.latest = self.latest.max(now);
        let late = |deadline: Option<Time>| deadline.is_some_and(|at| at <= now);
        if matches!(self.phase, Phase::Handshake) && late(self.hello_deadline) {
            return self.fail(&RpcError::NotSent(
                "timed out waiting for the peer's HELLO".into(),
            ));
        }
        for call in self.calls.values_mut().filter(|call| late(call.deadline)) {
            let extended = self.part_received_at.zip(call.stall);
            call.deadline = call.deadline.max(extended.map(|(at, stall)| at + stall));
        }
        let ids = self.calls.iter().filter(|(_, call)| late(call.deadline));
        for id in ids.map(|(id, _)| *id).collect::<Vec<_>>() {
            if let Some(maybe_executed) = self.abandon(id) {
                let error = RpcError::Deadline { maybe_executed };
                self.events.push_back(Event::Failed { id, error });
            }
        }
        for (id, call) in &mut self.served {
            if late(call.deadline) && !std::mem::replace(&mut call.is_cancelled, true) {
                self.events.push_back(Event::Cancelled { id: *id });
            }
        }
        self.poll_keep_alive(now);
    }

    /// Returns whether the driver should read from the stream.
    pub fn wants_input(&self) -> bool {
        !self.frame_queue.has_too_many_replies() && !self.is_closed()
    }

    /// Returns whether the session has ended.
    pub fn is_closed(&self) -> bool {
        matches!(self.phase, Phase::Closed(_))
    }

    /// Returns whether the peer's HELLO has been accepted and the session has not ended.
    pub fn is_open(&self) -> bool {
        matches!(self.phase, Phase::Open)
    }

    /// Returns the number of outgoing calls awaiting a response.
    pub fn calls(&self) -> usize {
        self.calls.len()
    }

    /// Returns the number of buffered bytes that belong to incomplete frames.
    pub fn buffered_len(&self) -> usize {
        self.parser.buffered_len()
    }

    /// Returns the deadline of an incoming call.
    pub fn deadline(&self, id: u64) -> Option<Time> {
        self.served.get(&id)?.deadline
    }

    /// Returns the number of body bytes queued for sending.
    pub fn queued(&self) -> usize {
        self.body_queue.queued()
    }

    /// Returns whether any incoming call is unanswered, or has a response that is not fully sent.
    pub fn is_serving(&self) -> bool {
        !self.served.is_empty() || !self.unsent.is_empty()
    }

    /// Returns the number of incoming calls whose handlers have not finished.
    pub fn served(&self) -> usize {
        self.served.len()
    }

    // --- Outgoing calls ---

    /// Starts a call and returns its ID.
    ///
    /// # Errors
    /// If the session is closing, too many calls are open, or the extensions are too long. Nothing
    /// was sent.
    pub fn call(
        &mut self,
        now: Time,
        method: u16,
        ext: Ext,
        body: Bytes,
        timeout: Option<Duration>,
    ) -> Result<u64, RpcError> {
        let is_long = body.len() > INLINE_BYTES_MAX;
        let first = if is_long { Bytes::new() } else { body.clone() };
        let id = self.begin_call(now, method, ext, first, timeout, is_long)?;
        if is_long {
            self.body_queue.push(id, body);
            self.body_queue.end(id);
        }
        Ok(id)
    }

    /// Like [`Session::call`], but the body is supplied later with [`Session::push_body`] and
    /// [`Session::end_body`].
    ///
    /// # Errors
    /// As [`Session::call`].
    pub fn call_streaming(
        &mut self,
        now: Time,
        method: u16,
        ext: Ext,
        timeout: Option<Duration>,
    ) -> Result<u64, RpcError> {
        self.begin_call(now, method, ext, Bytes::new(), timeout, true)
    }

    fn begin_call(
        &mut self,
        now: Time,
        method: u16,
        mut ext: Ext,
        body: Bytes,
        timeout: Option<Duration>,
        more: bool,
    ) -> Result<u64, RpcError> {
        self.latest = self.latest.max(now);
        self.may_send()?;
        if self.calls.len() >= CALLS_MAX {
            return Err(RpcError::Overloaded);
        }
        ext.deadline_ms = timeout.map(millis);
        self.stamp(&mut ext);
        check_ext(&ext)?;
        let id = self.next_id;
        self.next_id += 2;
        let call = Call {
            is_sent: false,
            deadline: timeout.map(|timeout| now + timeout),
            stall: None,
            recv_window: None,
            has_response: false,
        };
        self.calls.insert(id, call);
        let mut frame = Frame::new(Kind::Request, id).with_payload(body);
        (frame.method, frame.ext, frame.more) = (method, ext, more);
        self.frame_queue.push(&frame);
        if more {
            self.body_queue.open(id);
        }
        Ok(id)
    }

    /// Lets a call outlast its timeout until no part of a large message has arrived for `stall`.
    /// That message is its response, or one that its response may be queued behind.
    pub(super) fn extend_while_receiving(&mut self, id: u64, stall: Option<Duration>) {
        if let Some(call) = self.calls.get_mut(&id) {
            call.stall = stall;
        }
    }

    /// Cancels a call. Returns whether it may have been executed, or `None` if it has already
    /// ended.
    pub fn cancel(&mut self, id: u64) -> Option<bool> {
        self.abandon(id)
    }

    /// Queues a one-way message.
    ///
    /// # Errors
    /// As [`Session::call`], or [`RpcError::TooLarge`] above [`INLINE_BYTES_MAX`].
    pub fn notify(&mut self, method: u16, mut ext: Ext, body: Bytes) -> Result<(), RpcError> {
        self.may_send()?;
        if body.len() > INLINE_BYTES_MAX {
            let (max, maybe_executed) = (INLINE_BYTES_MAX, false);
            return Err(RpcError::TooLarge {
                max,
                maybe_executed,
            });
        }
        if self.frame_queue.is_full() {
            return Err(RpcError::Overloaded);
        }
        self.stamp(&mut ext);
        check_ext(&ext)?;
        let mut frame = Frame::new(Kind::Oneway, 0).with_payload(body);
        (frame.method, frame.ext) = (method, ext);
        self.frame_queue.push(&frame);
        Ok(())
    }

    // --- Bodies ---

    /// Queues more of an outgoing body. Returns false if the call has ended.
    pub fn push_body(&mut self, id: u64, data: Bytes) -> bool {
        self.body_queue.push(id, data)
    }

    /// Marks the outgoing body of call `id` as complete.
    pub fn end_body(&mut self, id: u64) {
        let is_response = !self.is_ours(id) && self.served.remove(&id).is_some();
        if self.body_queue.end(id) && is_response {
            self.unsent.insert(id);
        }
    }

    /// Returns how many more bytes of a body should be queued now, or `None` if the call has ended.
    pub fn body_capacity(&self, id: u64) -> Option<usize> {
        self.body_queue.room(id)
    }

    /// Returns flow-control credit for bytes of [`Event::Chunk`] that were read or discarded.
    pub fn consumed(&mut self, id: u64, len: usize) {
        if self.recv_window.read(len) {
            self.grants.insert(0);
        }
        if self
            .recv_window_of(id)
            .is_some_and(|recv_window| recv_window.read(len))
        {
            self.grants.insert(id);
        }
    }

    /// Raises an incoming body's window, up to [`BODY_WINDOW_MAX`].
    ///
    /// The window limits how many bytes the peer can send per RTT. The connection's window grows
    /// with the largest body window. Neither window ever shrinks.
    pub fn widen(&mut self, id: u64, window: u64) {
        let window = window.min(BODY_WINDOW_MAX);
        if !self.recv_window_of(id).is_some_and(|it| it.widen(window)) {
            return;
        }
        self.grants.insert(id);
        if self
            .recv_window
            .widen(CONNECTION_WINDOW - BODY_WINDOW + window)
        {
            self.grants.insert(0);
        }
    }

    // --- Helpers ---

    /// Adds a logical timestamp to an outgoing frame, unless the timestamp does not fit in the
    /// frame's extensions.
    fn stamp(&self, ext: &mut Ext) {
        let Some(clock) = &self.clock else { return };
        let mut stamped = ext.clone();
        clock.stamp(&mut stamped);
        if check_ext(&stamped).is_ok() {
            *ext = stamped;
        }
    }

    /// Returns whether the call ID belongs to an outgoing call.
    fn is_ours(&self, id: u64) -> bool {
        (id % 2 == 1) == (self.role == Role::Connector)
    }
}

fn check_ext(ext: &Ext) -> Result<(), RpcError> {
    let max = super::ext::EXT_BYTES_MAX;
    if ext.encoded_len() > max {
        let maybe_executed = false;
        return Err(RpcError::TooLarge {
            max,
            maybe_executed,
        });
    }
    Ok(())
}

/// Converts a timeout to milliseconds. It rounds up, because 0 would mean that the deadline has
/// passed.
fn millis(time: Duration) -> u32 {
    let up = time.as_nanos().div_ceil(1_000_000);
    u32::try_from(up).unwrap_or(u32::MAX)
}

fn error_frame(id: u64, status: &Status) -> Frame {
    let text = Bytes::copy_from_slice(status.short_text().as_bytes());
    let mut frame = Frame::new(Kind::Error, id).with_payload(text);
    (frame.method, frame.refused) = (status.code, status.refused);
    frame
}
