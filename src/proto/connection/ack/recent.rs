//! Decides how many ranges an ACK block reports.
//!
//! A gap stays until the sender forgets its lost packets, several round trips later. Repeating every
//! range for that long would triple the size of the ACKs under heavy loss.

use serde::{Deserialize, Serialize};

/// Each packet is reported in this many blocks that acknowledge new packets. If all of them are
/// lost, its data may be retransmitted needlessly.
const REPORTS: usize = 8;
/// This many ranges are always reported, as by TCP's SACK option. Where gaps are rare, they outlast
/// a long burst of lost ACKs.
const RANGES_MIN: usize = 4;

/// For the next ACK block and those before it, the depth of the lowest packet that was new in it.
/// A depth is an upper bound on the number of ranges above the packet's own.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct RecentRanges {
    depths: [u8; REPORTS],
}

impl RecentRanges {
    /// Records a packet that started a new range, which may lie above any earlier packet.
    pub(super) fn on_new_range(&mut self) {
        self.depths = self.depths.map(|it| it.saturating_add(1));
    }

    /// Records a packet whose range has `depth` others above it.
    pub(super) fn on_reordered(&mut self, depth: usize) {
        self.depths[0] = self.depths[0].max(depth.try_into().unwrap_or(u8::MAX));
    }

    /// Records a block that acknowledged new packets.
    #[inline]
    pub(super) fn on_reported(&mut self) {
        self.depths = (u64::from_le_bytes(self.depths) << 8).to_le_bytes();
    }

    /// Returns how many of the highest ranges cover the packets that were never reported.
    pub(super) fn unreported(&self) -> usize {
        usize::from(self.depths[0]) + 1
    }

    /// Returns how many of the highest ranges to report if ACKs can be lost.
    pub(super) fn repeated(&self) -> usize {
        let depth = self.depths.into_iter().max().unwrap_or(0);
        (usize::from(depth) + 1).max(RANGES_MIN)
    }
}
