//! The sender's end of the stream. It buffers small frames, and reads responses on a second thread.

use std::io::{self, Write};
use std::net::Shutdown;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender};
use std::time::Duration;

use super::protocol::{Frame, FrameError, OPEN_MAX, PREFACE};
use crate::transport::Stream;

/// The maximum number of entries that are offered but not yet confirmed.
pub(super) const UNCONFIRMED_MAX: usize = 2 * OPEN_MAX;
/// The capacity of the response queue. It holds the responses for all unconfirmed and canceled
/// entries and for all batches, so the receiver never blocks on a write.
pub(super) const REPLIES_MAX: usize = 2 * (UNCONFIRMED_MAX + OPEN_MAX) + UNCONFIRMED_MAX + 4;
/// How many bytes to collect for one write.
const BUFFER: usize = 16 << 10;

pub(super) type Reply = Result<Frame, FrameError>;

/// Reads the receiver's frames into `replies`, so that the sender learns of a failure while it is
/// still writing.
pub(super) fn listen(stream: &Stream, replies: SyncSender<Reply>) {
    let mut reader = io::BufReader::new(stream);
    loop {
        let reply = Frame::read(&mut reader);
        let last = reply.is_err();
        if matches!(reply, Err(FrameError::Ended)) {
            // The receiver reads no more, so a blocked write must fail.
            let _ = stream.shutdown(Shutdown::Write);
        }
        if replies.send(reply).is_err() || last {
            return;
        }
    }
}

pub(super) struct Wire<'s> {
    pub(super) stream: &'s Stream,
    replies: Receiver<Reply>,
    unwritten: Vec<u8>,
}

impl<'s> Wire<'s> {
    pub(super) fn new(stream: &'s Stream, replies: Receiver<Reply>) -> Self {
        let unwritten = PREFACE.to_vec();
        Wire {
            stream,
            replies,
            unwritten,
        }
    }

    pub(super) fn write(&mut self, frame: &Frame, payload: &[u8]) -> io::Result<()> {
        frame.write(&mut self.unwritten)?;
        if self.unwritten.len() + payload.len() < BUFFER {
            self.unwritten.extend_from_slice(payload);
            return Ok(());
        }
        // Fill the buffer, so that a header does not travel in a packet of its own.
        let (start, rest) = payload.split_at(BUFFER.saturating_sub(self.unwritten.len()));
        self.unwritten.extend_from_slice(start);
        self.flush()?;
        self.stream.write_all(rest)
    }

    pub(super) fn flush(&mut self) -> io::Result<()> {
        let written = self.stream.write_all(&self.unwritten);
        self.unwritten.clear();
        written
    }

    pub(super) fn try_reply(&self) -> Option<Reply> {
        self.replies.try_recv().ok()
    }

    pub(super) fn reply(&self) -> Reply {
        self.replies.recv().unwrap_or(Err(FrameError::Ended))
    }

    /// Returns the next response, or `None` if none arrives within `timeout`.
    pub(super) fn reply_within(&self, timeout: Duration) -> Option<Reply> {
        match self.replies.recv_timeout(timeout) {
            Ok(reply) => Some(reply),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => Some(Err(FrameError::Ended)),
        }
    }

    /// Waits up to `timeout` for the end of the receiver's stream.
    pub(super) fn await_end(&self, timeout: Duration) {
        let _ = self.replies.recv_timeout(timeout);
    }
}
