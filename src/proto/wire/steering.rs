//! Chooses the shard for a datagram when several sockets share one address.

use super::layout::Kind;

/// Returns the byte that, modulo the number of shards, selects the shard for a datagram.
///
/// This is normally the first byte of the destination connection ID. A SYN has no such ID, so the
/// last byte of its rendezvous token is used, which both sides know. Without a token, the second
/// byte of the sender's ID is used, because the first encodes the sender's own shard.
///
/// Returns `None` for UNKNOWN, which echoes the peer's ID, and 0 if the datagram is too short.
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
