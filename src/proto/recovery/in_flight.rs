//! The packets that have been sent, and what has become of them.
//!
//! ```text
//!   sent to the old address | sent to the new one
//!                           ^ path_from
//! ```
//! Invariant: `bytes` is the total size of the packets in flight from `path_from` on.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::sent_packets::{Mark, Oldest, Resolved, SentPackets, Snapshot};
use super::skip::Skips;
use super::types::SentPacket;
use crate::time::Time;
use crate::wire::PacketNumber;

/// The packet numbers of a connection, and its packets in flight.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct InFlight {
    sent: SentPackets,
    skips: Skips,
    bytes: u64,
    largest_acked: Option<PacketNumber>,
    /// The first packet sent on the current path. Older packets give no information about this
    /// path.
    path_from: PacketNumber,
    /// When the last packet in flight was acknowledged or declared lost. It is `None` while packets
    /// are in flight, and before any packet has been sent.
    idle_since: Option<Time>,
    counts: Counts,
}

/// The totals of all paths, in packets unless named otherwise.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Counts {
    pub(super) sent: u64,
    pub(super) acked: u64,
    pub(super) lost: u64,
    pub(super) spurious: u64,
    pub(super) bytes_lost: u64,
    pub(super) bytes_spurious: u64,
}

/// The state that sending changes, besides the packets themselves.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Checkpoint {
    sent: Mark,
    idle_since: Option<Time>,
    bytes: u64,
    packets_sent: u64,
}

impl InFlight {
    /// Creates the state for a connection whose first packet number is `first`. `seed` chooses the
    /// numbers to skip, and `window` is the congestion window in packets.
    pub(super) fn new(first: PacketNumber, seed: u64, window: u64) -> Self {
        InFlight {
            sent: SentPackets::new(first),
            skips: Skips::new(seed, first, window),
            bytes: 0,
            largest_acked: None,
            path_from: first,
            idle_since: None,
            counts: Counts::default(),
        }
    }

    /// Returns the packets that are in flight or still remembered as lost.
    pub(super) fn sent(&self) -> &SentPackets {
        &self.sent
    }

    pub(super) fn next_number(&self) -> PacketNumber {
        self.sent.next_number()
    }

    /// Returns the number of packets in flight on any path.
    pub(super) fn packets(&self) -> usize {
        self.sent.in_flight()
    }

    /// Returns the bytes in flight on the current path.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the oldest packet in flight.
    #[inline]
    pub(super) fn oldest(&self) -> Option<Oldest> {
        self.sent.oldest_in_flight()
    }

    pub(super) fn largest_acked(&self) -> Option<PacketNumber> {
        self.largest_acked
    }

    pub(super) fn counts(&self) -> &Counts {
        &self.counts
    }

    pub(super) fn is_on_current_path(&self, number: PacketNumber) -> bool {
        number >= self.path_from
    }

    /// Returns whether `range` includes a packet number that was never sent.
    #[inline]
    pub(super) fn covers_unsent(&self, range: &RangeInclusive<PacketNumber>) -> bool {
        *range.end() >= self.next_number() || self.skips.is_in(range)
    }

    /// Returns whether the packet was sent on an earlier path, and no ACK has reached its number.
    pub(super) fn was_left_unacked(&self, number: PacketNumber) -> bool {
        let was_sent = self.next_number().since(number) <= self.counts.sent;
        was_sent && self.largest_acked < Some(number) && number < self.path_from
    }

    /// Returns how many packets the largest acknowledged one is ahead of `packet`, not counting
    /// skipped numbers.
    pub(super) fn overtaken_by(&self, packet: Oldest) -> u64 {
        let later = self.largest_acked.filter(|it| *it > packet.number);
        later.map_or(0, |largest| {
            let skipped = self.skips.between(packet.number, largest);
            largest.since(packet.number) - skipped
        })
    }

    /// Records a sent packet with its delivery state.
    ///
    /// # Panics
    /// If the packet's number is not `next_number()`.
    #[inline(always)]
    pub(super) fn push(&mut self, packet: &SentPacket, snapshot: &Snapshot) {
        self.sent.push(packet, snapshot);
        self.counts.sent += 1;
        self.bytes += u64::from(packet.size);
    }

    /// Removes the tracked packets in `range`, and calls `found` for each, highest first. Its last
    /// argument says whether the packet was sent on the current path. `is_single` means that the
    /// ACK has no other range.
    #[inline(always)]
    pub(super) fn acknowledge(
        &mut self,
        range: RangeInclusive<PacketNumber>,
        is_single: bool,
        mut found: impl FnMut(PacketNumber, Resolved, bool),
    ) {
        self.sent.acknowledge(
            is_single,
            range,
            #[inline(always)]
            |number, packet| {
                let is_current_path = number >= self.path_from;
                let size = u64::from(packet.size);
                if packet.was_lost {
                    self.counts.spurious += 1;
                    self.counts.bytes_spurious += size;
                } else {
                    self.counts.acked += 1;
                    if is_current_path {
                        self.bytes -= size;
                    }
                }
                found(number, packet, is_current_path);
            },
        );
    }

    /// Records the largest number that an ACK has newly acknowledged.
    pub(super) fn on_largest_acked(&mut self, largest: PacketNumber) {
        self.largest_acked = self.largest_acked.max(Some(largest));
    }

    /// Records that an ACK has revealed no loss.
    pub(super) fn on_clean_ack(&mut self) {
        self.sent.quiet();
    }

    /// Declares the oldest packet in flight lost, and returns it.
    pub(super) fn lose_oldest(&mut self, now: Time) -> Option<Resolved> {
        let lost = self.discard_oldest(now)?;
        self.counts.lost += 1;
        self.counts.bytes_lost += u64::from(lost.size);
        Some(lost)
    }

    /// Like [`InFlight::lose_oldest`], but leaves the loss out of the totals.
    pub(super) fn discard_oldest(&mut self, now: Time) -> Option<Resolved> {
        let number = self.oldest()?.number;
        let lost = self.sent.lose_oldest(now)?;
        if self.is_on_current_path(number) {
            self.bytes -= u64::from(lost.size);
        }
        Some(lost)
    }

    /// Forgets the packets that were declared lost before the time that `declared` returns.
    pub(super) fn forget_lost(&mut self, declared: impl FnOnce() -> Time) {
        self.sent.forget_lost(declared);
    }

    /// Starts a new path at the next packet number. The packets in flight stay tracked.
    pub(super) fn start_path(&mut self) {
        self.path_from = self.next_number();
        self.bytes = 0;
    }

    /// Forgets all packets.
    pub(super) fn clear(&mut self) {
        self.sent.clear();
        self.bytes = 0;
    }

    /// Releases unused buffers.
    pub(super) fn shrink(&mut self) {
        self.sent.shrink();
    }

    /// Begins an idle period if the last packet has just left the flight. Returns whether it has.
    #[inline(always)]
    pub(super) fn begin_idle(&mut self, now: Time) -> bool {
        let has_ended = self.packets() == 0 && self.idle_since.is_none();
        if has_ended {
            self.idle_since = Some(now);
        }
        has_ended
    }

    /// Ends the idle period, if any, and returns when it began.
    pub(super) fn end_idle(&mut self) -> Option<Time> {
        self.idle_since.take()
    }

    /// Skips a packet number if one is due, which is about once per window (RFC 9000 s21.4).
    #[inline(always)]
    pub(super) fn skip_number_if_due(&mut self) {
        let next = self.next_number();
        if self.skips.is_due(next, self.packets()) {
            self.sent.leave_out();
            self.skips.on_skipped(next);
        }
    }

    /// Returns the last skipped packet number, while it still affects loss detection.
    pub(super) fn skipped(&self) -> Option<PacketNumber> {
        self.skips.skipped()
    }

    /// Forgets and returns the last skipped packet number once it no longer affects loss detection,
    /// and chooses the next one to skip. `window` returns the congestion window in packets.
    #[inline(always)]
    pub(super) fn retire_skipped(&mut self, window: impl FnOnce() -> u64) -> Option<PacketNumber> {
        let next = self.next_number();
        if self.skips.is_overdue(next) {
            return None;
        }
        let (window, oldest) = (window(), self.sent.oldest_tracked());
        self.skips.on_window(next, window);
        self.skips.retire(oldest, self.largest_acked, next, window)
    }

    #[inline(always)]
    pub(super) fn checkpoint(&self) -> Checkpoint {
        Checkpoint {
            sent: self.sent.mark(),
            idle_since: self.idle_since,
            bytes: self.bytes,
            packets_sent: self.counts.sent,
        }
    }

    /// Removes the newest packet. Call [`InFlight::restore`] once all packets since the checkpoint
    /// are removed.
    pub(super) fn unsend_newest(&mut self) -> Option<Resolved> {
        self.sent.unsend_newest()
    }

    pub(super) fn restore(&mut self, checkpoint: Checkpoint) {
        self.sent.restore(checkpoint.sent);
        self.idle_since = checkpoint.idle_since;
        self.bytes = checkpoint.bytes;
        self.counts.sent = checkpoint.packets_sent;
    }

    #[cfg(test)]
    pub(super) fn set_skips(&mut self, skips: Skips) {
        self.skips = skips;
    }

    #[cfg(test)]
    pub(super) fn is_idle(&self) -> bool {
        self.idle_since.is_some()
    }
}
