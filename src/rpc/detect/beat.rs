//! The format of a heartbeat datagram.

use std::time::Duration;

/// The size of an encoded heartbeat in bytes.
pub const BEAT_BYTES: usize = 24;
const MAGIC: [u8; 4] = *b"AQHB";
const VERSION: u8 = 1;

/// A heartbeat message. Integers are in network byte order.
///
/// ```text
/// "AQHB" | version 1 | 0 | interval, ms, 2 bytes | incarnation, 8 bytes | number, 8 bytes
/// ```
///
/// ```
/// # use aqueduct_rpc as aqueduct;
/// use aqueduct::detect::Beat;
/// use std::time::Duration;
///
/// let beat = Beat { interval: Duration::from_millis(100), incarnation: 77, number: 5 };
/// assert_eq!(Beat::decode(&beat.encode()), Some(beat));
/// assert_eq!(Beat::decode(b"something else"), None);
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Beat {
    /// The time until the next heartbeat, from 1 to 65,535 ms.
    pub interval: Duration,
    /// A random number that the sending process chooses at startup. A change reveals a restart.
    pub incarnation: u64,
    /// The sequence number, starting at 1.
    pub number: u64,
}

impl Beat {
    /// Encodes the heartbeat. The interval is clamped to between 1 ms and 65,535 ms.
    pub fn encode(&self) -> [u8; BEAT_BYTES] {
        let interval = u16::try_from(self.interval.as_millis())
            .unwrap_or(u16::MAX)
            .max(1);
        let mut bytes = [0; BEAT_BYTES];
        bytes[..4].copy_from_slice(&MAGIC);
        bytes[4] = VERSION;
        bytes[6..8].copy_from_slice(&interval.to_be_bytes());
        bytes[8..16].copy_from_slice(&self.incarnation.to_be_bytes());
        bytes[16..].copy_from_slice(&self.number.to_be_bytes());
        bytes
    }

    /// Decodes a heartbeat, ignoring trailing bytes. Returns `None` if it is invalid.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (magic, rest) = bytes.split_first_chunk::<4>()?;
        let (kind, rest) = rest.split_first_chunk::<2>()?;
        let (interval, rest) = rest.split_first_chunk::<2>()?;
        let (incarnation, rest) = rest.split_first_chunk::<8>()?;
        let (number, _) = rest.split_first_chunk::<8>()?;
        let interval = u64::from(u16::from_be_bytes(*interval));
        let beat = Beat {
            interval: Duration::from_millis(interval),
            incarnation: u64::from_be_bytes(*incarnation),
            number: u64::from_be_bytes(*number),
        };
        let is_valid = *magic == MAGIC && kind[0] == VERSION && interval > 0 && beat.number > 0;
        is_valid.then_some(beat)
    }
}
