//! [`steering_byte`]: for which of several sockets on one address a datagram is.

use super::layout::Kind;

/// The byte of a datagram that names its receiver's shard, modulo their number: the first one of the receiver's connection id. A SYN
/// has none; the second byte of its sender's id stands for it (the first names the sender's own shard), or the last byte of a rendezvous
/// token, which both sides know.
/// `None` for UNKNOWN, which repeats an id of the other side's; 0 for what is too short to be a packet.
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
