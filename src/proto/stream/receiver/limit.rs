//! A limit below the edge of the receive window, which a driver sets to share its socket buffer.

use serde::{Deserialize, Serialize};

use crate::wire::Offset;

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct ReceiveLimit {
    limit: Option<Offset>,
    /// The right edge in the last ACK block, if it was below the edge of the window.
    offered: Option<Offset>,
}

impl ReceiveLimit {
    pub(super) fn set(&mut self, limit: Option<Offset>) {
        self.limit = limit;
    }

    /// Returns the right edge to advertise in place of `edge`, and remembers it.
    pub(super) fn offer(&mut self, edge: Offset) -> Offset {
        self.offered = self.limit.filter(|limit| *limit < edge);
        self.offered_or(edge)
    }

    /// Returns the last advertised right edge of the receive window if the driver's limit had
    /// lowered it, and otherwise `edge`.
    pub(super) fn offered_or(&self, edge: Offset) -> Offset {
        self.offered.unwrap_or(edge)
    }

    pub(super) fn is_set(&self) -> bool {
        self.limit.is_some()
    }

    pub(super) fn is_applied(&self) -> bool {
        self.offered.is_some()
    }

    /// Returns whether a window update is needed: the peer may still send less than half of the
    /// bytes that could be offered to it now.
    pub(super) fn wants_update(&self, received: Offset, edge: Offset) -> bool {
        self.offered.is_some_and(|offered| {
            let possible = self.limit.map_or(edge, |limit| limit.min(edge));
            offered.since(received).saturating_mul(2) < possible.since(received)
        })
    }
}
