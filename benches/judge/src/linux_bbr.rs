//! A model of BBR version 1, which Linux ships, for use as a competitor.
//!
//! It ignores loss, and keeps up to twice its bandwidth-delay product in flight. The model leaves
//! out packet conservation during recovery and the detection of policers.

use std::time::Duration;

use aqueduct_proto::congestion::{AckSample, Congested, Congestion, Controller};
use aqueduct_proto::time::Time;

const PACKET: u64 = 1_472;
const STARTUP_GAIN: f64 = 2.89;
const CYCLE_GAINS: [f64; 8] = [1.25, 0.75, 1.0, 1.0, 1.0, 1.0, 1.0, 1.0];
const RATE_ROUNDS: usize = 10;
const MIN_RTT_LIFE: Duration = Duration::from_secs(10);
const PROBE_RTT_TIME: Duration = Duration::from_millis(200);

/// Returns the controller.
pub fn linux_bbr() -> Congestion {
    Congestion::custom(|_| Box::new(LinuxBbr::default()))
}

#[derive(Debug, Default)]
struct LinuxBbr {
    round: usize,
    round_ends_at: u64,
    /// The highest delivery rate of each recent round trip.
    rates: [u64; RATE_ROUNDS],
    /// The rate at which Startup last grew, and the round trips since.
    plateau: (u64, u8),
    min_rtt: Option<(Duration, Time)>,
    probes_rtt_until: Time,
    /// The index of the current gain, and when it began.
    phase: (usize, Time),
    now: Time,
}

impl LinuxBbr {
    fn rate(&self) -> u64 {
        self.rates.into_iter().max().unwrap_or(0)
    }

    fn is_starting(&self) -> bool {
        self.plateau.1 < 3
    }

    fn bdp(&self) -> u64 {
        let rtt = self.min_rtt.map_or(0.0, |(rtt, _)| rtt.as_secs_f64());
        (self.rate() as f64 * rtt) as u64
    }

    fn begin_round(&mut self, delivered: u64) {
        (self.round, self.round_ends_at) = (self.round + 1, delivered);
        if self.is_starting() {
            self.plateau = match self.rate() > self.plateau.0 * 5 / 4 {
                true => (self.rate(), 0),
                false => (self.plateau.0, self.plateau.1 + 1),
            };
        }
        self.rates[self.round % RATE_ROUNDS] = 0;
    }
}

impl Controller for LinuxBbr {
    fn on_ack(&mut self, ack: &AckSample) {
        self.now = ack.now;
        let (Some(sample), Some(rtt)) = (ack.rate, ack.rtt) else {
            return;
        };
        if sample.prior_delivered >= self.round_ends_at && ack.now >= self.probes_rtt_until {
            self.begin_round(ack.delivered);
        }
        let best = &mut self.rates[self.round % RATE_ROUNDS];
        *best = sample.rate.unwrap_or(0).max(*best);
        let (min_rtt, seen_at) = *self.min_rtt.get_or_insert((rtt, ack.now));
        let has_expired = ack.now > seen_at + MIN_RTT_LIFE;
        if has_expired {
            self.probes_rtt_until = ack.now + rtt + PROBE_RTT_TIME;
        }
        if has_expired || rtt < min_rtt {
            self.min_rtt = Some((rtt, ack.now));
        }
        if ack.now > self.phase.1 + min_rtt {
            self.phase = ((self.phase.0 + 1) % CYCLE_GAINS.len(), ack.now);
        }
    }

    fn on_congestion(&mut self, _: &Congested) {}

    fn cwnd(&self) -> u64 {
        match self.is_starting() {
            _ if self.now < self.probes_rtt_until => 4 * PACKET,
            true => (3 * self.bdp()).max(10 * PACKET),
            // Linux adds three offload batches, and an allowance for delayed ACKs.
            false => 2 * self.bdp() + 8 * PACKET,
        }
    }

    fn pacing_rate(&self, srtt: Duration) -> u64 {
        let rate = self.rate().max(PACKET) as f64;
        let initial = (10 * PACKET) as f64 / srtt.as_secs_f64();
        match self.is_starting() {
            true => (STARTUP_GAIN * rate.max(initial)) as u64,
            false => (CYCLE_GAINS[self.phase.0] * rate) as u64,
        }
    }

    fn uses_prr(&self) -> bool {
        false
    }
}
