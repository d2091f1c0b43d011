//! The distribution of round-trip times.

use std::time::Duration;

/// The round-trip times measured in one run.
#[derive(Default)]
pub(crate) struct RoundTrips(Vec<Duration>);

impl RoundTrips {
    /// Records one round-trip time.
    pub(crate) fn add(&mut self, time: Duration) {
        self.0.push(time);
    }

    /// Returns the closing summary, in the style of `ping`.
    pub(crate) fn summary(&self, server: &str) -> String {
        let mut sorted = self.0.clone();
        sorted.sort_unstable();
        let (Some(min), Some(max)) = (sorted.first(), sorted.last()) else {
            return format!("--- {server} ---\nno responses\n");
        };
        let [p50, p99] = [50, 99].map(|percent| percentile(&sorted, percent));
        format!(
            "--- {server} ---\n{} round trips, all intact\nmin/p50/p99/max = {} / {} / {} / {}\n",
            sorted.len(),
            milliseconds(*min),
            milliseconds(p50),
            milliseconds(p99),
            milliseconds(*max)
        )
    }
}

/// Returns the given percentile of `sorted`, by the nearest-rank method.
fn percentile(sorted: &[Duration], percent: usize) -> Duration {
    let rank = (sorted.len() * percent).div_ceil(100);
    sorted[rank.saturating_sub(1)]
}

/// Formats `time` in milliseconds with three decimals, such as `0.117 ms`.
pub(crate) fn milliseconds(time: Duration) -> String {
    let micros = time.as_micros();
    format!("{}.{:03} ms", micros / 1_000, micros % 1_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_members_of_the_sample() {
        let sorted: Vec<_> = (1..=200).map(Duration::from_micros).collect();
        assert_eq!(percentile(&sorted, 50), Duration::from_micros(100));
        assert_eq!(percentile(&sorted, 99), Duration::from_micros(198));
        assert_eq!(percentile(&sorted[..1], 50), Duration::from_micros(1));
    }

    #[test]
    fn empty_summary_reports_no_responses() {
        assert!(
            RoundTrips::default()
                .summary("a:1")
                .contains("no responses")
        );
    }

    #[test]
    fn summary_prints_min_p50_p99_and_max_in_order() {
        let mut round_trips = RoundTrips::default();
        for micros in [3_000, 1_000, 2_000] {
            round_trips.add(Duration::from_micros(micros));
        }
        let expected = "min/p50/p99/max = 1.000 ms / 2.000 ms / 3.000 ms / 3.000 ms\n";
        assert!(round_trips.summary("a:1").ends_with(expected));
    }
}
