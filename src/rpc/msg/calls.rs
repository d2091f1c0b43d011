//! The state of a connection's calls: the session, partial responses, buffered bodies and the
//! handlers' cancellation signals.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use aqueduct_proto::time::Time;
use bytes::{Bytes, BytesMut};
use tokio_util::sync::CancellationToken;

use super::error::{RpcError, Status, code};
use super::ext::Ext;
use super::flow::{CONNECTION_WINDOW, len_u64};
use super::health::Health;
use super::hello::Hello;
use super::recv_buffer::RecvBuffer;
use super::session::{Event, INLINE_BYTES_MAX, Request, Session};
use super::slots::Slots;
use crate::detect::Evidence;

/// The most bytes of large responses that may be queued after their handlers have returned. It
/// equals the peer's initial flow-control window for the connection.
const UNSENT_MAX: u64 = CONNECTION_WINDOW;

/// The callback that receives the result of a call.
pub(super) type Done = Box<dyn FnOnce(Result<Bytes, RpcError>) + Send>;

/// The callback that receives the RTT of a ping.
pub(super) type OnPong = Box<dyn FnOnce(Duration) + Send>;

/// A session, with the callbacks, buffers and signals of its open calls.
pub(super) struct Calls {
    pub(super) session: Session,
    pub(super) peer: Option<Hello>,
    pub(super) closed: Option<RpcError>,
    /// The receive buffers of streamed bodies, by call ID.
    pub(super) recv_buffers: BTreeMap<u64, RecvBuffer>,
    /// The outgoing calls whose response is collected in memory.
    pub(super) responses: BTreeMap<u64, PartialResponse>,
    /// The cancellation signals of incoming calls.
    pub(super) cancels: BTreeMap<u64, CancellationToken>,
    /// The IDs of the incoming calls whose handlers keep running if the connection is lost, because
    /// a retry can fetch the stored response. Each also has an entry in `cancels`.
    pub(super) detached: BTreeSet<u64>,
    /// The source of idempotency keys, if the peer offers at-most-once execution.
    pub(super) slots: Option<Slots>,
    /// The callbacks of outstanding pings. They are dropped when the session closes.
    pings: BTreeMap<u64, OnPong>,
}

/// A response that is being collected in memory.
pub(super) struct PartialResponse {
    pub(super) body: BytesMut,
    pub(super) max: usize,
    pub(super) done: Done,
}

/// Work that the driver must do after releasing the lock.
pub(super) enum Action {
    Done(Done, Result<Bytes, RpcError>),
    Pong(OnPong, Duration),
    Request(Request, CancellationToken),
    Oneway(u16, Ext, Bytes),
    /// Raises a signal, such as a handler's cancellation. This may wake tasks, so the lock must not be held.
    Raise(CancellationToken),
}

impl Calls {
    pub(super) fn new(session: Session) -> Self {
        Calls {
            session,
            peer: None,
            closed: None,
            recv_buffers: BTreeMap::new(),
            responses: BTreeMap::new(),
            cancels: BTreeMap::new(),
            detached: BTreeSet::new(),
            slots: None,
            pings: BTreeMap::new(),
        }
    }

    /// Returns the result of the handshake, or `None` if the peer's HELLO has not arrived yet.
    pub(super) fn handshake(&self) -> Option<Result<(), RpcError>> {
        // Check for a close first, because HELLO and the end of the stream may arrive together.
        if let Some(error) = &self.closed {
            return Some(Err(error.clone()));
        }
        if let Some(why) = self.session.go_away_reason() {
            return Some(Err(RpcError::Closed(why.to_owned())));
        }
        self.peer.is_some().then_some(Ok(()))
    }

    /// Returns the status of the connection, including the transport's `evidence` about the peer.
    pub(super) fn health(&self, evidence: Option<Evidence>) -> Health {
        Health {
            is_open: self.session.is_open(),
            leaves: self.session.go_away_reason().map(str::to_owned),
            calls: self.session.calls(),
            evidence,
        }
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
                self.responses
                    .insert(id, PartialResponse { body, max, done });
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
        self.recv_buffers.insert(id, RecvBuffer::new(Bytes::new()));
        Ok(id)
    }

    /// Sends a ping. The callback receives the RTT, or is dropped if the session closes first.
    ///
    /// # Errors
    /// If the session is closed or too many pings are outstanding. Nothing was sent.
    pub(super) fn ping(&mut self, now: Time, on_pong: OnPong) -> Result<(), RpcError> {
        if let Some(error) = &self.closed {
            return Err(error.clone());
        }
        let number = self.session.ping(now).ok_or(RpcError::Overloaded)?;
        self.pings.insert(number, on_pong);
        Ok(())
    }

    /// Returns the error for a ping whose callback was dropped.
    pub(super) fn ping_error(&self) -> RpcError {
        let ended = || RpcError::NotSent("the connection has ended".into());
        self.closed.clone().unwrap_or_else(ended)
    }

    /// Cancels a call and drops its callback.
    pub(super) fn forget(&mut self, id: u64) {
        self.responses.remove(&id);
        self.session.cancel(id);
    }

    // --- Incoming calls ---

    /// Sends an error response to an incoming call.
    pub(super) fn refuse(&mut self, id: u64, status: &Status) {
        self.on_responded(id);
        self.session.refuse(id, status);
    }

    /// Sends an error response to a call that never reached a handler, and discards its body.
    pub(super) fn refuse_unread(&mut self, id: u64, status: &Status) {
        self.discard_body(id);
        self.refuse(id, status);
    }

    /// Queues the response to an incoming call.
    ///
    /// Returns a large response as `Err` if too much is already queued. The handler must then
    /// stream the response, and keeps its handler slot meanwhile. A peer that reads nothing is thus
    /// limited by the number of slots that one connection may use.
    pub(super) fn respond(&mut self, id: u64, body: Bytes) -> Result<(), Bytes> {
        let queued = len_u64(self.session.queued()) + len_u64(body.len());
        if body.len() > INLINE_BYTES_MAX && queued > UNSENT_MAX {
            return Err(body);
        }
        self.on_responded(id);
        self.session.respond(id, Ext::default(), body);
        Ok(())
    }

    /// Starts a streamed response. Returns false if the call has been cancelled.
    pub(super) fn begin_response(&mut self, id: u64) -> bool {
        let is_wanted = self.session.respond_streaming(id, Ext::default());
        if !is_wanted {
            self.on_responded(id);
        }
        is_wanted
    }

    /// Marks an outgoing body as complete.
    pub(super) fn end_body(&mut self, id: u64, is_response: bool) {
        self.session.end_body(id);
        if is_response {
            self.on_responded(id);
        }
    }

    /// Removes and returns the cancellation signals of the handlers that keep running after the
    /// connection is lost.
    pub(super) fn take_detached(&mut self) -> Vec<CancellationToken> {
        let ids = std::mem::take(&mut self.detached).into_iter();
        ids.filter_map(|id| self.cancels.get(&id).cloned())
            .collect()
    }

    /// Drops the cancellation signal of an answered call, and ends its request body.
    pub(super) fn on_responded(&mut self, id: u64) {
        self.cancels.remove(&id);
        self.end_recv_buffer(id, Err(cancelled()));
    }

    // --- Bodies ---

    fn end_recv_buffer(&mut self, id: u64, result: Result<(), RpcError>) {
        if let Some(buffer) = self.recv_buffers.get_mut(&id) {
            buffer.end(result);
        }
    }

    /// Discards an incoming body and returns its flow-control credit. Returns whether the body had
    /// ended, or `None` if it has no buffer.
    pub(super) fn discard_body(&mut self, id: u64) -> Option<bool> {
        let buffer = self.recv_buffers.remove(&id)?;
        self.session.consumed(id, buffer.unread());
        Some(buffer.has_ended())
    }

    /// Handles a dropped body reader. Dropping an unfinished response cancels the call.
    pub(super) fn on_reader_dropped(&mut self, id: u64, is_response: bool) {
        let has_ended = self.discard_body(id);
        if is_response && has_ended == Some(false) {
            self.session.cancel(id);
        }
    }

    /// Aborts a call whose body writer was dropped before it finished.
    pub(super) fn on_writer_dropped(&mut self, id: u64, is_response: bool) {
        if is_response {
            let why = "the handler abandoned its response";
            self.refuse(id, &Status::new(code::PANICKED, why));
        } else {
            self.session.cancel(id);
            self.end_recv_buffer(id, Err(cancelled()));
        }
    }

    // --- Events ---

    pub(super) fn take_events(&mut self) -> Vec<Action> {
        let mut actions = Vec::new();
        while let Some(event) = self.session.poll_event() {
            self.on_event(event, &mut actions);
        }
        actions
    }

    pub(super) fn on_event(&mut self, event: Event, actions: &mut Vec<Action>) {
        match event {
            Event::Ready(hello) => {
                self.peer = Some(hello);
                self.slots = self.session.peer_offer.map(Slots::new);
            }
            Event::Request(request) => {
                if request.more {
                    self.recv_buffers
                        .insert(request.id, RecvBuffer::new(request.body.clone()));
                }
                let cancelled = CancellationToken::new();
                self.cancels.insert(request.id, cancelled.clone());
                actions.push(Action::Request(request, cancelled));
            }
            Event::Oneway { method, ext, body } => actions.push(Action::Oneway(method, ext, body)),
            Event::Response { id, body, more, .. } => self.on_response(id, body, more, actions),
            Event::Chunk { id, data } => self.on_chunk(id, data, actions),
            Event::End { id } => {
                if let Some(response) = self.responses.remove(&id) {
                    let whole = check_size(response.body.freeze(), response.max);
                    actions.push(Action::Done(response.done, whole));
                } else {
                    self.end_recv_buffer(id, Ok(()));
                }
            }
            Event::Failed { id, error } => {
                if let Some(response) = self.responses.remove(&id) {
                    actions.push(Action::Done(response.done, Err(error)));
                } else {
                    self.end_recv_buffer(id, Err(error));
                }
            }
            Event::Cancelled { id } => {
                if !(self.session.is_closed() && self.detached.contains(&id)) {
                    actions.extend(self.cancels.get(&id).cloned().map(Action::Raise));
                }
                self.end_recv_buffer(id, Err(cancelled()));
            }
            Event::Closed(error) => {
                self.closed = Some(error);
                self.pings.clear();
            }
            Event::Pong { number, rtt } => {
                let on_pong = self.pings.remove(&number);
                actions.extend(on_pong.map(|on_pong| Action::Pong(on_pong, rtt)));
            }
            Event::GoAway { .. } => {}
        }
    }

    fn on_response(&mut self, id: u64, body: Bytes, more: bool, actions: &mut Vec<Action>) {
        if let Some(buffer) = self.recv_buffers.get_mut(&id) {
            buffer.push_inline(body);
            if !more {
                buffer.end(Ok(()));
            }
        } else if more {
            // The first frame of a streamed response may already carry data.
            if let Some(response) = self.responses.get_mut(&id) {
                response.body.extend_from_slice(&body);
            }
        } else if let Some(response) = self.responses.remove(&id) {
            actions.push(Action::Done(response.done, check_size(body, response.max)));
        }
    }

    fn on_chunk(&mut self, id: u64, data: Bytes, actions: &mut Vec<Action>) {
        if let Some(buffer) = self.recv_buffers.get_mut(&id) {
            return buffer.push(data);
        }
        self.session.consumed(id, data.len());
        let Some(response) = self.responses.get_mut(&id) else {
            return;
        };
        response.body.extend_from_slice(&data);
        if response.body.len() > response.max {
            let max = response.max;
            self.session.cancel(id);
            if let Some(response) = self.responses.remove(&id) {
                actions.push(Action::Done(response.done, Err(too_large(max))));
            }
        }
    }
}

fn cancelled() -> RpcError {
    RpcError::Cancelled {
        maybe_executed: true,
    }
}

fn check_size(body: Bytes, max: usize) -> Result<Bytes, RpcError> {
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
