//! The adaptive reordering window, which sets how long a reordered packet may take (RFC 8985 s6.2).
//!
//! Once a later packet is acknowledged, a packet is lost at
//!
//! ```text
//!   sent + max(srtt, latest RTT) + window
//! ```
//!
//! RFC 8985 s7.2 uses only the latest RTT, which is exact on a path that preserves order. But a
//! packet that overtook another took a faster route, so its RTT is too short for the slower packet.
//! Using the smoothed RTT as well covers that case. The cost is that a loss is detected `srtt -
//! latest` later while a queue drains.
//!
//! No ACK delay is added. A receiver immediately acknowledges a packet that opens or closes a gap,
//! so neither event is reported late. If an ACK was delayed, the latest RTT already includes that.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::rtt::{GRANULARITY, RttEstimator};
use crate::wire::PacketNumber;

/// The packet threshold, which applies until the path is known to reorder (RFC 9002 s6.1.1,
/// kPacketThreshold; RFC 5681 s3.2).
const PACKET_THRESHOLD: u64 = 3;
/// The widest reordering window, in quarters of the minimum RTT. A wider one would delay
/// retransmissions too much.
const QUARTERS_MAX: u32 = 4;
/// The reordering window is reset after this many recovery periods without a spurious loss (RFC
/// 8985 s6.2, RACK.reo_wnd_persist).
const PERSIST: u8 = 16;

/// The reordering observed on a path.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Reordering {
    /// Whether a reordered packet or a spurious loss has been seen.
    seen: bool,
    /// The reordering window in quarters of the minimum RTT.
    quarters: u32,
    /// The recovery periods left until the reordering window is reset.
    persist: u8,
    /// The first packet sent since the reordering window was last widened. This limits widening to
    /// once per round trip.
    widened_from: PacketNumber,
}

/// The thresholds at which a packet in flight is declared lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Threshold {
    /// The packet threshold, or `None` once the path is known to reorder.
    pub packets: Option<u64>,
    /// The time threshold, measured from when the packet was sent.
    pub age: Duration,
}

impl Reordering {
    /// Creates the state for a new path whose first packet number is `first`.
    pub(super) fn new(first: PacketNumber) -> Self {
        Reordering {
            seen: false,
            quarters: 1,
            persist: 0,
            widened_from: first,
        }
    }

    /// Records that a packet was acknowledged after a later one.
    pub(super) fn on_overtaken(&mut self) {
        self.seen = true;
    }

    /// Widens the reordering window because the loss of packet `number` was spurious. `next` is the
    /// next number to be sent.
    pub(super) fn on_spurious(&mut self, number: PacketNumber, next: PacketNumber) {
        self.seen = true;
        self.persist = PERSIST;
        if number >= self.widened_from {
            self.quarters = (self.quarters + 1).min(QUARTERS_MAX);
            self.widened_from = next;
        }
    }

    /// Records the end of a recovery period.
    pub(super) fn on_recovered(&mut self) {
        self.persist = self.persist.saturating_sub(1);
        if self.persist == 0 {
            self.quarters = 1;
        }
    }

    /// Returns the reordering window. It is at most the smoothed RTT, but at least the timer
    /// granularity.
    pub(super) fn window(&self, rtt: &RttEstimator) -> Duration {
        let smoothed = rtt.expected();
        let smallest = rtt.min_rtt().unwrap_or(smoothed);
        let window = (smallest * self.quarters / 4).min(rtt.srtt().unwrap_or(smoothed));
        window.max(GRANULARITY)
    }

    /// Returns the current loss thresholds.
    pub(super) fn threshold(&self, rtt: &RttEstimator) -> Threshold {
        Threshold {
            packets: (!self.seen).then_some(PACKET_THRESHOLD),
            age: rtt.expected() + self.window(rtt),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn number(n: u64) -> PacketNumber {
        PacketNumber::new(n)
    }

    fn rtt_of(round_trip: Duration) -> RttEstimator {
        let mut rtt = RttEstimator::default();
        rtt.sample(round_trip, Duration::ZERO);
        rtt
    }

    #[test]
    fn default_loss_thresholds_follow_rfc_8985() {
        let reordering = Reordering::new(number(0));
        let threshold = reordering.threshold(&rtt_of(ms(80)));
        assert_eq!(threshold.packets, Some(3));
        assert_eq!(threshold.age, ms(100));
    }

    #[test]
    fn time_threshold_uses_initial_rtt_before_first_sample() {
        let reordering = Reordering::new(number(0));
        let threshold = reordering.threshold(&RttEstimator::default());
        assert_eq!(threshold.age, Duration::from_micros(333_000 + 83_250));
    }

    #[test]
    fn time_threshold_uses_larger_of_srtt_and_latest() {
        let reordering = Reordering::new(number(0));
        let mut rtt = rtt_of(ms(80));
        rtt.sample(ms(160), Duration::ZERO);
        assert_eq!(reordering.threshold(&rtt).age, ms(160 + 20));
        // A short latest RTT does not lower the threshold below the smoothed RTT.
        rtt.sample(ms(40), Duration::ZERO);
        let expected = rtt.srtt().unwrap() + ms(10);
        assert_eq!(reordering.threshold(&rtt).age, expected);
    }

    #[test]
    fn reordering_disables_the_packet_threshold() {
        let mut reordering = Reordering::new(number(0));
        reordering.on_overtaken();
        let threshold = reordering.threshold(&rtt_of(ms(80)));
        assert_eq!(threshold.packets, None);
        assert_eq!(threshold.age, ms(100), "the window is as it was");
    }

    #[test]
    fn spurious_loss_widens_reordering_window_once_per_round() {
        let mut reordering = Reordering::new(number(0));
        let rtt = rtt_of(ms(80));
        for (round, window) in [(1, 40), (2, 60), (3, 80), (4, 80), (5, 80)] {
            // Ten spurious losses in one flight of a hundred packets widen the reordering window
            // only once.
            for n in 0..10 {
                reordering.on_spurious(number(round * 100 + n), number(round * 100 + 100));
            }
            assert_eq!(reordering.window(&rtt), ms(window), "round {round}");
        }
    }

    #[test]
    fn reordering_window_resets_after_sixteen_recoveries() {
        let mut reordering = Reordering::new(number(0));
        let rtt = rtt_of(ms(80));
        reordering.on_spurious(number(5), number(10));
        for _ in 0..15 {
            reordering.on_recovered();
        }
        reordering.on_spurious(number(7), number(20));
        for recovery in 1..=15 {
            reordering.on_recovered();
            assert_eq!(reordering.window(&rtt), ms(40), "after {recovery}");
        }
        reordering.on_recovered();
        assert_eq!(reordering.window(&rtt), ms(20));
        assert_eq!(
            reordering.threshold(&rtt).packets,
            None,
            "the packet threshold stays off"
        );
    }

    #[test]
    fn reordering_window_is_at_least_timer_granularity() {
        let reordering = Reordering::new(number(0));
        let rtt = rtt_of(Duration::from_micros(10));
        assert_eq!(reordering.window(&rtt), GRANULARITY);
        assert_eq!(
            reordering.threshold(&rtt).age,
            GRANULARITY + Duration::from_micros(10)
        );
    }

    #[test]
    fn reordering_window_is_at_most_srtt() {
        let mut reordering = Reordering::new(number(0));
        let mut rtt = rtt_of(ms(80));
        for round in 0..9 {
            reordering.on_spurious(number(round), number(round));
        }
        rtt.forget_min_rtt();
        rtt.sample(ms(200), Duration::ZERO);
        assert_eq!(rtt.min_rtt(), Some(ms(200)));
        assert_eq!(Some(reordering.window(&rtt)), rtt.srtt());
    }
}
