//! The per-connection state that the blocking and async drivers share: the session, partial
//! responses, buffered bodies and the handlers' cancellation signals.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aqueduct_proto::time::Time;
use bytes::{Bytes, BytesMut};

use super::error::{RpcError, Status, code};
use super::ext::Ext;
use super::flow::{CONNECTION_WINDOW, len_u64};
use super::hello::Hello;
use super::inflow::Inflow;
use super::session::{Event, INLINE_BYTES_MAX, Request, Session};
use super::slots::Slots;

/// The most bytes of large responses that may be queued after their handlers have returned. It
/// equals what the peer accepts at once.
const UNSENT_MAX: u64 = CONNECTION_WINDOW;

/// How long a client's write may make no progress. Servers use their `body_timeout` instead.
pub(super) const STALL: Duration = Duration::from_secs(30);
/// How long a closed session may take to send its last frames.
const GOODBYE: Duration = Duration::from_secs(5);

/// Returns the time allowed for a closed session's last frames, given the write timeout.
pub(super) fn goodbye(stall: Duration) -> Duration {
    stall.min(GOODBYE)
}

/// The callback that receives the result of a call.
pub(super) type Done = Box<dyn FnOnce(Result<Bytes, RpcError>) + Send>;

/// The callback that receives the RTT of a ping.
pub(super) type Timed = Box<dyn FnOnce(Duration) + Send>;

/// A signal that tells a handler that its call has been cancelled.
pub(super) trait Signal: Clone + Default {
    fn raise(&self);
}

impl Signal for Arc<AtomicBool> {
    fn raise(&self) {
        self.store(true, Ordering::Release);
    }
}

/// A session, with the callbacks, buffers and signals of its open calls.
pub(super) struct Calls<S> {
    pub(super) session: Session,
    pub(super) peer: Option<Hello>,
    pub(super) closed: Option<RpcError>,
    /// The receive buffers of streamed bodies, by call ID.
    pub(super) inflows: BTreeMap<u64, Inflow>,
    /// The outgoing calls whose response is collected in memory.
    pub(super) answers: BTreeMap<u64, Answer>,
    /// The cancellation signals of incoming calls.
    pub(super) cancels: BTreeMap<u64, S>,
    /// The calls in `cancels` that survive the loss of the connection, because a retry can fetch
    /// their response.
    pub(super) detached: BTreeSet<u64>,
    /// The keys for at-most-once calls, if the peer offers that.
    pub(super) slots: Option<Slots>,
    /// The callbacks of outstanding pings. They are dropped when the session closes.
    pings: BTreeMap<u64, Timed>,
}

/// A response that is being collected in memory.
pub(super) struct Answer {
    pub(super) body: BytesMut,
    pub(super) max: usize,
    pub(super) done: Done,
}

/// Work that the driver must do after releasing the lock.
pub(super) enum Act<S> {
    Done(Done, Result<Bytes, RpcError>),
    Timed(Timed, Duration),
    Request(Request, S),
    Oneway(u16, Ext, Bytes),
    /// Deferred because raising a signal may wake tasks.
    Raise(S),
}

impl<S: Signal> Calls<S> {
    pub(super) fn new(session: Session) -> Self {
        Calls {
            session,
            peer: None,
            closed: None,
            inflows: BTreeMap::new(),
            answers: BTreeMap::new(),
            cancels: BTreeMap::new(),
            detached: BTreeSet::new(),
            slots: None,
            pings: BTreeMap::new(),
        }
    }

    /// Returns the result of the handshake, or `None` if the peer's HELLO has not arrived yet.
    pub(super) fn greeted(&self) -> Option<Result<(), RpcError>> {
        // Check this first, because HELLO and the end of the stream may have arrived together.
        if let Some(error) = &self.closed {
            return Some(Err(error.clone()));
        }
        if let Some(why) = self.session.peer_leaves() {
            return Some(Err(RpcError::Closed(why.to_owned())));
        }
        self.peer.is_some().then_some(Ok(()))
    }

    // --- Outgoing calls ---

    /// Starts a call. `done` receives the complete response, of at most `max` bytes. If the call
    /// cannot start, `done` is returned with the error.
    pub(super) fn call(
        &mut self,
        now: Time,
        (method, ext, body): (u16, Ext, Bytes),
        (timeout, max): (Option<Duration>, usize),
        done: Done,
    ) -> Result<u64, (RpcError, Done)> {
        match self.session.call(now, method, ext, body, timeout) {
            Ok(id) => {
                let body = BytesMut::new();
                self.answers.insert(id, Answer { body, max, done });
                Ok(id)
            }
            Err(error) => Err((error, done)),
        }
    }

    /// Starts a call whose request and response are streamed.
    pub(super) fn call_streaming(
        &mut self,
        now: Time,
        (method, ext): (u16, Ext),
        timeout: Option<Duration>,
    ) -> Result<u64, RpcError> {
        let id = self.session.call_streaming(now, method, ext, timeout)?;
        self.inflows.insert(id, Inflow::begun(Bytes::new()));
        Ok(id)
    }

    /// Sends a ping. The callback receives the RTT, or is dropped if the session closes first.
    ///
    /// # Errors
    /// If the session is closed or too many pings are outstanding. Nothing was sent.
    pub(super) fn ping(&mut self, now: Time, timed: Timed) -> Result<(), RpcError> {
        if let Some(error) = &self.closed {
            return Err(error.clone());
        }
        let number = self.session.ping(now).ok_or(RpcError::Overloaded)?;
        self.pings.insert(number, timed);
        Ok(())
    }

    /// Returns the error for a ping whose callback was dropped.
    pub(super) fn no_pong(&self) -> RpcError {
        let ended = || RpcError::NotSent("the connection has ended".into());
        self.closed.clone().unwrap_or_else(ended)
    }

    /// Cancels a call and drops its callback.
    #[cfg(feature = "tokio")]
    pub(super) fn forget(&mut self, id: u64) {
        self.answers.remove(&id);
        self.session.cancel(id);
    }

    // --- Incoming calls ---

    /// Sends an error response to an incoming call.
    pub(super) fn refuse(&mut self, id: u64, status: &Status) {
        self.on_answered(id);
        self.session.refuse(id, status);
    }

    /// Sends an error response to a call that never reached a handler, and discards its body.
    pub(super) fn refuse_unread(&mut self, id: u64, status: &Status) {
        self.throw_away(id);
        self.refuse(id, status);
    }

    /// Queues the response to an incoming call.
    ///
    /// Returns a large response as `Err` if too much is already queued. The handler must then keep
    /// its slot and stream the response, so that a peer that reads nothing is held to its share of
    /// handlers.
    pub(super) fn respond(&mut self, id: u64, body: Bytes) -> Result<(), Bytes> {
        let waits = len_u64(self.session.queued()) + len_u64(body.len());
        if body.len() > INLINE_BYTES_MAX && waits > UNSENT_MAX {
            return Err(body);
        }
        self.on_answered(id);
        self.session.respond(id, Ext::default(), body);
        Ok(())
    }

    /// Starts a streamed response. Returns false if the call has been cancelled.
    pub(super) fn begin_answer(&mut self, id: u64) -> bool {
        let is_wanted = self.session.respond_streaming(id, Ext::default());
        if !is_wanted {
            self.on_answered(id);
        }
        is_wanted
    }

    /// Marks an outgoing body as complete.
    pub(super) fn end_body(&mut self, id: u64, is_answer: bool) {
        self.session.end_body(id);
        if is_answer {
            self.on_answered(id);
        }
    }

    /// Returns the signals of the handlers that the loss of the connection leaves running.
    pub(super) fn take_detached(&mut self) -> Vec<S> {
        let ids = std::mem::take(&mut self.detached).into_iter();
        ids.filter_map(|id| self.cancels.get(&id).cloned())
            .collect()
    }

    /// Drops the cancellation signal of an answered call, and ends its request body.
    pub(super) fn on_answered(&mut self, id: u64) {
        self.cancels.remove(&id);
        self.end_inflow(id, Err(cancelled()));
    }

    // --- Bodies ---

    fn end_inflow(&mut self, id: u64, how: Result<(), RpcError>) {
        if let Some(inflow) = self.inflows.get_mut(&id) {
            inflow.end(how);
        }
    }

    /// Discards an incoming body and returns its flow-control credit. Returns whether the body had
    /// ended, or `None` if it has no buffer.
    pub(super) fn throw_away(&mut self, id: u64) -> Option<bool> {
        let inflow = self.inflows.remove(&id)?;
        self.session.consumed(id, inflow.unread());
        Some(inflow.has_ended())
    }

    /// Handles a dropped body reader. Dropping an unfinished response cancels the call.
    pub(super) fn on_reader_gone(&mut self, id: u64, is_answer: bool) {
        let has_ended = self.throw_away(id);
        if is_answer && has_ended == Some(false) {
            self.session.cancel(id);
        }
    }

    /// Aborts a call whose body writer was dropped before it finished.
    pub(super) fn on_writer_gone(&mut self, id: u64, is_answer: bool) {
        if is_answer {
            let why = "the handler abandoned its response";
            self.refuse(id, &Status::new(code::PANICKED, why));
        } else {
            self.session.cancel(id);
            self.end_inflow(id, Err(cancelled()));
        }
    }

    // --- Events ---

    pub(super) fn take_events(&mut self) -> Vec<Act<S>> {
        let mut acts = Vec::new();
        while let Some(event) = self.session.poll_event() {
            self.on_event(event, &mut acts);
        }
        acts
    }

    pub(super) fn on_event(&mut self, event: Event, acts: &mut Vec<Act<S>>) {
        match event {
            Event::Ready(hello) => {
                self.peer = Some(hello);
                self.slots = self.session.peer_offer.map(Slots::new);
            }
            Event::Request(request) => {
                if request.more {
                    self.inflows
                        .insert(request.id, Inflow::begun(request.body.clone()));
                }
                let cancelled = S::default();
                self.cancels.insert(request.id, cancelled.clone());
                acts.push(Act::Request(request, cancelled));
            }
            Event::Oneway { method, ext, body } => acts.push(Act::Oneway(method, ext, body)),
            Event::Response { id, body, more, .. } => self.on_response(id, body, more, acts),
            Event::Chunk { id, data } => self.on_chunk(id, data, acts),
            Event::End { id } => {
                if let Some(answer) = self.answers.remove(&id) {
                    let whole = within(answer.body.freeze(), answer.max);
                    acts.push(Act::Done(answer.done, whole));
                } else {
                    self.end_inflow(id, Ok(()));
                }
            }
            Event::Failed { id, error } => {
                if let Some(answer) = self.answers.remove(&id) {
                    acts.push(Act::Done(answer.done, Err(error)));
                } else {
                    self.end_inflow(id, Err(error));
                }
            }
            Event::Cancelled { id } => {
                if !(self.session.is_closed() && self.detached.contains(&id)) {
                    acts.extend(self.cancels.get(&id).cloned().map(Act::Raise));
                }
                self.end_inflow(id, Err(cancelled()));
            }
            Event::Closed(error) => {
                self.closed = Some(error);
                self.pings.clear();
            }
            Event::Pong { number, rtt } => {
                let timed = self.pings.remove(&number);
                acts.extend(timed.map(|timed| Act::Timed(timed, rtt)));
            }
            Event::GoAway { .. } => {}
        }
    }

    fn on_response(&mut self, id: u64, body: Bytes, more: bool, acts: &mut Vec<Act<S>>) {
        if let Some(inflow) = self.inflows.get_mut(&id) {
            inflow.push_inline(body);
            if !more {
                inflow.end(Ok(()));
            }
        } else if more {
            // The first frame of a streamed response may already carry data.
            if let Some(answer) = self.answers.get_mut(&id) {
                answer.body.extend_from_slice(&body);
            }
        } else if let Some(answer) = self.answers.remove(&id) {
            acts.push(Act::Done(answer.done, within(body, answer.max)));
        }
    }

    fn on_chunk(&mut self, id: u64, data: Bytes, acts: &mut Vec<Act<S>>) {
        if let Some(inflow) = self.inflows.get_mut(&id) {
            return inflow.push(data);
        }
        self.session.consumed(id, data.len());
        let Some(answer) = self.answers.get_mut(&id) else {
            return;
        };
        answer.body.extend_from_slice(&data);
        if answer.body.len() > answer.max {
            let max = answer.max;
            self.session.cancel(id);
            if let Some(answer) = self.answers.remove(&id) {
                acts.push(Act::Done(answer.done, Err(too_large(max))));
            }
        }
    }
}

fn cancelled() -> RpcError {
    RpcError::Cancelled {
        maybe_executed: true,
    }
}

fn within(body: Bytes, max: usize) -> Result<Bytes, RpcError> {
    if body.len() > max {
        Err(too_large(max))
    } else {
        Ok(body)
    }
}

fn too_large(max: usize) -> RpcError {
    let maybe_executed = true;
    RpcError::TooLarge {
        max,
        maybe_executed,
    }
}

#[cfg(test)]
mod tests;
