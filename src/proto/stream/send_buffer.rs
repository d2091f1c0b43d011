//! Holds written data until it is acknowledged, and chooses the range to send next.
//!
//! ```text
//!      snd_una            snd_nxt            end
//!  acked  |  in flight, lost  |   not yet sent  |   room up to the capacity
//! ```
//!
//! A byte is freed once it and all earlier bytes are acknowledged. Between `snd_una` and `snd_nxt`,
//! two disjoint sets record the acknowledged and the lost bytes. All others there are in flight.
//!
//! Data is copied from here into each batch of packets. Scatter-gather sends would avoid that, but
//! the many slices of an Ethernet-sized batch cost the kernel more than one copy. Holding finished
//! packets would need a second kind of buffer, because secure mode encrypts in place, and headers
//! and the MTU can change.

use std::fmt;
use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::limits::heap_total;
use crate::range_set::RangeSet;
use crate::stream::store::Store;
use crate::wire::{Offset, range_len};

/// Memory that an empty buffer keeps, so that a small write does not allocate each time.
const IDLE_BYTES_MAX: usize = 2_048;

/// The send buffer of a stream.
#[derive(Serialize, Deserialize)]
pub(crate) struct SendBuffer {
    capacity: usize,
    /// The bytes `snd_una..end`.
    #[serde(skip)]
    bytes: Store,
    snd_una: Offset,
    snd_nxt: Offset,
    end: Offset,
    /// The ranges acknowledged out of order, within `snd_una + 1..snd_nxt`. Like `lost`, it has at
    /// most one range per packet in flight.
    acked: RangeSet,
    /// The ranges to retransmit, within `snd_una..snd_nxt` and disjoint from `acked`.
    lost: RangeSet,
    #[serde(skip)]
    bursts: Bursts,
}

/// The recent pattern of writes, which decides whether a large ring buffer stays allocated when it
/// becomes empty. A bulk writer that is slower than the network empties the buffer repeatedly, and
/// should not have to regrow it each time.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Bursts {
    /// The ring is released when the buffer becomes empty.
    #[default]
    Isolated,
    /// A large burst of writes has been fully acknowledged, and nothing has been acknowledged
    /// since.
    Paused,
    /// The current burst of writes closely followed another, so the ring buffer stays allocated
    /// when it becomes empty.
    Continuing,
}

impl SendBuffer {
    /// Creates an empty buffer for up to `capacity` bytes, without allocating.
    pub(crate) fn new(capacity: usize) -> Self {
        SendBuffer {
            capacity,
            bytes: Store::default(),
            snd_una: Offset::ZERO,
            snd_nxt: Offset::ZERO,
            end: Offset::ZERO,
            acked: RangeSet::new(),
            lost: RangeSet::new(),
            bursts: Bursts::Isolated,
        }
    }

    /// Copies as much of `data` as fits, and returns the number of bytes accepted.
    #[inline]
    pub(crate) fn write(&mut self, data: &[u8]) -> usize {
        let taken = data.len().min(self.free());
        self.bytes.copy(&data[..taken], self.ring_for(taken));
        self.end = self.end.plus_len(taken);
        taken
    }

    /// Like [`SendBuffer::write`], but references a long slice instead of copying it. The whole
    /// slice stays allocated, and counts as memory used, until all of it is acknowledged.
    pub(crate) fn write_bytes(&mut self, data: &Bytes) -> usize {
        let taken = data.len().min(self.free());
        if !Store::links(taken) {
            return self.write(&data[..taken]);
        }
        self.bytes.link(data.slice(..taken));
        self.end = self.end.plus_len(taken);
        taken
    }

    /// Returns the ring capacity needed to copy `more` bytes. If the ring must grow, its capacity
    /// at least doubles, but never exceeds the send buffer's capacity.
    fn ring_for(&self, more: usize) -> usize {
        let needed = self.bytes.ring_len() + more;
        let held = self.bytes.ring_capacity();
        if needed <= held {
            return held;
        }
        needed.max(held.saturating_mul(2)).min(self.capacity)
    }

    /// Returns whether a write of `more` bytes needs no further memory.
    #[inline]
    pub(crate) fn has_space_for(&self, more: usize) -> bool {
        !Store::links(more) && more <= self.bytes.ring_capacity() - self.bytes.ring_len()
    }

    /// Returns the memory in bytes that the data would occupy after a write of `more` bytes.
    pub(crate) fn room_for(&self, more: usize) -> usize {
        self.ring_for(more.min(self.free())) + self.bytes.pinned()
    }

    /// Returns the number of bytes that `write` would accept now.
    pub(crate) fn free(&self) -> usize {
        self.capacity.saturating_sub(self.bytes.len())
    }

    /// Returns the most bytes that the buffer accepts.
    pub(crate) fn capacity(&self) -> usize {
        self.capacity
    }

    /// Sets the capacity. Buffered data is kept even if it exceeds the new capacity.
    pub(crate) fn set_capacity(&mut self, capacity: usize) {
        self.capacity = capacity;
    }

    /// Returns the offset of the oldest unacknowledged byte.
    pub(crate) fn snd_una(&self) -> Offset {
        self.snd_una
    }

    /// Returns the offset of the first unsent byte.
    pub(crate) fn snd_nxt(&self) -> Offset {
        self.snd_nxt
    }

    /// Returns the offset after the last byte written.
    pub(crate) fn end(&self) -> Offset {
        self.end
    }

    /// Returns the end of the highest acknowledged range.
    pub(crate) fn highest_acked(&self) -> Offset {
        self.acked.last().map_or(self.snd_una, |it| offsets(it).end)
    }

    /// Returns the first part of `range` that is sent and not acknowledged.
    pub(crate) fn first_unacked(&self, range: Range<Offset>) -> Option<Range<Offset>> {
        let range = Some(self.in_flight_part(range)).filter(|it| !it.is_empty())?;
        self.acked.missing(numbers(&range)).next().map(offsets)
    }

    /// Returns whether any lost data awaits retransmission.
    pub(crate) fn has_lost(&self) -> bool {
        !self.lost.is_empty()
    }

    /// Returns the length of the first lost range, or 0 if there is none.
    pub(crate) fn next_lost_len(&self) -> u64 {
        self.lost.first().map_or(0, |range| range.end - range.start)
    }

    /// Returns up to `max` bytes of the first lost range, and marks them as in flight again.
    pub(crate) fn take_lost(&mut self, max: usize) -> Option<Range<Offset>> {
        self.lost
            .take_first(Offset::ZERO.plus_len(max).get())
            .map(offsets)
    }

    /// Returns the next unsent range, of up to `max` bytes and below `limit`. Advances `snd_nxt`.
    pub(crate) fn take_new(&mut self, max: usize, limit: Offset) -> Option<Range<Offset>> {
        let start = self.snd_nxt;
        let end = start.plus_len(max).min(limit).min(self.end());
        if end <= start {
            return None;
        }
        self.snd_nxt = end;
        Some(start..end)
    }

    /// Returns up to `max` of the oldest sent but unacknowledged bytes, for a probe. If they were
    /// marked as lost, the mark is cleared.
    pub(crate) fn take_oldest(&mut self, max: usize) -> Option<Range<Offset>> {
        let start = self.snd_una;
        let acked = self
            .acked
            .first()
            .map_or(Offset::MAX, |acked| Offset::new(acked.start));
        let end = start.plus_len(max).min(acked).min(self.snd_nxt);
        if end <= start {
            return None;
        }
        self.lost.remove(numbers(&(start..end)));
        Some(start..end)
    }

    /// Iterates over the slices that hold the data of `range`.
    ///
    /// # Panics
    /// If the range is not within `snd_una..end`.
    fn pieces(&self, range: Range<Offset>) -> impl Iterator<Item = &[u8]> {
        assert!(
            self.snd_una <= range.start && range.start <= range.end && range.end <= self.end(),
            "{range:?} is not within {:?}..{:?}",
            self.snd_una,
            self.end(),
        );
        let from = range.start.len_since(self.snd_una);
        let to = range.end.len_since(self.snd_una);
        self.bytes.slices(from, to)
    }

    /// Copies the data of `range` into `to`, which must be as long.
    ///
    /// # Panics
    /// As [`SendBuffer::pieces`].
    #[inline]
    pub(crate) fn copy(&self, range: Range<Offset>, to: &mut [u8]) {
        let from = range.start.get().checked_sub(self.snd_una.get());
        match from.and_then(|from| self.bytes.contiguous(from.try_into().ok()?, to.len())) {
            Some(data) => to.copy_from_slice(data),
            None => self.copy_pieces(range, to),
        }
    }

    #[inline(never)]
    fn copy_pieces(&self, range: Range<Offset>, mut to: &mut [u8]) {
        for piece in self.pieces(range) {
            let (filled, rest) = to.split_at_mut(piece.len());
            filled.copy_from_slice(piece);
            to = rest;
        }
    }

    /// Collects [`SendBuffer::pieces`] into a vector.
    ///
    /// # Panics
    /// As [`SendBuffer::pieces`].
    pub(crate) fn slices(&self, range: Range<Offset>) -> Vec<&[u8]> {
        self.pieces(range).collect()
    }

    /// Marks `range` as acknowledged, and returns the number of newly acknowledged bytes. Any part
    /// beyond `snd_nxt` is ignored.
    #[inline]
    pub(crate) fn on_acked(&mut self, range: Range<Offset>) -> usize {
        let range = self.in_flight_part(range);
        match range.is_empty() {
            true => 0,
            false => self.ack_in_flight(range),
        }
    }

    #[inline(always)]
    fn ack_in_flight(&mut self, range: Range<Offset>) -> usize {
        let is_all = range == (self.snd_una..self.end) && self.acked.is_empty() && !self.has_lost();
        if !is_all {
            return self.ack_part(range);
        }
        self.bytes.drop_front(self.bytes.len());
        self.snd_una = self.end;
        self.on_all_acked();
        range_len(&range)
    }

    #[inline(never)]
    fn ack_part(&mut self, range: Range<Offset>) -> usize {
        if self.has_lost() {
            self.lost.remove(numbers(&range));
        }
        if range.start > self.snd_una {
            return self.ack_out_of_order(&range);
        }
        self.ack_oldest(range.end)
    }

    /// Records a range that was acknowledged out of order. Returns the number of new bytes.
    #[inline(never)]
    fn ack_out_of_order(&mut self, range: &Range<Offset>) -> usize {
        let new = self
            .acked
            .missing(numbers(range))
            .map(|hole| range_len(&offsets(hole)))
            .sum();
        self.acked.insert(numbers(range));
        new
    }

    /// Frees the data below `to`, and any adjoining data that was acknowledged earlier. Returns the
    /// number of newly acknowledged bytes.
    fn ack_oldest(&mut self, to: Offset) -> usize {
        let mut counted = 0;
        let mut una = to;
        while let Some(acked) = self
            .acked
            .first()
            .map(offsets)
            .filter(|acked| acked.start <= una)
        {
            counted += range_len(&acked);
            una = una.max(acked.end);
            self.acked.pop_first();
        }
        let freed = una.len_since(self.snd_una);
        self.bytes.drop_front(freed);
        self.snd_una = una;
        if self.bytes.len() == 0 {
            self.on_all_acked();
        }
        freed - counted
    }

    /// Queues the unacknowledged part of a lost packet's range for retransmission.
    pub(crate) fn on_lost(&mut self, range: Range<Offset>) {
        let range = self.in_flight_part(range);
        for hole in self.acked.missing(numbers(&range)) {
            self.lost.insert(hole);
        }
    }

    /// Discards all data and frees its memory, after a reset.
    pub(crate) fn clear(&mut self) {
        self.snd_una = self.end();
        self.snd_nxt = self.snd_una;
        self.bytes = Store::default();
        self.acked = RangeSet::new();
        self.lost = RangeSet::new();
    }

    /// Returns whether [`SendBuffer::before_ack`] has anything to decide.
    pub(crate) fn is_between_bursts(&self) -> bool {
        self.bursts == Bursts::Paused && self.bytes.len() > 0
    }

    /// Decides whether to keep the ring buffer when the next ACK empties it. It is kept if
    /// `is_recent`, which says that the current burst of writes closely followed the previous one.
    pub(crate) fn before_ack(&mut self, is_recent: bool) {
        if self.is_between_bursts() {
            self.bursts = if is_recent {
                Bursts::Continuing
            } else {
                Bursts::Isolated
            };
        }
    }

    /// Returns the allocated memory in bytes.
    #[inline]
    pub(crate) fn memory(&self) -> usize {
        heap_total([self.bytes.memory(), self.acked.memory(), self.lost.memory()])
    }

    /// Frees the memory of an empty buffer. Call it when the connection has been idle for a while.
    ///
    /// Until this call, an empty buffer keeps 2 KiB. It keeps its whole ring buffer if large bursts
    /// of writes follow each other closely.
    pub(crate) fn shrink(&mut self) {
        self.bursts = Bursts::Isolated;
        self.bytes.shrink(0);
        self.acked.shrink();
        self.lost.shrink();
    }

    /// Returns the bytes that are allocated for copied data.
    #[inline]
    pub(crate) fn allocated(&self) -> usize {
        self.bytes.ring_capacity()
    }

    /// Frees the allocation beyond `bytes`, as far as it holds no data.
    pub(crate) fn shrink_to(&mut self, bytes: usize) {
        self.bytes.shrink_ring_to(bytes);
    }

    /// Clamps `range` to `snd_una..snd_nxt`.
    fn in_flight_part(&self, range: Range<Offset>) -> Range<Offset> {
        range.start.max(self.snd_una)..range.end.min(self.snd_nxt)
    }

    /// Asserts the internal invariants.
    #[cfg(test)]
    fn invariants(&self) {
        self.acked.invariants();
        self.lost.invariants();
        assert_eq!(self.end, self.snd_una.plus_len(self.bytes.len()));
        assert!(
            self.snd_una <= self.snd_nxt && self.snd_nxt <= self.end(),
            "{self:?}"
        );
        let sent = self.snd_una.get()..self.snd_nxt.get();
        for range in self.acked.iter().chain(self.lost.iter()) {
            assert!(
                sent.start <= range.start && range.end <= sent.end,
                "not in flight: {self:?}"
            );
        }
        assert!(
            self.acked
                .first()
                .is_none_or(|acked| acked.start > sent.start),
            "{self:?}"
        );
        for range in self.lost.iter() {
            let unacked: Vec<_> = self.acked.missing(range.clone()).collect();
            assert_eq!(unacked, [range], "both lost and acknowledged: {self:?}");
        }
    }

    /// Frees unused memory once all data is acknowledged. The ring buffer is kept if bursts of
    /// writes follow each other closely.
    #[inline(always)]
    fn on_all_acked(&mut self) {
        let was_large = self.bytes.ring_capacity() > IDLE_BYTES_MAX;
        if self.bursts != Bursts::Continuing {
            self.bytes.shrink(IDLE_BYTES_MAX);
        }
        self.bursts = if was_large {
            Bursts::Paused
        } else {
            Bursts::Isolated
        };
        self.acked.shrink();
        self.lost.shrink();
    }
}

impl fmt::Debug for SendBuffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SendBuffer")
            .field("snd_una", &self.snd_una)
            .field("snd_nxt", &self.snd_nxt)
            .field("end", &self.end())
            .field("acked", &self.acked)
            .field("lost", &self.lost)
            .finish_non_exhaustive()
    }
}

fn numbers(range: &Range<Offset>) -> Range<u64> {
    range.start.get()..range.end.get()
}

fn offsets(range: Range<u64>) -> Range<Offset> {
    Offset::new(range.start)..Offset::new(range.end)
}

#[cfg(test)]
mod tests;
