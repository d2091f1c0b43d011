//! Chooses CUBIC or BBR from the first RTT sample of a path.
//!
//! An RTT below 2 ms indicates a data center or loopback. There, queuing delay and clock
//! granularity are as large as the RTT itself, so a window-based controller works better than BBR's
//! model.
//!
//! `recovery/control/auto_choice.rs` revises the choice later.

use serde::{Deserialize, Serialize};

use super::{AckSample, Cubic, DATA_CENTER_RTT, Setup};

/// A controller that runs CUBIC until the choice between CUBIC and BBR is made.
///
/// CUBIC and BBR start with the same initial window, so the window carries over to either.
#[derive(Debug, Serialize, Deserialize)]
pub struct Auto {
    pub(super) setup: Setup,
    pub(super) cubic: Box<Cubic>,
}

impl Auto {
    /// Creates an undecided controller with the initial window.
    pub fn new(setup: Setup) -> Self {
        Auto {
            setup,
            cubic: Box::new(Cubic::new(setup)),
        }
    }

    /// Returns whether the path calls for BBR, or `None` if `sample` has no RTT.
    pub(super) fn prefers_bbr(sample: &AckSample) -> Option<bool> {
        Some(sample.rtt?.min(sample.min_rtt) >= DATA_CENTER_RTT)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::congestion::Algorithm;
    use crate::congestion::{Congestion, Controller, RateSample, initial_window};

    fn first_ack(algorithm: &mut Algorithm, rtt: Option<Duration>) {
        algorithm.on_ack(&AckSample {
            newly_acked: 1_200,
            growth: 1_200,
            delivered: 1_200,
            rtt,
            srtt: rtt.unwrap_or_default(),
            min_rtt: rtt.unwrap_or(Duration::MAX),
            rate: Some(RateSample::default()),
            ..AckSample::default()
        });
    }

    fn auto() -> Algorithm {
        Algorithm::new(&Congestion::Auto, Setup::new(1_200))
    }

    #[test]
    fn first_rtt_sample_selects_cubic_or_bbr_preserving_cwnd() {
        for (micros, is_bbr) in [(50, false), (1_999, false), (2_000, true), (900_000, true)] {
            let mut algorithm = auto();
            assert_eq!(algorithm.cwnd(), initial_window(1_200));
            first_ack(&mut algorithm, Some(Duration::from_micros(micros)));
            assert_eq!(
                matches!(algorithm, Algorithm::Bbr(_)),
                is_bbr,
                "{micros} us"
            );
            assert_eq!(matches!(algorithm, Algorithm::Cubic(_)), !is_bbr);
            assert_eq!(algorithm.cwnd(), initial_window(1_200) + 1_200);
        }
    }

    #[test]
    fn delayed_ack_on_low_rtt_path_selects_cubic() {
        let mut algorithm = auto();
        algorithm.on_ack(&AckSample {
            rtt: Some(Duration::from_millis(9)),
            min_rtt: Duration::from_micros(80),
            ..AckSample::default()
        });
        assert!(matches!(algorithm, Algorithm::Cubic(_)));
    }

    #[test]
    fn algorithm_choice_needs_rtt_sample_and_is_made_once() {
        let mut algorithm = auto();
        first_ack(&mut algorithm, None);
        assert!(matches!(algorithm, Algorithm::Auto(_)));
        first_ack(&mut algorithm, Some(Duration::from_millis(40)));
        first_ack(&mut algorithm, Some(Duration::from_micros(40)));
        assert!(matches!(algorithm, Algorithm::Bbr(_)));
    }

    #[test]
    fn mtu_change_carries_over_to_chosen_algorithm() {
        let mut algorithm = auto();
        algorithm.on_mtu(1_400);
        first_ack(&mut algorithm, Some(Duration::from_millis(40)));
        assert_eq!(algorithm.cwnd(), initial_window(1_400) + 1_200);
    }
}
