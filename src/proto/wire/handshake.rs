//! The handshake fields of SYN and SYNACK, and the options that any packet may carry.

#![deny(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::arithmetic_side_effects,
    clippy::as_conversions
)]

use std::time::Duration;

use super::layout::option;
use super::reader::Reader;
use super::{ConnectionId, DecodeError, Window};
use crate::limits::COOKIE_BYTES_MAX;

/// The fixed part of a SYN or a SYNACK.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Opening {
    /// The sender's own connection id.
    pub cid: ConnectionId,
    /// The largest datagram that the sender accepts, bytes.
    pub max_datagram: u16,
    /// The sender's initial receive window, which applies until its first ACK block.
    pub window: Window,
    /// The sender's clock in microseconds. A SYNACK echoes the value from the SYN.
    pub clock: u32,
    /// The token on which both peers agreed for a simultaneous open, or 0 otherwise. A SYNACK
    /// echoes the value from the SYN.
    pub service: u64,
}

/// The options (TLVs) of a packet; an absent one is `None`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Options<'d> {
    /// COOKIE: proof of the client's address.
    pub cookie: Option<&'d [u8]>,
    /// TOKEN: for early data.
    pub token: Option<&'d [u8]>,
    /// MAX_ACK_DELAY: the longest time by which the sender delays an ACK.
    pub max_ack_delay: Option<Duration>,
    /// IDLE_TIMEOUT: the sender's idle timeout.
    pub idle_timeout: Option<Duration>,
    /// DGRAM_MAX: the largest DGRAM payload accepted.
    pub dgram_max: Option<u16>,
    /// FEATURES: a bit set of the features that the sender supports.
    pub features: Option<u32>,
    /// INCARNATION: a random number that changes each time the sender's endpoint starts.
    pub incarnation: Option<u64>,
    /// Whether the packet contained an unknown critical option (decoding only).
    pub unknown_critical: bool,
    /// Whether to add the meaningless option 0x2A, to check that the peer skips unknown options
    /// (encoding only).
    pub grease: bool,
}

impl Opening {
    /// Reads the fields after the base header. `cid` and `max_datagram` come from the base header.
    pub(super) fn decode(
        cid: ConnectionId,
        max_datagram: u16,
        header: &mut Reader<'_>,
    ) -> Option<Self> {
        Some(Opening {
            cid,
            max_datagram,
            window: Window::new(header.u32()?),
            clock: header.u32()?,
            service: header.u64()?,
        })
    }
}

impl Options<'_> {
    /// The FEATURES bit for a sender whose ACK blocks report ECN counts.
    pub const ECN_FEEDBACK: u32 = 1;
    /// The FEATURES bit for a sender that accepts only secure connections.
    pub const SECURE: u32 = 2;
    /// The FEATURES bit for a sender that sends and accepts FEC repair packets.
    pub const REPAIR: u32 = 4;
    /// The FEATURES bit for a sender that can carry the connection over TCP.
    pub const TCP: u32 = 8;
    /// The FEATURES bit for the ACKs of steady transfers, which are requested and have a timestamp.
    pub(crate) const STEADY: u32 = 16;
    /// The FEATURES bit that goes with `SECURE`. Only a peer of 0.4.0 reads it.
    const WITH_SECURE: u32 = 32;
    /// The FEATURES bits that go with `REPAIR`. Only a peer of 0.4.0 reads them.
    const WITH_REPAIR: u32 = 64 | 128;
    /// The FEATURES bit for a server that is one of several behind a balancer.
    pub const POOL: u32 = 256;
    /// The FEATURES bit for a sender whose DGRAM_MAX is below 256, but names no role.
    pub(crate) const NO_ROLE: u32 = 512;

    /// Returns the upper half of FEATURES, which has the interval of idle probes in seconds.
    pub(crate) fn idle_probe_bits(interval: Duration) -> u32 {
        let seconds = u16::try_from(interval.as_millis().div_ceil(1_000));
        u32::from(seconds.unwrap_or(u16::MAX)) << 16
    }

    /// Reverses [`Options::idle_probe_bits`].
    pub(crate) fn idle_probe_seconds(features: u32) -> u16 {
        let [high, low, ..] = features.to_be_bytes();
        u16::from_be_bytes([high, low])
    }

    /// Returns the FEATURES to announce.
    pub(crate) fn features(is_secure: bool, has_fec: bool, has_tcp: bool) -> u32 {
        let bit = |is_on: bool, bit: u32| if is_on { bit } else { 0 };
        Self::ECN_FEEDBACK
            | Self::STEADY
            | bit(is_secure, Self::SECURE | Self::WITH_SECURE)
            | bit(has_fec, Self::REPAIR | Self::WITH_REPAIR)
            | bit(has_tcp, Self::TCP)
    }
}

impl<'d> Options<'d> {
    /// Decodes all options. `bytes` must extend exactly to the end of the header.
    pub(super) fn decode(bytes: &'d [u8]) -> Result<Self, DecodeError> {
        let mut options = Options::default();
        let mut rest = Reader(bytes);
        // The loop terminates because each iteration consumes at least the ID byte.
        while let Some(&[id]) = rest.take() {
            if id == option::PAD && rest.is_empty() {
                // A single byte of padding at the end of the header has no length field.
                break;
            }
            let len = rest.take().map(|&[len]| usize::from(len));
            let value = len.and_then(|len| rest.slice(len));
            options.take(id, value.ok_or(DecodeError::OptionBeyondEnd)?)?;
        }
        Ok(options)
    }

    /// Decodes and stores one option.
    fn take(&mut self, id: u8, value: &'d [u8]) -> Result<(), DecodeError> {
        match id {
            option::PAD => {}
            option::COOKIE => once(id, &mut self.cookie, opaque(value))?,
            option::TOKEN => once(id, &mut self.token, opaque(value))?,
            option::MAX_ACK_DELAY => {
                let delay = number(value).map(|micros| u64::from(u32::from_be_bytes(micros)));
                once(
                    id,
                    &mut self.max_ack_delay,
                    delay.map(Duration::from_micros),
                )?;
            }
            option::IDLE_TIMEOUT => {
                let timeout = number(value).map(|millis| u64::from(u32::from_be_bytes(millis)));
                once(
                    id,
                    &mut self.idle_timeout,
                    timeout.map(Duration::from_millis),
                )?;
            }
            option::DGRAM_MAX => {
                once(
                    id,
                    &mut self.dgram_max,
                    number(value).map(u16::from_be_bytes),
                )?;
            }
            option::FEATURES => {
                once(
                    id,
                    &mut self.features,
                    number(value).map(u32::from_be_bytes),
                )?;
            }
            option::INCARNATION => {
                once(
                    id,
                    &mut self.incarnation,
                    number(value).map(u64::from_be_bytes),
                )?;
            }
            unknown => self.unknown_critical |= unknown & option::CRITICAL != 0,
        }
        Ok(())
    }
}

/// Stores an option's value, rejecting duplicates. A `value` of `None` means a wrong length.
fn once<T>(id: u8, slot: &mut Option<T>, value: Option<T>) -> Result<(), DecodeError> {
    let value = value.ok_or(DecodeError::OptionLength(id))?;
    match slot.replace(value) {
        Some(_) => Err(DecodeError::OptionTwice(id)),
        None => Ok(()),
    }
}

/// Returns the value as an array if it is exactly `N` bytes long.
fn number<const N: usize>(value: &[u8]) -> Option<[u8; N]> {
    value.try_into().ok()
}

/// Returns a cookie or token if it is within the size limit.
fn opaque(value: &[u8]) -> Option<&[u8]> {
    (value.len() <= COOKIE_BYTES_MAX).then_some(value)
}
