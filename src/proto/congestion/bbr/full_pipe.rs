//! Detects a full pipe: three rounds of probing in which the delivery rate grew by less than 25%
//! (section 5.3.1.2). Application-limited rounds do not count.

use serde::{Deserialize, Serialize};

use super::arithmetic::percent;

/// A delivery rate of at least this percentage of the baseline rate (`full_bw`) shows that more
/// bandwidth is available.
const GROWTH: u64 = 125;
/// The number of round trips without growth of the delivery rate after which the pipe counts as
/// full.
const ROUNDS: u8 = 3;
/// The number of round trips without growth of the delivery rate after which the pipe counts as
/// full, if there is also a queue. Two are needed because the first round trip's ACKs are for
/// packets sent before the bandwidth probe began.
const ROUNDS_WITH_QUEUE: u8 = 2;
/// A delivery rate below this percentage of the baseline rate (`full_bw`) counts as flat, given
/// that a bandwidth probe sends at 125%.
const LEAST_GROWTH: u64 = 110;

/// The full pipe detector.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct FullPipe {
    /// Whether the pipe has ever been full.
    pub(super) full_bw_reached: bool,
    /// Whether the current probe or Startup has filled the pipe.
    pub(super) full_bw_now: bool,
    full_bw: u64,
    full_bw_count: u8,
    /// Whether the last round's rate was below [`LEAST_GROWTH`] percent of the baseline `full_bw`.
    is_flat: bool,
}

impl FullPipe {
    /// Restarts the detection with `full_bw` as the baseline rate.
    pub(super) fn reset(&mut self, full_bw: u64) {
        self.full_bw = full_bw;
        self.full_bw_count = 0;
        self.full_bw_now = false;
        self.is_flat = false;
    }

    /// Records the delivery rate of a round that was not application-limited.
    pub(super) fn on_round(&mut self, rate: u64) {
        if self.full_bw_now {
            return;
        }
        if self.is_growth(rate) {
            self.reset(rate);
            return;
        }
        self.full_bw_count += 1;
        self.is_flat = rate < percent(self.full_bw, LEAST_GROWTH);
        if self.full_bw_count >= ROUNDS {
            self.fill();
        }
    }

    /// Returns whether `rate` is at least 25% above the baseline delivery rate (`full_bw`).
    pub(super) fn is_growth(&self, rate: u64) -> bool {
        rate >= percent(self.full_bw, GROWTH)
    }

    /// Returns whether the last round trip failed to raise the delivery rate by 25%.
    pub(super) fn has_stopped_growing(&self) -> bool {
        self.full_bw_count > 0
    }

    /// Returns whether the rate has been flat for long enough that a queue would prove the pipe
    /// full.
    pub(super) fn is_full_with_queue(&self) -> bool {
        self.is_flat && self.full_bw_count >= ROUNDS_WITH_QUEUE
    }

    /// Declares the pipe full.
    pub(super) fn fill(&mut self) {
        self.full_bw_now = true;
        self.full_bw_reached = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_rounds_without_growth_mean_full_pipe() {
        let mut pipe = FullPipe::default();
        for rate in [1_000, 1_250, 1_300, 1_400, 1_563] {
            pipe.on_round(rate);
            assert!(!pipe.full_bw_now, "{rate}");
        }
        pipe.on_round(1_900);
        pipe.on_round(1_900);
        assert!(!pipe.full_bw_now);
        pipe.on_round(1_900);
        assert!(pipe.full_bw_now && pipe.full_bw_reached);
        pipe.reset(0);
        assert!(!pipe.full_bw_now && pipe.full_bw_reached);
    }

    #[test]
    fn delivery_rate_growth_threshold_is_25_percent() {
        let mut pipe = FullPipe::default();
        pipe.on_round(1_000);
        pipe.on_round(1_000);
        pipe.on_round(1_000);
        pipe.on_round(1_251);
        assert!(!pipe.full_bw_now);
    }
}
