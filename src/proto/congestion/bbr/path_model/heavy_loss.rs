//! Backs off as Reno does, while a queue keeps dropping much of what the flow sends.
//!
//! With a window of a few packets, BBR probes every few round trips, and each probe removes the
//! bounds that loss has set. A few such flows keep losing a third of their packets, and starve a
//! neighbor that responds to loss. This limit outlasts the probes.
//!
//! Test: `small_windows_back_off_from_a_full_queue`.

use serde::{Deserialize, Serialize};

use super::random_loss::Round;
use crate::congestion::bbr::arithmetic::{UNBOUNDED, percent};
use crate::congestion::bbr::short_term::BETA;

/// The limit begins at this rate of loss, and ends at half of it.
const HEAVY: f64 = 0.15;
/// The weight of one round trip in the average, and the most loss that it counts. It thus takes four
/// bad round trips to set a limit, which an outage or the end of Startup does not cause.
const GAIN: f64 = 1.0 / 8.0;
const ROUND_LOSS_MAX: f64 = 0.4;
/// The minimum window of RFC 9002 s7.2.
const PACKETS_MIN: u64 = 2;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct HeavyLoss {
    average: f64,
    packets_max: Option<u64>,
}

impl HeavyLoss {
    pub(super) fn on_round(&mut self, round: Round) {
        self.average += (round.tally.rate().min(ROUND_LOSS_MAX) - self.average) * GAIN;
        // The random loss of a few round trips can be twice its mean.
        let excess = self.average - 2.0 * round.random_loss;
        self.packets_max = if !round.has_queue || excess < HEAVY / 2.0 {
            None
        } else if excess > HEAVY && round.tally.rate() > 0.0 {
            let packets = self.packets_max.unwrap_or(UNBOUNDED).min(round.packets);
            Some(percent(packets, BETA).max(PACKETS_MIN))
        } else {
            self.packets_max.map(|it| it.saturating_add(1))
        };
    }

    /// Returns the most bytes that may be in flight.
    pub(super) fn limit(&self, mtu: u64) -> u64 {
        self.packets_max
            .map_or(UNBOUNDED, |it| it.saturating_mul(mtu))
    }
}
