//! Decodes and validates the ACK block, which reports the received packets as ranges.
//!
//! On the wire the ranges are distances, counted downwards from the largest number:
//!
//! ```text
//!    first - 1                                                         largest
//!        |   ... | len + 1 received | gap + 1 not | run + 1 received  |
//!        +-------------------------------------------------------------> packet numbers
//! ```
//!
//! Ranges are accessible only after [`AckBlock::expand`] has validated all of them with checked
//! arithmetic. An [`AckRanges`] never reaches below the initial packet number minus 1.

#![deny(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::arithmetic_side_effects,
    clippy::as_conversions
)]

use std::ops::RangeInclusive;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::layout::{ACK_LEN, DELAY_UNIT, RANGE_LEN, ack_flag};
use super::reader::Reader;
use super::{DecodeError, Ecn, Offset, PacketNumber, TruncatedNumber, Window};
use crate::limits::ACK_RANGES_DECODE_MAX;
use crate::time::Time;

/// Cumulative counts of numbered packets by ECN mark, modulo 2^32.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct EcnCounts {
    /// Packets that arrived with ECT(0).
    pub ect0: u32,
    /// Packets that arrived with ECT(1).
    pub ect1: u32,
    /// Packets that arrived with CE.
    pub ce: u32,
}

/// The fields of an ACK block other than its packet numbers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AckFields {
    /// The time from receiving the largest acknowledged packet to sending the ACK. It is encoded in
    /// units of 8 µs.
    pub delay: Duration,
    /// Whether data was dropped for lack of buffer space since the previous ACK block.
    pub dropped: bool,
    /// The stream offset below which all data has been received. It is the final size plus 1 once
    /// the FIN and all data have arrived.
    pub ack_offset: Offset,
    /// Bytes allowed beyond `ack_offset`.
    pub window: Window,
    /// In-order bytes that the application has not read yet.
    pub unread: u32,
    /// The ECN counters, if both sides negotiated them.
    pub ecn: Option<EcnCounts>,
}

impl AckFields {
    /// The largest encodable ACK delay, 65,535 units of 8 µs. Longer delays are reported as this
    /// value.
    pub const DELAY_MAX: Duration = Duration::from_micros(524_280);
}

/// A reading of one side's clock, in microseconds modulo 2^32.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Clock(pub(super) u32);

impl Clock {
    pub(crate) fn at(time: Time) -> Self {
        let [.., a, b, c, d] = (time.as_nanos() / 1_000).to_be_bytes();
        Clock(u32::from_be_bytes([a, b, c, d]))
    }

    pub(crate) fn micros_since(self, earlier: Clock) -> i32 {
        i32::from_ne_bytes(self.0.wrapping_sub(earlier.0).to_ne_bytes())
    }
}

/// A decoded ACK block; its packet numbers are still truncated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AckBlock<'d> {
    /// The fields other than the packet numbers.
    pub fields: AckFields,
    /// When the largest acknowledged packet arrived.
    pub(crate) arrival: Option<Clock>,
    ack_pn: TruncatedNumber,
    run: u32,
    ranges: &'d [u8],
}

/// The error for an ACK block that acknowledges packet numbers below the initial one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("ACK for packet numbers below the initial one")]
pub struct InvalidAck;

/// The validated packet numbers of an ACK block. None is below the initial number minus 1.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AckRanges<'d> {
    largest: PacketNumber,
    run: u32,
    ranges: &'d [u8],
}

impl<'d> AckBlock<'d> {
    /// Reads an ACK block, including its ranges and ECN counters, from the front of `header`.
    ///
    /// Always inlined, because a call would copy the result twice and double the cost of decoding.
    #[inline(always)]
    pub(super) fn decode(header: &mut Reader<'d>) -> Result<Self, DecodeError> {
        let fixed = Fixed::read(header).ok_or(DecodeError::HeaderLength)?;
        let count = usize::from(fixed.range_count);
        if count > ACK_RANGES_DECODE_MAX {
            return Err(DecodeError::AckRanges(fixed.range_count));
        }
        let ranges = header.slice(count.saturating_mul(RANGE_LEN));
        let ranges = ranges.ok_or(DecodeError::HeaderLength)?;
        let ecn = match fixed.flags & ack_flag::ECN != 0 {
            true => Some(EcnCounts::read(header).ok_or(DecodeError::HeaderLength)?),
            false => None,
        };
        let arrival = match fixed.flags & ack_flag::ARRIVAL != 0 {
            true => Some(Clock(header.u32().ok_or(DecodeError::HeaderLength)?)),
            false => None,
        };
        if u64::from(fixed.unread) > fixed.ack_offset {
            return Err(DecodeError::AckUnread);
        }
        Ok(AckBlock {
            fields: fixed.fields(ecn),
            arrival,
            ack_pn: fixed.ack_pn,
            run: fixed.run,
            ranges,
        })
    }

    /// Expands the truncated packet numbers to full ones and validates them. `ack_pn` becomes the
    /// full number with the same low bits that is nearest to `largest_sent`.
    ///
    /// The result may include numbers above `largest_sent`. The caller must check for unsent
    /// packets.
    ///
    /// # Errors
    /// Fails if a range reaches below `first - 1`, where `first` is this side's initial number.
    pub fn expand(
        &self,
        largest_sent: PacketNumber,
        first: PacketNumber,
    ) -> Result<AckRanges<'d>, InvalidAck> {
        let ranges = AckRanges {
            largest: self.ack_pn.expand(largest_sent),
            run: self.run,
            ranges: self.ranges,
        };
        ranges.check(first.prev())?;
        Ok(ranges)
    }

    /// Returns the largest acknowledged packet number in its truncated wire form, for logging.
    pub fn ack_pn(&self) -> TruncatedNumber {
        self.ack_pn
    }
}

impl<'d> AckRanges<'d> {
    /// Returns the largest acknowledged packet number.
    pub fn largest(&self) -> PacketNumber {
        self.largest
    }

    /// Iterates over the ranges, highest first. They neither overlap nor adjoin.
    pub fn iter(&self) -> impl Iterator<Item = RangeInclusive<PacketNumber>> + Clone + use<'d> {
        // `check` has validated every range, so no step can fail.
        self.walk().map_while(Result::ok)
    }

    /// Returns the range if there is only one, as there is while no packet is missing.
    pub(crate) fn single(&self) -> Option<RangeInclusive<PacketNumber>> {
        let range = self.largest.checked_minus(self.run.into())?..=self.largest;
        self.ranges.is_empty().then_some(range)
    }

    #[inline]
    fn check(&self, lowest: PacketNumber) -> Result<(), InvalidAck> {
        if self.single().is_some_and(|range| *range.start() >= lowest) {
            return Ok(());
        }
        for range in self.walk() {
            if *range?.start() < lowest {
                return Err(InvalidAck);
            }
        }
        Ok(())
    }

    fn walk(&self) -> Walk<'d> {
        Walk {
            top: Some((self.largest, self.run)),
            start: self.largest,
            ranges: self.ranges,
        }
    }
}

/// Iterates over the encoded ranges in descending order, and stops after an error.
#[derive(Clone, Debug)]
struct Walk<'d> {
    /// The highest range, as its largest number and its length minus 1. `None` once that range has
    /// been returned.
    top: Option<(PacketNumber, u32)>,
    /// The start of the range returned last.
    start: PacketNumber,
    /// The remaining encoded ranges.
    ranges: &'d [u8],
}

impl Walk<'_> {
    /// Returns the next range as its largest number and its length minus 1. The number is `None` if
    /// it would be negative.
    fn next_end(&mut self) -> Option<(Option<PacketNumber>, u32)> {
        if let Some((largest, run)) = self.top.take() {
            return Some((Some(largest), run));
        }
        let mut reader = Reader(self.ranges);
        let (gap, len) = (reader.u32()?, reader.u32()?);
        self.ranges = reader.0;
        // The `gap` field means that `gap + 1` packet numbers are missing below `start`, so the
        // next received number is `gap + 2` below `start`.
        let distance = u64::from(gap).saturating_add(2);
        Some((self.start.checked_minus(distance), len))
    }
}

impl Iterator for Walk<'_> {
    type Item = Result<RangeInclusive<PacketNumber>, InvalidAck>;

    fn next(&mut self) -> Option<Self::Item> {
        let (end, len) = self.next_end()?;
        let range = end.and_then(|end| Some(end.checked_minus(u64::from(len))?..=end));
        match &range {
            Some(range) => self.start = *range.start(),
            None => self.ranges = &[],
        }
        Some(range.ok_or(InvalidAck))
    }
}

/// The raw fixed-size part of an ACK block, without additional ranges and ECN counters.
struct Fixed {
    ack_pn: TruncatedNumber,
    delay: u16,
    range_count: u8,
    flags: u8,
    ack_offset: u64,
    window: u32,
    unread: u32,
    run: u32,
}

impl Fixed {
    #[inline(always)]
    fn read(header: &mut Reader<'_>) -> Option<Fixed> {
        let mut field = Reader(header.take::<ACK_LEN>()?);
        let ack_pn = TruncatedNumber::new(field.u32()?);
        let delay = field.u16()?;
        let [range_count, flags] = *field.take()?;
        Some(Fixed {
            ack_pn,
            delay,
            range_count,
            flags,
            ack_offset: field.u64()?,
            window: field.u32()?,
            unread: field.u32()?,
            run: field.u32()?,
        })
    }

    fn fields(&self, ecn: Option<EcnCounts>) -> AckFields {
        let delay = u64::from(self.delay).saturating_mul(u64::from(DELAY_UNIT));
        AckFields {
            delay: Duration::from_micros(delay),
            dropped: self.flags & ack_flag::DROPPED != 0,
            ack_offset: Offset::new(self.ack_offset),
            window: Window::new(self.window),
            unread: self.unread,
            ecn,
        }
    }
}

impl EcnCounts {
    /// Adds `packets` to the counter for `mark`. Unmarked packets are not counted.
    pub fn add(&mut self, mark: Option<Ecn>, packets: u32) {
        let counter = match mark {
            None => return,
            Some(Ecn::Ect0) => &mut self.ect0,
            Some(Ecn::Ect1) => &mut self.ect1,
            Some(Ecn::Ce) => &mut self.ce,
        };
        *counter = counter.wrapping_add(packets);
    }

    fn read(header: &mut Reader<'_>) -> Option<EcnCounts> {
        Some(EcnCounts {
            ect0: header.u32()?,
            ect1: header.u32()?,
            ce: header.u32()?,
        })
    }
}
