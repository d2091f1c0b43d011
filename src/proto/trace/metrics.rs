//! Recovery and congestion control metrics. A trace records only their changes.

use std::time::Duration;

/// Recovery and congestion control metrics, for plotting over time.
///
/// `None` means that there is nothing to report: the value is unknown, or has not changed since the
/// previous event. `Some(0)` is a reported value like any other.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Metrics {
    /// The minimum RTT.
    pub min_rtt: Option<Duration>,
    /// The smoothed RTT.
    pub srtt: Option<Duration>,
    /// The latest RTT sample.
    pub latest_rtt: Option<Duration>,
    /// The RTT variation (mean deviation).
    pub rttvar: Option<Duration>,
    /// The number of consecutive probe timeouts.
    pub pto_count: Option<u32>,
    /// The congestion window in bytes, including headers.
    pub cwnd: Option<u64>,
    /// The slow-start threshold in bytes, including headers. It is unknown before the first loss.
    pub ssthresh: Option<u64>,
    /// Bytes in flight, including headers.
    pub bytes_in_flight: Option<u64>,
    /// Packets in flight.
    pub packets_in_flight: Option<u64>,
    /// The pacing rate in bytes per second. `Some(0)` means that the connection is not paced.
    pub pacing_rate: Option<u64>,
    /// The delivery rate in bytes per second, including headers.
    pub delivery_rate: Option<u64>,
}

impl Metrics {
    /// Updates `self` with the known values of the current metrics, `present`, and returns only the
    /// values that changed.
    pub fn news(&mut self, present: &Metrics) -> Metrics {
        Metrics {
            min_rtt: news(&mut self.min_rtt, present.min_rtt),
            srtt: news(&mut self.srtt, present.srtt),
            latest_rtt: news(&mut self.latest_rtt, present.latest_rtt),
            rttvar: news(&mut self.rttvar, present.rttvar),
            pto_count: news(&mut self.pto_count, present.pto_count),
            cwnd: news(&mut self.cwnd, present.cwnd),
            ssthresh: news(&mut self.ssthresh, present.ssthresh),
            bytes_in_flight: news(&mut self.bytes_in_flight, present.bytes_in_flight),
            packets_in_flight: news(&mut self.packets_in_flight, present.packets_in_flight),
            pacing_rate: news(&mut self.pacing_rate, present.pacing_rate),
            delivery_rate: news(&mut self.delivery_rate, present.delivery_rate),
        }
    }
}

fn news<T: Copy + PartialEq>(told: &mut Option<T>, present: Option<T>) -> Option<T> {
    if present.is_none() || *told == present {
        return None;
    }
    *told = present;
    present
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changed_metrics_are_reported() {
        let mut told = Metrics::default();
        let first = Metrics {
            cwnd: Some(12_000),
            pacing_rate: Some(0),
            ..Metrics::default()
        };
        assert_eq!(told.news(&first), first);
        assert_eq!(told.news(&first), Metrics::default());
        let second = Metrics {
            cwnd: Some(13_000),
            pacing_rate: None,
            ..first
        };
        let news = told.news(&second);
        assert_eq!((news.cwnd, news.pacing_rate), (Some(13_000), None));
        assert_eq!(
            told.pacing_rate,
            Some(0),
            "an unknown value is not a change"
        );
    }
}
