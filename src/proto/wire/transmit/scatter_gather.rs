//! Scatter-gather ("hollow") datagrams, which save a copy: the socket reads the payload directly
//! from the send buffer.
//!
//! ```text
//!   batch         | header | ......... unwritten ........ |
//!   send buffer            | piece        | piece         |
//! ```
//!
//! This is used only for a datagram that fills a batch by itself, as on loopback. Small datagrams
//! gain nothing, because passing two slices per datagram to the kernel costs as much as the copy.

use std::ops::Range;

use super::Batch;
use crate::limits::BATCH_BYTES_MAX;
use crate::wire::{Offset, range_len};

impl Batch {
    /// Creates an empty batch for scatter-gather I/O. The driver must check [`Batch::hollow`]
    /// before sending it.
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
            can_gather: true,
            ..Batch::new()
        }
    }

    /// Returns the payload size above which the next datagram should use scatter-gather, or `None`
    /// if it cannot.
    pub fn hollow_above(&self) -> Option<usize> {
        (self.can_gather && self.is_empty()).then_some(BATCH_BYTES_MAX / 2)
    }

    /// Like [`Batch::push`], for a datagram whose `payload` stays in the send buffer. Ends the
    /// batch.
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
    #[inline]
    pub fn hollow(&self) -> Option<(&[u8], Range<Offset>)> {
        let payload = self.hollow.clone()?;
        Some((&self.buffer[..self.used - range_len(&payload)], payload))
    }

    /// Copies the payload of a scatter-gather datagram into the batch, making it an ordinary one.
    ///
    /// # Panics
    /// If the total length of `pieces` differs from that of the missing payload.
    pub fn fill<'p>(&mut self, pieces: impl IntoIterator<Item = &'p [u8]>) {
        let mut at = self.used - self.hollow.take().map_or(0, |payload| range_len(&payload));
        for piece in pieces {
            self.buffer[at..at + piece.len()].copy_from_slice(piece);
            at += piece.len();
        }
        assert_eq!(at, self.used, "the pieces must match the payload length");
    }
}
