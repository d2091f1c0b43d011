//! Closes a session after GOAWAY, a lost stream or a protocol violation, and determines the error
//! of each open call.

use super::{Event, Phase, Session};
use crate::msg::error::{RpcError, Status};
use crate::msg::frame::{Frame, Kind};

impl Session {
    /// Sends GOAWAY. New calls from the peer are refused, and running ones finish.
    pub fn go_away(&mut self, text: &str) {
        if self.is_closed() || std::mem::replace(&mut self.has_sent_go_away, true) {
            return;
        }
        self.frame_queue
            .push(&go_away_frame(self.last_peer_id, text));
    }

    /// Closes the session and abandons its calls. Queued one-way messages are still sent if the
    /// handshake has completed.
    pub fn finish(&mut self, why: &str) {
        if !self.is_open() {
            return self.handle_lost(why);
        }
        let messages = self.frame_queue.take_messages();
        self.handle_lost(why);
        self.frame_queue = messages;
    }

    /// Reports that writing has failed. Unsent and new calls fail. Keep reading responses, and call
    /// [`Session::handle_lost`] at the end of the stream.
    pub fn handle_unwritable(&mut self, why: &str) {
        if self.is_closed() || self.unwritable.is_some() {
            return;
        }
        self.unwritable = Some(why.to_owned());
        let unsent = self.calls.iter().filter(|(_, call)| !call.is_sent);
        for id in unsent.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.abandon(id);
            let error = RpcError::NotSent(why.to_owned());
            self.events.push_back(Event::Failed { id, error });
        }
    }

    /// Ends the session because its stream has ended or failed.
    pub fn handle_lost(&mut self, why: &str) {
        let error = match (&self.peer_go_away, &self.unwritable) {
            (Some(text), _) => RpcError::Closed(text.clone()),
            (None, Some(why)) => RpcError::NotSent(why.clone()),
            (None, None) => RpcError::NotSent(why.to_owned()),
        };
        self.fail(&error);
    }

    /// Returns the peer's reason for refusing new calls, if it has sent GOAWAY.
    pub fn go_away_reason(&self) -> Option<&str> {
        self.peer_go_away.as_deref()
    }

    /// Returns an error if the session has ended, the peer has sent GOAWAY or writing has failed.
    pub(in crate::msg) fn may_send(&self) -> Result<(), RpcError> {
        if let Phase::Closed(error) = &self.phase {
            return Err(before_sending(error));
        }
        match (&self.peer_go_away, &self.unwritable) {
            (Some(text), _) => Err(RpcError::Closed(text.clone())),
            (None, Some(why)) => Err(RpcError::NotSent(why.clone())),
            (None, None) => Ok(()),
        }
    }

    /// Like [`Session::fail`], but sends GOAWAY, so that the peer learns which calls it may retry.
    pub(super) fn end(&mut self, error: &RpcError, text: &str) {
        self.fail(error);
        self.frame_queue
            .push(&go_away_frame(self.last_peer_id, text));
    }

    /// Closes the session and fails all calls. Only those that were sent may have been executed.
    pub(super) fn fail(&mut self, error: &RpcError) {
        if self.is_closed() {
            return;
        }
        self.phase = Phase::Closed(error.clone());
        for (id, call) in std::mem::take(&mut self.calls) {
            let error = if call.is_sent {
                after_sending(error)
            } else {
                before_sending(error)
            };
            self.events.push_back(Event::Failed { id, error });
        }
        for (id, call) in &mut self.served {
            if !std::mem::replace(&mut call.is_cancelled, true) {
                self.events.push_back(Event::Cancelled { id: *id });
            }
        }
        self.frame_queue.clear();
        self.body_queue.clear();
        self.unsent.clear();
        self.grants.clear();
        self.events.push_back(Event::Closed(error.clone()));
    }
}

/// Converts a session error into the error of a call that was not sent.
fn before_sending(error: &RpcError) -> RpcError {
    if error.maybe_executed() {
        RpcError::NotSent(error.to_string())
    } else {
        error.clone()
    }
}

/// Converts a session error into the error of a call that may have reached the peer.
fn after_sending(error: &RpcError) -> RpcError {
    match error {
        RpcError::NotSent(why) => RpcError::Unknown(why.clone()),
        RpcError::Protocol(_) => error.clone(),
        other => RpcError::Unknown(other.to_string()),
    }
}

fn go_away_frame(last_id: u64, text: &str) -> Frame {
    let text = Status::new(0, text);
    let payload = [&last_id.to_be_bytes()[..], text.short_text().as_bytes()].concat();
    Frame::new(Kind::GoAway, 0).with_payload(payload.into())
}
