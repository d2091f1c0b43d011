//! Responses to incoming calls.

use bytes::Bytes;

use super::{Session, check_ext, error_frame};
use crate::msg::error::Status;
use crate::msg::ext::Ext;
use crate::msg::frame::{Frame, Kind};
use crate::msg::session::INLINE_BYTES_MAX;

impl Session {
    /// Sends a response. Returns false if the call has been cancelled.
    pub fn respond(&mut self, id: u64, ext: Ext, body: Bytes) -> bool {
        let is_long = body.len() > INLINE_BYTES_MAX;
        let first = if is_long { Bytes::new() } else { body.clone() };
        if !self.begin_response(id, ext, first, is_long) {
            return false;
        }
        if is_long {
            self.body_queue.push(id, body);
            self.end_body(id);
        }
        true
    }

    /// Starts a response, to continue with [`Session::push_body`] and [`Session::end_body`].
    /// Returns false if the call has been cancelled.
    pub fn respond_streaming(&mut self, id: u64, ext: Ext) -> bool {
        self.begin_response(id, ext, Bytes::new(), true)
    }

    fn begin_response(&mut self, id: u64, mut ext: Ext, body: Bytes, more: bool) -> bool {
        let Some(call) = self.served.get_mut(&id) else {
            return false;
        };
        if call.is_cancelled {
            self.served.remove(&id);
            return false;
        }
        if std::mem::replace(&mut call.has_response, true) {
            return false;
        }
        self.stamp(&mut ext);
        if check_ext(&ext).is_err() {
            ext = Ext::default();
        }
        let mut frame = Frame::new(Kind::Response, id).with_payload(body);
        (frame.ext, frame.more) = (ext, more);
        self.frame_queue.push(&frame);
        if more {
            self.body_queue.open(id);
        } else {
            self.served.remove(&id);
            self.unsent.insert(id);
        }
        true
    }

    /// Fails a call, even after its response has started. Returns false if the call has been
    /// cancelled.
    pub fn refuse(&mut self, id: u64, status: &Status) -> bool {
        let Some(call) = self.served.remove(&id) else {
            return false;
        };
        self.body_queue.close(id);
        if call.is_cancelled {
            return false;
        }
        self.frame_queue.push(&error_frame(id, status));
        true
    }
}
