//! Processes incoming frames. A frame that is invalid in the current state is a protocol violation,
//! which ends the session with GOAWAY.

use aqueduct_proto::time::Time;
use bytes::Buf;
use bytes::BytesMut;

use super::{CALLS_MAX, Event, INLINE_BYTES_MAX, Phase, Request, Served, Session, error_frame};
use crate::msg::error::{RpcError, Status, code, decode_text};
use crate::msg::ext::Ext;
use crate::msg::flow::RecvWindow;
use crate::msg::frame::{Frame, Kind};
use crate::msg::hello::{Hello, Mismatch};
use std::time::Duration;

/// The description of a protocol violation by the peer.
type Violation = &'static str;

impl Session {
    /// Processes bytes read from the stream.
    pub fn handle_bytes(&mut self, now: Time, bytes: &[u8]) {
        self.latest = self.latest.max(now);
        if self.is_closed() {
            return;
        }
        self.on_peer_activity(now);
        self.parser.push(bytes);
        self.process();
        if self.buffered_len() > 0 {
            self.part_received_at = Some(now);
        }
    }

    /// Like [`Session::handle_bytes`], but borrows the driver's read buffer to avoid a copy. An
    /// incomplete frame is left in `input`, and the driver must append to it. Returns the number of
    /// requests and responses that have begun.
    pub(in crate::msg) fn handle_input(&mut self, now: Time, input: &mut BytesMut) -> usize {
        if self.is_closed() {
            input.clear();
            return 0;
        }
        self.parser.take(input);
        self.handle_bytes(now, &[]);
        // While processing is paused, the session keeps the input so that it can resume by itself.
        if !self.is_input_paused {
            *input = self.parser.give_back();
        }
        let is_call = |it: &&Event| matches!(it, Event::Request(_) | Event::Response { .. });
        self.events.iter().filter(is_call).count()
    }

    /// Handles complete frames until too many responses are queued.
    pub(super) fn process(&mut self) {
        self.is_input_paused = false;
        while !self.is_closed() {
            if self.frame_queue.has_too_many_replies() {
                self.is_input_paused = true;
                return;
            }
            let frame = match self.parser.next() {
                Ok(Some(frame)) => frame,
                Ok(None) => return,
                Err(error) => return self.violation(&error.to_string()),
            };
            if let Err(violation) = self.handle_frame(frame) {
                return self.violation(violation);
            }
        }
    }

    /// Ends the session, and reports the protocol violation to the peer in GOAWAY.
    fn violation(&mut self, what: &str) {
        self.end(&RpcError::Protocol(what.to_owned()), what);
    }

    fn handle_frame(&mut self, frame: Frame) -> Result<(), Violation> {
        if matches!(self.phase, Phase::Handshake) != (frame.kind == Kind::Hello) {
            return Err("HELLO must be sent once, as the first frame");
        }
        if frame.kind != Kind::Hello {
            // A peer that has not been accepted yet must not advance the logical clock.
            self.merge_timestamp(&frame.ext)?;
        }
        let has_body = matches!(frame.kind, Kind::Request | Kind::Response | Kind::Oneway);
        if has_body && frame.payload.len() > INLINE_BYTES_MAX {
            return Err("the first frame of a body exceeds 64 KiB");
        }
        match frame.kind {
            Kind::Hello => self.on_hello(frame),
            Kind::Request => return self.on_request(frame),
            Kind::Response => return self.on_response(frame),
            Kind::Error => return self.on_error(&frame),
            Kind::Cancel => return self.on_cancel(frame.id),
            Kind::Oneway => {
                let Frame {
                    method,
                    ext,
                    payload: body,
                    ..
                } = frame;
                self.events.push_back(Event::Oneway { method, ext, body });
            }
            Kind::Ping => self.on_ping(frame.payload),
            Kind::Pong => self.on_pong(frame.payload),
            Kind::GoAway => return self.on_go_away(frame),
            Kind::Chunk => return self.on_chunk(frame),
            Kind::End => return self.on_end(frame.id),
            Kind::Credit => return self.on_credit(frame),
        }
        Ok(())
    }

    /// Merges a frame's timestamp into the logical clock.
    fn merge_timestamp(&self, ext: &Ext) -> Result<(), Violation> {
        self.clock.as_ref().map_or(Ok(()), |clock| clock.hear(ext))
    }

    fn on_hello(&mut self, frame: Frame) {
        let Some((theirs, offer)) = Hello::decode_with(frame.payload) else {
            return self.end(&RpcError::WrongPeer(Mismatch::Protocol), "invalid HELLO");
        };
        if let Err(mismatch) = self.hello.accepts(&theirs) {
            let text = format!("refused: {mismatch}");
            return self.end(&RpcError::WrongPeer(mismatch), &text);
        }
        let is_full = self.is_reserved && theirs.node.is_empty();
        let full = is_full.then(|| "too many connections".to_owned());
        if let Some(why) = self.refusal.take().or(full) {
            return self.end(&RpcError::Closed(why.clone()), &why);
        }
        self.phase = Phase::Open;
        self.peer_offer = offer;
        self.parser.set_max(self.hello.max_frame);
        self.events.push_back(Event::Ready(theirs));
    }

    fn on_request(&mut self, frame: Frame) -> Result<(), Violation> {
        if self.is_ours(frame.id) || frame.id <= self.last_peer_id {
            return Err("REQUEST with an out-of-order call ID");
        }
        self.last_peer_id = frame.id;
        let refusal = if self.has_sent_go_away {
            Some((code::GOING_AWAY, "no new calls are accepted"))
        } else if self.served.len() + self.unsent.len() >= CALLS_MAX {
            Some((code::OVERLOADED, "too many concurrent calls"))
        } else if frame.ext.deadline_ms == Some(0) {
            Some((code::DEADLINE, "the deadline has passed"))
        } else {
            None
        };
        if let Some((code, text)) = refusal {
            self.frame_queue
                .push(&error_frame(frame.id, &Status::refused(code, text)));
            return Ok(());
        }
        let time = frame
            .ext
            .deadline_ms
            .map(|ms| Duration::from_millis(u64::from(ms)));
        let call = Served {
            deadline: time.map(|time| self.latest + time),
            recv_window: frame.more.then(RecvWindow::of_body),
            is_cancelled: false,
            has_response: false,
        };
        self.served.insert(frame.id, call);
        let Frame {
            id,
            method,
            ext,
            payload: body,
            more,
            ..
        } = frame;
        let request = Request {
            id,
            method,
            ext,
            body,
            more,
        };
        self.events.push_back(Event::Request(request));
        Ok(())
    }

    fn on_response(&mut self, frame: Frame) -> Result<(), Violation> {
        let Some(call) = self.calls.get_mut(&frame.id) else {
            return self.check_known(frame.id);
        };
        if !call.is_sent || std::mem::replace(&mut call.has_response, true) {
            return Err("unexpected or duplicate RESPONSE");
        }
        let Frame {
            id,
            ext,
            payload: body,
            more,
            ..
        } = frame;
        if more {
            call.recv_window = Some(RecvWindow::of_body());
        } else {
            self.forget_call(id);
        }
        self.events.push_back(Event::Response {
            id,
            ext,
            body,
            more,
        });
        Ok(())
    }

    fn on_error(&mut self, frame: &Frame) -> Result<(), Violation> {
        let id = frame.id;
        let Some(call) = self.calls.get(&id) else {
            return self.check_known(id);
        };
        if !call.is_sent {
            return Err("ERROR for an unknown call");
        }
        self.forget_call(id);
        let status = Status {
            code: frame.method,
            text: decode_text(&frame.payload),
            refused: frame.refused,
        };
        let error = RpcError::Remote(status);
        self.events.push_back(Event::Failed { id, error });
        Ok(())
    }

    /// Removes a finished outgoing call, and discards the unsent part of its request.
    fn forget_call(&mut self, id: u64) {
        self.calls.remove(&id);
        self.body_queue.close(id);
        self.grants.remove(&id);
    }

    fn on_cancel(&mut self, id: u64) -> Result<(), Violation> {
        if self.is_ours(id) {
            return Err("CANCEL for a call that the sender did not make");
        }
        let Some(call) = self.served.get_mut(&id) else {
            // The handler has already responded. Discard the unsent part of the response.
            if self.body_queue.close(id) {
                self.unsent.remove(&id);
            }
            return self.check_known(id);
        };
        call.recv_window = None;
        self.body_queue.close(id);
        self.grants.remove(&id);
        if !std::mem::replace(&mut call.is_cancelled, true) {
            self.events.push_back(Event::Cancelled { id });
        }
        Ok(())
    }

    fn on_go_away(&mut self, mut frame: Frame) -> Result<(), Violation> {
        let last_id = frame
            .payload
            .try_get_u64()
            .map_err(|_| "a GOAWAY that is too short")?;
        let text = decode_text(&frame.payload);
        // Calls after the last one that the peer accepted were not executed, and never will be.
        let refused = self.calls.keys().filter(|id| **id > last_id);
        for id in refused.copied().collect::<Vec<_>>() {
            self.frame_queue.withdraw(id);
            self.forget_call(id);
            let error = RpcError::Closed(text.clone());
            self.events.push_back(Event::Failed { id, error });
        }
        if self.peer_go_away.is_none() {
            self.events.push_back(Event::GoAway { text: text.clone() });
            self.peer_go_away = Some(text);
        }
        Ok(())
    }

    // --- Bodies ---

    fn on_chunk(&mut self, frame: Frame) -> Result<(), Violation> {
        let Frame {
            id, payload: data, ..
        } = frame;
        self.part_received_at = Some(self.latest);
        if !self.recv_window.take(data.len()) {
            return Err("connection flow-control window exceeded");
        }
        match self
            .recv_window_of(id)
            .map(|recv_window| recv_window.take(data.len()))
        {
            Some(true) => self.events.push_back(Event::Chunk { id, data }),
            Some(false) => return Err("body flow-control window exceeded"),
            None => {
                self.check_known(id)?;
                // The call has ended, but the sender does not know that yet. Discard the chunk and
                // return its flow-control credit.
                self.consumed(id, data.len());
            }
        }
        Ok(())
    }

    fn on_end(&mut self, id: u64) -> Result<(), Violation> {
        if self.recv_window_of(id).is_none() {
            return self.check_known(id);
        }
        if self.is_ours(id) {
            self.forget_call(id);
        } else if let Some(call) = self.served.get_mut(&id) {
            call.recv_window = None;
            self.grants.remove(&id);
        }
        self.events.push_back(Event::End { id });
        Ok(())
    }

    fn on_credit(&mut self, mut frame: Frame) -> Result<(), Violation> {
        let more = frame
            .payload
            .try_get_u32()
            .map_err(|_| "a CREDIT that is too short")?;
        self.body_queue.grant(frame.id, more);
        Ok(())
    }

    /// Returns the receive window of a call's incoming body, while it is being streamed.
    pub(super) fn recv_window_of(&mut self, id: u64) -> Option<&mut RecvWindow> {
        if self.is_ours(id) {
            self.calls.get_mut(&id)?.recv_window.as_mut()
        } else {
            self.served.get_mut(&id)?.recv_window.as_mut()
        }
    }

    /// Accepts a late frame for a finished call, and rejects a frame for a call that never existed.
    fn check_known(&self, id: u64) -> Result<(), Violation> {
        let was = if self.is_ours(id) {
            id < self.next_id
        } else {
            id <= self.last_peer_id
        };
        if was && id > 0 {
            Ok(())
        } else {
            Err("frame for an unknown call")
        }
    }
}
