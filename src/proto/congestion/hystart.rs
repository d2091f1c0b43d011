//! HyStart++, which leaves slow start when the RTT rises, before any loss (RFC 9406).
//!
//! If a round's minimum RTT is clearly above the previous round's, a queue may be forming. The
//! window then grows at a quarter of the rate, in conservative slow start (CSS). If the RTT falls
//! again, the increase was spurious and slow start resumes. Otherwise slow start ends after five
//! rounds. It ends earlier if a whole round's RTT is at least twice the path's minimum, because the
//! queue is then certain, and even a deep buffer would overflow within five rounds.
//!
//! Packets are paced, so the RFC's limit L on growth per ACK is infinite. Pacing also allows a
//! decision in mid-round. Paced packets queue only once their rate exceeds the path's bandwidth, so
//! the RTT rises within the round. Eight consecutive high samples then start CSS. Waiting for the
//! next round's minimum would give the same signal only after the window had doubled.

mod run;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::AckSample;
use crate::congestion::HOST_DELAY;
use run::Run;

/// The lower bound on the RTT increase that is needed to start conservative slow start
/// (MIN_RTT_THRESH).
const GROWTH_MIN: Duration = Duration::from_millis(4);
/// The upper bound on the RTT increase that is needed to start conservative slow start
/// (MAX_RTT_THRESH).
const GROWTH_MAX: Duration = Duration::from_millis(16);
/// The RTT increase that starts conservative slow start is the previous round's minimum RTT divided
/// by this (MIN_RTT_DIVISOR), clamped between `GROWTH_MIN` and `GROWTH_MAX`.
const GROWTH_DIVISOR: u32 = 8;
/// A single sample is high if it exceeds the last round's RTT by `RTT / LONG_DIVISOR`. The margin
/// is wide because slow start paces at two windows per RTT, so even a flight that fits the path
/// queues briefly. At an RTT of 200 ms, that queuing delay exceeds [`GROWTH_MAX`].
const LONG_DIVISOR: u32 = 4;
/// The number of RTT samples needed before a round's minimum RTT is compared with earlier RTTs
/// (N_RTT_SAMPLE).
const SAMPLES_MIN: u32 = 8;
/// Conservative slow start divides the window growth of slow start by this (CSS_GROWTH_DIVISOR).
const CONSERVATIVE_DIVISOR: u64 = 4;
/// The round trips spent in conservative slow start, including the partial first one (CSS_ROUNDS).
const CONSERVATIVE_ROUNDS: u32 = 5;

/// Monitors the RTT during the first slow start.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct HyStart {
    /// The minimum RTT of the previous round.
    last_round: Option<Duration>,
    /// The minimum RTT of the current round.
    this_round: Option<Duration>,
    /// The number of RTT samples in this round, or since conservative slow start last began or
    /// ended.
    samples: u32,
    /// The current run of consecutive high RTT samples.
    run: Run,
    conservative: Option<Conservative>,
}

/// The state of conservative slow start.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Conservative {
    /// The lowest of the RTT samples that triggered conservative slow start.
    baseline: Duration,
    /// The minimum RTT of the current round, counting only samples taken in conservative slow
    /// start.
    least: Option<Duration>,
    /// The number of rounds that have ended since conservative slow start began.
    rounds: u32,
    /// The bytes in flight when the RTT rose, which is where the queue began.
    flight: u64,
    /// The remainder from dividing acknowledged bytes by [`CONSERVATIVE_DIVISOR`]. It carries over
    /// to the next ACK.
    credit: u64,
}

impl Conservative {
    /// Returns whether the RTT has fallen below the baseline again.
    fn is_over(&self) -> bool {
        self.least.is_some_and(|least| least < self.baseline)
    }
}

/// The decision of HyStart++ for one ACK.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// Stay in slow start, and grow the window by this many bytes.
    Grow(u64),
    /// Leave slow start with a window of this many bytes.
    Leave(u64),
}

impl HyStart {
    /// Returns whether the flow is in conservative slow start.
    pub(super) fn is_conservative(&self) -> bool {
        self.conservative.is_some()
    }

    /// Returns whether the RTT is long enough to distinguish a queue from host scheduling noise.
    pub(super) fn is_applicable(sample: &AckSample) -> bool {
        sample.srtt >= HOST_DELAY
    }

    /// Processes an ACK in slow start, for which [`HyStart::is_applicable`] must be true.
    /// `begins_round` is true for the first ACK of a round.
    pub(super) fn on_ack(&mut self, sample: &AckSample, begins_round: bool) -> Decision {
        if begins_round && let Some(flight) = self.begin_round(sample.min_rtt) {
            return Decision::Leave(path_bytes(sample, flight));
        }
        if let Some(rtt) = sample.rtt {
            self.samples += 1;
            self.this_round = Some(shorter(self.this_round, rtt));
            match &mut self.conservative {
                Some(conservative) => conservative.least = Some(shorter(conservative.least, rtt)),
                None => self
                    .run
                    .extend(sample.now, rtt, is_long(self.last_round, rtt)),
            }
            self.update_phase(sample);
        }
        Decision::Grow(self.growth(sample.growth))
    }

    /// Starts a new round. If that ends slow start, returns the bytes in flight when the RTT first
    /// rose.
    fn begin_round(&mut self, min_rtt: Duration) -> Option<u64> {
        self.last_round = self.this_round.take();
        let samples = std::mem::take(&mut self.samples);
        let conservative = self.conservative.as_mut()?;
        let least = conservative.least.take();
        // Conservative slow start begins in mid-round, so its first round is only partly measured.
        let is_whole = conservative.rounds > 0 && samples >= SAMPLES_MIN;
        conservative.rounds += 1;
        let doubled = min_rtt + min_rtt.max(2 * GROWTH_MIN);
        let is_sure = is_whole && least.is_some_and(|least| least >= doubled);
        (is_sure || conservative.rounds >= CONSERVATIVE_ROUNDS).then_some(conservative.flight)
    }

    /// Enters or leaves conservative slow start, once there are enough RTT samples.
    fn update_phase(&mut self, sample: &AckSample) {
        let has_enough = self.samples >= SAMPLES_MIN;
        match self.conservative {
            // The RTT has fallen again, so the increase was spurious.
            Some(conservative) if has_enough && conservative.is_over() => {
                self.conservative = None;
                self.run = Run::default();
                self.samples = 0;
            }
            Some(_) => {}
            None => {
                let least = self.this_round.filter(|_| has_enough);
                let least = least.filter(|least| has_grown(self.last_round, *least));
                if let Some(least) = least.or(self.run.least(sample)) {
                    self.slow_down(sample, least);
                }
            }
        }
    }

    /// Enters conservative slow start with `least` as the baseline RTT.
    fn slow_down(&mut self, sample: &AckSample, least: Duration) {
        self.conservative = Some(Conservative {
            baseline: least,
            least: None,
            rounds: 0,
            flight: sample.rate.map_or(0, |rate| rate.tx_in_flight),
            credit: 0,
        });
        // The decision to leave conservative slow start must use only samples taken during it.
        self.samples = 0;
    }

    /// Returns the window growth for `bytes` acknowledged bytes.
    fn growth(&mut self, bytes: u64) -> u64 {
        let Some(conservative) = &mut self.conservative else {
            return bytes;
        };
        let total = bytes.saturating_add(conservative.credit);
        conservative.credit = total % CONSERVATIVE_DIVISOR;
        total / CONSERVATIVE_DIVISOR
    }
}

/// Returns whether `rtt` exceeds the previous round's minimum by the RFC's threshold.
fn has_grown(last_round: Option<Duration>, rtt: Duration) -> bool {
    last_round.is_some_and(|last| {
        let growth = (last / GROWTH_DIVISOR).clamp(GROWTH_MIN, GROWTH_MAX);
        rtt >= last + growth
    })
}

/// Returns whether a single sample exceeds the previous round's minimum by more than pacing
/// explains.
fn is_long(last_round: Option<Duration>, rtt: Duration) -> bool {
    last_round.is_some_and(|last| rtt >= last + (last / LONG_DIVISOR).max(GROWTH_MIN))
}

fn shorter(least: Option<Duration>, rtt: Duration) -> Duration {
    least.map_or(rtt, |least| least.min(rtt))
}

/// Returns the window with which to leave slow start.
///
/// `flight` is the bytes in flight when the RTT began to rise, which estimates what the path holds
/// without a queue. The current window is too large, because it has kept growing since then. If
/// other traffic caused the rise, `flight` may be too small, so the result is at least the measured
/// bandwidth-delay product.
fn path_bytes(sample: &AckSample, flight: u64) -> u64 {
    let rate = sample.rate.and_then(|rate| rate.rate).unwrap_or(0);
    let product = u128::from(rate) * sample.min_rtt.as_nanos() / 1_000_000_000;
    u64::try_from(product).unwrap_or(u64::MAX).max(flight)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::congestion::RateSample;
    use crate::time::Time;

    const DATAGRAM: u64 = 1_200;

    fn sample(rtt: Duration) -> AckSample {
        AckSample {
            newly_acked: DATAGRAM,
            growth: DATAGRAM,
            rtt: Some(rtt),
            srtt: rtt,
            min_rtt: rtt,
            rate: Some(RateSample {
                tx_in_flight: 77_000,
                ..RateSample::default()
            }),
            ..AckSample::default()
        }
    }

    /// Runs a round of `samples` ACKs and returns the decision for the last.
    fn round(hystart: &mut HyStart, rtt: Duration, samples: u32) -> Decision {
        let mut decision = Decision::Grow(0);
        for nth in 0..samples {
            decision = hystart.on_ack(&sample(rtt), nth == 0);
        }
        decision
    }

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// Returns a `HyStart` that has just entered conservative slow start, because the RTT rose from
    /// `before` to `after`.
    fn conservative(before: Duration, after: Duration) -> HyStart {
        let mut hystart = HyStart::default();
        round(&mut hystart, before, 8);
        round(&mut hystart, after, 8);
        assert!(hystart.is_conservative());
        hystart
    }

    #[test]
    fn rtt_threshold_is_clamped_eighth_of_rtt() {
        for (before, growth) in [(2, 4), (16, 4), (32, 4), (80, 10), (128, 16), (600, 16)] {
            for (more, grown) in [(growth * 1_000 - 1, false), (growth * 1_000, true)] {
                let mut hystart = HyStart::default();
                round(&mut hystart, ms(before), 8);
                round(&mut hystart, ms(before) + Duration::from_micros(more), 8);
                assert_eq!(
                    hystart.is_conservative(),
                    grown,
                    "{before} ms and {more} us"
                );
            }
        }
    }

    #[test]
    fn entering_conservative_slow_start_needs_eight_rtt_samples() {
        let mut hystart = HyStart::default();
        round(&mut hystart, ms(40), 8);
        round(&mut hystart, ms(80), 7);
        assert!(!hystart.is_conservative());
        hystart.on_ack(&sample(ms(80)), false);
        assert!(hystart.is_conservative());
    }

    #[test]
    fn one_low_rtt_sample_prevents_conservative_slow_start() {
        let mut hystart = HyStart::default();
        round(&mut hystart, ms(40), 8);
        round(&mut hystart, ms(80), 7);
        for _ in 0..20 {
            hystart.on_ack(&sample(ms(41)), false);
        }
        assert!(!hystart.is_conservative());
    }

    /// Runs a round with one ACK every 2 ms, whose RTTs in milliseconds are `rtts`. Returns, for
    /// each ACK, whether the flow is then in conservative slow start.
    fn paced(hystart: &mut HyStart, from: u64, rtts: &[u64]) -> Vec<bool> {
        let mut slow = Vec::new();
        for (nth, rtt) in (0..).zip(rtts) {
            let mut sample = sample(ms(*rtt));
            (sample.now, sample.min_rtt) = (Time::from_millis(from + 2 * nth), ms(40));
            hystart.on_ack(&sample, nth == 0);
            slow.push(hystart.is_conservative());
        }
        slow
    }

    #[test]
    fn rtt_increase_is_detected_in_mid_round() {
        let mut hystart = HyStart::default();
        paced(&mut hystart, 0, &[40; 8]);
        let growing: Vec<u64> = (40..60).collect();
        let slow = paced(&mut hystart, 40, &growing);
        // Conservative slow start begins at the eighth sample of 50 ms or more.
        assert_eq!(slow.iter().position(|slow| *slow), Some(17), "{slow:?}");
        // The next round has a queue from its start, so conservative slow start continues.
        let slow = paced(&mut hystart, 100, &[52; 12]);
        assert!(slow.iter().all(|slow| *slow));
    }

    #[test]
    fn slow_start_resumes_when_queue_drains() {
        let mut hystart = HyStart::default();
        paced(&mut hystart, 0, &[40; 8]);
        paced(&mut hystart, 40, &[40, 50, 51, 52, 53, 54, 55, 56, 57]);
        assert!(hystart.is_conservative());
        let slow = paced(&mut hystart, 80, &[41; 9]);
        assert_eq!(slow.iter().position(|slow| !slow), Some(7), "{slow:?}");
        assert_eq!(hystart.this_round, Some(ms(41)), "the whole round counts");
    }

    #[test]
    fn intermittent_high_rtts_do_not_trigger_conservative_slow_start() {
        let mut hystart = HyStart::default();
        paced(&mut hystart, 0, &[40; 8]);
        let rtts: Vec<u64> = (0..200).map(|n| if n % 8 == 0 { 44 } else { 60 }).collect();
        let slow = paced(&mut hystart, 40, &rtts);
        assert!(slow.iter().all(|slow| !slow));
    }

    /// In neqo #3505, the ACK between two rounds was counted in neither.
    #[test]
    fn round_ending_ack_is_first_sample_of_next_round() {
        let mut hystart = HyStart::default();
        round(&mut hystart, ms(40), 8);
        hystart.on_ack(&sample(ms(90)), true);
        assert_eq!((hystart.last_round, hystart.samples), (Some(ms(40)), 1));
    }

    /// In neqo #3506, conservative slow start ended at once because of RTT samples taken before it
    /// began.
    #[test]
    fn resuming_slow_start_needs_eight_new_rtt_samples() {
        let mut hystart = conservative(ms(40), ms(50));
        for _ in 0..7 {
            hystart.on_ack(&sample(ms(49)), false);
            assert!(hystart.is_conservative());
        }
        hystart.on_ack(&sample(ms(49)), false);
        assert!(
            !hystart.is_conservative(),
            "slow start resumes after a spurious increase"
        );
    }

    #[test]
    fn conservative_slow_start_grows_at_quarter_rate() {
        let mut hystart = conservative(ms(40), ms(50));
        let grow = |hystart: &mut HyStart, bytes| {
            let sample = AckSample {
                growth: bytes,
                ..sample(ms(50))
            };
            match hystart.on_ack(&sample, false) {
                Decision::Grow(bytes) => bytes,
                Decision::Leave(_) => panic!("left"),
            }
        };
        assert_eq!(grow(&mut hystart, 1_200), 300);
        let total: u64 = (0..1_000).map(|_| grow(&mut hystart, 3)).sum();
        assert_eq!(total, 750);
    }

    #[test]
    fn five_conservative_rounds_end_slow_start() {
        let mut hystart = conservative(ms(40), ms(50));
        for _ in 0..4 {
            let decision = round(&mut hystart, ms(55), 8);
            assert_eq!(decision, Decision::Grow(300));
        }
        let decision = hystart.on_ack(&sample(ms(55)), true);
        assert_eq!(decision, Decision::Leave(77_000));
    }

    /// Returns whether slow start ends after the first round of conservative slow start and one
    /// more round. The extra round has `samples` RTT samples, the lowest being `least` ms. `path`
    /// is the path's minimum RTT in ms.
    fn ends_after(path: u64, least: u64, samples: u64) -> bool {
        let at = |millis| AckSample {
            min_rtt: ms(path),
            ..sample(ms(millis))
        };
        let mut hystart = conservative(ms(path), ms(path + 5));
        // The rest of the round in which conservative slow start began cannot end slow start.
        for _ in 0..8 {
            hystart.on_ack(&at(2 * path + 20), false);
        }
        for nth in 0..samples {
            assert_eq!(
                hystart.on_ack(&at(least + nth), nth == 0),
                Decision::Grow(300)
            );
        }
        hystart.on_ack(&at(2 * path + 20), true) == Decision::Leave(77_000)
    }

    #[test]
    fn round_with_doubled_rtt_ends_slow_start() {
        assert!(!ends_after(40, 79, 8) && ends_after(40, 80, 8));
        assert!(!ends_after(40, 80, 7), "too few samples");
        assert!(!ends_after(2, 9, 8) && ends_after(2, 10, 8), "busy hosts");
    }

    #[test]
    fn cwnd_at_slow_start_exit_is_at_least_measured_bdp() {
        let mut hystart = conservative(ms(40), ms(50));
        for _ in 0..4 {
            round(&mut hystart, ms(55), 8);
        }
        let mut last = sample(ms(55));
        last.min_rtt = ms(40);
        last.rate = Some(RateSample {
            rate: Some(5_000_000),
            ..RateSample::default()
        });
        assert_eq!(hystart.on_ack(&last, true), Decision::Leave(200_000));
    }

    #[test]
    fn hystart_is_off_below_one_millisecond_rtt() {
        for (micros, is_applicable) in [(50, false), (999, false), (1_000, true)] {
            let mut sample = sample(ms(60));
            sample.srtt = Duration::from_micros(micros);
            assert_eq!(HyStart::is_applicable(&sample), is_applicable);
        }
    }
}
