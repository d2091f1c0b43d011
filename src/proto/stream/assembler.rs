//! Reassembles segments into an ordered byte stream in bounded memory (RFC 9293 s3.10.7.4).
//!
//! ```text
//!   read_offset        rcv_nxt                       highest        limit
//!       |   unread        |  gap  |  held  |  gap  |  held |          |
//! ```
//!
//! Accepted data is kept until it is read (there is no reneging), so it can be acknowledged
//! immediately. If a byte arrives twice, the first copy is kept, even if the second differs. The
//! window bounds memory use whatever the peer sends; see [`Assembler::memory`].
//!
//! Data is normally copied into fixed-size chunks. In-order data from a large GRO batch instead
//! stays in its receive buffer (a [`Slab`]) until it is read.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::limits::{CHUNK_BYTES, GAPS_MAX, LARGE_WINDOW_GAPS_MAX, heap_total};
use crate::range_set::RangeSet;
use crate::stream::chunks::ChunkStore;
use crate::stream::slab_refs::{KEPT_MIN, SlabRefs};
use crate::wire::{Offset, Slab, len_u64};

/// The most bytes that one read copies into a new allocation. Allocators cache freed blocks of this
/// size, but return larger blocks to the operating system each time.
const COPIED_MAX: usize = 64 << 10;

/// The receive buffer of a stream.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Assembler {
    chunks: ChunkStore,
    #[serde(skip)]
    slab_refs: SlabRefs,
    read_offset: Offset,
    /// The number of bytes below `read_offset` that were discarded instead of read.
    discarded: u64,
    rcv_nxt: Offset,
    /// The ranges received out of order. Each is preceded by one gap.
    out_of_order: RangeSet,
    history_max: usize,
    /// Bytes before `read_offset` that are still held, for forward error correction.
    #[serde(skip)]
    history: usize,
}

/// The effect of inserting a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Inserted {
    /// The number of bytes that had not been received before.
    pub new: usize,
    /// Bytes by which the in-order stream grew.
    pub advanced: usize,
    /// Whether the segment filled all or part of an existing gap.
    pub filled_gap: bool,
    /// Whether the segment began beyond the first missing byte, even if it was a duplicate.
    pub out_of_order: bool,
}

/// The reason why a segment was rejected. Its packet must not be acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AssemblerError {
    /// The segment would raise the number of gaps above the limit for the window.
    #[error("too many gaps in the received stream")]
    TooManyGaps,
    /// The segment extends beyond the advertised window.
    #[error("data beyond the advertised window")]
    BeyondWindow,
}

impl Assembler {
    /// Creates an empty assembler without allocating.
    pub fn new() -> Self {
        Self::default()
    }

    /// Starts a receive (GRO) batch of `len` bytes, which was received into `slab`. Call
    /// [`Assembler::end_receive_batch`] after inserting its segments. If the batch is large, the segments
    /// stay in `slab` instead of being copied.
    #[inline]
    pub fn begin_receive_batch(&mut self, slab: &Arc<Slab>, len: usize) {
        if len >= KEPT_MIN {
            self.slab_refs.begin(slab);
        }
    }

    /// Ends the receive batch. If this stream's data fills less than half of the batch's receive
    /// buffer (its slab), the data is copied out and that buffer is released.
    #[inline]
    pub fn end_receive_batch(&mut self) {
        if self.slab_refs.is_in_batch() {
            let chunks = &mut self.chunks;
            self.slab_refs.end(|at, data| chunks.write(at, data));
        }
    }

    /// Inserts a segment, which must end at or below `limit`, the right edge of the window.
    ///
    /// Bytes that were already received are not overwritten. An empty segment is ignored at any
    /// offset.
    ///
    /// # Errors
    /// See [`AssemblerError`]. Nothing is inserted on an error.
    #[inline(always)]
    pub fn insert(
        &mut self,
        at: Offset,
        data: &[u8],
        limit: Offset,
    ) -> Result<Inserted, AssemblerError> {
        if data.is_empty() {
            return Ok(Inserted::default());
        }
        let end = at.plus_len(data.len());
        if end > limit || end == Offset::MAX {
            return Err(AssemblerError::BeyondWindow);
        }
        if at > self.rcv_nxt {
            return self.insert_out_of_order(at, data, end, limit);
        }
        let known = self.rcv_nxt.len_since(at);
        if known >= data.len() {
            return Ok(Inserted::default());
        }
        Ok(self.insert_in_order(&data[known..], end))
    }

    /// Inserts in-order data, which begins at `rcv_nxt`.
    #[inline(always)]
    fn insert_in_order(&mut self, data: &[u8], end: Offset) -> Inserted {
        if !self.out_of_order.is_empty() {
            return self.fill_gap(data, end);
        }
        if !(self.slab_refs.is_in_batch() && self.slab_refs.keep(self.rcv_nxt, data)) {
            self.chunks.write(self.rcv_nxt, data);
        }
        self.rcv_nxt = end;
        Inserted {
            new: data.len(),
            advanced: data.len(),
            ..Inserted::default()
        }
    }

    /// Inserts data that begins at `rcv_nxt`, while later data is held.
    #[inline(never)]
    fn fill_gap(&mut self, data: &[u8], end: Offset) -> Inserted {
        let start = self.rcv_nxt;
        let new = self.write_missing(start, data, end);
        self.rcv_nxt = end;
        while let Some(range) = self
            .out_of_order
            .first()
            .filter(|range| range.start <= self.rcv_nxt.get())
        {
            self.rcv_nxt = self.rcv_nxt.max(Offset::new(range.end));
            self.out_of_order.pop_first();
        }
        let advanced = self.rcv_nxt.len_since(start);
        Inserted {
            new,
            advanced,
            filled_gap: true,
            out_of_order: false,
        }
    }

    /// Inserts out-of-order data, which begins beyond `rcv_nxt`.
    #[inline(never)]
    fn insert_out_of_order(
        &mut self,
        at: Offset,
        data: &[u8],
        end: Offset,
        limit: Offset,
    ) -> Result<Inserted, AssemblerError> {
        let range = at.get()..end.get();
        let window = limit.len_since(self.read_offset);
        let gaps_max = (window / CHUNK_BYTES).clamp(GAPS_MAX, LARGE_WINDOW_GAPS_MAX);
        if self.out_of_order.len() >= gaps_max && !self.out_of_order.touches(&range) {
            return Err(AssemblerError::TooManyGaps);
        }
        let below_highest = range.start..range.end.min(self.highest().get());
        let filled_gap = self.out_of_order.missing(below_highest).next().is_some();
        let new = self.write_missing(at, data, end);
        self.out_of_order.insert(range);
        Ok(Inserted {
            new,
            advanced: 0,
            filled_gap,
            out_of_order: true,
        })
    }

    /// Stores the bytes of `data` that were not received before, and returns their number.
    fn write_missing(&mut self, at: Offset, data: &[u8], end: Offset) -> usize {
        let mut new = 0;
        for hole in self.out_of_order.missing(at.get()..end.get()) {
            let (from, to) = (Offset::new(hole.start), Offset::new(hole.end));
            self.chunks
                .write(from, &data[from.len_since(at)..to.len_since(at)]);
            new += to.len_since(from);
        }
        new
    }

    /// Reads in-order bytes into `buf`, and returns their number.
    #[inline]
    pub fn read(&mut self, buf: &mut [u8]) -> usize {
        if self.unread() == 0 {
            return 0;
        }
        let len = self.peek(buf);
        self.consume(len);
        len
    }

    /// Reads up to `max` in-order bytes, and at most 64 KiB, into a new allocation. Stops early at
    /// data that [`Assembler::lend`] can return without copying.
    pub fn read_bytes(&mut self, max: usize) -> Bytes {
        let start = self.read_offset;
        let end = start.plus_len(max.min(self.unread()).min(COPIED_MAX));
        let end = self.slab_refs.next_lendable(start, end).unwrap_or(end);
        let len = end.len_since(start);
        let mut bytes = Vec::with_capacity(len);
        self.read_parts(len, |part| bytes.extend_from_slice(part));
        bytes.into()
    }

    /// Passes up to `max` in-order bytes to `put`, in parts, and returns their number.
    pub fn read_parts(&mut self, max: usize, mut put: impl FnMut(&[u8])) -> usize {
        let (start, len) = (self.read_offset, max.min(self.unread()));
        let chunks = &self.chunks;
        self.slab_refs.walk(
            start,
            start.plus_len(len),
            &mut put,
            |put, part| put(part),
            |put, from, to| chunks.slices(from, to.len_since(from)).for_each(put),
        );
        self.consume(len);
        len
    }

    /// Reads up to `max` in-order bytes without copying. Returns `None` unless the next bytes are
    /// still in their receive buffer (a slab) and are enough to be worth sharing.
    ///
    /// `share` converts a slab to `Bytes`. It is called once per slab, and the results of this
    /// method are slices of that value.
    pub fn lend(&mut self, max: usize, share: impl FnOnce(Arc<Slab>) -> Bytes) -> Option<Bytes> {
        let bytes = self.slab_refs.lend(self.read_offset, max, share)?;
        self.consume(bytes.len());
        Some(bytes)
    }

    /// Copies in-order bytes into `buf` without consuming them, and returns their number.
    #[inline(always)]
    pub fn peek(&self, buf: &mut [u8]) -> usize {
        let len = buf.len().min(self.unread());
        match self.slab_refs.is_empty() {
            true => self.chunks.copy_to(self.read_offset, &mut buf[..len]),
            false => self.copy_held(self.read_offset, &mut buf[..len]),
        }
        len
    }

    /// Retains the last `bytes` that were read for FEC decoding.
    pub fn keep_history(&mut self, bytes: usize) {
        self.history_max = bytes;
    }

    /// Returns whether all these bytes were received.
    pub(crate) fn has_received(&self, range: Range<Offset>) -> bool {
        let beyond = range.start.max(self.rcv_nxt).get()..range.end.get();
        beyond.is_empty() || self.out_of_order.missing(beyond).next().is_none()
    }

    /// Returns the parts of `range` that were not received or are no longer in memory, in order.
    pub(crate) fn not_held(&self, range: Range<Offset>) -> impl Iterator<Item = Range<Offset>> {
        let released = range.start..range.end.min(self.held_from());
        let beyond = self.rcv_nxt.clamp(range.start, range.end).get()..range.end.get();
        let missing = self.out_of_order.missing(beyond);
        std::iter::once(released)
            .chain(missing.map(|it| Offset::new(it.start)..Offset::new(it.end)))
            .filter(|it| !it.is_empty())
    }

    fn held_from(&self) -> Offset {
        Offset::new(self.read_offset.get() - len_u64(self.history))
    }

    /// Copies out bytes that [`Assembler::not_held`] does not return.
    #[inline(never)]
    pub(crate) fn copy_held(&self, start: Offset, mut buf: &mut [u8]) {
        let chunks = &self.chunks;
        self.slab_refs.walk(
            start,
            start.plus_len(buf.len()),
            &mut buf,
            |rest, part| fill(rest, part.len(), |to| to.copy_from_slice(part)),
            |rest, from, to| {
                fill(rest, to.len_since(from), |buf| chunks.copy_to(from, buf));
            },
        );
    }

    /// Discards the unread in-order bytes, and returns their number.
    pub fn discard(&mut self) -> usize {
        let len = self.unread();
        self.consume(len);
        self.discarded = self.discarded.saturating_add(len_u64(len));
        len
    }

    /// Returns the number of in-order bytes that are unread or were discarded. They form one
    /// contiguous range, because the application reads nothing after a discard.
    pub fn never_read(&self) -> u64 {
        self.discarded.saturating_add(len_u64(self.unread()))
    }

    /// Discards all unread data and frees its memory, for an aborted connection.
    pub fn clear(&mut self) {
        self.read_offset = self.rcv_nxt;
        self.out_of_order = RangeSet::new();
        self.history = 0;
        self.chunks.clear(self.read_offset);
        self.slab_refs.clear();
    }

    /// Marks the next `len` in-order bytes as read, and releases their memory.
    #[inline(always)]
    fn consume(&mut self, len: usize) {
        self.read_offset = self.read_offset.plus_len(len);
        self.history = (self.history + len).min(self.history_max);
        self.release();
    }

    /// Releases the memory of data that was read. The chunk that the next data continues stays.
    #[inline]
    fn release(&mut self) {
        let held_from = self.held_from();
        if !self.slab_refs.is_empty() {
            self.slab_refs.release_below(held_from);
        }
        self.chunks.release_below(held_from);
        if held_from == self.rcv_nxt && self.out_of_order.is_empty() {
            self.chunks.restart_at(held_from);
            self.out_of_order.shrink();
        }
    }

    /// Returns the offset of the first missing byte.
    pub fn rcv_nxt(&self) -> Offset {
        self.rcv_nxt
    }

    /// Returns the offset of the first byte that the application has not read.
    pub fn read_offset(&self) -> Offset {
        self.read_offset
    }

    /// Returns the number of in-order bytes that are ready to be read.
    pub fn unread(&self) -> usize {
        self.rcv_nxt.len_since(self.read_offset)
    }

    /// Returns the number of gaps in the received data.
    pub fn gaps(&self) -> usize {
        self.out_of_order.len()
    }

    /// Returns the offset after the highest byte received, in order or not.
    pub fn highest(&self) -> Offset {
        self.out_of_order
            .last()
            .map_or(self.rcv_nxt, |range| Offset::new(range.end))
    }

    /// Returns the allocated memory in bytes.
    ///
    /// For a window of `w` bytes, data takes at most `w` plus two chunks. Bookkeeping adds 16 bytes
    /// per gap, 16 per chunk, and 256. A window of 256 KiB therefore needs at most 279 KiB.
    /// Retained slabs add at most twice the window plus one slab.
    #[inline]
    pub fn memory(&self) -> usize {
        heap_total([
            self.chunks.memory(),
            self.out_of_order.memory(),
            self.slab_refs.memory(),
        ])
    }

    /// Returns the most memory that inserting a segment could allocate, in bytes. This is 0 if the
    /// segment would go into a chunk or a receive buffer (a slab) that the stream already holds.
    #[inline(always)]
    pub fn room_for(&self, at: Offset, len: usize) -> usize {
        let is_next = at == self.rcv_nxt && self.out_of_order.is_empty();
        let fits = match self.slab_refs.is_in_batch() {
            true => self.slab_refs.has_room_for(len),
            false => self.chunks.has_room_for(at, len),
        };
        if len == 0 || (is_next && fits) {
            return 0;
        }
        len + 2 * CHUNK_BYTES + self.slab_refs.room_for_next()
    }

    /// Frees unused memory. Call it when the connection has been idle for a while.
    ///
    /// Until then, up to 1 MiB is kept for reuse, so that an active stream does not allocate.
    pub fn shrink(&mut self) {
        if std::mem::take(&mut self.history) > 0 {
            self.release();
        }
        if self.read_offset == self.highest() {
            self.chunks.release_all(self.read_offset);
        }
        self.chunks.shrink();
        self.out_of_order.shrink();
        self.slab_refs.shrink();
    }

    /// Asserts the internal invariants.
    #[cfg(test)]
    pub(super) fn invariants(&self) {
        self.chunks.invariants(self.held_from());
        self.slab_refs.invariants(self.held_from(), self.rcv_nxt);
        self.out_of_order.invariants();
        assert!(
            self.read_offset <= self.rcv_nxt,
            "read offset beyond rcv_nxt"
        );
        assert!(
            self.gaps() <= LARGE_WINDOW_GAPS_MAX,
            "more gaps than allowed"
        );
        if let Some(first) = self.out_of_order.first() {
            assert!(
                first.start > self.rcv_nxt.get(),
                "no gap before out-of-order data"
            );
        }
    }
}

/// Passes the first `len` bytes of `rest` to `write`, and advances `rest` past them.
fn fill(rest: &mut &mut [u8], len: usize, write: impl FnOnce(&mut [u8])) {
    let (now, later) = std::mem::take(rest).split_at_mut(len);
    write(now);
    *rest = later;
}

#[cfg(test)]
mod tests;
