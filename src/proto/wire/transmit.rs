//! What leaves and what arrives beside the bytes: destinations, batches, metadata.

mod hollow;

use std::net::{IpAddr, SocketAddr};
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::Offset;
use crate::limits::{BATCH_BYTES_MAX, BATCH_DATAGRAMS_MAX};

/// The ECN field of an IP packet that is not Not-ECT (RFC 3168 s5).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Ecn {
    /// ECT(0).
    Ect0,
    /// ECT(1).
    Ect1,
    /// Congestion experienced.
    Ce,
}

/// What the socket said about a datagram that arrived.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Meta {
    /// Its source.
    pub from: SocketAddr,
    /// The local address that it was sent to, if the socket tells.
    pub to_ip: Option<IpAddr>,
    /// Its ECN mark, if any.
    pub ecn: Option<Ecn>,
}

/// Where the datagrams of a [`Batch`] go.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Transmit {
    /// Their destination.
    pub to: SocketAddr,
    /// The local address to send from, on a socket that is bound to all.
    pub from_ip: Option<IpAddr>,
    /// Their ECN mark.
    pub ecn: Option<Ecn>,
}

/// Datagrams for one destination in one buffer: all of one size but the last, which may be shorter.
///
/// That is the shape that UDP segmentation offload takes. The caller owns the batch and reuses it, so
/// that no datagram allocates.
///
/// ```
/// # use aqueduct_proto as aqueduct;
/// use aqueduct::wire::Batch;
///
/// let mut batch = Batch::new();
/// for len in [1200, 1200, 300] {
///     let room = batch.room(1200).expect("the batch is not full");
///     room[..len].fill(len as u8);
///     batch.push(len);
/// }
/// assert_eq!(batch.segment_size(), 1200);
/// assert_eq!(batch.datagrams().map(<[u8]>::len).collect::<Vec<_>>(), [1200, 1200, 300]);
/// assert!(batch.room(1200).is_none(), "a shorter datagram ends the batch");
/// ```
#[derive(Debug)]
pub struct Batch {
    buffer: Vec<u8>,
    used: usize,
    segment: usize,
    count: usize,
    ended: bool,
    /// Whoever sends it can gather a datagram from several places.
    may_be_hollow: bool,
    /// The bytes of the stream that belong at its end, and were not copied there.
    hollow: Option<Range<Offset>>,
    /// The datagrams are still plaintext, and must be encrypted.
    wants_seal: bool,
}

impl Default for Batch {
    fn default() -> Self {
        Self::new()
    }
}

impl Batch {
    /// An empty batch; allocates its buffer once.
    pub fn new() -> Self {
        let buffer = vec![0; BATCH_BYTES_MAX];
        Batch {
            buffer,
            used: 0,
            segment: 0,
            count: 0,
            ended: false,
            may_be_hollow: false,
            hollow: None,
            wants_seal: false,
        }
    }

    /// Forgets the datagrams, keeps the buffer.
    pub fn clear(&mut self) {
        (self.used, self.segment, self.count, self.ended) = (0, 0, 0, false);
        (self.hollow, self.wants_seal) = (None, false);
    }

    /// Room for one more datagram of at most `max` bytes, or `None` if the batch is full.
    ///
    /// After the first datagram the room is never larger than that one was.
    pub fn room(&mut self, max: usize) -> Option<&mut [u8]> {
        let size = if self.count == 0 {
            max
        } else {
            max.min(self.segment)
        };
        let fits = self.used + size <= self.buffer.len();
        if self.ended || self.count == BATCH_DATAGRAMS_MAX || !fits || size == 0 {
            return None;
        }
        self.buffer.get_mut(self.used..self.used + size)
    }

    /// Takes the first `len` bytes of the room into the batch; a shorter datagram ends it.
    ///
    /// # Panics
    /// If `len` is 0 or exceeds the room that [`Batch::room`] gave.
    pub fn push(&mut self, len: usize) {
        assert!(
            len > 0 && self.used + len <= self.buffer.len(),
            "a datagram within its room"
        );
        if self.count == 0 {
            self.segment = len;
        }
        assert!(len <= self.segment, "no datagram is longer than the first");
        self.ended = len < self.segment;
        self.used += len;
        self.count += 1;
    }

    /// How many more datagrams there is room for that are `size` bytes long, as those before.
    pub fn room_for_more(&self, size: usize) -> usize {
        if self.ended {
            return 0;
        }
        let fit = (self.buffer.len() - self.used).checked_div(size);
        fit.map_or(0, |fit| fit.min(BATCH_DATAGRAMS_MAX - self.count))
    }

    /// Returns the last datagram.
    pub fn last(&self) -> Option<&[u8]> {
        self.bytes().chunks(self.segment.max(1)).last()
    }

    /// All bytes, datagram behind datagram. Of a [hollow](Batch::hollow) one the payload is stale until [`Batch::fill`].
    pub fn bytes(&self) -> &[u8] {
        &self.buffer[..self.used]
    }

    /// The size of all datagrams but perhaps the last; 0 if there is none.
    pub fn segment_size(&self) -> usize {
        self.segment
    }

    /// How many datagrams there are.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Whether there is no datagram.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(crate) fn set_wants_seal(&mut self, wants_seal: bool) {
        self.wants_seal = wants_seal;
    }

    /// Returns whether the datagrams have yet to be encrypted.
    #[doc(hidden)]
    pub fn wants_seal(&self) -> bool {
        self.wants_seal
    }

    /// Returns the datagrams for sealing.
    pub(crate) fn datagrams_mut(&mut self) -> impl Iterator<Item = &mut [u8]> {
        self.wants_seal = false;
        self.buffer[..self.used].chunks_mut(self.segment.max(1))
    }

    /// The datagrams, one by one.
    pub fn datagrams(&self) -> impl Iterator<Item = &[u8]> {
        self.bytes().chunks(self.segment.max(1))
    }
}
