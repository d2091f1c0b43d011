//! Batches of outgoing datagrams, and the addresses and ECN marks that accompany datagrams.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use crate::limits::{BATCH_BYTES_MAX, BATCH_DATAGRAMS_MAX};

/// An ECN codepoint other than Not-ECT (RFC 3168 s5).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Ecn {
    /// ECT(0).
    Ect0,
    /// ECT(1).
    Ect1,
    /// Congestion experienced.
    Ce,
}

/// The protocol that carries a connection's packets. See [`TcpMode`](crate::TcpMode).
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub enum Transport {
    /// One packet per datagram.
    #[default]
    Udp,
    /// The same packets in a TCP connection.
    Tcp,
}

impl Transport {
    /// Returns "UDP" or "TCP".
    pub fn name(self) -> &'static str {
        match self {
            Transport::Udp => "UDP",
            Transport::Tcp => "TCP",
        }
    }
}

impl std::fmt::Display for Transport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}

/// The metadata of a received datagram.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Meta {
    /// The source address.
    pub from: SocketAddr,
    /// The local destination address, if the socket reports it.
    pub to_ip: Option<IpAddr>,
    /// The ECN mark, if any.
    pub ecn: Option<Ecn>,
}

/// The addresses and ECN mark with which to send a [`Batch`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Transmit {
    /// The destination address.
    pub to: SocketAddr,
    /// The source address, for a socket that is bound to the wildcard address.
    pub from_ip: Option<IpAddr>,
    /// The ECN mark.
    pub ecn: Option<Ecn>,
}

/// Equal-sized datagrams for one destination, in one buffer. The last may be shorter.
///
/// This is the layout that UDP segmentation offload (GSO) requires. The caller reuses the batch, so
/// that sending does not allocate.
///
/// ```
/// # mod aqueduct { pub use {aqueduct_proto::*, aqueduct_proto as protocol}; }
/// use aqueduct::protocol::wire::Batch;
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
    /// The ECN codepoint, which all datagrams share.
    ecn: Option<Ecn>,
    /// The datagrams are still plaintext, and must be encrypted.
    wants_seal: bool,
    /// The connection had nothing to send after these datagrams.
    is_last: bool,
}

impl Default for Batch {
    fn default() -> Self {
        Self::new()
    }
}

impl Batch {
    /// Creates an empty batch, and allocates its buffer.
    pub fn new() -> Self {
        let buffer = vec![0; BATCH_BYTES_MAX];
        Batch {
            buffer,
            used: 0,
            segment: 0,
            count: 0,
            ended: false,
            ecn: None,
            wants_seal: false,
            is_last: false,
        }
    }

    /// Removes all datagrams, and keeps the buffer.
    pub fn clear(&mut self) {
        (self.used, self.segment, self.count, self.ended) = (0, 0, 0, false);
        (self.ecn, self.wants_seal, self.is_last) = (None, false, false);
    }

    /// Returns the space for one more datagram of up to `max` bytes, or `None` if the batch is
    /// full.
    ///
    /// The space is never larger than the first datagram of the batch.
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

    /// Adds the first `len` bytes of the space from [`Batch::room`] as a datagram. A datagram
    /// shorter than the first ends the batch.
    ///
    /// # Panics
    /// If `len` is 0 or exceeds the room that [`Batch::room`] gave.
    #[inline]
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

    /// Returns how many more datagrams fit. `size` must be the size of the earlier datagrams.
    pub(crate) fn room_for_more(&self, size: usize) -> usize {
        if self.ended {
            return 0;
        }
        let fit = (self.buffer.len() - self.used).checked_div(size);
        fit.map_or(0, |fit| fit.min(BATCH_DATAGRAMS_MAX - self.count))
    }

    /// Returns whether [`Batch::room_for_more`] is at least 2, without its division.
    pub(crate) fn has_room_for_two(&self, size: usize) -> bool {
        let is_open = !self.ended && self.count < BATCH_DATAGRAMS_MAX - 1;
        is_open && size <= (self.buffer.len() - self.used) / 2
    }

    /// Returns the last datagram.
    pub fn last(&self) -> Option<&[u8]> {
        self.bytes().chunks(self.segment.max(1)).last()
    }

    /// Returns all datagrams as one slice.
    #[inline]
    pub fn bytes(&self) -> &[u8] {
        &self.buffer[..self.used]
    }

    /// Returns the size of every datagram except possibly the last, or 0 if the batch is empty.
    pub fn segment_size(&self) -> usize {
        self.segment
    }

    /// Returns the number of datagrams.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Returns whether the batch has no datagrams.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(crate) fn ecn(&self) -> Option<Ecn> {
        self.ecn
    }

    pub(crate) fn set_ecn(&mut self, ecn: Option<Ecn>) {
        self.ecn = ecn;
    }

    pub(crate) fn set_wants_seal(&mut self, wants_seal: bool) {
        self.wants_seal = wants_seal;
    }

    pub(crate) fn set_is_last(&mut self, is_last: bool) {
        self.is_last = is_last;
    }

    pub(crate) fn is_last(&self) -> bool {
        self.is_last
    }

    /// Returns whether the datagrams have yet to be encrypted.
    pub fn wants_seal(&self) -> bool {
        self.wants_seal
    }

    /// Returns the datagrams so that they can be encrypted in place.
    pub(crate) fn datagrams_mut(&mut self) -> impl Iterator<Item = &mut [u8]> {
        self.wants_seal = false;
        self.buffer[..self.used].chunks_mut(self.segment.max(1))
    }

    /// Iterates over the datagrams.
    pub fn datagrams(&self) -> impl Iterator<Item = &[u8]> {
        self.bytes().chunks(self.segment.max(1))
    }
}
