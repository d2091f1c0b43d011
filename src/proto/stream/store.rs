//! Storage for the send buffer. Data is either copied into a ring, or linked: referenced in the
//! caller's `Bytes`.
//!
//! ```text
//!   first                                              end
//!     | copied | linked      | copied | linked | copied |
//!     one piece per section; the list is empty while all data is in the ring
//! ```
//!
//! A linked piece keeps the caller's whole slice allocated ("pinned") until its last byte is
//! dropped. Its full length therefore counts as memory used, even when part of it has been
//! acknowledged.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::limits::heap_bytes;
use crate::wire::len_u64;

/// The shortest slice that is referenced instead of copied. Tracking a shorter one would cost more
/// than the copy.
const LINKED_MIN: usize = 2_048;

/// A queue of bytes, each either copied into a ring buffer or referenced in the caller's `Bytes`
/// ("linked").
#[derive(Default)]
pub(super) struct Store {
    /// The data of all copied pieces.
    ring: VecDeque<u8>,
    /// The location of each run of bytes. Empty while all data is in the ring.
    pieces: VecDeque<Piece>,
    /// The stream position of the first stored byte.
    first: u64,
    /// The number of bytes dropped from the front of `ring` so far.
    ring_first: u64,
    /// The number of bytes stored.
    len: usize,
    /// The total length of the caller's slices that are still referenced.
    pinned: usize,
}

/// Consecutive bytes stored in one place: the ring buffer, or one slice referenced in the caller's
/// `Bytes`. A piece ends where the next one starts.
struct Piece {
    start: u64,
    location: Location,
}

enum Location {
    /// In the ring, at this position among all bytes ever copied into it.
    Ring(u64),
    Linked(Bytes),
}

impl Store {
    /// Appends a copy of `data`, first growing the ring to a capacity of `room` if it is smaller.
    #[inline]
    pub(super) fn copy(&mut self, data: &[u8], room: usize) {
        if data.is_empty() {
            return;
        }
        if room > self.ring.capacity() {
            self.ring.reserve_exact(room - self.ring.len());
        }
        let is_linked = |piece: &Piece| matches!(piece.location, Location::Linked(_));
        if !self.pieces.is_empty() && self.pieces.back().is_some_and(is_linked) {
            let location = Location::Ring(self.ring_first + len_u64(self.ring.len()));
            self.append(location);
        }
        self.ring.extend(data);
        self.len += data.len();
    }

    /// Returns whether a slice of `len` bytes should be referenced instead of copied.
    pub(super) fn links(len: usize) -> bool {
        len >= LINKED_MIN
    }

    /// Appends `data` without copying it.
    pub(super) fn link(&mut self, data: Bytes) {
        if self.pieces.is_empty() && self.len > 0 {
            self.pieces.push_back(Piece {
                start: self.first,
                location: Location::Ring(self.ring_first),
            });
        }
        let len = data.len();
        self.append(Location::Linked(data));
        self.len += len;
        self.pinned += len;
    }

    fn append(&mut self, location: Location) {
        let start = self.first + len_u64(self.len);
        self.pieces.push_back(Piece { start, location });
    }

    /// Returns the number of bytes stored.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Returns the capacity of the ring in bytes.
    pub(super) fn ring_capacity(&self) -> usize {
        self.ring.capacity()
    }

    /// Returns the number of bytes in the ring.
    pub(super) fn ring_len(&self) -> usize {
        self.ring.len()
    }

    /// Returns the total length of the caller's slices that are still referenced.
    pub(super) fn pinned(&self) -> usize {
        self.pinned
    }

    /// Returns the memory used in bytes, including the referenced slices.
    #[inline]
    pub(super) fn memory(&self) -> usize {
        heap_bytes([
            (self.ring.capacity(), 1),
            (self.pinned, 1),
            (self.pieces.capacity(), size_of::<Piece>()),
        ])
    }

    /// Iterates over the slices that hold `from..to`, relative to the first stored byte.
    #[inline(always)]
    pub(super) fn slices(&self, from: usize, to: usize) -> impl Iterator<Item = &[u8]> {
        let (mut at, mut index) = (from, 0);
        let (mut front, mut back): (&[u8], &[u8]) = (&[], &[]);
        if self.pieces.is_empty() {
            (at, (front, back)) = (to, self.ring_slices(from, to));
        } else {
            // This is the first piece that starts after `from`, so the piece before it holds the
            // byte at `from`.
            let position = self.first + len_u64(from);
            index = self.pieces.partition_point(|piece| piece.start <= position);
        }
        std::iter::from_fn(move || {
            if front.is_empty() && at < to {
                let end = self.piece_end(index).min(to);
                (front, back) = self.piece_slices(index, at, end);
                (at, index) = (end, index + 1);
            }
            let next = std::mem::replace(&mut front, std::mem::take(&mut back));
            (!next.is_empty()).then_some(next)
        })
    }

    /// Returns `len` bytes from position `from` on, if they are one slice of the ring.
    #[inline(always)]
    pub(super) fn contiguous(&self, from: usize, len: usize) -> Option<&[u8]> {
        if !self.pieces.is_empty() {
            return None;
        }
        let (front, back) = self.ring.as_slices();
        let rest = front.get(from..).or_else(|| back.get(from - front.len()..));
        rest?.get(..len)
    }

    /// Returns the end of the piece before index `next`, relative to the first stored byte.
    fn piece_end(&self, next: usize) -> usize {
        self.pieces.get(next).map_or(self.len, |piece| {
            usize::try_from(piece.start - self.first).expect("pieces are in memory")
        })
    }

    /// Returns `from..to` of the piece before index `next`. The second slice is used if the ring
    /// wraps.
    fn piece_slices(&self, next: usize, from: usize, to: usize) -> (&[u8], &[u8]) {
        let position = self.first + len_u64(from);
        let piece = next.checked_sub(1).and_then(|index| self.pieces.get(index));
        let at = |start: u64| usize::try_from(start).expect("the index fits in usize");
        match piece {
            Some(Piece {
                start,
                location: Location::Linked(bytes),
            }) => {
                let begin = at(position - start);
                (&bytes[begin..begin + (to - from)], &[])
            }
            Some(Piece {
                start,
                location: Location::Ring(copied),
            }) => {
                let begin = at(copied + (position - start) - self.ring_first);
                self.ring_slices(begin, begin + (to - from))
            }
            None => self.ring_slices(from, to),
        }
    }

    #[inline]
    fn ring_slices(&self, from: usize, to: usize) -> (&[u8], &[u8]) {
        let (front, back) = self.ring.as_slices();
        let seam = front.len();
        if from >= seam {
            return (&back[from - seam..to - seam], &[]);
        }
        (&front[from..to.min(seam)], &back[..to.saturating_sub(seam)])
    }

    /// Drops the first `count` bytes, and releases each referenced slice once all its bytes are
    /// dropped.
    #[inline]
    pub(super) fn drop_front(&mut self, count: usize) {
        if count < self.len || !self.pieces.is_empty() {
            return self.drop_by_piece(count);
        }
        self.ring.clear();
        self.first += len_u64(count);
        self.ring_first += len_u64(count);
        self.len -= count;
    }

    fn drop_by_piece(&mut self, count: usize) {
        let mut left = count;
        while left > 0 {
            let front = self.pieces.front();
            let is_ring = front.is_none_or(|piece| matches!(piece.location, Location::Ring(_)));
            let piece_len = self.piece_end(1);
            let now = left.min(piece_len);
            if is_ring {
                self.ring.drain(..now);
                self.ring_first += len_u64(now);
            }
            if now == piece_len {
                self.pop_piece();
            }
            self.first += len_u64(now);
            self.len -= now;
            left -= now;
            if now < piece_len {
                self.trim_front();
            }
        }
    }

    fn pop_piece(&mut self) {
        if let Some(Piece {
            location: Location::Linked(bytes),
            ..
        }) = self.pieces.pop_front()
        {
            self.pinned -= bytes.len();
        }
        let front = self.pieces.front();
        let is_ring = front.is_some_and(|piece| matches!(piece.location, Location::Ring(_)));
        if self.pieces.len() == 1 && is_ring {
            // All remaining data is in the ring, so the piece list is not needed.
            self.pieces.clear();
        }
    }

    /// Updates the start of the first piece after some of its bytes were dropped from the ring.
    fn trim_front(&mut self) {
        if let Some(Piece {
            start,
            location: Location::Ring(copied),
        }) = self.pieces.front_mut()
        {
            (*start, *copied) = (self.first, self.ring_first);
        }
    }

    /// Reduces the capacity of the ring to `bytes`, or to its length if that is more.
    pub(super) fn shrink_ring_to(&mut self, bytes: usize) {
        self.ring.shrink_to(bytes);
    }

    /// Frees the ring buffer if it is empty and its capacity in bytes exceeds the `kept` argument.
    #[inline(always)]
    pub(super) fn shrink(&mut self, kept: usize) {
        if self.ring.is_empty() && self.ring.capacity() > kept {
            self.ring = VecDeque::new();
        }
        if self.pieces.capacity() > 0 && self.pieces.is_empty() {
            self.pieces = VecDeque::new();
        }
    }
}

#[cfg(test)]
mod tests;
