//! Selects the next frame to send.

use bytes::Bytes;

use super::{Phase, Session};
use crate::msg::flow::{BodyFrame, RecvWindow};
use crate::msg::frame::{Frame, Kind};

/// An outgoing frame. Frames that have waited in the session's `FrameQueue` are already encoded.
enum Output {
    Encoded(Kind, Bytes),
    Frame(Frame),
}

impl Session {
    /// Returns the next frame to write. Only HELLO is sent before the peer's HELLO arrives.
    pub fn poll_output(&mut self) -> Option<Bytes> {
        let (kind, bytes) = match self.next_output()? {
            Output::Encoded(kind, bytes) => (kind, bytes),
            Output::Frame(frame) => (frame.kind, frame.encode()),
        };
        self.keep_alive.on_output(kind, bytes.len());
        Some(bytes)
    }

    /// Appends the start of the next frame to `bytes`, and returns the rest of it.
    pub(in crate::msg) fn poll_head_into(&mut self, bytes: &mut Vec<u8>) -> Option<Bytes> {
        let before = bytes.len();
        let (kind, rest) = match self.next_output()? {
            Output::Encoded(kind, encoded) => (kind, encoded),
            Output::Frame(frame) => {
                frame.put_head_into(bytes);
                (frame.kind, frame.payload)
            }
        };
        (self.keep_alive).on_output(kind, bytes.len() - before + rest.len());
        Some(rest)
    }

    fn next_output(&mut self) -> Option<Output> {
        if self.refusal.is_some() {
            return None;
        }
        if !std::mem::replace(&mut self.has_sent_hello, true) {
            let payload = self.hello.encode_with(self.offer);
            let hello = Frame::new(Kind::Hello, 0).with_payload(payload);
            return Some(Output::Frame(hello));
        }
        if matches!(self.phase, Phase::Handshake) {
            return None;
        }
        if let Some(credit) = self.next_credit() {
            return Some(Output::Frame(credit));
        }
        if let Some(queued) = self.frame_queue.pop() {
            self.on_sent(queued.kind, queued.id);
            // The queue has shrunk, so resume processing input.
            if self.is_input_paused {
                self.process();
            }
            return Some(Output::Encoded(queued.kind, queued.bytes));
        }
        let (id, piece) = self.body_queue.next()?;
        let frame = match piece {
            BodyFrame::Chunk(data) => Frame::new(Kind::Chunk, id).with_payload(data),
            BodyFrame::End => {
                self.unsent.remove(&id);
                Frame::new(Kind::End, id)
            }
        };
        Some(Output::Frame(frame))
    }

    /// Updates a call's state when one of its frames is handed to the stream.
    fn on_sent(&mut self, kind: Kind, id: u64) {
        match kind {
            Kind::Request => {
                if let Some(call) = self.calls.get_mut(&id) {
                    call.is_sent = true;
                }
            }
            // A streamed response counts as unsent until its END frame.
            Kind::Response if !self.body_queue.is_open(id) => {
                self.unsent.remove(&id);
            }
            _ => {}
        }
    }

    /// Returns the next CREDIT frame that is due.
    fn next_credit(&mut self) -> Option<Frame> {
        while let Some(id) = self.grants.pop_first() {
            let recv_window = if id == 0 {
                Some(&mut self.recv_window)
            } else {
                self.recv_window_of(id)
            };
            // The window no longer exists if its body has ended in the meantime.
            if let Some(more) = recv_window.map(RecvWindow::grant) {
                let payload = Bytes::copy_from_slice(&more.to_be_bytes());
                return Some(Frame::new(Kind::Credit, id).with_payload(payload));
            }
        }
        None
    }

    /// Returns whether [`Session::poll_output`] may have a frame. False positives are possible.
    pub fn has_output(&self) -> bool {
        !self.has_sent_hello
            || !self.frame_queue.is_empty()
            || !self.grants.is_empty()
            || self.body_queue.has_scheduled()
    }

    /// Cancels an outgoing call. Returns whether it may have been executed, or `None` if it has
    /// already ended.
    pub(super) fn abandon(&mut self, id: u64) -> Option<bool> {
        let call = self.calls.remove(&id)?;
        self.body_queue.close(id);
        self.grants.remove(&id);
        if call.is_sent {
            self.frame_queue.push(&Frame::new(Kind::Cancel, id));
        } else {
            self.frame_queue.withdraw(id);
        }
        Some(call.is_sent)
    }
}
