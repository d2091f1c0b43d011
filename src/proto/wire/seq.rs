//! Newtypes for stream offsets, packet numbers, connection IDs and windows.
//!
//! Each type offers only the arithmetic that is meaningful for it. All of it saturates, so a peer
//! cannot make a number wrap. Integer casts with `as` are confined to this file.

#![expect(
    clippy::as_conversions,
    reason = "the one place that changes the width of a number"
)]

use std::fmt;
use std::num::NonZeroU64;
use std::ops::Range;

use serde::{Deserialize, Serialize};

/// A position in the byte stream of one direction, from 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Offset(u64);

impl Offset {
    /// The first byte of a stream.
    pub const ZERO: Offset = Offset(0);
    /// Above every offset that a stream can reach.
    pub const MAX: Offset = Offset(u64::MAX);

    /// Returns the offset `bytes` after the start of the stream.
    pub const fn new(bytes: u64) -> Self {
        Offset(bytes)
    }

    /// Returns the number of bytes from the start of the stream.
    pub const fn get(self) -> u64 {
        self.0
    }

    /// Adds `bytes`, saturating.
    pub const fn plus(self, bytes: u64) -> Self {
        Offset(self.0.saturating_add(bytes))
    }

    /// Like [`Offset::plus`], for a `usize`.
    pub const fn plus_len(self, len: usize) -> Self {
        self.plus(len as u64)
    }

    /// Returns the number of bytes from `earlier` to `self`, or 0 if `earlier` is greater.
    pub const fn since(self, earlier: Offset) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    /// Like [`Offset::since`], but saturates to a `usize`.
    pub const fn len_since(self, earlier: Offset) -> usize {
        let len = self.since(earlier);
        if len > usize::MAX as u64 {
            usize::MAX
        } else {
            len as usize
        }
    }
}

impl fmt::Debug for Offset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// Returns the length of a range in bytes, or 0 if it is empty.
pub fn range_len(range: &Range<Offset>) -> usize {
    range.end.len_since(range.start)
}

/// The number of a datagram, never used twice in one direction of a connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct PacketNumber(u64);

impl PacketNumber {
    /// Creates a packet number.
    pub const fn new(number: u64) -> Self {
        PacketNumber(number)
    }

    /// Returns the value as an integer.
    pub const fn get(self) -> u64 {
        self.0
    }

    /// Returns the next number, saturating.
    pub const fn next(self) -> Self {
        PacketNumber(self.0.saturating_add(1))
    }

    /// Returns the previous number, saturating at 0.
    pub const fn prev(self) -> Self {
        PacketNumber(self.0.saturating_sub(1))
    }

    /// Adds `count`, saturating.
    pub const fn plus(self, count: u64) -> Self {
        PacketNumber(self.0.saturating_add(count))
    }

    /// Subtracts `count`, saturating at 0.
    pub const fn minus(self, count: u64) -> Self {
        PacketNumber(self.0.saturating_sub(count))
    }

    /// Subtracts `count`, or returns `None` on underflow.
    pub(crate) const fn checked_minus(self, count: u64) -> Option<Self> {
        match self.0.checked_sub(count) {
            Some(number) => Some(PacketNumber(number)),
            None => None,
        }
    }

    /// Returns `self - earlier`, or 0 if `earlier` is greater.
    pub const fn since(self, earlier: PacketNumber) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    /// Returns the low 32 bits, which are sent on the wire.
    pub const fn truncate(self) -> TruncatedNumber {
        TruncatedNumber(self.0 as u32)
    }
}

impl fmt::Debug for PacketNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "#{}", self.0)
    }
}

/// The low 32 bits of a packet number.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct TruncatedNumber(u32);

impl From<PacketNumber> for TruncatedNumber {
    fn from(number: PacketNumber) -> Self {
        number.truncate()
    }
}

impl TruncatedNumber {
    /// Creates a truncated number from its wire value.
    pub const fn new(bits: u32) -> Self {
        TruncatedNumber(bits)
    }

    /// Returns the wire value.
    pub const fn get(self) -> u32 {
        self.0
    }

    /// Returns the full packet number that has these low bits and is nearest to `expected` (RFC
    /// 9000 A.3).
    ///
    /// A tie goes to the higher number. The result never wraps around 0 or 2^64.
    pub const fn expand(self, expected: PacketNumber) -> PacketNumber {
        const HALF: u64 = 1 << 31;
        const FULL: u64 = 1 << 32;
        let candidate = (expected.0 & !(FULL - 1)) | self.0 as u64;
        if candidate == expected.0 {
            return expected;
        }
        if candidate.saturating_add(HALF) <= expected.0 {
            return match candidate.checked_add(FULL) {
                Some(above) => PacketNumber(above),
                None => PacketNumber(candidate),
            };
        }
        if candidate > expected.0.saturating_add(HALF) && candidate >= FULL {
            return PacketNumber(candidate - FULL);
        }
        PacketNumber(candidate)
    }
}

/// A connection ID: 64 random bits, never 0, chosen by the receiver of the packets that carry it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ConnectionId(NonZeroU64);

impl ConnectionId {
    /// Creates an ID, or returns `None` for the invalid value 0.
    pub const fn new(bits: u64) -> Option<Self> {
        match NonZeroU64::new(bits) {
            Some(bits) => Some(ConnectionId(bits)),
            None => None,
        }
    }

    /// Returns the value as an integer.
    pub const fn get(self) -> u64 {
        self.0.get()
    }
}

impl fmt::Debug for ConnectionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A receive window: the bytes that a receiver accepts beyond its acknowledged offset.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Window(u32);

impl Window {
    /// Creates a window of `bytes`.
    pub const fn new(bytes: u32) -> Self {
        Window(bytes)
    }

    /// Creates a window of `bytes`, capped at the largest encodable value.
    pub const fn saturating(bytes: u64) -> Self {
        if bytes > u32::MAX as u64 {
            Window(u32::MAX)
        } else {
            Window(bytes as u32)
        }
    }

    /// Returns the size in bytes.
    pub const fn get(self) -> u32 {
        self.0
    }
}

/// Returns the low 32 bits of a number, for clocks and counters that wrap.
pub const fn low_u32(number: u64) -> u32 {
    number as u32
}

/// Converts a length to `u64`.
pub const fn len_u64(len: usize) -> u64 {
    len as u64
}
