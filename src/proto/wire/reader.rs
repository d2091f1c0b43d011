//! Bounds-checked reading of a datagram, and the errors that decoding can return.

use super::{ConnectionId, TruncatedNumber};

/// Why a datagram is not a packet of this protocol; it is dropped without an answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// Shorter than a base header.
    #[error("datagram is shorter than the 32-byte header")]
    Truncated,
    /// Another version of the protocol (and no SYN).
    #[error("unsupported protocol version {0}")]
    Version(u8),
    /// A SYN of another version: the one packet of another version that is answered, with VERSIONS.
    #[error("SYN with unsupported protocol version {}", .0.version)]
    ForeignSyn(ForeignSyn),
    /// A type that does not exist.
    #[error("unknown packet type {0}")]
    Kind(u8),
    /// A connection id of 0 where one must stand.
    #[error("packet has no connection ID")]
    ZeroId,
    /// A SYN that names a connection of its receiver.
    #[error("SYN has a destination connection ID")]
    AddressedSyn,
    /// A SYN that is not padded, and so could draw an answer longer than itself.
    #[error("SYN is shorter than 256 bytes")]
    ShortSyn,
    /// A reserved channel.
    #[error("packet uses reserved channel {0}")]
    Channel(u8),
    /// A flag that the type does not have, or ACK missing in an ACK.
    #[error("packet flags are invalid for its type")]
    Flags,
    /// A header length below that of the base header.
    #[error("header length is below 32 bytes")]
    HeaderTooShort,
    /// A header that is longer than the datagram.
    #[error("header is longer than the datagram")]
    HeaderBeyondEnd,
    /// A header longer or shorter than type, flags and ACK block say.
    #[error("header length does not match its contents")]
    HeaderLength,
    /// Header and payload together are longer than the datagram.
    #[error("payload is longer than the datagram")]
    PayloadBeyondEnd,
    /// A payload in a packet whose type has none.
    #[error("packet type does not allow a payload")]
    UnexpectedPayload,
    /// Something else than zeros behind the payload.
    #[error("packet padding is not zero")]
    Padding,
    /// A SYN or SYNACK whose first packet number is 0.
    #[error("initial packet number is 0")]
    FirstNumber,
    /// A PROBE or PATH for an unknown purpose.
    #[error("unknown PROBE or PATH subtype {0}")]
    Purpose(u16),
    /// More ranges in an ACK block than allowed.
    #[error("ACK block has {0} ranges; the limit is 64")]
    AckRanges(u8),
    /// An ACK block that calls more bytes unread than it acknowledges.
    #[error("ACK block reports more bytes unread than received")]
    AckUnread,
    /// An option that is longer than what is left of the header.
    #[error("an option ends beyond the header")]
    OptionBeyondEnd,
    /// A known option of a length that it cannot have.
    #[error("option {0:#04x} has a wrong length")]
    OptionLength(u8),
    /// A known option that stands there twice.
    #[error("duplicate option {0:#04x}")]
    OptionTwice(u8),
    /// An unknown critical option in a packet that opens no connection.
    #[error("packet has an unknown critical option")]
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
