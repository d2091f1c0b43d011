//! Derives the pacing rate, the send quantum and the window from the model (section 5.6).

use super::arithmetic::{UNBOUNDED, bytes_in, percent, rate_of};
use super::probe_rtt::PROBE_RTT_CWND_GAIN;
use super::{Bbr, Rs, State};
use crate::congestion::DATA_CENTER_RTT;

use std::time::Duration;

/// The flow paces at this percentage of the computed rate, so that a queue drains over time (100
/// minus `PacingMarginPercent`).
const PACING_MARGIN: u64 = 99;
/// The RTT that is assumed before the first sample.
const NOMINAL_RTT: Duration = Duration::from_millis(1);
/// A send quantum is the bytes sent in this time at the pacing rate.
const QUANTUM_TIME: Duration = Duration::from_millis(1);
/// Behind a short queue, that time is this fraction of the minimum RTT, but at least the minimum
/// below. A quantum then takes a third of a queue of 0.1 BDP.
const SHORT_QUEUE_QUANTA: u32 = 32;
const QUANTUM_TIME_MIN: Duration = Duration::from_micros(250);
/// The largest send quantum in bytes.
const QUANTUM_MAX: u64 = 64 << 10;
/// The largest send quantum at a rate that only a flight has shown. It is half an initial window.
const FLIGHT_QUANTUM: u64 = 8_000;
const QUANTUM_DATAGRAMS_MIN: u64 = 2;
/// The number of send quanta held inside the two hosts: one is queued, one is being segmented, and
/// one is waiting to be acknowledged.
const OFFLOAD_QUANTA: u64 = 3;
/// The minimum window in datagrams (`MinPipeCwnd`): two in transit and two being acknowledged.
const MIN_PIPE_DATAGRAMS: u64 = 4;
/// The pacing gain of Startup in percent. It sends a window of twice the BDP in half an RTT.
const STARTUP_PACING_GAIN: u64 = 400;
/// Extra datagrams in flight during ProbeBW's Up phase, without which a path with a small BDP could
/// not be probed.
const PROBE_DATAGRAMS: u64 = 2;
/// While a queue that has overflowed is filling again, the flow keeps this percentage of the
/// long-term bound in flight, or the BDP if that is more. A probe measures the bound while it
/// displaces the other flows, so it exceeds a fair share.
///
/// Test: `flow_leaves_headroom_while_a_short_queue_refills`.
const SHARED_INFLIGHT: u64 = 50;

impl State {
    /// Returns the draft's pacing rate for this state, as a percentage of the estimated bandwidth.
    pub(super) fn pacing_gain(self) -> u64 {
        match self {
            // 4 ln 2 is the smallest gain that doubles the rate in each round.
            State::Startup => 277,
            State::Drain => 50,
            State::ProbeBwDown => 90,
            State::ProbeBwUp => 125,
            State::ProbeBwCruise | State::ProbeBwRefill | State::ProbeRtt => 100,
        }
    }

    /// Returns the window for this state, as a percentage of the estimated BDP.
    pub(super) fn cwnd_gain(self) -> u64 {
        match self {
            State::ProbeBwUp => 225,
            State::ProbeRtt => PROBE_RTT_CWND_GAIN,
            _ => 200,
        }
    }
}

impl Bbr {
    /// Updates the pacing rate, the send quantum and the window (`UpdateControlParameters`).
    pub(super) fn update_control_parameters(&mut self, rs: &Rs) {
        if self.pacing_rate.is_none() {
            self.pacing_rate = Some(self.initial_pacing_rate(rs.srtt));
        }
        match (self.state, self.path.capacity()) {
            (State::Startup, Some(capacity)) => {
                let rate = percent(self.bw, STARTUP_PACING_GAIN).max(capacity.pacing_rate());
                self.pacing_rate = Some(rate.max(self.initial_pacing_rate(rs.srtt)));
            }
            _ => self.set_pacing_rate(self.pacing_gain()),
        }
        self.set_send_quantum(rs);
        self.set_cwnd(rs);
        self.path.update_burst_allowance(self.mtu);
    }

    /// Returns the pacing gain in percent, including the deviations from the draft.
    ///
    /// Startup spreads its window over half an RTT, as slow start does. The draft's lower gain
    /// would not reduce the bytes in flight, which the window bounds. It would only delay each
    /// round's last packets by a quarter of an RTT.
    fn pacing_gain(&self) -> u64 {
        let expects_more = self.path.expects_more_capacity();
        match self.state {
            // The whole window may be sent in one RTT, without waiting for the next probe.
            state if expects_more && state.is_probe_bw() => state.cwnd_gain(),
            State::Startup => STARTUP_PACING_GAIN,
            State::ProbeBwCruise if self.cycle.is_draining_queue() => {
                State::ProbeBwDown.pacing_gain()
            }
            // The extended window no longer drains the queue, so the pacing rate must.
            State::ProbeRtt if self.path.burst_allowance() > 0 => PROBE_RTT_CWND_GAIN,
            state => state.pacing_gain(),
        }
    }

    /// Returns one initial window per RTT, times the draft's Startup gain (`InitPacingRate`).
    pub(super) fn initial_pacing_rate(&self, srtt: Duration) -> u64 {
        let srtt = if srtt.is_zero() { NOMINAL_RTT } else { srtt };
        percent(
            rate_of(self.initial_cwnd, srtt),
            State::Startup.pacing_gain(),
        )
    }

    /// Sets the pacing rate to `gain` percent of the bandwidth (`SetPacingRateWithGain`). The rate
    /// can fall only after the pipe has been full. It is at least one datagram per second, so that
    /// a faster path can still be detected.
    pub(super) fn set_pacing_rate(&mut self, gain: u64) {
        let rate = percent(percent(self.bw, gain), PACING_MARGIN).max(self.mtu);
        let may_fall = self.full_pipe.full_bw_reached && self.bw > 0;
        if may_fall || self.pacing_rate.is_some_and(|present| rate > present) {
            self.pacing_rate = Some(rate);
        }
    }

    /// Sets the send quantum from the pacing rate (`SetSendQuantum`).
    fn set_send_quantum(&mut self, rs: &Rs) {
        let rate = self.pacing_rate.unwrap_or(0);
        let time = match self
            .min_rtt
            .min_rtt()
            .filter(|_| self.has_overflowed_short_queue())
        {
            Some(rtt) => (rtt / SHORT_QUEUE_QUANTA).clamp(QUANTUM_TIME_MIN, QUANTUM_TIME),
            None => QUANTUM_TIME,
        };
        let most = match self.paces_above_delivery() {
            true => bytes_in(percent(self.bw, STARTUP_PACING_GAIN), time)
                .clamp(FLIGHT_QUANTUM, QUANTUM_MAX),
            false => QUANTUM_MAX,
        };
        self.send_quantum = bytes_in(rate, time)
            .min(most)
            .max(self.quantum_datagrams_min(rs) * self.mtu);
    }

    /// Returns whether a pause should earn the sender only one quantum.
    pub(in crate::congestion) fn avoids_bursts(&self) -> bool {
        self.has_overflowed_short_queue() || self.paces_above_delivery()
    }

    /// Returns whether Startup paces faster than the delivery rate calls for. A flight shows the path's
    /// rate, but not what burst its buffers hold.
    ///
    /// Test: `bursts_after_idle_stay_within_initial_cwnd`.
    fn paces_above_delivery(&self) -> bool {
        self.state == State::Startup
            && self.path.capacity().is_some()
            && self.pacing_rate > Some(percent(self.bw, STARTUP_PACING_GAIN))
    }

    /// Returns whether a probe has overflowed a queue that is not deep. Jitter releases ACKs in
    /// clumps, and the bursts that follow them would overflow it far below the path's rate.
    ///
    /// Test: `clumps_of_acks_do_not_overflow_short_queue`.
    fn has_overflowed_short_queue(&self) -> bool {
        self.long_term.is_bounded()
            && !self.path.has_deep_queue()
            && self.min_rtt.min_rtt() >= Some(DATA_CENTER_RTT)
    }

    /// Returns the fewest datagrams in a send quantum. Once the path has lost packets, a bulk
    /// flow sends them one by one, because a pair can overflow the queue of a slow link.
    ///
    /// Test: `pacing_does_not_overflow_two_packet_queue`.
    fn quantum_datagrams_min(&self, rs: &Rs) -> u64 {
        let has_lost = self.is_path_lossy() || self.long_term.is_bounded();
        match has_lost && !rs.is_idle {
            true => 1,
            false => QUANTUM_DATAGRAMS_MIN,
        }
    }

    /// Grows the window for an ACK and applies its bounds (`SetCwnd`).
    fn set_cwnd(&mut self, rs: &Rs) {
        let (before, max_inflight) = (self.cwnd, self.max_inflight());
        if self.full_pipe.full_bw_reached {
            self.cwnd = self.cwnd.saturating_add(rs.newly_acked).min(max_inflight);
        } else if self.cwnd < max_inflight || rs.total < self.initial_cwnd {
            self.cwnd = self.cwnd.saturating_add(rs.newly_acked);
        }
        if self.state == State::Startup {
            self.cwnd = self
                .path
                .grow(before, self.cwnd, rs, self.rounds.round_start);
        }
        self.cwnd = self.cwnd.max(self.min_pipe_cwnd());
        if self.state == State::ProbeRtt {
            self.cwnd = self.cwnd.min(self.probe_rtt_cwnd());
        }
        self.bound_cwnd_for_model();
    }

    /// Returns the target window: a multiple of the BDP, plus the ACK aggregation
    /// (`UpdateMaxInflight`).
    fn max_inflight(&self) -> u64 {
        let inflight = self.bdp_multiple(self.bw, self.state.cwnd_gain());
        let extra = self.extra_acked.extra_acked(self.rounds.round_count);
        self.quantization_budget(inflight.saturating_add(extra))
    }

    /// Caps the window at the long-term and short-term bounds on the bytes in flight
    /// (`BoundCwndForModel`).
    fn bound_cwnd_for_model(&mut self) {
        let longterm = match self.state {
            State::Startup | State::Drain => UNBOUNDED,
            State::ProbeBwRefill | State::ProbeBwUp => self.long_term.inflight_longterm,
            // The draft leaves no headroom in Down. But if a competing flow keeps the queue full,
            // Down lasts until the next probe. Without headroom here, the competing flow would
            // never gain capacity.
            State::ProbeBwDown | State::ProbeBwCruise | State::ProbeRtt => {
                self.inflight_with_headroom()
            }
        };
        let bound = longterm.min(self.short_term.inflight_shortterm);
        self.cwnd = self.cwnd.min(bound.max(self.min_pipe_cwnd()));
    }

    /// Returns the long-term bound on the bytes in flight, minus the headroom that is left for
    /// other flows (`InflightWithHeadroom`).
    ///
    /// Unlike in the draft, headroom never takes the result below the BDP plus the ACK aggregation,
    /// so it only shortens the queue. Otherwise a lossy path would never be filled. The exception
    /// is a queue that other flows keep filling. The flow then leaves at least the usual headroom, and
    /// more down to that same floor, because jitter can look like such a queue.
    ///
    /// Test: `jitter_on_a_near_link_is_not_taken_for_a_competitor`.
    pub(super) fn inflight_with_headroom(&self) -> u64 {
        let headroom = self.long_term.with_headroom(self.mtu, self.min_pipe_cwnd());
        if self.shares_full_queue() {
            let share = percent(self.long_term.inflight_longterm, SHARED_INFLIGHT);
            let least = self.inflight_without_queue().max(self.min_pipe_cwnd());
            return headroom.min(share.max(least));
        }
        headroom.max(
            self.inflight_without_queue()
                .min(self.long_term.inflight_longterm),
        )
    }

    /// Returns whether a short queue has overflowed before and is filling again, as it does beside
    /// a loss-based flow.
    fn shares_full_queue(&self) -> bool {
        (self.min_rtt.min_rtt()).is_some_and(|it| self.path.has_short_queue(it))
            && self.long_term.is_bounded()
            && !self.path.is_lossy()
    }

    /// Returns the bytes in flight that fill the path without a queue: the BDP plus the ACK
    /// aggregation.
    pub(super) fn inflight_without_queue(&self) -> u64 {
        let extra = self.extra_acked.extra_acked(self.rounds.round_count);
        self.bdp().saturating_add(extra)
    }

    /// Returns the minimum window in bytes (`MinPipeCwnd`).
    pub(super) fn min_pipe_cwnd(&self) -> u64 {
        MIN_PIPE_DATAGRAMS * self.mtu
    }

    /// Returns the estimated bandwidth-delay product in bytes.
    pub(super) fn bdp(&self) -> u64 {
        self.bdp_multiple(self.bw, 100)
    }

    /// Returns the smaller of the BDP and the window (`TargetInflight`).
    pub(super) fn target_inflight(&self) -> u64 {
        self.bdp().min(self.cwnd)
    }

    /// Returns the bytes in flight that keep a path of bandwidth `bw` busy (`Inflight`).
    pub(super) fn inflight_at(&self, bw: u64) -> u64 {
        self.quantization_budget(self.bdp_multiple(bw, 100))
    }

    /// Returns `gain` percent of the BDP at bandwidth `bw` (`BDPMultiple`).
    pub(super) fn bdp_multiple(&self, bw: u64, gain: u64) -> u64 {
        match self.base_rtt() {
            Some(base_rtt) => percent(
                bytes_in(bw, base_rtt.saturating_add(self.reverse_delay())),
                gain,
            ),
            None => self.initial_cwnd,
        }
    }

    /// Returns the BDP at bandwidth `bw` without jitter. Drain and ProbeRTT use it, so that they
    /// also remove a queue that was mistaken for jitter.
    pub(super) fn least_bdp(&self, bw: u64) -> u64 {
        let min_rtt = self.min_rtt.min_rtt();
        min_rtt.map_or(self.initial_cwnd, |min_rtt| {
            bytes_in(bw, min_rtt.saturating_add(self.reverse_delay()))
        })
    }

    /// Raises `inflight` to allow for offload batches, the minimum window and probing
    /// (`QuantizationBudget`).
    pub(super) fn quantization_budget(&self, inflight: u64) -> u64 {
        let offload_budget = OFFLOAD_QUANTA * self.send_quantum;
        let inflight = inflight.max(offload_budget).max(self.min_pipe_cwnd());
        if self.state == State::ProbeBwUp {
            inflight.saturating_add(PROBE_DATAGRAMS * self.mtu)
        } else {
            inflight
        }
    }
}
