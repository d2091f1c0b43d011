//! Selects the next frame to send.

use bytes::Bytes;

use super::{Phase, Session};
use crate::msg::flow::{Intake, Piece};
use crate::msg::frame::{Frame, Kind};

/// An outgoing frame. Frames from the control queue are already encoded.
enum Output {
    Encoded(Bytes),
    Frame(Frame),
}

impl Session {
    /// Returns the next frame to write. Only HELLO is sent before the peer's HELLO arrives.
    pub fn poll_output(&mut self) -> Option<Bytes> {
        self.next_output().map(|output| match output {
            Output::Encoded(bytes) => bytes,
            Output::Frame(frame) => frame.encode(),
        })
    }

    /// Appends the next frame to `bytes`. Returns false if there is none.
    pub fn poll_output_into(&mut self, bytes: &mut Vec<u8>) -> bool {
        match self.next_output() {
            Some(Output::Encoded(encoded)) => bytes.extend_from_slice(&encoded),
            Some(Output::Frame(frame)) => frame.put_into(bytes),
            None => return false,
        }
        true
    }

    fn next_output(&mut self) -> Option<Output> {
        if self.turns_away.is_some() {
            return None;
        }
        if !std::mem::replace(&mut self.has_greeted, true) {
            let payload = self.hello.encode_with(self.offer);
            let hello = Frame::new(Kind::Hello, 0).with_payload(payload);
            return Some(Output::Frame(hello));
        }
        if matches!(self.phase, Phase::Greeting) {
            return None;
        }
        if let Some(credit) = self.next_credit() {
            return Some(Output::Frame(credit));
        }
        if let Some(waiting) = self.waiting.pop() {
            self.on_leaves(waiting.kind, waiting.id);
            // The queue has shrunk, so resume processing input.
            if self.is_held_up {
                self.process();
            }
            return Some(Output::Encoded(waiting.bytes));
        }
        let (id, piece) = self.outbox.next()?;
        let frame = match piece {
            Piece::Chunk(data) => Frame::new(Kind::Chunk, id).with_payload(data),
            Piece::End => {
                self.unsent.remove(&id);
                Frame::new(Kind::End, id)
            }
        };
        Some(Output::Frame(frame))
    }

    /// Updates a call's state when one of its frames is handed to the stream.
    fn on_leaves(&mut self, kind: Kind, id: u64) {
        match kind {
            Kind::Request => {
                if let Some(call) = self.calls.get_mut(&id) {
                    call.is_sent = true;
                }
            }
            // A streamed response counts as unsent until its END frame.
            Kind::Response if !self.outbox.is_open(id) => {
                self.unsent.remove(&id);
            }
            _ => {}
        }
    }

    /// Returns the next CREDIT frame that is due.
    fn next_credit(&mut self) -> Option<Frame> {
        while let Some(id) = self.grants.pop_first() {
            let intake = if id == 0 {
                Some(&mut self.intake)
            } else {
                self.intake_of(id)
            };
            // The window no longer exists if its body has ended in the meantime.
            if let Some(more) = intake.map(Intake::grant) {
                let payload = Bytes::copy_from_slice(&more.to_be_bytes());
                return Some(Frame::new(Kind::Credit, id).with_payload(payload));
            }
        }
        None
    }

    /// Returns whether [`Session::poll_output`] may have a frame. False positives are possible.
    pub fn has_output(&self) -> bool {
        !self.has_greeted
            || !self.waiting.is_empty()
            || !self.grants.is_empty()
            || self.outbox.has_turns()
    }

    /// Cancels an outgoing call. Returns whether it may have been executed, or `None` if it has
    /// already ended.
    pub(super) fn abandon(&mut self, id: u64) -> Option<bool> {
        let call = self.calls.remove(&id)?;
        self.outbox.close(id);
        self.grants.remove(&id);
        if call.is_sent {
            self.waiting.push(&Frame::new(Kind::Cancel, id));
        } else {
            self.waiting.withdraw(id);
        }
        Some(call.is_sent)
    }
}
