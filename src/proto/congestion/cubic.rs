//! CUBIC (RFC 9438). After a reduction, the window follows a cubic function of time: it returns to
//! its previous maximum, levels off, and then probes for more. HyStart++ (RFC 9406) or a loss ends
//! slow start.
//!
//! ```text
//!   cwnd                                             W(t) = C (t - K)^3 + W_max
//!    |              /
//!    |             /  convex: probes for more
//!  W_max - - -.--''
//!    |      .'
//!    |     /  concave: returns to W_max
//!    +----+----------------- t
//!         0    K
//! ```
//!
//! On paths with a small bandwidth-delay product, the curve grows more slowly than Reno. There the
//! Reno-friendly estimate `W_est` is used instead.
//!
//! All arithmetic uses fixed-point bytes and integer nanoseconds, so results are the same on every
//! machine.

mod curve;
mod fixed_point;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::hystart::{Decision, HyStart};
use super::window::{self, Flight, Rounds};
use super::{AckSample, Cause, Congested, Controller, Sent, Setup, initial_window, minimum_window};
use crate::time::Time;

use curve::Curve;
use fixed_point::FixedBytes;

/// A fraction, as numerator and denominator.
type Fraction = (u64, u64);

/// The fraction of the window that remains after a loss (beta, RFC 9438 s4.6).
const AFTER_LOSS: Fraction = (7, 10);
/// The fraction of the window that remains after a CE mark. It is larger than after a loss, because
/// routers mark while their queues are still short (RFC 8511 s3.1).
const AFTER_MARK: Fraction = (85, 100);
/// The fast convergence factor (1 + beta) / 2, applied if the window did not regain the last
/// `W_max` (RFC 9438 s4.7).
const CONVERGENCE: Fraction = (85, 100);
/// The growth of `W_est` in datagrams per round trip, 3 (1 - beta) / (1 + beta). It gives the same
/// average window as Reno (RFC 9438 s4.3).
const ALPHA: Fraction = (9, 17);
/// The growth of `W_est` in datagrams per round trip, once `W_est` has regained the window from
/// before the reduction.
const ALPHA_LATER: Fraction = (1, 1);

/// The CUBIC congestion controller. All sizes are in bytes.
///
/// ```
/// # mod aqueduct { pub use {aqueduct_proto::*, aqueduct_proto as protocol}; }
/// use aqueduct::protocol::congestion::{AckSample, Cause, Congested, Controller, Cubic, Setup};
/// use aqueduct::protocol::time::Time;
///
/// let mut cubic = Cubic::new(Setup::new(1_200));
/// cubic.on_ack(&AckSample { newly_acked: 12_000, growth: 12_000, ..AckSample::default() });
/// assert_eq!((cubic.cwnd(), cubic.state()), (28_000, "slow start"));
/// cubic.on_congestion(&Congested { now: Time::ZERO, cause: Cause::Loss, inflight: 28_000 });
/// assert_eq!((cubic.cwnd(), cubic.state()), (19_600, "congestion avoidance"));
/// ```
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Cubic {
    mtu: u16,
    current: WindowState,
    /// The HyStart++ state. It is allocated once the RTT is long enough for HyStart++ to apply, and
    /// freed when the first slow start ends.
    hystart: Option<Box<HyStart>>,
    rounds: Rounds,
    flight: Flight,
    /// The minimum RTT, or `None` before the first sample.
    min_rtt: Option<Duration>,
    /// Whether a loss or CE mark has ever reduced the window.
    has_reduced: bool,
    /// The state before the last reduction, while that can still be undone.
    undo_state: Option<Box<WindowState>>,
}

/// The state that a reduction changes and an undo restores (RFC 9438 s4.9).
#[derive(Clone, Debug, Serialize, Deserialize)]
struct WindowState {
    cwnd: FixedBytes,
    ssthresh: u64,
    /// The window at the last congestion event, after fast convergence, or 0 if unknown.
    w_max: u64,
    /// The window just before the last reduction (`cwnd_prior`).
    prior: u64,
    /// The current congestion avoidance stage, which starts with its first ACK.
    stage: Option<Box<Stage>>,
}

/// A congestion avoidance stage, which lasts until the next reduction.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Stage {
    curve: Curve,
    /// The start of the stage, shifted forward by idle and application-limited time.
    began: Time,
    /// The time of the last ACK. Any application-limited time before that ACK has already been
    /// excluded from the cubic curve's elapsed time.
    counted: Time,
    /// The window that NewReno would have (`W_est`).
    reno: FixedBytes,
}

impl Cubic {
    /// Creates a controller with the initial window.
    pub fn new(setup: Setup) -> Self {
        Cubic {
            mtu: setup.mtu.max(1),
            current: WindowState {
                cwnd: FixedBytes::new(initial_window(setup.mtu)),
                ssthresh: u64::MAX,
                w_max: 0,
                prior: 0,
                stage: None,
            },
            hystart: None,
            rounds: Rounds::default(),
            flight: Flight::default(),
            min_rtt: None,
            has_reduced: false,
            undo_state: None,
        }
    }

    fn is_slow_start(&self) -> bool {
        self.cwnd() < self.current.ssthresh
    }

    /// Grows the window by the acknowledged bytes, up to `ssthresh`, and returns the bytes left
    /// over.
    fn slow_start(&mut self, sample: &AckSample, begins_round: bool) -> u64 {
        // HyStart++ applies only to the first slow start. Later slow starts end at a known
        // `ssthresh` (RFC 9406 s4.3).
        let decision = if self.current.ssthresh == u64::MAX && HyStart::is_applicable(sample) {
            let hystart = self.hystart.get_or_insert_default();
            hystart.on_ack(sample, begins_round)
        } else {
            // Reset the state without freeing it. Otherwise an RTT that hovers around the minimum
            // for HyStart++ would cause an allocation at each crossing.
            if let Some(hystart) = &mut self.hystart {
                **hystart = HyStart::default();
            }
            Decision::Grow(sample.growth)
        };
        match decision {
            // Most ACKs of an application-limited flow take this shortcut.
            Decision::Grow(0) => 0,
            Decision::Grow(bytes) => {
                let room = self.current.ssthresh.saturating_sub(self.cwnd());
                let growth = bytes.min(room);
                self.current.cwnd = self.current.cwnd.plus(FixedBytes::new(growth));
                bytes - growth
            }
            Decision::Leave(bytes) => {
                let window = bytes.clamp(minimum_window(self.mtu), self.cwnd());
                self.current.cwnd = FixedBytes::new(window);
                self.current.ssthresh = window;
                self.current.w_max = window;
                self.current.prior = window;
                self.hystart = None;
                0
            }
        }
    }

    /// Grows the window along the cubic curve, or to `W_est` if that is larger (RFC 9438 s4.2 to
    /// s4.5).
    fn avoid_congestion(&mut self, now: Time, srtt: Duration, acked: u64) {
        let (cwnd, mtu) = (self.cwnd(), self.mtu);
        // At most one window is acknowledged per round trip, so ignore any excess.
        let acked = acked.min(cwnd);
        let (w_max, prior) = (self.current.w_max, self.current.prior);
        let stage = self.current.stage.get_or_insert_with(|| {
            Box::new(Stage {
                curve: Curve::new(cwnd, w_max, mtu),
                began: now,
                counted: now,
                reno: self.current.cwnd,
            })
        });
        stage.counted = now;
        // Only whole datagrams are in flight, so one round trip acknowledges this many bytes.
        let round = cwnd - cwnd % u64::from(mtu);
        let alpha = if stage.reno.bytes() < prior {
            ALPHA
        } else {
            ALPHA_LATER
        };
        let datagrams = u128::from(acked) * u128::from(mtu) * u128::from(alpha.0);
        stage.reno = stage.reno.plus(FixedBytes::quotient(
            datagrams,
            round.saturating_mul(alpha.1),
        ));
        let t = now - stage.began;
        if stage.curve.at(t) < stage.reno.bytes() {
            self.current.cwnd = self.current.cwnd.max(stage.reno);
            return;
        }
        // Aim for the curve's value one RTT from now, but for at most 1.5 times the window, however
        // far ahead the curve is.
        let ahead = stage.curve.at(t + srtt);
        let aim = ahead.clamp(cwnd, cwnd.saturating_add(cwnd / 2));
        let growth = u128::from(aim - cwnd) * u128::from(acked);
        let grown = self.current.cwnd.plus(FixedBytes::quotient(growth, round));
        self.current.cwnd = grown.min(FixedBytes::new(aim)).max(self.current.cwnd);
    }

    /// Excludes idle or application-limited time from the curve (RFC 9438 s5.8).
    fn exclude_time(&mut self, time: Duration) {
        if let Some(stage) = &mut self.current.stage {
            stage.began += time;
            stage.counted += time;
        }
    }

    /// Reduces the window to a fraction, given by `left`, of the window bytes that were in use.
    fn reduce(&mut self, event: &Congested, left: Fraction) {
        let used = self.flight.used(self.cwnd(), event);
        // Fast convergence lowers only `W_max`, to release bandwidth to new flows (RFC 9438 s4.7).
        // The curve stays within a datagram of `W_max` for seconds, so fast convergence applies
        // only if the window fell short of `W_max` by more than a datagram.
        let has_shrunk = used.saturating_add(self.mtu.into()) < self.current.w_max;
        self.current.w_max = if has_shrunk {
            fraction_of(used, CONVERGENCE)
        } else {
            used
        };
        self.has_reduced = true;
        self.current.prior = used;
        self.current.ssthresh = fraction_of(used, left).max(minimum_window(self.mtu));
        self.current.cwnd = FixedBytes::new(self.current.ssthresh);
        self.end_stage();
    }

    fn end_stage(&mut self) {
        self.current.stage = None;
        self.hystart = None;
    }
}

impl Controller for Cubic {
    fn responds_to_ecn(&self) -> bool {
        true
    }

    fn on_ack(&mut self, sample: &AckSample) {
        if sample.rtt.is_some() {
            self.min_rtt = Some(sample.min_rtt);
        }
        let begins_round = self.rounds.begins(sample);
        if begins_round {
            self.flight.on_round(sample);
        }
        let acked = if self.is_slow_start() {
            self.slow_start(sample, begins_round)
        } else {
            sample.growth
        };
        if acked > 0 {
            self.avoid_congestion(sample.now, sample.srtt, acked);
        } else if sample.newly_acked > 0 {
            let stage = self.current.stage.as_ref();
            let counted = stage.map_or(sample.now, |stage| stage.counted);
            self.exclude_time(sample.now - counted);
        }
    }

    fn on_congestion(&mut self, event: &Congested) {
        match event.cause {
            Cause::Loss => {
                self.undo_state = Some(Box::new(self.current.clone()));
                self.reduce(event, AFTER_LOSS);
            }
            Cause::Mark => {
                // A CE mark proves congestion, so earlier losses can no longer be undone. In slow
                // start the window may be twice the BDP, so reduce it as for a loss (RFC 8511
                // s3.1).
                self.undo_state = None;
                let slow_start = self.is_slow_start();
                self.reduce(event, if slow_start { AFTER_LOSS } else { AFTER_MARK });
            }
            // Keep the `ssthresh` that the preceding loss set. Slow start returns to it, and a new
            // curve starts there (RFC 9438 s4.8).
            Cause::Persistent => {
                (self.undo_state).get_or_insert_with(|| Box::new(self.current.clone()));
                self.current.cwnd = FixedBytes::new(minimum_window(self.mtu));
                self.current.w_max = 0;
                self.end_stage();
            }
        }
    }

    fn on_undo(&mut self, _now: Time) {
        // Keep the current state if the window has already outgrown the saved one (RFC 9438
        // s4.9.2).
        if let Some(undo_state) = self.undo_state.take()
            && undo_state.cwnd >= self.current.cwnd
        {
            self.current = *undo_state;
        }
    }

    fn on_sent(&mut self, sent: &Sent) {
        self.flight.on_sent(sent, self.cwnd(), self.mtu);
        if let Some(idle) = sent.idle {
            self.exclude_time(idle);
        }
    }

    fn on_restart_from_idle(&mut self, _now: Time, delivered: u64) {
        let cwnd = self.cwnd();
        self.current.ssthresh = window::ssthresh_after_idle(cwnd, self.current.ssthresh);
        self.current.cwnd = FixedBytes::new(window::after_idle(cwnd, delivered, self.mtu));
        self.undo_state = None;
        self.end_stage();
    }

    fn on_mtu(&mut self, mtu: u16) {
        self.mtu = mtu.max(1);
        let least = FixedBytes::new(minimum_window(self.mtu));
        self.current.cwnd = self.current.cwnd.max(least);
    }

    fn cwnd(&self) -> u64 {
        self.current.cwnd.bytes()
    }

    fn ssthresh(&self) -> u64 {
        self.current.ssthresh
    }

    /// After the first reduction, paces by the minimum RTT instead of the smoothed RTT, but no
    /// faster than in slow start.
    ///
    /// With the smoothed RTT, this flow would send more smoothly than its ACKs arrive. Its packets
    /// would slip through a full queue while unpaced flows took the losses, and it would take 60%
    /// of a link shared with the kernel's CUBIC.
    #[inline]
    fn pacing_rate(&self, srtt: Duration) -> u64 {
        let min_rtt = self.min_rtt.filter(|_| self.has_reduced);
        let unqueued = min_rtt.map_or(srtt, |min_rtt| min_rtt.min(srtt));
        let doubles = self.is_slow_start() || (unqueued < srtt && unqueued < srtt / 8 * 5);
        window::pacing_rate(self.cwnd(), doubles, if doubles { srtt } else { unqueued })
    }

    fn state(&self) -> &'static str {
        if !self.is_slow_start() {
            "congestion avoidance"
        } else if self.hystart.as_ref().is_some_and(|it| it.is_conservative()) {
            "conservative slow start"
        } else {
            "slow start"
        }
    }
}

/// Returns the fraction `part` of `bytes`, rounded down.
fn fraction_of(bytes: u64, part: Fraction) -> u64 {
    let bytes = u128::from(bytes) * u128::from(part.0) / u128::from(part.1);
    u64::try_from(bytes).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
