//! Zero-copy receive: in-order data stays in the receive buffer (a slab) into which it arrived.
//!
//! ```text
//!   parts   [ start, where in its slab ] [ .. ] [ .. ] | [ .. ] [ .. ]
//!   slabs   [ slab, 3 parts ]                          | [ slab, 2 parts ]
//! ```
//!
//! A part is the payload of one segment. It keeps its whole slab allocated ("pinned"). A slab is
//! therefore retained only if this stream's data fills at least half of it, which limits pinned
//! memory to twice the window. See [`SlabRefs::memory`].

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use crate::limits::{SLAB_BYTES, heap_bytes};
use crate::wire::{Offset, Slab};

/// The shortest segment that stays in its receive buffer (a slab). Shorter ones are copied, because
/// tracking many small payloads would cost as much as copying them.
const PART_MIN: usize = 512;
/// A slab is retained only if it holds at least this many bytes of the stream.
pub(super) const KEPT_MIN: usize = SLAB_BYTES / 2;
/// The shortest slice that is returned without copying. A shorter slice would not justify a
/// separate read call, or letting the application keep a whole slab allocated.
const LENT_MIN: usize = 8 << 10;

/// The segment payloads ("parts") that are still in their receive buffers (slabs), in stream order.
#[derive(Default)]
pub(super) struct SlabRefs {
    parts: VecDeque<Part>,
    slabs: VecDeque<PinnedSlab>,
    /// The slab of the receive batch that is being processed.
    current: Option<Arc<Slab>>,
}

/// The payload of one segment. Its slab is found by summing the `parts` counts of the slabs.
#[derive(Clone, Copy)]
struct Part {
    start: Offset,
    /// The start position within the slab.
    from: usize,
    len: usize,
}

/// A receive buffer (slab) that contains unread segment payloads.
struct PinnedSlab {
    source: Source,
    parts: usize,
    /// The total length of the segment payloads kept in this slab, including those already read.
    kept: usize,
}

enum Source {
    Own(Arc<Slab>),
    /// A slab that is shared with the application, whose slices also keep it alive.
    Lent(Bytes),
}

impl AsRef<[u8]> for Source {
    fn as_ref(&self) -> &[u8] {
        match self {
            Source::Own(slab) => (**slab).as_ref(),
            Source::Lent(bytes) => bytes,
        }
    }
}

impl Part {
    fn end(&self) -> Offset {
        self.start.plus_len(self.len)
    }
}

impl SlabRefs {
    /// Returns whether no data is in a slab.
    pub(super) fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// Returns whether a receive batch has begun and not ended.
    pub(super) fn is_in_batch(&self) -> bool {
        self.current.is_some()
    }

    /// Starts a receive batch whose segments lie in `slab`.
    pub(super) fn begin(&mut self, slab: &Arc<Slab>) {
        self.current = Some(Arc::clone(slab));
    }

    /// Retains a segment in the current slab. `start` must not precede the end of the last part.
    /// Returns false if the caller must copy the segment instead.
    pub(super) fn keep(&mut self, start: Offset, data: &[u8]) -> bool {
        let Some(slab) = self.current.as_ref().filter(|_| data.len() >= PART_MIN) else {
            return false;
        };
        let Some(range) = slab.find(data) else {
            return false;
        };
        if !self.holds_current() {
            self.slabs.push_back(PinnedSlab {
                source: Source::Own(Arc::clone(slab)),
                parts: 0,
                kept: 0,
            });
        }
        let held = self
            .slabs
            .back_mut()
            .expect("it was pushed if it was missing");
        held.parts += 1;
        held.kept += data.len();
        self.parts.push_back(Part {
            start,
            from: range.start,
            len: data.len(),
        });
        true
    }

    /// Returns whether the slab of the current batch is already retained.
    fn holds_current(&self) -> bool {
        match (&self.current, self.slabs.back().map(|held| &held.source)) {
            (Some(slab), Some(Source::Own(newest))) => Arc::ptr_eq(slab, newest),
            _ => false,
        }
    }

    /// Returns whether the next segment, of `len` bytes, would stay in an already retained slab.
    pub(super) fn has_room_for(&self, len: usize) -> bool {
        len >= PART_MIN && self.holds_current()
    }

    /// Returns the extra memory that retaining the next segment may cost. This is a whole slab if
    /// no segment of the current slab is retained yet.
    pub(super) fn room_for_next(&self) -> usize {
        if self.current.is_some() && !self.holds_current() {
            SLAB_BYTES
        } else {
            0
        }
    }

    /// Ends the receive batch. If this stream's data fills less than half of the slab, passes each
    /// of its payloads to `copy` and releases the slab.
    pub(super) fn end(&mut self, mut copy: impl FnMut(Offset, &[u8])) {
        let is_held = self.holds_current();
        self.current = None;
        if !is_held || self.slabs.back().is_none_or(|held| held.kept >= KEPT_MIN) {
            return;
        }
        if let Some(held) = self.slabs.pop_back() {
            let first = self.parts.len() - held.parts;
            for part in self.parts.drain(first..) {
                copy(
                    part.start,
                    &held.source.as_ref()[part.from..part.from + part.len],
                );
            }
        }
    }

    /// Returns the start of the first retained payload between `from` and `to`, both exclusive,
    /// that is long enough for [`SlabRefs::lend`].
    pub(super) fn next_lendable(&self, from: Offset, to: Offset) -> Option<Offset> {
        let mut parts = self.parts.iter().take_while(|part| part.start < to);
        let part = parts.find(|part| part.start > from && part.len >= LENT_MIN)?;
        Some(part.start)
    }

    /// Returns up to `max` bytes of the first retained payload without copying or consuming them,
    /// if it starts at `at` and is long enough (`LENT_MIN`). `share` converts the slab to `Bytes`.
    pub(super) fn lend(
        &mut self,
        at: Offset,
        max: usize,
        share: impl FnOnce(Arc<Slab>) -> Bytes,
    ) -> Option<Bytes> {
        let part = *self.parts.front().filter(|part| part.start == at)?;
        let len = part.len.min(max);
        if len < LENT_MIN {
            return None;
        }
        let held = self.slabs.front_mut()?;
        if let Source::Own(slab) = &held.source {
            held.source = Source::Lent(share(Arc::clone(slab)));
        }
        match &held.source {
            Source::Lent(bytes) => Some(bytes.slice(part.from..part.from + len)),
            Source::Own(_) => None,
        }
    }

    /// Visits the stream range `from..to` in order. The `each` callback gets the data that is in
    /// slabs, and the `between` callback gets the ranges that are not.
    pub(super) fn walk<T>(
        &self,
        from: Offset,
        to: Offset,
        target: &mut T,
        each: impl Fn(&mut T, &[u8]),
        between: impl Fn(&mut T, Offset, Offset),
    ) {
        let mut at = from;
        let mut slabs = self.slabs.iter();
        let (mut left, mut bytes): (usize, &[u8]) = (0, &[]);
        for part in &self.parts {
            while left == 0 {
                let held = slabs.next().expect("every part has a slab");
                (left, bytes) = (held.parts, held.source.as_ref());
            }
            left -= 1;
            if part.start >= to {
                break;
            }
            if part.end() <= at {
                continue;
            }
            if at < part.start {
                between(target, at, part.start);
                at = part.start;
            }
            let (skipped, end) = (at.len_since(part.start), to.min(part.end()));
            let len = end.len_since(at);
            each(
                target,
                &bytes[part.from + skipped..part.from + skipped + len],
            );
            at = end;
        }
        if at < to {
            between(target, at, to);
        }
    }

    /// Drops the data below `offset`, and releases slabs that have no payloads left.
    pub(super) fn release_below(&mut self, offset: Offset) {
        while let Some(part) = self.parts.front_mut() {
            if part.start >= offset {
                return;
            }
            let read = offset.len_since(part.start).min(part.len);
            part.start = part.start.plus_len(read);
            part.from += read;
            part.len -= read;
            if part.len > 0 {
                return;
            }
            self.parts.pop_front();
            let held = self.slabs.front_mut().expect("every part has a slab");
            held.parts -= 1;
            if held.parts == 0 {
                self.slabs.pop_front();
            }
        }
    }

    /// Drops all retained payloads.
    pub(super) fn clear(&mut self) {
        *self = SlabRefs {
            current: self.current.take(),
            ..SlabRefs::default()
        };
    }

    /// Frees unused capacity.
    pub(super) fn shrink(&mut self) {
        self.parts.shrink_to_fit();
        self.slabs.shrink_to_fit();
    }

    /// Returns the allocated memory in bytes, counting each slab in full.
    #[inline]
    pub(super) fn memory(&self) -> usize {
        heap_bytes([
            (self.slabs.len(), SLAB_BYTES),
            (self.slabs.capacity(), size_of::<PinnedSlab>()),
            (self.parts.capacity(), size_of::<Part>()),
        ])
    }

    /// Asserts the internal invariants.
    #[cfg(test)]
    pub(super) fn invariants(&self, read_offset: Offset, rcv_nxt: Offset) {
        let mut at = read_offset;
        for part in &self.parts {
            assert!(part.start >= at, "parts overlap, or were read");
            assert!(part.len > 0, "an empty part");
            at = part.end();
        }
        assert!(at <= rcv_nxt, "a part that is not in order");
        let counted: usize = self.slabs.iter().map(|held| held.parts).sum();
        assert_eq!(counted, self.parts.len(), "parts without a slab");
        assert!(
            self.slabs.iter().all(|held| held.parts > 0),
            "a pinned slab has no parts"
        );
    }
}

impl fmt::Debug for SlabRefs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SlabRefs")
            .field("parts", &self.parts.len())
            .field("slabs", &self.slabs.len())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
