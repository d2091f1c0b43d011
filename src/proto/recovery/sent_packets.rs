//! Tracks the packets that are in flight or were recently declared lost, and what they carried.
//!
//! A ring with one slot for every number from the oldest tracked one to the newest sent:
//!
//! ```text
//!   forgotten | lost, remembered, or acknowledged | in flight, or acknowledged | not sent yet
//!             ^ first                             ^ oldest in flight           ^ next
//! ```
//!
//! Invariant: no packet newer than the oldest packet in flight is lost. Losses are declared oldest
//! first, so a cursor at the oldest packet in flight only moves forward and passes each slot once.
//! An acknowledged slot stores how many slots to skip, so an ACK that repeats a long range jumps
//! over that range. The cost of loss detection and of ACK processing thus depends on the packets
//! newly lost or acknowledged, not on the number in flight.
//!
//! Packets sent together share one send time and delivery state. Packets declared lost together
//! share one loss time.

mod batches;

use std::collections::VecDeque;
use std::ops::{Range, RangeInclusive};

use serde::{Deserialize, Serialize};

use super::{Contents, SentPacket};
use crate::time::Time;
use crate::wire::{Offset, PacketNumber, len_u64, range_len};

use batches::Batches;
pub(super) use batches::Mark;

pub(crate) use batches::Snapshot;

/// The number of slots that an empty ring keeps allocated until the connection is idle. On loopback
/// the ring empties after every window, so this covers a 1 MiB window of 1,472-byte datagrams
/// without reallocating.
const SLOTS_KEPT: usize = 1_024;
/// With nothing in flight, lost packets are forgotten early if remembering them keeps more than
/// this many slots in the ring.
const IDLE_SLOTS_MAX: usize = 256;

/// The packets that are in flight or were recently declared lost.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SentPackets {
    slots: VecDeque<Slot>,
    batches: Batches,
    /// When the remembered packets were declared lost, oldest first.
    losses: VecDeque<Losses>,
    /// The packet number of `slots[0]`.
    first: PacketNumber,
    /// The index of the oldest packet in flight, or the number of slots if none is in flight.
    resolved: usize,
    /// Packets in flight.
    in_flight: usize,
}

/// The state of one packet number.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Slot {
    /// The packet is in flight, or was declared lost and is still remembered.
    Tracked(Record),
    /// The packet is acknowledged, and so are the `skip - 1` packets below it.
    Acked {
        /// How many consecutive slots, from this one down, are known to be acknowledged. At least
        /// 1.
        skip: u32,
    },
}

/// A tracked packet, packed into 24 bytes.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Record {
    /// The stream offset of the packet's first byte.
    start: Offset,
    /// The index of the batch in which the packet was sent.
    batch: u32,
    /// The length of the stream data or, for an MTU probe, the size that it tests.
    len: u16,
    size: u16,
    fin: bool,
    mtu_probe: bool,
    path_probe: bool,
    dgram: bool,
    marked: bool,
    repair: bool,
    lost: bool,
}

/// Packets declared lost at the same time.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Losses {
    /// The newest of the packets that were declared lost at this time.
    through: PacketNumber,
    at: Time,
}

/// A packet that has just been acknowledged or declared lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Resolved {
    /// The delivery state when the packet was sent.
    pub sent: Snapshot,
    /// Whether the packet had already been declared lost.
    pub was_lost: bool,
    /// The datagram size in bytes.
    pub size: u16,
    /// What the packet carried.
    pub contents: Contents,
}

/// The number and send time of the oldest packet in flight, for loss detection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Oldest {
    /// The packet number.
    pub number: PacketNumber,
    /// When the packet was sent.
    pub sent_at: Time,
}

impl SentPackets {
    /// Creates an empty ring whose first packet number is `first`, without allocating.
    pub(crate) fn new(first: PacketNumber) -> Self {
        SentPackets {
            slots: VecDeque::new(),
            batches: Batches::default(),
            losses: VecDeque::new(),
            first,
            resolved: 0,
            in_flight: 0,
        }
    }

    /// Returns the number that the next packet must use.
    pub(crate) fn next_number(&self) -> PacketNumber {
        self.number_of(self.slots.len())
    }

    /// Returns the oldest tracked packet number, or `next_number` if there is none.
    pub(crate) fn oldest_tracked(&self) -> PacketNumber {
        self.first
    }

    /// Returns the number of packets in flight.
    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Returns the oldest packet in flight.
    #[inline(always)]
    pub(crate) fn oldest_in_flight(&self) -> Option<Oldest> {
        match self.slots.get(self.resolved)? {
            Slot::Tracked(record) => Some(Oldest {
                number: self.number_of(self.resolved),
                sent_at: self.batches.get(record.batch).sent_at,
            }),
            Slot::Acked { .. } => None,
        }
    }

    /// Returns a time at or before which the oldest tracked packet was sent.
    pub(super) fn oldest_sent_at(&self) -> Option<Time> {
        self.batches.oldest().map(|batch| batch.sent_at)
    }

    /// Returns whether the packet was sent and is neither acknowledged nor forgotten.
    pub(crate) fn is_outstanding(&self, number: PacketNumber) -> bool {
        self.sent_at(number).is_some()
    }

    /// Returns the send time of an outstanding packet.
    pub(super) fn sent_at(&self, number: PacketNumber) -> Option<Time> {
        match self.slots.get(self.index_of(number)?)? {
            Slot::Tracked(record) => Some(self.batches.get(record.batch).sent_at),
            Slot::Acked { .. } => None,
        }
    }

    /// Adds a sent packet with its delivery state. Send times must not decrease.
    ///
    /// # Panics
    /// If its number is not [`SentPackets::next_number`], or its data longer than a datagram.
    #[inline(always)]
    pub(crate) fn push(&mut self, packet: &SentPacket, sent: &Snapshot) {
        assert_eq!(
            packet.number,
            self.next_number(),
            "packet numbers are used in order, each once"
        );
        let batch = self.batches.push(sent, packet.size);
        self.slots
            .push_back(Slot::Tracked(Record::new(batch, packet)));
        self.in_flight += 1;
    }

    /// Skips the next packet number, which is then treated as already acknowledged.
    pub(crate) fn leave_out(&mut self) {
        self.slots.push_back(Slot::Acked { skip: 1 });
        self.advance_cursor();
    }

    /// Marks the tracked packets in `range` as acknowledged, and calls `found` for each, highest
    /// first.
    ///
    /// The cost depends on the number of those packets, not on the length of the range.
    #[inline(always)]
    pub(super) fn acknowledge(
        &mut self,
        has_fast_path: bool,
        range: RangeInclusive<PacketNumber>,
        mut found: impl FnMut(PacketNumber, Resolved),
    ) {
        if has_fast_path && let Some((number, packet)) = self.acknowledge_only(&range) {
            return found(number, packet);
        }
        let newest = self.next_number().prev();
        let (start, end) = (self.first.max(*range.start()), newest.min(*range.end()));
        if self.slots.is_empty() || start > end {
            return;
        }
        let (Some(low), Some(high)) = (self.index_of(start), self.index_of(end)) else {
            return;
        };
        // The next slot to visit is `below - 1`.
        let mut below = high + 1;
        while below > low {
            let index = below - 1;
            visit();
            let slot = &mut self.slots[index];
            below = match *slot {
                Slot::Acked { skip } => self.step_over(index, skip),
                Slot::Tracked(record) => {
                    self.in_flight -= usize::from(!record.lost);
                    *slot = Slot::Acked { skip: 1 };
                    let sent = self.batches.get(record.batch);
                    found(self.number_of(index), record.resolved(sent));
                    index
                }
            };
        }
        if self.in_flight == 0 && !self.remembers_losses() {
            (self.first, self.resolved) = (self.next_number(), 0);
            self.slots.clear();
            return self.release_memory();
        }
        // Let the next ACK that repeats this range cross it in one step.
        let skip = to_skip(high + 1 - below);
        self.slots[high] = Slot::Acked { skip };
        self.advance_cursor();
    }

    /// Like [`SentPackets::acknowledge`], for the common case that one packet is tracked, is in
    /// flight and is in `range`. Otherwise it changes nothing and returns `None`.
    #[inline(always)]
    fn acknowledge_only(
        &mut self,
        range: &RangeInclusive<PacketNumber>,
    ) -> Option<(PacketNumber, Resolved)> {
        let (number, is_only) = (self.first, self.slots.len() == 1 && self.in_flight == 1);
        let is_acked = is_only && range.contains(&number) && !self.remembers_losses();
        let Some(&Slot::Tracked(record)) = self.slots.front().filter(|_| is_acked) else {
            return None;
        };
        let packet = Resolved {
            was_lost: false,
            ..record.resolved(self.batches.get(record.batch))
        };
        visit();
        (self.first, self.in_flight) = (self.next_number(), 0);
        self.slots.clear();
        self.release_memory();
        Some((number, packet))
    }

    /// Jumps over the acknowledged slots from `index` down, and returns one past the next slot to
    /// visit.
    ///
    /// It also adds the jump distance of the slot that it lands on to this slot's (path
    /// compression), so that arbitrary repeated ACK ranges become cheap too.
    fn step_over(&mut self, index: usize, skip: u32) -> usize {
        let below = below(index, skip);
        let Some(next) = below.checked_sub(1) else {
            return 0;
        };
        let Slot::Acked { skip: further } = self.slots[next] else {
            return below;
        };
        let skip = skip.saturating_add(further);
        self.slots[index] = Slot::Acked { skip };
        self::below(index, skip)
    }

    /// Declares the oldest packet in flight lost. It stays tracked until
    /// [`SentPackets::forget_lost`].
    pub(crate) fn lose_oldest(&mut self, now: Time) -> Option<Resolved> {
        let Some(Slot::Tracked(record)) = self.slots.get_mut(self.resolved) else {
            return None;
        };
        let resolved = record.resolved(self.batches.get(record.batch));
        record.lost = true;
        visit();
        self.in_flight -= 1;
        self.note_loss(now, self.number_of(self.resolved));
        self.advance_cursor();
        Some(resolved)
    }

    fn note_loss(&mut self, now: Time, through: PacketNumber) {
        match self.losses.back_mut() {
            Some(newest) if newest.at == now => newest.through = through,
            _ => self.losses.push_back(Losses { through, at: now }),
        }
    }

    /// Removes the newest packet if it is in flight, so that its number is reused. The caller must
    /// then call [`SentPackets::restore`] to roll back the batch state.
    pub(super) fn unsend_newest(&mut self) -> Option<Resolved> {
        let newest = self.slots.len().checked_sub(1)?;
        let Slot::Tracked(record) = self.slots[newest] else {
            return None;
        };
        if record.lost {
            return None;
        }
        let resolved = record.resolved(self.batches.get(record.batch));
        self.slots.pop_back();
        self.in_flight -= 1;
        Some(resolved)
    }

    /// Returns a checkpoint of the per-batch delivery snapshots, for [`SentPackets::restore`].
    pub(super) fn mark(&self) -> Mark {
        self.batches.mark()
    }

    /// Rolls the per-batch delivery snapshots back to the checkpoint `mark`. Every packet sent
    /// since must have been removed, and nothing else may have changed.
    pub(super) fn restore(&mut self, mark: Mark) {
        self.batches.restore(mark);
    }

    /// Returns whether a packet that was declared lost may still be tracked.
    pub(super) fn remembers_losses(&self) -> bool {
        !self.losses.is_empty()
    }

    /// Forgets the packets that were declared lost at or before the time that `declared` returns.
    /// `declared` is called only if a lost packet is remembered.
    #[inline]
    pub(crate) fn forget_lost(&mut self, declared: impl FnOnce() -> Time) {
        let Some(Slot::Tracked(Record { lost: true, .. })) = self.slots.front() else {
            return;
        };
        let declared = declared();
        while let Some(losses) = self.losses.front().filter(|losses| losses.at <= declared) {
            let through = losses.through;
            while self.first <= through {
                self.drop_first();
            }
            self.losses.pop_front();
        }
        self.trim();
    }

    /// Clears the ring and frees its memory if nothing is in flight but old lost packets still keep
    /// more than `IDLE_SLOTS_MAX` slots in it.
    pub(crate) fn quiet(&mut self) {
        if self.in_flight == 0 && self.slots.len() > IDLE_SLOTS_MAX {
            self.clear();
        }
    }

    /// Frees the memory of an empty ring. Call it when the connection is idle.
    pub(crate) fn shrink(&mut self) {
        if self.slots.is_empty() {
            self.clear();
        }
    }

    /// Forgets everything except the next packet number, and frees the memory.
    pub(crate) fn clear(&mut self) {
        self.first = self.next_number();
        self.slots = VecDeque::new();
        self.batches.clear();
        self.batches.release();
        self.losses = VecDeque::new();
        self.resolved = 0;
        self.in_flight = 0;
    }

    /// Returns the bytes of heap memory that the ring holds.
    #[cfg(test)]
    pub(crate) fn memory(&self) -> usize {
        let losses = self.losses.capacity() * size_of::<Losses>();
        self.slots.capacity() * size_of::<Slot>() + losses + self.batches.memory()
    }

    /// Moves the cursor `resolved` to the oldest packet in flight after a packet was acknowledged
    /// or lost, and trims the ring.
    fn advance_cursor(&mut self) {
        while self.resolved < self.slots.len() && !self.is_in_flight(self.resolved) {
            visit();
            self.resolved += 1;
        }
        self.trim();
    }

    /// Drops the acknowledged slots at the front, with their loss times and batches.
    fn trim(&mut self) {
        while let Some(Slot::Acked { .. }) = self.slots.front() {
            self.drop_first();
        }
        while self
            .losses
            .front()
            .is_some_and(|losses| losses.through < self.first)
        {
            self.losses.pop_front();
        }
        match self.slots.front() {
            Some(Slot::Tracked(record)) => self.batches.forget_before(record.batch),
            _ => self.release_memory(),
        }
    }

    fn drop_first(&mut self) {
        debug_assert!(self.resolved > 0, "a packet in flight is not forgotten");
        visit();
        self.slots.pop_front();
        self.resolved -= 1;
        self.first = self.first.next();
    }

    /// Frees the excess capacity of an empty ring.
    #[inline]
    fn release_memory(&mut self) {
        self.batches.clear();
        if self.losses.capacity() > 0 {
            self.losses.shrink_to(0);
        }
        if self.slots.capacity() > SLOTS_KEPT {
            self.slots.shrink_to(SLOTS_KEPT);
        }
    }

    fn is_in_flight(&self, index: usize) -> bool {
        matches!(self.slots[index], Slot::Tracked(record) if !record.lost)
    }

    fn number_of(&self, index: usize) -> PacketNumber {
        // Numbers start below 2^30 and rise by one per packet, so this cannot overflow.
        PacketNumber::new(self.first.get().wrapping_add(len_u64(index)))
    }

    fn index_of(&self, number: PacketNumber) -> Option<usize> {
        if number < self.first {
            return None;
        }
        usize::try_from(number.since(self.first)).ok()
    }
}

#[cfg(test)]
thread_local! {
    /// The number of slots that this thread has visited, as a machine-independent measure of work.
    static VISITS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

/// Counts a slot visit in test builds.
#[inline]
fn visit() {
    #[cfg(test)]
    VISITS.with(|visits| visits.set(visits.get() + 1));
}

/// Returns the number of slots that this thread has visited.
#[cfg(test)]
pub(super) fn visits() -> u64 {
    VISITS.with(std::cell::Cell::get)
}

/// Returns one past the next slot to visit after stepping down `skip` slots from `index`.
fn below(index: usize, skip: u32) -> usize {
    let skip = usize::try_from(skip).unwrap_or(usize::MAX);
    (index + 1).saturating_sub(skip)
}

/// Converts a number of acknowledged slots to jump over to `u32`, saturating. A shorter jump is
/// slower but still correct.
fn to_skip(slots: usize) -> u32 {
    u32::try_from(slots).unwrap_or(u32::MAX)
}

impl Record {
    fn new(batch: u32, packet: &SentPacket) -> Self {
        let contents = &packet.contents;
        let data_len = u16::try_from(range_len(&contents.data))
            .expect("the data of a packet fits into a datagram of at most 65,535 bytes");
        debug_assert!(
            contents.mtu_probe.is_none() || data_len == 0,
            "a path-MTU probe carries no data"
        );
        Record {
            batch,
            start: contents.data.start,
            len: contents.mtu_probe.unwrap_or(data_len),
            size: packet.size,
            fin: contents.fin,
            mtu_probe: contents.mtu_probe.is_some(),
            path_probe: contents.path_probe,
            dgram: contents.dgram,
            marked: contents.marked,
            repair: contents.repair,
            lost: false,
        }
    }

    fn resolved(&self, sent: &Snapshot) -> Resolved {
        Resolved {
            sent: *sent,
            was_lost: self.lost,
            size: self.size,
            contents: self.contents(),
        }
    }

    fn contents(&self) -> Contents {
        Contents {
            data: self.data(),
            fin: self.fin,
            mtu_probe: self.mtu_probe.then_some(self.len),
            path_probe: self.path_probe,
            dgram: self.dgram,
            marked: self.marked,
            repair: self.repair,
        }
    }

    fn data(&self) -> Range<Offset> {
        let len = if self.mtu_probe { 0 } else { self.len };
        self.start..self.start.plus(u64::from(len))
    }
}

#[cfg(test)]
mod tests;
