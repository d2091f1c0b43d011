//! Runs of consecutive DATA packets, which make up nearly all of a bulk transfer.
//!
//! Each header in a run follows from the previous one:
//!
//! ```text
//!             flags   payload_len   pn      aux     offset
//!   a packet      0         1,440   n       t       o
//!   the next      0         1,440   n + 1   t + 1   o + 1,440
//! ```
//!
//! As with segmentation and receive offload, both ends treat a run as one large packet. The sender
//! makes one decision to send it, and the receiver processes it in one step.

#![deny(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::arithmetic_side_effects,
    clippy::as_conversions
)]

use super::decode::Base;
use super::layout::{BASE_LEN, BASE_WORDS, flag};
use super::reader::Reader;
use super::{Kind, Offset, TruncatedNumber, VERSION, integrity};
use crate::crypto::TAG_BYTES;

/// The header of a DATA packet that has a payload but no flags, ACK block or options.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PlainData {
    dcid: u64,
    /// The truncated packet number.
    pub pn: TruncatedNumber,
    /// See [`super::Data::tracked`].
    pub tracked: u16,
    /// The stream offset of the payload.
    pub offset: Offset,
    /// The length of the payload in bytes.
    pub payload_len: u16,
}

impl PlainData {
    /// Parses the header if the datagram is a plain DATA packet. Does not verify the checksum.
    pub fn read(datagram: &[u8]) -> Option<Self> {
        let mut rest = Reader(datagram);
        let base = Base::read(&mut rest)?;
        let is_plain = (base.version, base.kind_bits) == (VERSION, Kind::Data.bits())
            && base.flags & !(flag::RESERVED | flag::KEY_PHASE) == 0
            && (base.header_words, base.channel) == (BASE_WORDS, 0)
            && base.payload_len > 0
            && rest.take_rest().len() == usize::from(base.payload_len);
        is_plain.then_some(PlainData {
            dcid: base.dcid,
            pn: base.pn,
            tracked: base.aux,
            offset: Offset::new(base.offset),
            payload_len: base.payload_len,
        })
    }

    /// Like [`PlainData::read`], for a datagram that ends with space for an authentication tag.
    pub(crate) fn read_unsealed(datagram: &[u8]) -> Option<Self> {
        PlainData::read(datagram.split_last_chunk::<TAG_BYTES>()?.0)
    }

    /// Returns the header of the DATA packet that directly follows this one and has the same
    /// payload length.
    #[must_use]
    pub fn next(self) -> Self {
        PlainData {
            pn: TruncatedNumber::new(self.pn.get().wrapping_add(1)),
            tracked: self.tracked.saturating_add(1),
            offset: self.offset.plus(self.payload_len.into()),
            ..self
        }
    }
}

/// A run of consecutive DATA packets of one connection, which is processed as a unit.
///
/// The datagrams are contiguous in memory, and each header is [`PlainData::next`] of the previous.
///
/// ```
/// # mod aqueduct { pub use {aqueduct_proto::*, aqueduct_proto as protocol}; }
/// use aqueduct::protocol::wire::{ConnectionId, Kind, PacketBuilder, PacketNumber, PacketRun};
///
/// let mut batch = [0; 3 * 40];
/// for (n, datagram) in (0..).zip(batch.chunks_mut(40)) {
///     let mut packet = PacketBuilder::new(
///         datagram, Kind::Data, ConnectionId::new(42), PacketNumber::new(7 + n)
///     );
///     packet.aux(3 + u16::try_from(n)?);
///     packet.offset(8 * n);
///     packet.payload(b"8 bytes.");
///     packet.finish();
/// }
/// let packets = PacketRun::after(&batch[..40], &batch[40..]).expect("two follow the first");
/// assert_eq!(packets.datagrams().len(), 2);
/// assert_eq!(packets.last().offset.get(), 16);
/// # Ok::<(), std::num::TryFromIntError>(())
/// ```
#[derive(Clone, Copy, Debug)]
pub struct PacketRun<'d> {
    first: PlainData,
    last: PlainData,
    datagrams: &'d [u8],
    stride: usize,
}

impl<'d> PacketRun<'d> {
    /// Returns the leading datagrams of `rest` that are consecutive DATA packets continuing from
    /// the datagram in the `before` argument, and have valid checksums. Returns `None` if there are
    /// none.
    pub fn after(before: &[u8], rest: &'d [u8]) -> Option<Self> {
        let read = |datagram: &[u8], expected| {
            PlainData::read(datagram) == Some(expected) && integrity::is_intact(datagram)
        };
        Self::find(PlainData::read(before)?.next(), before.len(), rest, read)
    }

    /// Like [`PacketRun::after`], for datagrams that have been authenticated and decrypted.
    pub(crate) fn after_decrypted(before: &[u8], rest: &'d [u8]) -> Option<Self> {
        let read = |datagram: &[u8], expected| PlainData::read_unsealed(datagram) == Some(expected);
        Self::find(
            PlainData::read_unsealed(before)?.next(),
            before.len(),
            rest,
            read,
        )
    }

    fn find(
        first: PlainData,
        stride: usize,
        rest: &'d [u8],
        is_packet: impl Fn(&[u8], PlainData) -> bool,
    ) -> Option<Self> {
        let (mut last, mut len) = (None, 0_usize);
        let mut next = first;
        for datagram in rest.chunks_exact(stride) {
            if !is_packet(datagram, next) {
                break;
            }
            last = Some(next);
            next = next.next();
            len = len.saturating_add(stride);
        }
        Some(PacketRun {
            first,
            last: last?,
            datagrams: rest.get(..len)?,
            stride,
        })
    }

    /// Returns the header of the first packet.
    pub fn first(&self) -> &PlainData {
        &self.first
    }

    /// Returns the header of the last packet, which may also be the first.
    pub fn last(&self) -> &PlainData {
        &self.last
    }

    /// Returns all datagrams as one slice.
    pub fn bytes(&self) -> &'d [u8] {
        self.datagrams
    }

    /// Iterates over the datagrams.
    pub fn datagrams(&self) -> impl ExactSizeIterator<Item = &'d [u8]> + use<'d> {
        self.datagrams.chunks_exact(self.stride)
    }

    /// Iterates over the stream offset and payload of each packet.
    pub fn payloads(&self) -> impl Iterator<Item = (Offset, &'d [u8])> + use<'d> {
        let mut next = self.first;
        self.datagrams().map(move |datagram| {
            let at = next.offset;
            next = next.next();
            let payload = datagram
                .get(BASE_LEN..)
                .and_then(|it| it.get(..next.payload_len.into()));
            (at, payload.unwrap_or_default())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{ConnectionId, Flags, PacketBuilder, PacketNumber};

    const LEN: usize = 32 + 100;

    /// Builds three consecutive packets. `change` modifies the second before it is checksummed.
    fn batch(change: impl Fn(&mut PacketBuilder<'_>)) -> Vec<u8> {
        let mut batch = vec![0; 3 * LEN];
        for (n, datagram) in (0_u16..).zip(batch.chunks_mut(LEN)) {
            let number = PacketNumber::new(u32::MAX.into()).prev().plus(n.into());
            let mut packet =
                PacketBuilder::new(datagram, Kind::Data, ConnectionId::new(42), number);
            packet.aux(n);
            packet.offset(100 * u64::from(n));
            packet.reserved_bit(n % 2 == 0);
            if n == 1 {
                change(&mut packet);
            }
            let room = packet.room();
            packet.payload(&vec![7; room]);
            packet.finish();
        }
        batch
    }

    fn following(batch: &[u8]) -> usize {
        let (first, rest) = batch.split_at(LEN);
        PacketRun::after(first, rest).map_or(0, |packets| packets.datagrams().len())
    }

    #[test]
    fn consecutive_packets_are_coalesced_despite_reserved_bit() {
        let batch = batch(|_| {});
        assert_eq!(following(&batch), 2);
        let packets = PacketRun::after(&batch[..LEN], &batch[LEN..]).unwrap();
        let payloads: Vec<_> = packets
            .payloads()
            .map(|(at, payload)| (at.get(), payload.len()))
            .collect();
        assert_eq!(payloads, [(100, 100), (200, 100)]);
        // A truncated datagram ends the run of consecutive packets, and is not part of it.
        assert_eq!(following(&batch[..3 * LEN - 1]), 1);
    }

    #[test]
    fn packet_with_flags_or_unexpected_fields_is_not_coalesced() {
        let flags = |flags: Flags| batch(move |packet| packet.flags(flags));
        let none = Flags::default();
        assert_eq!(following(&flags(Flags { fin: true, ..none })), 0);
        assert_eq!(following(&flags(Flags { imm: true, ..none })), 0);
        assert_eq!(following(&flags(Flags { push: true, ..none })), 0);
        let retransmitted = true;
        assert_eq!(
            following(&flags(Flags {
                retransmitted,
                ..none
            })),
            0
        );
        assert_eq!(following(&batch(|packet| packet.aux(7))), 0);
        assert_eq!(following(&batch(|packet| packet.offset(101))), 0);
    }

    #[test]
    fn coalescing_stops_at_corrupted_datagram() {
        for at in 0..LEN {
            let mut batch = batch(|_| {});
            batch[2 * LEN + at] ^= 0x02;
            assert_eq!(following(&batch), 1, "byte {at}");
        }
    }
}
