//! Chooses the shard for a datagram when several sockets share one address.

use super::layout::Kind;

/// Returns the byte that, modulo the number of shards, selects the shard for a datagram.
///
/// This is normally the first byte of the destination connection ID. A SYN has no such ID. In a
/// simultaneous open, the last byte of the token is used, because both sides know it. For any other
/// SYN, the second byte of the sender's ID is used, because the first byte encodes the sender's own
/// shard.
///
/// Returns `None` for an UNKNOWN packet, because it carries the peer's ID instead of a local one.
/// Returns `Some(0)` if the datagram is too short.
pub fn steering_byte(datagram: &[u8]) -> Option<u8> {
    let at = |index: usize| datagram.get(index).copied().unwrap_or(0);
    match Kind::from_bits(at(0) & 0x0f) {
        Some(Kind::Unknown) => None,
        Some(Kind::Syn) => match datagram.get(40..48) {
            Some(token @ [.., last]) if token.iter().any(|byte| *byte != 0) => Some(*last),
            _ => Some(at(25)),
        },
        _ => Some(at(8)),
    }
}
