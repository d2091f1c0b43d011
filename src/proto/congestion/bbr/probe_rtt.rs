//! ProbeRTT drains the queue to measure the minimum RTT, once that estimate is five seconds old
//! (section 5.3.4). It limits the bytes in flight to half the BDP for at least 200 ms and one round
//! trip.

use std::ops::RangeInclusive;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::arithmetic::percent;
use super::{Bbr, Rs, State};
use crate::time::Time;

/// The minimum time for which ProbeRTT keeps the bytes in flight reduced (`ProbeRTTDuration`).
const PROBE_RTT_DURATION: Duration = Duration::from_millis(200);
/// The window during ProbeRTT, as a percentage of the BDP (`ProbeRTTCwndGain`).
pub(super) const PROBE_RTT_CWND_GAIN: u64 = 50;

/// The state of the current or last ProbeRTT.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct ProbeRtt {
    /// The delivery rate when ProbeRTT began, in bytes per second, which sizes the ProbeRTT window.
    /// The model's estimate is too high after a bandwidth drop, so a window based on it would leave
    /// a queue and inflate the measured RTT.
    bw: u64,
    /// The earliest end of ProbeRTT, or `None` while the bytes in flight are still above its
    /// window.
    done_stamp: Option<Time>,
    /// Whether a round trip has passed since the bytes in flight fell to the ProbeRTT window.
    round_done: bool,
    /// Identifies the packets that ProbeRTT limited, by the total bytes delivered when each was
    /// sent. Their rate samples count as application-limited.
    held_back: Option<RangeInclusive<u64>>,
}

impl ProbeRtt {
    /// Returns whether ProbeRTT limited a packet. `prior_delivered` is the total bytes delivered
    /// when the packet was sent.
    pub(super) fn held_back(&self, prior_delivered: u64) -> bool {
        let held_back = self.held_back.as_ref();
        held_back.is_some_and(|range| range.contains(&prior_delivered))
    }

    /// Returns whether too many bytes are still in flight to measure the minimum RTT.
    pub(super) fn is_draining(&self) -> bool {
        self.done_stamp.is_none()
    }

    /// Marks rate samples as application-limited until the bytes now in flight are delivered
    /// (`MarkConnectionAppLimited`).
    fn mark(&mut self, rs: &Rs) {
        let until = rs.total.saturating_add(rs.inflight).max(1);
        let from = match &self.held_back {
            Some(range) if range.contains(&rs.total) => *range.start(),
            _ => rs.total,
        };
        self.held_back = Some(from..=until);
    }
}

impl Bbr {
    /// Enters ProbeRTT when it is due, and advances it (`CheckProbeRTT`).
    pub(super) fn check_probe_rtt(&mut self, rs: &Rs) {
        let is_due = self.min_rtt.probe_rtt_expired() && !self.idle_restart;
        if self.state != State::ProbeRtt && is_due {
            self.save_cwnd();
            self.interrupt_cycle(rs);
            self.state = State::ProbeRtt;
            self.probe_rtt.bw = self.rate_to_measure_at(rs);
            self.probe_rtt.done_stamp = None;
            self.rounds.begin(rs.total);
        }
        if self.state == State::ProbeRtt {
            self.handle_probe_rtt(rs);
        }
        if rs.delivered > 0 {
            self.idle_restart = false;
        }
    }

    /// Waits for the bytes in flight to fall to the ProbeRTT window, and then for one round trip
    /// and the minimum duration (`HandleProbeRTT`).
    fn handle_probe_rtt(&mut self, rs: &Rs) {
        self.probe_rtt.mark(rs);
        if self.probe_rtt.done_stamp.is_some() {
            self.probe_rtt.round_done |= self.rounds.round_start;
            if self.probe_rtt.round_done {
                self.check_probe_rtt_done(rs.now, rs.total);
            }
        } else if rs.inflight
            <= self
                .probe_rtt_cwnd()
                .saturating_add(self.path.burst_allowance())
        {
            self.probe_rtt.done_stamp = Some(rs.now + PROBE_RTT_DURATION);
            self.probe_rtt.round_done = false;
            self.rounds.begin(rs.total);
        }
    }

    /// Restores the window and leaves ProbeRTT if its duration has passed (`CheckProbeRTTDone`).
    pub(super) fn check_probe_rtt_done(&mut self, now: Time, delivered: u64) {
        if self.probe_rtt.done_stamp.is_some_and(|done| now > done) {
            self.min_rtt.schedule(now);
            self.restore_cwnd();
            self.exit_probe_rtt(now, delivered);
        }
    }

    /// Returns to Startup or ProbeBW (`ExitProbeRTT`). The queue is already drained, so ProbeBW
    /// resumes in Cruise.
    fn exit_probe_rtt(&mut self, now: Time, delivered: u64) {
        self.short_term.reset();
        if self.full_pipe.full_bw_reached {
            self.start_probe_bw_down(now, delivered);
            self.start_probe_bw_cruise();
        } else {
            self.enter_startup();
        }
    }

    /// Returns the window during ProbeRTT (`ProbeRTTCwnd`).
    pub(super) fn probe_rtt_cwnd(&self) -> u64 {
        // The draft uses the model's current bandwidth.
        let bdp = self.least_bdp(self.probe_rtt.bw);
        percent(bdp, PROBE_RTT_CWND_GAIN).max(self.min_pipe_cwnd())
    }

    /// Returns the bandwidth that sizes the ProbeRTT window. It is the latest delivery rate if that
    /// is lower than the model's and was not application-limited.
    fn rate_to_measure_at(&self, rs: &Rs) -> u64 {
        match self.short_term.bw_latest() {
            _ if rs.is_idle => self.bw,
            0 => self.bw,
            latest => latest.min(self.bw),
        }
    }
}
