//! A datagram whose payload stays in the send buffer, from where the socket gathers it: one copy less.
//!
//! ```text
//!   batch         | header | ...... left as it was ...... |
//!   send buffer            | piece        | piece         |
//! ```
//! Only a datagram that is a batch by itself is left hollow, as on loopback. For many small ones the kernel's walk over two
//! slices each costs what the copy does (docs/BENCHMARKS.md).

use std::ops::Range;

use super::Batch;
use crate::limits::BATCH_BYTES_MAX;
use crate::wire::{Offset, range_len};

impl Batch {
    /// An empty batch for a driver that asks [`Batch::hollow`] before it sends.
    ///
    /// ```
    /// # use aqueduct_proto as aqueduct;
    /// use aqueduct::wire::{Batch, Offset};
    ///
    /// let mut batch = Batch::gathered();
    /// batch.room(11).expect("it is empty")[..4].copy_from_slice(b"head");
    /// batch.push_hollow(11, Offset::new(100)..Offset::new(107));
    /// assert_eq!(batch.hollow(), Some((&b"head"[..], Offset::new(100)..Offset::new(107))));
    /// batch.fill([&b"pay"[..], b"load"]);
    /// assert_eq!((batch.bytes(), batch.hollow()), (&b"headpayload"[..], None));
    /// ```
    pub fn gathered() -> Self {
        Batch {
            may_be_hollow: true,
            ..Batch::new()
        }
    }

    /// Bytes of payload above which the next datagram is to be left hollow; `None` if it may not be.
    pub fn hollow_above(&self) -> Option<usize> {
        (self.may_be_hollow && self.is_empty()).then_some(BATCH_BYTES_MAX / 2)
    }

    /// As [`Batch::push`], for a datagram at whose end these bytes of the stream are missing. It ends the batch.
    ///
    /// # Panics
    /// As [`Batch::push`].
    pub fn push_hollow(&mut self, len: usize, payload: Range<Offset>) {
        self.push(len);
        self.ended = true;
        self.hollow = Some(payload);
    }

    /// Returns the header and stream range of a hollow (scatter-gather) datagram, whose payload
    /// is still in the send buffer.
    pub fn hollow(&self) -> Option<(&[u8], Range<Offset>)> {
        let payload = self.hollow.clone()?;
        Some((&self.buffer[..self.used - range_len(&payload)], payload))
    }

    /// Copies the payload of a hollow datagram to its place after all.
    ///
    /// # Panics
    /// If the pieces are not as long as what is missing.
    pub fn fill<'p>(&mut self, pieces: impl IntoIterator<Item = &'p [u8]>) {
        let mut at = self.used - self.hollow.take().map_or(0, |payload| range_len(&payload));
        for piece in pieces {
            self.buffer[at..at + piece.len()].copy_from_slice(piece);
            at += piece.len();
        }
        assert_eq!(at, self.used, "all that was missing, and no more");
    }
}
