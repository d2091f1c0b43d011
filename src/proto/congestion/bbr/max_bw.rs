//! The maximum delivery rate of the current and the previous ProbeBW cycle (sections 5.5.2 to
//! 5.5.6).

use serde::{Deserialize, Serialize};

/// A maximum filter over two cycles. Rates are in bytes per second.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct MaxBwFilter {
    current: u64,
    previous: u64,
}

impl MaxBwFilter {
    /// Returns the maximum rate, or 0 before the first sample.
    pub(super) fn max_bw(&self) -> u64 {
        self.current.max(self.previous)
    }

    /// Adds a rate sample. An application-limited sample counts only if it reaches the maximum.
    pub(super) fn update(&mut self, rate: u64, app_limited: bool) {
        if !app_limited || rate >= self.max_bw() {
            self.current = self.current.max(rate);
        }
    }

    /// Starts a new cycle. The maximum of the cycle that just ended is kept, and older samples are
    /// forgotten.
    pub(super) fn advance(&mut self) {
        // A cycle without samples gives no information, so it must not displace the old maximum.
        if self.current > 0 {
            self.previous = std::mem::take(&mut self.current);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn max_bandwidth_sample_expires_after_two_probe_cycles() {
        let mut filter = MaxBwFilter::default();
        filter.update(1_000, false);
        filter.advance();
        filter.update(100, false);
        assert_eq!(filter.max_bw(), 1_000);
        filter.advance();
        filter.update(100, false);
        assert_eq!(filter.max_bw(), 100);
    }

    #[test]
    fn app_limited_sample_can_only_raise_max_bw() {
        let mut filter = MaxBwFilter::default();
        filter.update(1_000, false);
        filter.advance();
        filter.update(900, true);
        filter.advance();
        assert_eq!(
            filter.max_bw(),
            1_000,
            "a cycle without a sample forgets nothing"
        );
        filter.update(1_100, true);
        assert_eq!(filter.max_bw(), 1_100);
    }
}
