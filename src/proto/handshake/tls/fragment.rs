//! The formats of a TLS handshake's packets (docs/spec/WIRE.md, "Secure mode").

use std::ops::{BitAnd, BitOr};

/// The payload of a fragment. With its headers and a cookie, it fits the smallest supported MTU.
pub(super) const FRAGMENT_BYTES: usize = 400;
/// The most fragments per TLS encryption level and direction. They allow 25 KB of certificates.
pub(super) const FRAGMENTS_MAX: u8 = 64;
/// The fragment index that marks a TLS alert instead of handshake bytes.
pub(super) const ALERT: u8 = 255;

pub(super) const CLEAR: u8 = 0;
pub(super) const ENCRYPTED: u8 = 1;

/// A fragment's TLS encryption level, and its index within that level.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct FragmentId(pub(super) [u8; 2]);

impl FragmentId {
    /// Returns the ID of an unencrypted fragment.
    pub(super) fn clear(index: u8) -> Self {
        FragmentId([CLEAR, index])
    }

    pub(super) fn from_wire(id: u64) -> Option<Self> {
        let [level, index] = u16::try_from(id).ok()?.to_be_bytes();
        let is_valid = level <= ENCRYPTED && (index < FRAGMENTS_MAX || index == ALERT);
        is_valid.then_some(FragmentId([level, index]))
    }

    pub(super) fn to_wire(self) -> u64 {
        u16::from_be_bytes(self.0).into()
    }

    pub(super) fn level(self) -> u8 {
        self.0[0]
    }

    /// Returns this fragment's bit in [`Status::held`]. An alert has none.
    pub(super) fn bit(self) -> u128 {
        match self.0 {
            [level, index @ ..FRAGMENTS_MAX] => 1 << (level * FRAGMENTS_MAX + index),
            _ => 0,
        }
    }
}

/// What an unencrypted DGRAM packet carries in secure mode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TlsPacket {
    Fragment,
    Status,
}

impl TlsPacket {
    pub(crate) fn of(id: u64) -> Option<Self> {
        match id {
            Status::ID => Some(TlsPacket::Status),
            _ => FragmentId::from_wire(id).map(|_| TlsPacket::Fragment),
        }
    }
}

/// A set of one side's fragments.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct FragmentSet(u128);

impl FragmentSet {
    pub(super) fn of(ids: impl IntoIterator<Item = FragmentId>) -> Self {
        FragmentSet(ids.into_iter().fold(0, |set, id| set | id.bit()))
    }

    /// Returns the first fragments of a ClientHello.
    pub(crate) fn first(count: u8) -> Self {
        FragmentSet::of((0..count).map(FragmentId::clear))
    }

    /// Returns the fragment in a DGRAM packet, if that has handshake bytes.
    pub(crate) fn carried_by(id: u64, payload: &[u8]) -> Self {
        FragmentSet::of(FragmentId::from_wire(id).filter(|_| !payload.is_empty()))
    }

    /// Returns the fragments that a DGRAM packet acknowledges, if it is a status.
    pub(crate) fn acked_by(id: u64, payload: &[u8]) -> Self {
        let status = Status::decode(payload).filter(|_| id == Status::ID);
        FragmentSet(status.map_or(0, |it| it.held))
    }

    pub(crate) fn len(self) -> usize {
        usize::try_from(self.0.count_ones()).unwrap_or(usize::MAX)
    }

    /// Returns the number of fragments that follow no gap in their level.
    pub(crate) fn len_in_order(self) -> usize {
        let clear = self.0.trailing_ones().min(FRAGMENTS_MAX.into());
        usize::try_from(clear + (self.0 >> FRAGMENTS_MAX).trailing_ones()).unwrap_or(usize::MAX)
    }
}

impl BitOr for FragmentSet {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        FragmentSet(self.0 | other.0)
    }
}

impl BitAnd for FragmentSet {
    type Output = Self;

    fn bitand(self, other: Self) -> Self {
        FragmentSet(self.0 & other.0)
    }
}

/// An acknowledgement of fragments. It is not authenticated, so the next one replaces it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Status {
    /// The client's count of its rounds, which the server echoes.
    pub(super) round: u8,
    /// The client knows that the fragments that it lacks are lost.
    pub(super) reports_loss: bool,
    /// The number of fragments in the sender's flight.
    pub(super) sent: u8,
    /// The peer's fragments that the sender has received.
    pub(super) held: u128,
}

impl Status {
    /// The value in the place of a fragment's ID.
    pub(super) const ID: u64 = 0x200;
    pub(super) const BYTES: usize = 19;

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let [round, flags, sent, held @ ..] = *bytes.first_chunk::<{ Self::BYTES }>()?;
        Some(Status {
            round,
            reports_loss: flags & 1 != 0,
            sent,
            held: u128::from_be_bytes(held),
        })
    }

    pub(super) fn encode(self) -> Vec<u8> {
        [
            &[self.round, self.reports_loss.into(), self.sent][..],
            &self.held.to_be_bytes(),
        ]
        .concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_has_the_specified_layout() {
        let held = FragmentId([CLEAR, 1]).bit() | FragmentId([ENCRYPTED, 63]).bit();
        let status = Status {
            round: 7,
            reports_loss: true,
            sent: 9,
            held,
        };
        let bytes = [&[7, 1, 9, 0x80][..], &[0; 14], &[2]].concat();
        assert_eq!(status.encode(), bytes);
        assert_eq!(Status::decode(&bytes), Some(status));
        assert_eq!(Status::decode(&bytes[1..]), None);
    }
}
