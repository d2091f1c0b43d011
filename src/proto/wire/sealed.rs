//! The layout of an encrypted packet (docs/spec/WIRE.md, "Secure mode").
//!
//! ```text
//!   | base header, authenticated | the rest of the packet, encrypted | tag |
//! ```
//!
//! The channel is 255, and the checksum field holds the low half of the nonce counter. Before
//! encryption and after decryption, the datagram is an ordinary packet, and the space for the tag
//! counts as padding.

use super::layout::{BASE_LEN, at};
use super::{ConnectionId, TruncatedNumber, low_u32, peek, quoted};
use crate::crypto::{Key, TAG_BYTES};

const CHANNEL: u8 = 255;

/// Returns whether a datagram claims to be encrypted.
#[inline]
pub fn is_sealed(datagram: &[u8]) -> bool {
    datagram.get(at::CHANNEL) == Some(&CHANNEL) && datagram.len() >= BASE_LEN + TAG_BYTES
}

/// Returns the connection ID of a datagram that claims to be encrypted.
pub(crate) fn destination(datagram: &[u8]) -> Option<ConnectionId> {
    peek(datagram).ok()?.dcid.filter(|_| is_sealed(datagram))
}

/// Returns the packet number of an encrypted datagram, if its type is numbered.
pub(crate) fn number(datagram: &[u8]) -> Option<TruncatedNumber> {
    let (kind, _, number) = quoted(datagram)?;
    kind.is_numbered().then_some(number)
}

/// Returns the low half of an encrypted datagram's nonce counter.
pub(crate) fn counter(datagram: &[u8]) -> Option<TruncatedNumber> {
    let field = datagram.get(at::CHECKSUM..)?.first_chunk()?;
    is_sealed(datagram).then(|| TruncatedNumber::new(u32::from_be_bytes(*field)))
}

pub(crate) fn seal(datagram: &mut [u8], key: &dyn Key, counter: u64) -> bool {
    let (header, body) = datagram.split_at_mut(BASE_LEN);
    header[at::CHANNEL] = CHANNEL;
    header[at::CHECKSUM..at::DCID].copy_from_slice(&low_u32(counter).to_be_bytes());
    key.seal(counter, header, body)
}

/// Decrypts a datagram for which [`is_sealed`] holds. Returns false if it is not authentic.
pub(crate) fn open(datagram: &mut [u8], key: &dyn Key, counter: u64) -> bool {
    let (header, body) = datagram.split_at_mut(BASE_LEN);
    let is_authentic = key.open(counter, header, body);
    if let Some(tag) = body.last_chunk_mut::<TAG_BYTES>().filter(|_| is_authentic) {
        header[at::CHANNEL] = 0;
        tag.fill(0);
    }
    is_authentic
}
