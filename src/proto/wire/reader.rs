//! Bounds-checked reading of a datagram, and the errors that decoding can return.

use super::{ConnectionId, TruncatedNumber};

/// Why a datagram is not a packet of this protocol; it is dropped without an answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// Shorter than a base header.
    #[error("shorter than a header")]
    Truncated,
    /// Another version of the protocol (and no SYN).
    #[error("of version {0}")]
    Version(u8),
    /// A SYN of another version: the one packet of another version that is answered, with VERSIONS.
    #[error("a SYN of version {}", .0.version)]
    ForeignSyn(ForeignSyn),
    /// A type that does not exist.
    #[error("of the unknown type {0}")]
    Kind(u8),
    /// A connection id of 0 where one must stand.
    #[error("has no connection id")]
    ZeroId,
    /// A SYN that names a connection of its receiver.
    #[error("a SYN for a connection that exists")]
    AddressedSyn,
    /// A SYN that is not padded, and so could draw an answer longer than itself.
    #[error("a SYN that is too short")]
    ShortSyn,
    /// A reserved channel.
    #[error("of channel {0}")]
    Channel(u8),
    /// A flag that the type does not have, or ACK missing in an ACK.
    #[error("its flags do not belong to its type")]
    Flags,
    /// A header length below that of the base header.
    #[error("its header is shorter than a base header")]
    HeaderTooShort,
    /// A header that is longer than the datagram.
    #[error("its header is longer than the datagram")]
    HeaderBeyondEnd,
    /// A header longer or shorter than type, flags and ACK block say.
    #[error("its header has another length than its contents")]
    HeaderLength,
    /// Header and payload together are longer than the datagram.
    #[error("its payload is longer than the datagram")]
    PayloadBeyondEnd,
    /// A payload in a packet whose type has none.
    #[error("has a payload, which its type has not")]
    UnexpectedPayload,
    /// Something else than zeros behind the payload.
    #[error("its padding is not zero")]
    Padding,
    /// A SYN or SYNACK whose first packet number is 0.
    #[error("opens with packet number 0")]
    FirstNumber,
    /// A PROBE or PATH for an unknown purpose.
    #[error("probes for the unknown purpose {0}")]
    Purpose(u16),
    /// More ranges in an ACK block than allowed.
    #[error("acknowledges {0} ranges, which are too many")]
    AckRanges(u8),
    /// An ACK block that calls more bytes unread than it acknowledges.
    #[error("has more bytes unread than received")]
    AckUnread,
    /// An option that is longer than what is left of the header.
    #[error("an option ends beyond the header")]
    OptionBeyondEnd,
    /// A known option of a length that it cannot have.
    #[error("option {0:#04x} has a wrong length")]
    OptionLength(u8),
    /// A known option that stands there twice.
    #[error("option {0:#04x} stands there twice")]
    OptionTwice(u8),
    /// An unknown critical option in a packet that opens no connection.
    #[error("has an unknown critical option")]
    CriticalOption,
}

/// What the answer to a SYN of another version needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub struct ForeignSyn {
    /// The SYN's version; the answer carries it too.
    pub version: u8,
    /// The SYN's own connection id: where the answer goes.
    pub cid: ConnectionId,
    /// The SYN's packet number, which the answer repeats.
    pub pn: TruncatedNumber,
}

/// Bytes that have not been read; every method takes from the front, or nothing if there are too few.
pub(super) struct Reader<'d>(pub(super) &'d [u8]);

impl<'d> Reader<'d> {
    #[inline]
    pub(super) fn take<const N: usize>(&mut self) -> Option<&'d [u8; N]> {
        let (taken, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(taken)
    }

    #[inline]
    pub(super) fn slice(&mut self, len: usize) -> Option<&'d [u8]> {
        let (taken, rest) = self.0.split_at_checked(len)?;
        self.0 = rest;
        Some(taken)
    }

    pub(super) fn u16(&mut self) -> Option<u16> {
        self.take().copied().map(u16::from_be_bytes)
    }

    pub(super) fn u32(&mut self) -> Option<u32> {
        self.take().copied().map(u32::from_be_bytes)
    }

    pub(super) fn u64(&mut self) -> Option<u64> {
        self.take().copied().map(u64::from_be_bytes)
    }

    pub(super) fn take_rest(&mut self) -> &'d [u8] {
        std::mem::take(&mut self.0)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
