//! Skips packet numbers to detect optimistic ACKs (RFC 9000 s21.4).
//!
//! A receiver that acknowledges packets before they arrive makes the path look shorter and faster.
//! To do so it must guess their numbers. About one number per window is skipped at random, so
//! guessing soon acknowledges a packet that was never sent.
//!
//! An honest receiver sees a gap and acknowledges the next packet immediately, which costs one
//! extra ACK per round trip. It forgets the gap once the sender no longer tracks those packets.

use std::hash::Hasher;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;

use crate::wire::PacketNumber;

/// The second half of the SipHash key. The first half is the seed.
const KEY: u64 = 0x736b_6970_6e75_6d62;

/// How many earlier skipped numbers are remembered. A peer that acknowledges older ones gains
/// nothing, because the packets around them are no longer tracked.
const REMEMBERED: usize = 8;

/// The recently skipped packet numbers, and the packet number to skip next.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Skips {
    seed: u64,
    /// How many times a packet number to skip has been chosen at random.
    count: u32,
    state: SkipState,
    /// The packet number to skip next, or the one skipped last, depending on `state`.
    number: PacketNumber,
    /// The numbers skipped before, newest first. Zero marks an unused entry.
    earlier: Option<Box<[u64; REMEMBERED]>>,
}

/// What `Skips::number` means.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum SkipState {
    /// A packet number is to be skipped once the sender reaches `Skips::number`.
    Due,
    /// This number was skipped and still affects loss detection.
    Skipped,
    /// Skipping is disabled.
    #[cfg(test)]
    Never,
}

impl Skips {
    /// Chooses the first packet number to skip from `seed`, which the peer must not know. `first`
    /// is the connection's first packet number, and `window` is the congestion window in packets.
    pub(super) fn new(seed: u64, first: PacketNumber, window: u64) -> Self {
        let mut skips = Skips {
            seed,
            count: 0,
            state: SkipState::Due,
            number: first,
            earlier: None,
        };
        skips.draw(first, window);
        skips
    }

    /// Disables skipping, for tests that rely on consecutive packet numbers.
    #[cfg(test)]
    pub(super) fn never() -> Self {
        Skips {
            seed: 0,
            count: 0,
            state: SkipState::Never,
            number: PacketNumber::new(0),
            earlier: None,
        }
    }

    /// Returns whether `next` should be skipped, with `in_flight` packets in flight.
    ///
    /// No number is skipped with fewer than two packets in flight. Optimistic ACKs cannot grow a
    /// window that holds a single packet, and request-response traffic should not pay for an extra
    /// ACK.
    pub(super) fn is_due(&self, next: PacketNumber, in_flight: usize) -> bool {
        in_flight > 1 && self.is_overdue(next)
    }

    /// Returns whether a number is to be skipped as soon as enough packets are in flight.
    pub(super) fn is_overdue(&self, next: PacketNumber) -> bool {
        self.due().is_some_and(|due| next >= due)
    }

    /// Records that `number` was skipped.
    pub(super) fn on_skipped(&mut self, number: PacketNumber) {
        (self.state, self.number) = (SkipState::Skipped, number);
    }

    /// Returns the packet number to skip next, or `None` while the last skipped number still
    /// affects loss detection.
    fn due(&self) -> Option<PacketNumber> {
        matches!(self.state, SkipState::Due).then_some(self.number)
    }

    /// Returns the last skipped number, while it still affects loss detection.
    pub(super) fn skipped(&self) -> Option<PacketNumber> {
        matches!(self.state, SkipState::Skipped).then_some(self.number)
    }

    /// Returns whether `range` includes a number that is known to have been skipped.
    pub(super) fn is_in(&self, range: &RangeInclusive<PacketNumber>) -> bool {
        let Some(earlier) = &self.earlier else {
            return self.skipped().is_some_and(|number| range.contains(&number));
        };
        let earlier = earlier.iter().take_while(|number| **number != 0);
        let earlier = earlier.copied().map(PacketNumber::new);
        let mut skipped = self.skipped().into_iter().chain(earlier);
        let newest_within = skipped.find(|number| number <= range.end());
        newest_within.is_some_and(|number| number >= *range.start())
    }

    /// Returns 1 if the last skipped number lies between `low` and `high` and still affects loss
    /// detection, and otherwise 0.
    pub(super) fn between(&self, low: PacketNumber, high: PacketNumber) -> u64 {
        u64::from(
            self.skipped()
                .is_some_and(|number| low < number && number < high),
        )
    }

    /// Returns the last skipped packet number once it no longer affects loss detection, and chooses
    /// the next number to skip. That happens when the skipped number is below both `oldest`, the
    /// oldest tracked packet, and `largest`, the largest acknowledged one. `next` is the next
    /// packet to be sent, and `window` is the congestion window in packets.
    pub(super) fn retire(
        &mut self,
        oldest: PacketNumber,
        largest: Option<PacketNumber>,
        next: PacketNumber,
        window: u64,
    ) -> Option<PacketNumber> {
        let retired = self
            .skipped()
            .filter(|&number| number < oldest && Some(number) < largest)?;
        let earlier = self.earlier.get_or_insert_default();
        earlier.rotate_right(1);
        earlier[0] = retired.get();
        self.draw(next, window);
        Some(retired)
    }

    /// Chooses a new packet number to skip if the congestion window has shrunk so much that the
    /// planned number is more than two windows after `next`. The planned number only ever moves
    /// closer, so a gradually shrinking window cannot postpone it.
    pub(super) fn on_window(&mut self, next: PacketNumber, window: u64) {
        let furthest = next.plus(span(window).1);
        if self.due().is_some_and(|due| due > furthest) {
            self.draw(next, window);
        }
    }

    /// Chooses the next packet number to skip at random, between half a congestion window and two
    /// windows after `next`.
    #[inline(never)]
    fn draw(&mut self, next: PacketNumber, window: u64) {
        let (least, most) = span(window);
        let mut hasher = SipHasher13::new_with_keys(self.seed, KEY);
        hasher.write_u64(self.count.into());
        self.count = self.count.wrapping_add(1);
        let positions = (most - least).saturating_add(1);
        self.state = SkipState::Due;
        self.number = next.plus(least + hasher.finish() % positions);
    }
}

/// Returns the minimum and maximum distance to the next skipped packet number, in packets.
fn span(window: u64) -> (u64, u64) {
    let least = (window / 2).max(1);
    (least, window.saturating_mul(2).max(least))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn number(n: u64) -> PacketNumber {
        PacketNumber::new(n)
    }

    /// Returns the first packet number that a connection with this seed skips.
    fn first_of(seed: u64, window: u64) -> u64 {
        let skips = Skips::new(seed, number(0), window);
        (0..).find(|&n| skips.is_due(number(n), 2)).unwrap()
    }

    #[test]
    fn skipped_packet_number_is_uniformly_distributed() {
        let mut positions = [0_u32; 21];
        for seed in 0..16_000 {
            let position = usize::try_from(first_of(seed, 10)).unwrap();
            assert!((5..=20).contains(&position), "{position}");
            positions[position] += 1;
        }
        // Each position expects 1,000 hits, with a standard deviation of 31.
        assert!(
            positions[5..]
                .iter()
                .all(|&count| count.abs_diff(1_000) < 150),
            "{positions:?}"
        );
    }

    #[test]
    fn packet_number_to_skip_is_chosen_for_any_cwnd() {
        for window in [0, 1, 2, 3, u64::MAX / 2, u64::MAX] {
            let skips = Skips::new(7, number(0), window);
            assert!(skips.due() >= Some(number(1)));
            assert!(skips.due() <= Some(number(window.saturating_mul(2).max(1))));
        }
    }

    #[test]
    fn no_packet_number_is_skipped_with_one_packet_in_flight() {
        let skips = Skips::new(1, number(0), 10);
        assert!(!skips.is_due(number(1_000), 1));
        assert!(skips.is_due(number(1_000), 2));
    }

    #[test]
    fn only_one_packet_number_gap_is_outstanding_at_once() {
        let mut skips = Skips::new(1, number(0), 10);
        skips.on_skipped(number(12));
        assert!(!skips.is_due(number(1_000), 10));
        // The skipped number still affects loss detection while an older packet is tracked, or
        // until a newer one is acknowledged.
        assert_eq!(
            skips.retire(number(11), Some(number(20)), number(30), 10),
            None
        );
        assert_eq!(
            skips.retire(number(13), Some(number(11)), number(30), 10),
            None
        );
        assert_eq!(skips.retire(number(13), None, number(30), 10), None);
        assert_eq!(skips.skipped(), Some(number(12)));
        let retired = skips.retire(number(13), Some(number(13)), number(30), 10);
        assert_eq!(retired, Some(number(12)));
        assert_eq!(skips.skipped(), None);
        assert!(!skips.is_due(number(34), 10));
        assert!(skips.is_due(number(50), 10));
    }

    /// About one packet number per congestion window is skipped, even just after the window has
    /// collapsed.
    #[test]
    fn cwnd_collapse_brings_next_packet_number_gap_forward() {
        for seed in 0..1_000 {
            let mut skips = Skips::new(seed, number(0), 10_000);
            let next = number(17);
            skips.on_window(next, 2);
            let due = skips.due().unwrap();
            assert!(due > next && due <= next.plus(4), "{due:?}");
            // The packet number to skip stays the same if it is still within two windows, or if the
            // window grows.
            skips.on_window(next, 2);
            skips.on_window(next, 20_000);
            assert_eq!(skips.due(), Some(due));
        }
    }

    /// A change of the congestion window can only bring the next skipped packet number closer, so
    /// skipping cannot be postponed indefinitely.
    #[test]
    fn shrinking_cwnd_never_postpones_next_packet_number_gap() {
        for seed in 0..200 {
            let mut skips = Skips::new(seed, number(0), 1_000);
            let mut due = skips.due().unwrap();
            for n in 0..999 {
                skips.on_window(number(n), 1_000 - n);
                let now = skips.due().unwrap();
                assert!(now <= due, "{now:?} after {due:?}");
                due = now;
            }
            assert!(due <= number(1_002));
        }
    }

    #[test]
    fn packet_number_gap_counts_only_in_ranges_containing_it() {
        let mut skips = Skips::new(1, number(0), 10);
        skips.on_skipped(number(12));
        assert_eq!(skips.between(number(11), number(13)), 1);
        assert_eq!(skips.between(number(13), number(16)), 0);
        assert_eq!(skips.between(number(9), number(11)), 0);
    }

    #[test]
    fn spacing_of_packet_number_gaps_varies_with_seed() {
        let positions = |seed| {
            let mut skips = Skips::new(seed, number(0), 100);
            let mut next = number(0);
            (0..50)
                .map(|_| {
                    let due = skips.due().unwrap();
                    let interval = due.since(next);
                    next = due.next();
                    skips.on_skipped(due);
                    skips.retire(next, Some(next), next, 100);
                    interval
                })
                .collect::<Vec<_>>()
        };
        assert_eq!(positions(1), positions(1));
        assert_ne!(positions(1), positions(2));
        let mut distinct = positions(1);
        distinct.sort_unstable();
        distinct.dedup();
        assert!(distinct.len() > 30, "{distinct:?}");
    }
}
