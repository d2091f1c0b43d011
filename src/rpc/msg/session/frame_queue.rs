//! The FIFO queue of outgoing frames, other than body chunks and CREDIT.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::msg::frame::{Frame, Kind};

/// The limit on queued frames. It applies separately to replies and to frames that this side
/// initiates. When the replies reach the limit, the session stops reading. When the initiated
/// frames reach it, the session rejects further one-way messages.
const FRAMES_MAX: usize = 1_024;
/// The maximum number of queued PONG frames. Further pings are ignored.
const PONGS_MAX: usize = 8;

/// The frames that wait to be sent.
///
/// Replies to the peer (RESPONSE, ERROR and PONG) are counted separately, and only they pause
/// reading. If a side's own messages also paused reading, both sides could stop and deadlock.
#[derive(Debug, Default)]
pub(super) struct FrameQueue {
    frames: VecDeque<QueuedFrame>,
    /// The number of queued replies.
    replies: usize,
}

/// An encoded frame in the queue.
#[derive(Debug)]
pub(super) struct QueuedFrame {
    pub(super) bytes: Bytes,
    pub(super) kind: Kind,
    pub(super) id: u64,
}

impl QueuedFrame {
    fn is_reply(&self) -> bool {
        matches!(self.kind, Kind::Response | Kind::Error | Kind::Pong)
    }
}

impl FrameQueue {
    pub(super) fn push(&mut self, frame: &Frame) {
        let queued = QueuedFrame {
            bytes: frame.encode(),
            kind: frame.kind,
            id: frame.id,
        };
        self.replies += usize::from(queued.is_reply());
        self.frames.push_back(queued);
    }

    pub(super) fn pop(&mut self) -> Option<QueuedFrame> {
        let queued = self.frames.pop_front()?;
        self.replies -= usize::from(queued.is_reply());
        Some(queued)
    }

    /// Removes the queued frames of an outgoing call.
    pub(super) fn withdraw(&mut self, id: u64) {
        self.frames
            .retain(|queued| queued.id != id || queued.is_reply());
    }

    /// Empties the queue, and returns a queue with only its one-way messages.
    pub(super) fn take_messages(&mut self) -> Self {
        let mut frames = std::mem::take(self).frames;
        frames.retain(|queued| queued.kind == Kind::Oneway);
        FrameQueue { frames, replies: 0 }
    }

    pub(super) fn clear(&mut self) {
        *self = FrameQueue::default();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    /// Returns whether so many replies are queued that reading must pause.
    pub(super) fn has_too_many_replies(&self) -> bool {
        self.replies >= FRAMES_MAX
    }

    /// Returns whether the frames that this side initiated have reached their limit.
    pub(super) fn is_full(&self) -> bool {
        self.frames.len() - self.replies >= FRAMES_MAX
    }

    /// Returns whether another PONG may be queued.
    pub(super) fn accepts_pong(&self) -> bool {
        let pongs = self
            .frames
            .iter()
            .filter(|queued| queued.kind == Kind::Pong);
        pongs.count() < PONGS_MAX
    }
}
