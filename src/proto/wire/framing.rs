//! Carries packets in a TCP byte stream (docs/spec/WIRE.md, "TCP encapsulation").
//!
//! ```text
//! | prefix, 8 bytes | length, 16 bits | packet | length, 16 bits | packet | ...
//! ```

use super::layout::BASE_LEN;
use super::steering_byte;
use crate::limits::TCP_PACKET_MAX;

/// The first bytes in each direction. The last one is the version of the framing.
pub const PREFIX: [u8; 8] = *b"\x89AQDCT\n\x01";
/// The bytes at the start of a stream that [`first_steering_byte`] needs at most.
pub const STEERING_BYTES: usize = PREFIX.len() + LENGTH_BYTES + 48;

const LENGTH_BYTES: usize = 2;

/// Why a byte stream is not a sequence of packets. Nothing after the error can be used.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FramingError {
    /// The stream does not start with [`PREFIX`].
    #[error("the peer does not speak this protocol")]
    Prefix,
    /// No packet has this length.
    #[error("invalid packet length {0}")]
    Length(u16),
}

/// Appends a packet and its length to `out`.
///
/// # Panics
/// If the packet exceeds 65,535 bytes.
pub fn encode(packet: &[u8], out: &mut Vec<u8>) {
    let len = u16::try_from(packet.len()).expect("a packet fits in a datagram");
    out.extend_from_slice(&len.to_be_bytes());
    out.extend_from_slice(packet);
}

/// Splits one direction of a TCP connection into packets. It buffers at most one partial packet.
#[derive(Debug, Default)]
pub struct Deframer {
    /// The number of bytes of the prefix that have arrived.
    matched: usize,
    /// The start of the next frame, including its length.
    partial: Vec<u8>,
}

impl Deframer {
    /// Consumes the next bytes of the stream, and passes each complete packet to `deliver`.
    ///
    /// # Errors
    /// At the first wrong byte of the prefix, or at an invalid length.
    pub fn feed(
        &mut self,
        bytes: &mut [u8],
        mut deliver: impl FnMut(&mut [u8]),
    ) -> Result<(), FramingError> {
        let matched = match_prefix(&PREFIX[self.matched..], bytes)?;
        self.matched += matched;
        let mut rest = &mut bytes[matched..];
        while !rest.is_empty() {
            let whole = frame_len(rest).ok().flatten();
            if let Some(len) = whole.filter(|len| self.partial.is_empty() && *len <= rest.len()) {
                let (frame, after) = rest.split_at_mut(len);
                deliver(&mut frame[LENGTH_BYTES..]);
                rest = after;
                continue;
            }
            let missing = frame_len(&self.partial)?.unwrap_or(LENGTH_BYTES) - self.partial.len();
            let (more, after) = rest.split_at_mut(missing.min(rest.len()));
            self.partial.reserve_exact(missing);
            self.partial.extend_from_slice(more);
            rest = after;
            if frame_len(&self.partial)? == Some(self.partial.len()) {
                deliver(&mut std::mem::take(&mut self.partial)[LENGTH_BYTES..]);
            }
        }
        Ok(())
    }

    /// Returns the bytes of memory held for a partial packet.
    pub fn memory(&self) -> usize {
        self.partial.capacity()
    }
}

/// Returns the [`steering_byte`] of the first packet of a stream that begins with `start`, or
/// `None` if more bytes are needed.
///
/// # Errors
/// As [`Deframer::feed`].
pub fn first_steering_byte(start: &[u8]) -> Result<Option<u8>, FramingError> {
    let frame = &start[match_prefix(&PREFIX, start)?..];
    let needed = frame_len(frame)?.map(|len| len.min(STEERING_BYTES - PREFIX.len()));
    let header = needed.and_then(|end| frame.get(LENGTH_BYTES..end));
    Ok(header.map(|header| steering_byte(header).unwrap_or(0)))
}

/// Returns how many of `bytes` belong to `prefix`.
fn match_prefix(prefix: &[u8], bytes: &[u8]) -> Result<usize, FramingError> {
    let len = prefix.len().min(bytes.len());
    match prefix[..len] == bytes[..len] {
        true => Ok(len),
        false => Err(FramingError::Prefix),
    }
}

/// Returns the size of the frame that begins with `start`, once its length has arrived.
fn frame_len(start: &[u8]) -> Result<Option<usize>, FramingError> {
    match start.first_chunk().copied().map(u16::from_be_bytes) {
        None => Ok(None),
        Some(len) if (BASE_LEN..=TCP_PACKET_MAX).contains(&len.into()) => {
            Ok(Some(LENGTH_BYTES + usize::from(len)))
        }
        Some(len) => Err(FramingError::Length(len)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(stream: &[u8], step: usize) -> Result<Vec<Vec<u8>>, FramingError> {
        let (mut deframer, mut packets) = (Deframer::default(), Vec::new());
        for piece in stream.to_vec().chunks_mut(step) {
            deframer.feed(piece, |packet| packets.push(packet.to_vec()))?;
            assert!(deframer.memory() <= LENGTH_BYTES + TCP_PACKET_MAX);
        }
        Ok(packets)
    }

    #[test]
    fn packets_survive_any_segmentation() {
        let sizes = [BASE_LEN, 1_200, TCP_PACKET_MAX, 33];
        let packets = sizes.map(|len| Vec::from_iter((0..=250).cycle().skip(len).take(len)));
        let mut stream = PREFIX.to_vec();
        packets.iter().for_each(|it| encode(it, &mut stream));
        assert_eq!(stream[..10], *b"\x89AQDCT\n\x01\x00\x20");
        for step in (1..50).chain([1_448, 16_385, stream.len()]) {
            assert_eq!(decode(&stream, step).unwrap(), packets, "steps of {step}");
        }
    }

    #[test]
    fn first_wrong_byte_of_prefix_fails() {
        assert_eq!(decode(b"G", 1), Err(FramingError::Prefix));
        assert_eq!(decode(b"\x89AQDCT\n\x02", 3), Err(FramingError::Prefix));
        assert_eq!(first_steering_byte(b"\x16\x03"), Err(FramingError::Prefix));
    }

    #[test]
    fn invalid_length_fails_before_its_packet() {
        for len in [0, 31, 16_385, u16::MAX] {
            let stream = [&PREFIX[..], &len.to_be_bytes()].concat();
            assert_eq!(decode(&stream, 1), Err(FramingError::Length(len)));
            assert_eq!(decode(&stream, 10), Err(FramingError::Length(len)));
            assert_eq!(first_steering_byte(&stream), Err(FramingError::Length(len)));
        }
    }

    #[test]
    fn steering_waits_for_the_header() {
        let packet = Vec::from_iter(0..100);
        let mut stream = PREFIX.to_vec();
        encode(&packet, &mut stream);
        for len in 0..stream.len() {
            let expected = steering_byte(&packet).filter(|_| len >= STEERING_BYTES);
            assert_eq!(first_steering_byte(&stream[..len]), Ok(expected));
        }
    }
}
