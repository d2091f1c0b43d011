//! The probe timeout, or PTO (RFC 9002 s6.2, RFC 6298 s5).

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::rtt::RttEstimator;
use crate::backoff::{Backoff, DOUBLED_MAX};
use crate::time::{Nanos, Time};

/// The timeout before the first RTT sample (RFC 6298 s2.1).
const INITIAL_PTO: Duration = Duration::from_secs(1);
/// The first probe is at most this much later than the largest recent RTT, or four minimum RTTs if
/// that is more. It is the least margin of Linux's retransmission timeout.
const MARGIN: Nanos = Nanos::of(Duration::from_millis(200));

/// The backoff doubles at least this. On a short path, an unanswered probe more often means a busy
/// peer than a second loss, and each of its clients would send five more before TCP sends one. The
/// second timeout thus outlasts the 100 ms for which a container's CPU quota can stop a server.
const BACKOFF_BASE_MIN: Nanos = Nanos::of(Duration::from_millis(64));
/// The longest time for which a peer holds the ACK of a steady transfer or a repair packet.
pub(crate) const STEADY_ACK_DELAY: Nanos = Nanos::of(Duration::from_millis(50));

/// On a lossy path or after a pause, small probes divide a long timeout into this many steps.
///
/// A burst of loss that takes the whole window is noticed only once a probe and its ACK get
/// through. With backoff alone, the sender would wait up to as long again as the burst lasted, and
/// far longer if the link loses a number of packets rather than a span of time. The small probes
/// of one timeout and their ACKs are as large as two full datagrams, so they can fill a slow link.
///
/// Test: `bursts_longer_than_the_window_cause_no_stall`.
const STEPS: u8 = 16;
/// Only this many timeouts in a row are divided. A longer silence is an outage.
const DIVIDED_MAX: u32 = 6;

/// Returns the timeout without backoff: `srtt + max(4 * rttvar, G) + delay` (RFC 9002 s6.2.1),
/// where `delay` is how long the peer may delay its ACK. It is one second before the first sample.
#[inline]
pub(super) fn timeout(rtt: &RttEstimator, delay: Nanos) -> Nanos {
    rtt.upper_bound()
        .map_or(Nanos::of(INITIAL_PTO), |it| it + delay)
}

/// Returns the wait for the first probe, which is the timeout unless a pause has inflated that.
///
/// A few samples from a pause raise `srtt + 4 * rttvar` to over twice its length. A loss is most
/// likely just then, and would stall the stream for longer than the pause did. The samples
/// that follow may be few, so the latest counts too: the wait exceeds it by little more than the
/// interval at which a silent peer is probed.
///
/// A message that is dropped just after a pause can still wait as long again as the pause.
#[inline]
fn first_wait(rtt: &RttEstimator, delay: Nanos) -> Nanos {
    let timeout = timeout(rtt, delay);
    if timeout <= MARGIN + delay {
        return timeout;
    }
    let margin = MARGIN.max(rtt.min_nanos().unwrap_or(timeout) * 4);
    let limit = rtt.latest().map(|it| Nanos::of(it + DOUBLED_MAX));
    let peak = rtt.peak().min(limit);
    peak.map_or(timeout, |peak| timeout.min(peak + margin + delay))
}

/// When a packet is acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum AckTiming {
    Immediate,
    /// Within the peer's maximum ACK delay.
    #[default]
    Delayed,
    /// Together with the data that follows it.
    WithMore,
}

/// Whether the peer may be holding the ACK of the packets in flight.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
enum Flight {
    /// They are no part of a steady transfer.
    #[default]
    Plain,
    /// None has requested an ACK since the last one arrived.
    Unrequested,
    Requested,
}

/// The probe timer. It restarts when a packet is sent, newly acknowledged or lost, but not on a
/// duplicate ACK.
///
/// Sending cannot postpone the timer indefinitely, because the deadline is also limited by the send
/// time of the oldest packet in flight (RFC 6298 s5.1, s5.3). RFC 9002 s6.2.1 has no such limit.
/// There, a window that takes two round trips to send would be sent in full before the first probe.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct ProbeTimer {
    /// When the timer was last restarted, for any reason.
    armed_at: Time,
    /// When the timer was last restarted by an ACK, a loss or its own expiry.
    progress_at: Time,
    /// Counts the timeouts since a packet was last acknowledged.
    pub(super) backoff: Backoff,
    /// When the peer acknowledges the newest packet.
    newest: AckTiming,
    /// Whether the peer holds the ACKs of a steady transfer.
    pub(super) peer_holds_acks: bool,
    pub(super) peer_holds_repair_acks: bool,
    flight: Flight,
    /// The steps that are left of the current timeout, or 0 if it is not divided.
    steps: u8,
}

impl ProbeTimer {
    /// Restarts the timer for a sent packet.
    pub(super) fn on_sent(&mut self, now: Time, timing: AckTiming) {
        (self.armed_at, self.newest) = (now, timing);
        match (self.flight, timing) {
            (Flight::Plain, AckTiming::WithMore) if self.peer_holds_acks => {
                self.flight = Flight::Unrequested
            }
            (Flight::Unrequested, AckTiming::Immediate | AckTiming::Delayed) => {
                (self.flight, self.progress_at) = (Flight::Requested, now)
            }
            _ => {}
        }
    }

    pub(super) fn on_flight_ended(&mut self) {
        self.flight = Flight::Plain;
    }

    /// Returns how long the peer may hold an ACK of this flight.
    #[inline]
    pub(super) fn ack_delay_max(&self, announced: Nanos) -> Nanos {
        match self.flight != Flight::Plain {
            true => STEADY_ACK_DELAY.max(announced),
            false => announced,
        }
    }

    /// Restarts the timer and resets the backoff for a newly acknowledged packet. The restart is
    /// backdated by the peer's `ack_delay`, because holding back this ACK does not make the ACKs of
    /// later packets any later.
    pub(super) fn on_newly_acked(&mut self, now: Time, ack_delay: Nanos) {
        let acked_at = now.minus(ack_delay);
        self.armed_at = self.armed_at.max(acked_at);
        self.progress_at = self.progress_at.max(acked_at);
        if self.flight == Flight::Requested {
            self.flight = Flight::Unrequested;
        }
        self.reset_backoff();
    }

    /// Restarts the timer after it fired, and increases the backoff, even if no probe can be sent
    /// now.
    pub(super) fn on_fired(&mut self, now: Time) {
        self.rearm(now);
        self.backoff.on_timeout();
        self.steps = 0;
    }

    /// Divides the timeout that has just started into steps, unless the silence is already long.
    pub(super) fn divide(&mut self) {
        if self.count() <= DIVIDED_MAX {
            self.steps = STEPS;
        }
    }

    /// Returns whether the deadline is that of a small probe, rather than the end of the timeout.
    pub(super) fn is_small_probe_next(&self) -> bool {
        self.steps > 1
    }

    pub(super) fn is_in_first_step(&self) -> bool {
        self.steps == STEPS
    }

    /// Starts the next step of a divided timeout.
    pub(super) fn on_small_probe(&mut self, now: Time) {
        self.rearm(now);
        self.steps -= 1;
    }

    /// Restarts the timer after the time threshold declared a loss, to give the retransmission a
    /// full PTO.
    pub(super) fn on_lost_by_age(&mut self, now: Time) {
        self.rearm(now);
    }

    fn rearm(&mut self, now: Time) {
        self.armed_at = now;
        self.progress_at = now;
    }

    /// Returns the number of timeouts since a packet was last acknowledged.
    pub(super) fn count(&self) -> u32 {
        self.backoff.timeouts()
    }

    /// Resets the backoff, as a new path requires.
    pub(super) fn reset_backoff(&mut self) {
        (self.backoff, self.steps) = Default::default();
    }

    /// Returns when the timer fires. `oldest` is the send time of the oldest packet in flight.
    #[inline]
    pub(super) fn deadline(&self, rtt: &RttEstimator, max_ack_delay: Nanos, oldest: Time) -> Time {
        if self.steps > 0 {
            return self.end_of_step(rtt);
        }
        let wait = |delay| match self.count() {
            0 => first_wait(rtt, delay),
            _ => Nanos::of(self.later_wait(first_wait(rtt, delay))),
        };
        let may_be_held = self.flight == Flight::Unrequested && self.newest == AckTiming::WithMore;
        let with_ack_delay = match may_be_held {
            true => wait(self.ack_delay_max(max_ack_delay)),
            false => wait(max_ack_delay),
        };
        let latest = self.progress_at.max(oldest).plus(with_ack_delay);
        let from_newest = match self.newest {
            AckTiming::Immediate => wait(Nanos::ZERO),
            AckTiming::Delayed | AckTiming::WithMore => with_ack_delay,
        };
        latest.min(self.armed_at.plus(from_newest))
    }

    /// Returns the backed-off wait.
    fn later_wait(&self, first: Nanos) -> Duration {
        self.backoff.wait(first.max(BACKOFF_BASE_MIN).duration())
    }

    /// Returns when the current step of a divided timeout ends.
    #[cold]
    fn end_of_step(&self, rtt: &RttEstimator) -> Time {
        let whole = self.later_wait(first_wait(rtt, Nanos::ZERO));
        // Subtracting the rounded remainders makes the steps add up exactly.
        let left = |steps: u8| whole.saturating_mul(steps.into()) / u32::from(STEPS);
        self.progress_at + (left(self.steps) - left(self.steps - 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DELAY: Nanos = Nanos::of(Duration::from_millis(8));
    /// A send time for the oldest packet that is too late to affect the deadline.
    const LATEST: Time = Time::from_millis(1 << 40);

    fn rtt_of(millis: u64) -> RttEstimator {
        let mut rtt = RttEstimator::default();
        for _ in 0..200 {
            rtt.sample(Duration::from_millis(millis), Duration::ZERO);
        }
        rtt
    }

    #[test]
    fn pto_follows_the_rfc_9002_formula() {
        assert_eq!(
            timeout(&RttEstimator::default(), DELAY).duration(),
            INITIAL_PTO
        );
        let mut rtt = RttEstimator::default();
        rtt.sample(Duration::from_millis(100), Duration::ZERO);
        assert_eq!(
            timeout(&rtt, DELAY).duration(),
            Duration::from_millis(100 + 200 + 8)
        );
        // The RTT variation has decayed to zero, so the timer granularity applies.
        assert_eq!(
            timeout(&rtt_of(40), DELAY).duration(),
            Duration::from_millis(40 + 1 + 8)
        );
    }

    #[test]
    fn immediate_ack_request_excludes_ack_delay_from_pto() {
        let rtt = rtt_of(40);
        let mut timer = ProbeTimer::default();
        timer.on_sent(Time::from_millis(100), AckTiming::Immediate);
        assert_eq!(timer.deadline(&rtt, DELAY, LATEST), Time::from_millis(141));
        timer.on_sent(Time::from_millis(100), AckTiming::Delayed);
        assert_eq!(timer.deadline(&rtt, DELAY, LATEST), Time::from_millis(149));
    }

    #[test]
    fn held_ack_may_take_its_whole_delay_on_a_short_path() {
        let mut timer = ProbeTimer {
            peer_holds_acks: true,
            ..ProbeTimer::default()
        };
        timer.on_sent(Time::ZERO, AckTiming::WithMore);
        assert_eq!(
            timer.deadline(&rtt_of(2), DELAY, LATEST),
            Time::from_millis(2 + 1 + 50)
        );
    }

    /// When sending continues without ACKs, the deadline follows the oldest packet in flight.
    #[test]
    fn sending_cannot_postpone_pto_indefinitely() {
        let rtt = rtt_of(40);
        let mut timer = ProbeTimer::default();
        timer.on_newly_acked(Time::from_millis(100), Nanos::ZERO);
        for millis in (100..200).step_by(5) {
            timer.on_sent(Time::from_millis(millis), AckTiming::Delayed);
            let oldest = Time::from_millis(90);
            let due = timer.deadline(&rtt, DELAY, oldest);
            assert_eq!(due, Time::from_millis(149), "from the last ACK");
            let oldest = Time::from_millis(100).max(Time::from_millis(millis - 20));
            let due = timer.deadline(&rtt, DELAY, oldest);
            assert_eq!(
                due,
                oldest + timeout(&rtt, DELAY).duration(),
                "from the oldest packet in flight"
            );
        }
    }

    #[test]
    fn ack_resets_backoff_and_restarts_timer() {
        let rtt = rtt_of(80);
        let mut timer = ProbeTimer::default();
        timer.on_sent(Time::from_millis(0), AckTiming::Immediate);
        timer.on_fired(Time::from_millis(81));
        assert_eq!(
            timer.deadline(&rtt, DELAY, LATEST),
            Time::from_millis(81 + 162)
        );
        timer.on_fired(Time::from_millis(243));
        assert_eq!(
            timer.deadline(&rtt, DELAY, LATEST),
            Time::from_millis(243 + 324)
        );
        timer.on_newly_acked(Time::from_millis(250), Nanos::ZERO);
        assert_eq!(
            timer.deadline(&rtt, DELAY, LATEST),
            Time::from_millis(250 + 81)
        );
    }

    /// When a delayed ACK restarts the probe timer, the deadline for the packets still in flight
    /// must not include the ACK delay twice.
    #[test]
    fn pto_restart_is_backdated_by_ack_delay() {
        let rtt = rtt_of(40);
        let mut timer = ProbeTimer::default();
        timer.on_sent(Time::from_millis(100), AckTiming::Delayed);
        timer.on_newly_acked(Time::from_millis(148), DELAY);
        let due = timer.deadline(&rtt, DELAY, LATEST);
        assert_eq!(due, Time::from_millis(140 + 49));
        timer.on_sent(Time::from_millis(149), AckTiming::Delayed);
        timer.on_newly_acked(Time::from_millis(150), DELAY);
        let due = timer.deadline(&rtt, DELAY, LATEST);
        assert_eq!(due, Time::from_millis(149 + 49));
    }

    #[test]
    fn small_probes_are_bounded_and_keep_the_backoff() {
        let mut rtt = RttEstimator::default();
        rtt.sample(Duration::from_millis(20), Duration::ZERO);
        let (mut timer, mut now) = (ProbeTimer::default(), Time::ZERO);
        let mut small_probes = Vec::new();
        for millis in [128, 256, 512, 1_024, 2_000, 2_000, 2_000, 2_000, 2_000] {
            timer.on_fired(now);
            timer.divide();
            let (began, mut sent) = (now, 0);
            loop {
                now = timer.deadline(&rtt, Nanos::ZERO, Time::ZERO);
                if !timer.is_small_probe_next() {
                    break;
                }
                timer.on_small_probe(now);
                timer.on_sent(now, AckTiming::Immediate);
                sent += 1;
            }
            assert_eq!(now - began, Duration::from_millis(millis));
            small_probes.push(sent);
        }
        assert_eq!(small_probes, [15, 15, 15, 15, 15, 15, 0, 0, 0]);
    }
}
