//! The FIFO queue of outgoing frames, other than body chunks and CREDIT.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::msg::frame::{Frame, Kind};

/// The limit on queued replies, at which the session stops reading. It applies separately to frames
/// that this side initiates, where it rejects further one-way messages.
const ROW_MAX: usize = 1_024;
/// The maximum number of queued PONG frames. Further pings are ignored.
const PONGS_MAX: usize = 8;

/// The frames that wait to be sent.
///
/// Replies to the peer (RESPONSE, ERROR and PONG) are counted separately, and only they pause
/// reading. If a side's own messages did so too, both sides could stop reading and deadlock.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    rows: VecDeque<Row>,
    /// The number of queued replies.
    drawn: usize,
}

/// An encoded frame in the queue.
#[derive(Debug)]
pub(super) struct Row {
    pub(super) bytes: Bytes,
    pub(super) kind: Kind,
    pub(super) id: u64,
}

impl Row {
    fn is_drawn(&self) -> bool {
        matches!(self.kind, Kind::Response | Kind::Error | Kind::Pong)
    }
}

impl Waiting {
    pub(super) fn push(&mut self, frame: &Frame) {
        let row = Row {
            bytes: frame.encode(),
            kind: frame.kind,
            id: frame.id,
        };
        self.drawn += usize::from(row.is_drawn());
        self.rows.push_back(row);
    }

    pub(super) fn pop(&mut self) -> Option<Row> {
        let row = self.rows.pop_front()?;
        self.drawn -= usize::from(row.is_drawn());
        Some(row)
    }

    /// Removes the queued frames of an outgoing call.
    pub(super) fn withdraw(&mut self, id: u64) {
        self.rows.retain(|row| row.id != id || row.is_drawn());
    }

    /// Empties the queue, and returns a queue with only its one-way messages.
    pub(super) fn take_messages(&mut self) -> Self {
        let mut rows = std::mem::take(self).rows;
        rows.retain(|row| row.kind == Kind::Oneway);
        Waiting { rows, drawn: 0 }
    }

    pub(super) fn clear(&mut self) {
        *self = Waiting::default();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Returns whether so many replies are queued that reading must pause.
    pub(super) fn is_overdrawn(&self) -> bool {
        self.drawn >= ROW_MAX
    }

    /// Returns whether the frames that this side initiated have reached their limit.
    pub(super) fn is_full(&self) -> bool {
        self.rows.len() - self.drawn >= ROW_MAX
    }

    /// Returns whether another PONG may be queued.
    pub(super) fn takes_pong(&self) -> bool {
        let pongs = self.rows.iter().filter(|row| row.kind == Kind::Pong);
        pongs.count() < PONGS_MAX
    }
}
