//! Storage for received data, in fixed-size chunks.
//!
//! ```text
//!   offset   0         2048      4096      6144      8192
//!            |----------|---------|---------|---------|
//!                 read      held     absent     held
//!                       ^ base, front of `chunks`
//! ```
//!
//! Byte `n` of the stream is stored in chunk `(n - base) / CHUNK_BYTES`. Whatever the order, size and
//! overlap of segments, only chunks that overlap the window are allocated.

use std::collections::VecDeque;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::limits::{CHUNK_BYTES, heap_bytes};
use crate::wire::Offset;

/// The number of empty chunks that may always be kept for reuse. They total 64 KiB, which one
/// receive call can deliver.
///
/// A reader that keeps up empties all chunks after each batch. Reallocating them each time would
/// triple the cost of a segment (measured: 180 ns instead of 64 ns). [`ChunkStore::shrink`] frees
/// them.
const FREE_MIN: usize = 32;
/// The most empty chunks kept for reuse. They total 1 MiB, which is the window on loopback. A
/// loopback reader consumes 160 KiB at a time, and reallocating that much each time costs a tenth
/// of the receiver's CPU time.
const FREE_MAX: usize = 512;

type Chunk = Box<[u8; CHUNK_BYTES]>;

/// The chunks of one stream, from the first that holds unread bytes.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct ChunkStore {
    /// The offset of the first chunk.
    base: Offset,
    #[serde(skip)]
    chunks: VecDeque<Option<Chunk>>,
    /// The number of allocated chunks in `chunks`.
    held: usize,
    /// The most chunks that were allocated in `chunks` at once since the last call to `shrink`.
    held_max: usize,
    #[serde(skip)]
    free: Vec<Chunk>,
}

impl ChunkStore {
    /// Stores `data` at offset `at`, which must not be below `base`.
    #[inline]
    pub(super) fn write(&mut self, at: Offset, data: &[u8]) {
        debug_assert!(at >= self.base, "write below the read offset");
        let distance = at.len_since(self.base);
        let first = self.chunks.front_mut().and_then(Option::as_deref_mut);
        match first.and_then(|it| it.get_mut(distance..)?.get_mut(..data.len())) {
            Some(part) => part.copy_from_slice(data),
            None => self.write_chunks(distance, data),
        }
    }

    /// Returns whether `len` bytes at offset `at` lie within the first chunk, and it is allocated.
    #[inline]
    pub(super) fn has_room_for(&self, at: Offset, len: usize) -> bool {
        self.in_first_chunk(at, len).is_some()
    }

    #[inline]
    fn in_first_chunk(&self, at: Offset, len: usize) -> Option<&[u8]> {
        let first = self.chunks.front()?.as_deref()?;
        first.get(at.len_since(self.base)..)?.get(..len)
    }

    /// Stores `data` at `distance` bytes from `base`, allocating chunks as needed.
    #[inline(never)]
    fn write_chunks(&mut self, distance: usize, mut data: &[u8]) {
        let mut index = distance / CHUNK_BYTES;
        let mut from = distance % CHUNK_BYTES;
        while !data.is_empty() {
            let (now, later) = data.split_at(data.len().min(CHUNK_BYTES - from));
            self.chunk_mut(index)[from..from + now.len()].copy_from_slice(now);
            data = later;
            from = 0;
            index += 1;
        }
    }

    /// Returns the chunk at `index`, allocating it on first use.
    fn chunk_mut(&mut self, index: usize) -> &mut [u8; CHUNK_BYTES] {
        if self.chunks.len() <= index {
            self.chunks.resize_with(index + 1, || None);
        }
        let (held, free) = (&mut self.held, &mut self.free);
        let held_max = &mut self.held_max;
        self.chunks[index].get_or_insert_with(|| {
            *held += 1;
            *held_max = (*held_max).max(*held);
            free.pop().unwrap_or_else(|| Box::new([0; CHUNK_BYTES]))
        })
    }

    /// Copies stored bytes into `buf` without consuming them.
    #[inline]
    pub(super) fn copy_to(&self, from: Offset, buf: &mut [u8]) {
        match self.in_first_chunk(from, buf.len()) {
            Some(part) => buf.copy_from_slice(part),
            None => self.copy_chunks_to(from, buf),
        }
    }

    #[inline(never)]
    fn copy_chunks_to(&self, from: Offset, buf: &mut [u8]) {
        let mut at = 0;
        for part in self.slices(from, buf.len()) {
            buf[at..at + part.len()].copy_from_slice(part);
            at += part.len();
        }
    }

    /// Iterates over `len` bytes starting at `from`, with one slice per chunk.
    pub(super) fn slices(&self, from: Offset, len: usize) -> impl Iterator<Item = &[u8]> {
        let distance = from.len_since(self.base);
        let mut index = distance / CHUNK_BYTES;
        let mut at = distance % CHUNK_BYTES;
        let mut left = len;
        std::iter::from_fn(move || {
            if left == 0 {
                return None;
            }
            let chunk = self.chunks.get(index).and_then(Option::as_deref);
            let chunk = chunk.expect("bytes are read only after they were written");
            let part = &chunk[at..CHUNK_BYTES.min(at + left)];
            (index, at, left) = (index + 1, 0, left - part.len());
            Some(part)
        })
    }

    /// Releases the chunks that lie entirely below `offset`.
    #[inline]
    pub(super) fn release_below(&mut self, offset: Offset) {
        while offset.len_since(self.base) >= CHUNK_BYTES {
            self.pop_front();
            self.base = self.base.plus_len(CHUNK_BYTES);
        }
    }

    /// Lets the first chunk begin at `offset`, so that each short message reuses the cache lines of the
    /// last. All stored data must lie below `offset`.
    #[inline]
    pub(super) fn restart_at(&mut self, offset: Offset) {
        debug_assert!(self.chunks.len() <= 1, "a chunk above all that was written");
        self.base = offset;
    }

    /// Releases all chunks. All stored data must lie below `offset`.
    pub(super) fn release_all(&mut self, offset: Offset) {
        self.release_below(offset);
        self.pop_front();
        debug_assert!(self.chunks.is_empty(), "a chunk above all that was written");
    }

    /// Discards all data. Later writes must be at or above `offset`.
    pub(super) fn clear(&mut self, offset: Offset) {
        *self = ChunkStore {
            base: offset,
            ..ChunkStore::default()
        };
    }

    fn pop_front(&mut self) {
        if let Some(chunk) = self.chunks.pop_front().flatten() {
            self.held -= 1;
            // A partly read chunk stays in place, and counts as one of the free ones.
            if self.free.len() + usize::from(self.held > 0) < self.free_max() {
                self.free.push(chunk);
            }
        }
    }

    /// Returns how many empty chunks may be kept for reuse: seven eighths of the peak number in
    /// use, within fixed bounds.
    fn free_max(&self) -> usize {
        (self.held_max - self.held_max / 8).clamp(FREE_MIN, FREE_MAX)
    }

    /// Deallocates the free chunks.
    pub(super) fn shrink(&mut self) {
        self.free = Vec::new();
        self.held_max = self.held;
        if self.chunks.is_empty() {
            self.chunks = VecDeque::new();
        }
    }

    /// Asserts the internal invariants, given that all data below `read_offset` was consumed.
    #[cfg(test)]
    pub(super) fn invariants(&self, read_offset: Offset) {
        assert!(self.base <= read_offset, "unread bytes were released");
        assert!(
            read_offset.len_since(self.base) < CHUNK_BYTES,
            "a chunk was read and not released"
        );
        assert_eq!(
            self.held,
            self.chunks.iter().flatten().count(),
            "chunks miscounted"
        );
        assert!(self.free.len() <= FREE_MAX, "more free chunks than allowed");
        assert!(
            self.chunks.back().is_none_or(Option::is_some),
            "the last chunk is absent"
        );
    }

    /// Returns the allocated memory in bytes.
    #[inline]
    pub(super) fn memory(&self) -> usize {
        heap_bytes([
            (self.held, CHUNK_BYTES),
            (self.free.len(), CHUNK_BYTES),
            (self.chunks.capacity(), size_of::<Option<Chunk>>()),
            (self.free.capacity(), size_of::<Chunk>()),
        ])
    }
}

impl fmt::Debug for ChunkStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChunkStore")
            .field("base", &self.base)
            .field("held", &self.held)
            .field("free", &self.free.len())
            .finish_non_exhaustive()
    }
}
