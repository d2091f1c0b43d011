//! Lets Startup grow toward the capacity that its flights have shown.
//!
//! A *flight* is a run of packets that were sent without a pause. Its last ACK would arrive one
//! minimum RTT after its first packet left, if sending and forwarding took no time. Its bytes divided
//! by the further time, less the ACK delay, are therefore a lower bound on the rate of the path and of
//! the receiver.
//! Jitter, late ACKs and other flows can only lower that bound. A token bucket can raise it, and
//! then shows itself by heavy loss.
//!
//! Invariant: the window grows at most [`GROWTH`] times per round trip, whenever the ACKs arrive.
//!
//! Test: `megabyte_takes_at_most_four_flights_in_every_mode`.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::congestion::AckSample;
use crate::congestion::bbr::Rs;
use crate::congestion::bbr::arithmetic::{UNBOUNDED, bytes_in, percent, rate_of};
use crate::time::Time;

/// The most that the window is multiplied in one round trip. A factor of 16 gains little on long
/// paths, and slows the worst transfers behind a policer or beside other flows.
const GROWTH: u64 = 8;
/// A shorter flight says more about the jitter than about the rate. This is half an initial window.
const FLIGHT_BYTES_MIN: u64 = 8_000;
/// The error of the clock and of the minimum RTT, which is added to the time of each flight.
const TIME_ERROR: Duration = Duration::from_micros(250);
/// A flight has met a bottleneck if queuing took more than one part in this many of its time.
const QUEUING_PARTS: u32 = 10;
/// The pacing rate in percent of the capacity, after a flight has met a bottleneck. A fifth of the
/// next flight then waits in the queue.
const BOTTLENECK_GAIN: u64 = 125;
/// The rate to try, in percent of that of a flight that has met no bottleneck. Such a flight shows
/// only how fast it was sent, as when the application's first writes trickle in.
const SEARCH_GAIN: u64 = 200;
/// A bucket has run out if the rate has fallen to one part in this many, and a queue exceeds the
/// minimum RTT by this much. The window is then at most this many BDPs.
const REFUTED_PARTS: u64 = 4;
const LONG_QUEUE: Duration = Duration::from_millis(50);
const QUEUED_BDPS: u64 = 3;
/// Loss is heavy above this percentage of the delivered bytes. Those count as at least the
/// following number, so that a few early losses are not heavy.
const HEAVY_LOSS: u64 = 10;
const DELIVERED_MIN: u64 = 40_000;
/// The path is overrun once it has lost more than it has delivered. That is more than counts as
/// random, and more than a short queue drops of a flight whose rate was overestimated. It ends
/// Startup, so it takes this many bytes, which a few bursts of loss do not reach.
///
/// Test: `overflow_of_a_flight_does_not_end_startup_below_the_rate`.
const OVERRUN_BYTES_MIN: u64 = 125_000;

/// Measures flights, and derives the window and the pacing rate from them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(in crate::congestion::bbr) struct Capacity {
    flight: Option<FlightStart>,
    estimate: Option<Estimate>,
    /// The highest rate of any estimate.
    highest: u64,
    /// The window to which the ACKs of this round trip may raise it.
    window_max: u64,
    /// The total bytes delivered and lost.
    delivered: u64,
    lost: u64,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct FlightStart {
    sent_at: Time,
    /// The total bytes delivered before the flight.
    delivered: u64,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Estimate {
    /// The capacity in bytes per second.
    rate: u64,
    /// The length of the flight. Only one that is as long can lower the rate.
    bytes: u64,
    has_met_bottleneck: bool,
}

impl Capacity {
    /// Starts a flight. No packet that was sent before `sent_at` may still be in flight.
    pub(super) fn start_flight(&mut self, sent_at: Time, delivered: u64) {
        self.flight = Some(FlightStart { sent_at, delivered });
    }

    /// Measures the flight up to this ACK, which the peer has `held`.
    pub(super) fn on_ack(&mut self, ack: &AckSample, held: Duration, cwnd: u64, mtu: u64) {
        (self.delivered, self.lost) = (ack.delivered, ack.lost);
        let (Some(rtt), Some(sample)) = (ack.rtt, ack.rate) else {
            return;
        };
        // The first flight has left before `Auto` chooses BBR.
        if self.flight.is_none() && sample.prior_delivered == 0 {
            self.start_flight(ack.now - sample.interval, 0);
        }
        let sent_at = ack.now - rtt;
        let bytes_of = |it: &FlightStart| ack.delivered.saturating_sub(it.delivered);
        // Less than half a window per round trip means that the sender has paused.
        let continues = |it: &FlightStart| {
            rate_of(bytes_of(it), sent_at - it.sent_at) >= rate_of(cwnd / 2, ack.min_rtt)
        };
        let Some(flight) = self.flight.filter(continues) else {
            return self.start_flight(sent_at, ack.delivered);
        };
        // The end of a flight often waits for the ACK timer, which can take as long as the flight.
        let queued = rtt.saturating_sub(held).saturating_sub(ack.min_rtt);
        let time = (sent_at - flight.sent_at) + queued + TIME_ERROR;
        let bytes = bytes_of(&flight);
        // The minimum RTT already includes the time of one packet.
        let rate = rate_of(bytes.saturating_sub(mtu), time);
        let is_better = |it: Estimate| rate > it.rate || bytes >= it.bytes;
        if bytes >= FLIGHT_BYTES_MIN && self.estimate.is_none_or(is_better) {
            self.highest = self.highest.max(rate);
            self.estimate = Some(Estimate {
                rate,
                bytes,
                has_met_bottleneck: queued > time / QUEUING_PARTS,
            });
        }
    }

    /// Returns the window that the capacity allows after this ACK, given the one before it.
    pub(super) fn grow(&mut self, cwnd: u64, rs: &Rs, round_start: bool) -> u64 {
        if round_start {
            self.window_max = cwnd;
        }
        if !rs.cwnd_limited || self.has_heavy_loss() {
            return cwnd;
        }
        let growth = rs.newly_acked.saturating_mul(GROWTH - 1);
        self.window_max = self.window_max.saturating_add(growth);
        let rate = |it: Estimate| match it.has_met_bottleneck {
            true => it.rate,
            false => percent(it.rate, SEARCH_GAIN),
        };
        // A token bucket lets a short flight pass at the rate of the line.
        let bdp =
            |it: Estimate| bytes_in(rate(it), rs.lowest_rtt).min(it.bytes.saturating_mul(GROWTH));
        cwnd.max(self.estimate.map_or(0, bdp).min(self.window_max))
    }

    /// Returns the most that the window may be. Once a shaper's bucket has run out, the window that
    /// the first flights have earned would only lengthen its queue.
    pub(super) fn window_limit(&self, rs: &Rs) -> u64 {
        let is_queued = rs.rtt > Some(2 * rs.lowest_rtt + LONG_QUEUE);
        let estimate =
            (self.estimate).filter(|it| is_queued && it.rate < self.highest / REFUTED_PARTS);
        estimate.map_or(UNBOUNDED, |it| {
            bytes_in(it.rate, rs.lowest_rtt).saturating_mul(QUEUED_BDPS)
        })
    }

    /// Returns the capacity, unless heavy loss has refuted it.
    pub(in crate::congestion::bbr) fn rate(&self) -> Option<u64> {
        Some(self.estimate.filter(|_| !self.has_heavy_loss())?.rate)
    }

    pub(super) fn on_lost(&mut self, size: u64) {
        self.lost = self.lost.saturating_add(size);
    }

    /// Returns the pacing rate that the capacity allows, or 0 if it is unknown.
    pub(in crate::congestion::bbr) fn pacing_rate(&self) -> u64 {
        let estimate = self.estimate.filter(|_| !self.has_heavy_loss());
        estimate.map_or(0, |it| match it.has_met_bottleneck {
            true => percent(it.rate, BOTTLENECK_GAIN),
            false => percent(it.rate, SEARCH_GAIN),
        })
    }

    /// Returns whether Startup has lost half of its packets, as it does behind a policer.
    pub(in crate::congestion::bbr) fn is_overrun(&self) -> bool {
        self.lost > self.delivered.max(OVERRUN_BYTES_MIN)
    }

    /// Returns whether Startup has lost a third of its packets, on less evidence than an overrun needs.
    ///
    /// Test: `empty_token_bucket_is_not_overrun_twice`.
    pub(in crate::congestion::bbr) fn loses_a_third(&self) -> bool {
        self.lost > self.delivered.max(DELIVERED_MIN) / 2
    }

    fn has_heavy_loss(&self) -> bool {
        self.lost > percent(self.delivered.max(DELIVERED_MIN), HEAVY_LOSS)
    }

    /// Returns whether the first flight is still to be measured. It must not be paced, or it would
    /// show only the pacing rate.
    pub(super) fn awaits_first_flight(&self) -> bool {
        self.estimate.is_none() && !self.has_heavy_loss()
    }
}
