//! [`Pace`]: chooses the entries at which a node takes a checksum.
//!
//! Nodes can compare only checksums of the same entry, and do not agree on one beforehand. Each takes
//! them at the multiples of a power of two, about one per interval. Nodes that choose different powers
//! still share the multiples of the larger one.

use std::time::Duration;

use aqueduct_proto::time::Time;

/// The shortest interval.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The interval is this many times as long as the last checksum took. Two are at least half an interval
/// apart, so they take at most 1% of the time.
const COST_FACTOR: u32 = 200;

/// The last checksum.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pace {
    index: u64,
    /// The index from which the rate of entries is counted.
    counted_from: u64,
    at: Time,
    interval: Duration,
}

impl Default for Pace {
    fn default() -> Self {
        Pace {
            index: 0,
            counted_from: 0,
            at: Time::ZERO,
            interval: INTERVAL_MIN,
        }
    }
}

impl Pace {
    pub(super) fn last_index(&self) -> u64 {
        self.index
    }

    /// Counts the rate of entries anew, because the state has jumped to this one.
    pub(super) fn on_loaded(&mut self, index: u64) {
        self.counted_from = index;
    }

    pub(super) fn has_time(&self, now: Time) -> bool {
        now - self.at >= self.interval / 2
    }

    /// Returns whether `index` is a multiple of a power of two that is at least the number of entries
    /// per interval.
    pub(super) fn is_due(&self, index: u64, now: Time) -> bool {
        let (entries, elapsed) = (index.saturating_sub(self.counted_from), now - self.at);
        let roundness = (1_u64 << index.trailing_zeros().min(u64::BITS - 1)) as f64;
        self.has_time(now)
            && roundness * elapsed.as_secs_f64() >= entries as f64 * self.interval.as_secs_f64()
    }

    pub(super) fn on_taken(&mut self, index: u64, begun: Time, ended: Time) {
        let interval = INTERVAL_MIN.max((ended - begun).saturating_mul(COST_FACTOR));
        *self = Pace {
            index,
            counted_from: index,
            at: ended,
            interval,
        };
    }
}
