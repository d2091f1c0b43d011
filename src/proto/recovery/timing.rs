//! Decides which ACK gives an RTT sample, and when to probe (RFC 9002 s5, s6.2).
//!
//! Invariant: no sample includes a suspension of this process, or the wait for a repeated ACK.

use std::num::{NonZeroU32, NonZeroU64};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::pto::{self, AckTiming, ProbeTimer, STEADY_ACK_DELAY};
use super::rtt::RttEstimator;
use crate::time::{Nanos, Time};
use crate::wire::{AckFields, PacketNumber, low_u32};

/// An ACK that is this much later than the probe timeout has met a pause of the path or the peer.
const PAUSE_MIN: Nanos = Nanos::of(Duration::from_millis(500));

/// The RTT estimate and the probe timer of the current path.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Timing {
    rtt: RttEstimator,
    probe_timer: ProbeTimer,
    max_ack_delay_nanos: u32,
    /// The first packet sent after the first RTT sample. Older packets do not count toward
    /// persistent congestion. The value is that number plus one, so that the option fits in a word.
    sampled_from: Option<NonZeroU64>,
    /// The first packet sent since this process was last suspended. Earlier ones give no RTT sample.
    resumed_from: PacketNumber,
    /// The probe timeout before a pause of the path or the peer, in nanoseconds. It is set until an
    /// RTT sample is that short again.
    pto_before_pause: Option<NonZeroU32>,
    /// The low bits of the first packet that cannot have waited for the end of the latest pause.
    first_after_pause: u32,
    /// Whether ACKs are arriving steadily enough to trigger new sends (the "ACK clock"). It is
    /// false if a probe timeout expired between the previous ACK and the latest ACK.
    has_ack_clock: bool,
}

/// The largest packet that an ACK newly acknowledges.
#[derive(Clone, Copy, Debug)]
pub(super) struct LargestAcked {
    pub(super) number: PacketNumber,
    /// The send time, if the packet can give an RTT sample.
    pub(super) sent_at: Option<Time>,
    /// Whether the packet had no data.
    pub(super) is_empty: bool,
}

/// The round trip of a [`LargestAcked`] packet.
#[derive(Clone, Copy, Debug)]
pub(super) struct RoundTrip {
    number: PacketNumber,
    time: Nanos,
    /// The ACK delay that the peer has reported, and the part of it that the peer is allowed.
    delay: Nanos,
    allowed_delay: Nanos,
}

impl Timing {
    /// Creates the state for a path whose first packet number is `first`.
    pub(super) fn new(first: PacketNumber) -> Self {
        Timing {
            rtt: RttEstimator::default(),
            probe_timer: ProbeTimer::default(),
            max_ack_delay_nanos: 0,
            sampled_from: None,
            resumed_from: first,
            pto_before_pause: None,
            first_after_pause: 0,
            has_ack_clock: true,
        }
    }

    /// Returns the state for another path to the same peer. The probe timer keeps running, because
    /// the packets of the old path stay in flight.
    #[must_use]
    pub(super) fn for_new_path(&self, first: PacketNumber) -> Self {
        Timing {
            probe_timer: self.probe_timer,
            max_ack_delay_nanos: self.max_ack_delay_nanos,
            ..Timing::new(first)
        }
    }

    pub(super) fn rtt(&self) -> &RttEstimator {
        &self.rtt
    }

    pub(super) fn probe_timer(&self) -> &ProbeTimer {
        &self.probe_timer
    }

    /// Returns the probe timeout without backoff.
    pub(super) fn pto(&self) -> Nanos {
        pto::timeout(&self.rtt, self.max_ack_delay())
    }

    /// Returns when the probe timer fires. `oldest` is the send time of the oldest packet in flight.
    #[inline]
    pub(super) fn probe_deadline(&self, oldest: Time) -> Time {
        self.probe_timer
            .deadline(&self.rtt, self.max_ack_delay(), oldest)
    }

    pub(super) fn has_ack_clock(&self) -> bool {
        self.has_ack_clock
    }

    /// Returns whether this packet was sent after the path's first RTT sample.
    pub(super) fn is_after_first_sample(&self, number: PacketNumber) -> bool {
        self.sampled_from
            .is_some_and(|from| number >= PacketNumber::new(from.get() - 1))
    }

    pub(super) fn max_ack_delay(&self) -> Nanos {
        Nanos(self.max_ack_delay_nanos.into())
    }

    /// Sets the peer's maximum ACK delay, which is capped at about 4 s.
    pub(super) fn set_max_ack_delay(&mut self, delay: Duration) {
        self.max_ack_delay_nanos = u32::try_from(delay.as_nanos()).unwrap_or(u32::MAX);
    }

    pub(super) fn allow_steady_acks(&mut self) {
        self.probe_timer.peer_holds_acks = true;
    }

    pub(super) fn allow_late_repair_acks(&mut self) {
        self.probe_timer.peer_holds_repair_acks = true;
    }

    /// Restarts the probe timer for a sent packet.
    #[inline(always)]
    pub(super) fn on_sent(&mut self, now: Time, timing: AckTiming) {
        self.probe_timer.on_sent(now, timing);
    }

    /// Takes no RTT sample from the packets before `next`, because the process was suspended.
    pub(super) fn on_resumed(&mut self, next: PacketNumber) {
        self.resumed_from = next;
    }

    /// Restarts the probe timer for an ACK that newly acknowledges packets, and that the peer has
    /// held for `delay`. Returns the round trip of the largest one, if it has one.
    #[inline(always)]
    pub(super) fn on_newly_acked(
        &mut self,
        now: Time,
        largest: LargestAcked,
        delay: Nanos,
    ) -> Option<RoundTrip> {
        self.has_ack_clock = self.probe_timer.count() == 0;
        let (sent_at, delay) = match largest.is_empty {
            true => self.without_repair_wait(now, largest.sent_at, delay),
            false => (largest.sent_at, delay),
        };
        let allowed_delay = delay.min(self.probe_timer.ack_delay_max(self.max_ack_delay()));
        self.probe_timer.on_newly_acked(now, allowed_delay);
        Some(RoundTrip {
            number: largest.number,
            time: now.since(sent_at?),
            delay,
            allowed_delay,
        })
    }

    /// Returns the send time and the ACK delay of a repair packet as if the peer had not held its ACK.
    /// BBR would take that wait for a queue. The peer cannot lower the minimum RTT this way.
    fn without_repair_wait(
        &self,
        now: Time,
        sent_at: Option<Time>,
        delay: Nanos,
    ) -> (Option<Time>, Nanos) {
        match (sent_at, self.rtt.min_nanos()) {
            (Some(at), Some(min_rtt)) if self.probe_timer.peer_holds_repair_acks => {
                let wait = delay.min(STEADY_ACK_DELAY).min(now.since(at) - min_rtt);
                (Some(at.plus(wait)), delay - wait)
            }
            _ => (sent_at, delay),
        }
    }

    /// Returns whether a round trip took more than twice the minimum RTT.
    pub(super) fn is_late(&self, trip: RoundTrip) -> bool {
        self.rtt
            .min_nanos()
            .is_some_and(|min| (trip.time - trip.delay) / 2 > min)
    }

    /// Takes an RTT sample from a round trip on the current path, and returns it. Returns `None` if
    /// the round trip includes a suspension or an outage. `next` is the next packet to be sent.
    #[inline(always)]
    pub(super) fn sample_round_trip(
        &mut self,
        now: Time,
        trip: RoundTrip,
        next: PacketNumber,
    ) -> Option<Nanos> {
        let pto = self.pto();
        if trip.number < self.resumed_from || is_repeated_ack(trip.delay, pto) {
            return None;
        }
        self.track_pause(trip, pto, next);
        self.rtt.advance(now);
        self.sample(trip.time, trip.allowed_delay, next);
        Some(trip.time)
    }

    /// Adds a sample to the RTT estimate. `next` is the next packet to be sent.
    pub(super) fn sample(&mut self, rtt: Nanos, ack_delay: Nanos, next: PacketNumber) {
        self.rtt.sample_nanos(rtt, ack_delay);
        if self.sampled_from.is_none() {
            self.sampled_from = NonZeroU64::new(next.next().get());
        }
    }

    /// Restarts the RTT estimate at the first timely sample after a pause.
    ///
    /// Until then, the late samples must lengthen the timers. The pause has left a queue, and
    /// connections that kept timing out would refill it with their probes.
    #[inline(always)]
    fn track_pause(&mut self, trip: RoundTrip, pto: Nanos, next: PacketNumber) {
        let RoundTrip { number, time, .. } = trip;
        match self.pto_before_pause {
            Some(before) if time <= Nanos(before.get().into()) && self.is_after_pause(number) => {
                self.pto_before_pause = None;
                self.rtt.restart();
            }
            before if time > pto + PAUSE_MIN => {
                self.first_after_pause = low_u32(next.get());
                let pto = NonZeroU32::new(pto.0.try_into().unwrap_or(u32::MAX));
                self.pto_before_pause = before.or(pto);
            }
            _ => {}
        }
    }

    /// Returns whether this packet was sent after the latest pause was measured.
    pub(super) fn is_after_pause(&self, number: PacketNumber) -> bool {
        low_u32(number.get()).wrapping_sub(self.first_after_pause) < 1 << 31
    }

    /// Returns whether the timers are still lengthened by a pause.
    pub(super) fn has_measured_pause(&self) -> bool {
        self.pto_before_pause.is_some()
    }

    /// Forgets the minimum RTT, because the path may have changed (RFC 9002 s5.2).
    pub(super) fn on_persistent_congestion(&mut self) {
        self.rtt.forget_min_rtt();
    }

    /// Records that the last packet in flight was acknowledged or declared lost.
    pub(super) fn on_flight_ended(&mut self) {
        self.probe_timer.on_flight_ended();
    }

    /// Restarts the probe timer after the time threshold declared a loss.
    pub(super) fn on_lost_by_age(&mut self, now: Time) {
        self.probe_timer.on_lost_by_age(now);
    }

    /// Handles the probe deadline. Returns true for a probe timeout, and false if only one step of a
    /// divided timeout has ended.
    pub(super) fn on_probe_deadline(&mut self, now: Time) -> bool {
        let is_timeout = !self.probe_timer.is_small_probe_next();
        match is_timeout {
            true => self.probe_timer.on_fired(now),
            false => self.probe_timer.on_small_probe(now),
        }
        is_timeout
    }

    /// Divides the current timeout into steps, each of which ends with a small probe.
    pub(super) fn divide_timeout(&mut self) {
        self.probe_timer.divide();
    }

    /// Sets the jitter of the wait that a probe timeout has just begun, and a limit for it.
    pub(super) fn shape_backoff(&mut self, jitter: u8, longest: Option<Duration>) {
        self.probe_timer.backoff.set_jitter(jitter);
        self.probe_timer.backoff.set_longest(longest);
    }

    pub(super) fn reset_backoff(&mut self) {
        self.probe_timer.reset_backoff();
    }

    /// Restores a copy of [`Timing::probe_timer`], which is all that sending changes.
    pub(super) fn restore(&mut self, probe_timer: ProbeTimer) {
        self.probe_timer = probe_timer;
    }
}

/// Returns whether the ACK delay is so long that this ACK must be a repeat of a lost ACK. The peer
/// sends such a repeat after a probe timeout on either side.
///
/// An RTT sample would then measure the outage. RFC 9002 s5.3 subtracts at most the peer's maximum
/// ACK delay, so a one-minute outage would raise the PTO above a minute. A delay of up to one PTO
/// counts as a slow peer, and does enter the RTT.
fn is_repeated_ack(delay: Nanos, pto: Nanos) -> bool {
    delay > pto || delay >= Nanos::of(AckFields::DELAY_MAX)
}
