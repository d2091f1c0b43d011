//! [`Waiting`]: small frames on their way out, in order.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::msg::frame::{Frame, Kind};

/// Frames of each sort that wait: what the other side draws, before nothing is read any more; and this side's own messages, before
/// no further one is taken.
const ROW_MAX: usize = 1_024;
/// Answers to pings that wait; further pings are not answered.
const PONGS_MAX: usize = 8;

/// Small frames that wait to be sent.
///
/// What the other side has drawn is counted apart: this side's own messages must not keep it from reading, for if both did so, both
/// would wait for ever.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    rows: VecDeque<Row>,
    /// Frames that the other side has drawn.
    drawn: usize,
}

/// A frame that waits.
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

    /// Nothing is sent of a call of this side after all.
    pub(super) fn withdraw(&mut self, id: u64) {
        self.rows.retain(|row| row.id != id || row.is_drawn());
    }

    /// The messages that nobody answers, taken out.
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

    /// Whether the other side has drawn so much that it should first take some.
    pub(super) fn is_overdrawn(&self) -> bool {
        self.drawn >= ROW_MAX
    }

    /// Whether this side has as many messages of its own waiting as it may.
    pub(super) fn is_full(&self) -> bool {
        self.rows.len() - self.drawn >= ROW_MAX
    }

    /// Whether one more ping is answered.
    pub(super) fn takes_pong(&self) -> bool {
        let pongs = self.rows.iter().filter(|row| row.kind == Kind::Pong);
        pongs.count() < PONGS_MAX
    }
}
