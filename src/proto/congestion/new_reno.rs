//! NewReno doubles the window every round trip until a loss, then halves it and grows by one
//! datagram per round trip (RFC 5681 s3, RFC 6582, RFC 9002 s7.3).

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::window::{self, Flight, Rounds};
use super::{AckSample, Cause, Congested, Controller, Sent, initial_window, minimum_window};
use crate::time::Time;

/// The tenths of the window that remain after a loss (RFC 5681 s3.1).
const AFTER_LOSS: u64 = 5;
/// The tenths of the window that remain after a CE mark. More remains than after a loss, because
/// routers mark while their queues are still short (RFC 8511 s3.1).
const AFTER_MARK: u64 = 8;

/// The NewReno congestion controller. All sizes are in bytes.
///
/// ```
/// # mod aqueduct { pub use {aqueduct_proto::*, aqueduct_proto as protocol}; }
/// use aqueduct::protocol::congestion::{AckSample, Cause, Congested, Controller, NewReno};
/// use aqueduct::protocol::time::Time;
///
/// let mut reno = NewReno::new(1_200);
/// assert_eq!(reno.cwnd(), 16_000);
/// reno.on_ack(&AckSample { newly_acked: 12_000, growth: 12_000, ..AckSample::default() });
/// assert_eq!(reno.cwnd(), 28_000);
/// reno.on_congestion(&Congested { now: Time::ZERO, cause: Cause::Loss, inflight: 28_000 });
/// assert_eq!(reno.cwnd(), 14_000);
/// ```
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NewReno {
    mtu: u16,
    current: WindowState,
    rounds: Rounds,
    flight: Flight,
    /// The state before the last reduction, while that can still be undone.
    undo_state: Option<WindowState>,
}

/// The state that a reduction changes and an undo restores (RFC 4015).
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct WindowState {
    cwnd: u64,
    ssthresh: u64,
    /// Bytes acknowledged in congestion avoidance that have not grown the window yet.
    credit: u64,
}

impl NewReno {
    /// Creates a controller with the initial window for datagrams of up to `mtu` bytes.
    pub fn new(mtu: u16) -> Self {
        NewReno {
            mtu: mtu.max(1),
            current: WindowState {
                cwnd: initial_window(mtu),
                ssthresh: u64::MAX,
                credit: 0,
            },
            rounds: Rounds::default(),
            flight: Flight::default(),
            undo_state: None,
        }
    }

    fn is_slow_start(&self) -> bool {
        self.current.cwnd < self.current.ssthresh
    }

    /// Grows the window by `bytes`, up to `ssthresh`, and returns the bytes left over. This is RFC
    /// 3465 without its per-ACK limit, which would penalize receivers that acknowledge rarely.
    fn slow_start(&mut self, bytes: u64) -> u64 {
        let current = &mut self.current;
        let growth = bytes.min(current.ssthresh.saturating_sub(current.cwnd));
        current.cwnd = current.cwnd.saturating_add(growth);
        bytes - growth
    }

    /// Grows the window by one datagram per window of acknowledged bytes, in steps of a byte (RFC
    /// 9002 B.5). With whole-datagram steps, each reduction would lose half a step on average, and
    /// a window of twelve datagrams would carry 5% less than the kernel's.
    fn avoid_congestion(&mut self, bytes: u64) {
        let (mtu, current) = (u64::from(self.mtu), &mut self.current);
        // Only whole datagrams are in flight, so one round trip acknowledges this many.
        let datagrams = (current.cwnd / mtu).max(1);
        let credit = current.credit.saturating_add(bytes);
        current.cwnd = current.cwnd.saturating_add(credit / datagrams);
        current.credit = credit % datagrams;
    }

    /// Sets the window to the bytes of it that were in use, multiplied by `tenths / 10`.
    fn reduce(&mut self, event: &Congested, tenths: u64) {
        let used = self.flight.used(self.current.cwnd, event);
        let left = used / 10 * tenths + used % 10 * tenths / 10;
        let window = left.max(minimum_window(self.mtu));
        self.current = WindowState {
            cwnd: window,
            ssthresh: window,
            credit: 0,
        };
    }
}

impl Controller for NewReno {
    fn responds_to_ecn(&self) -> bool {
        true
    }

    fn on_ack(&mut self, sample: &AckSample) {
        if self.rounds.begins(sample) {
            self.flight.on_round(sample);
        }
        let beyond = self.slow_start(sample.growth);
        self.avoid_congestion(beyond);
    }

    fn on_congestion(&mut self, event: &Congested) {
        match event.cause {
            Cause::Loss => {
                self.undo_state = Some(self.current);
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
            // Keep the `ssthresh` that the preceding loss set, so that slow start returns to it.
            Cause::Persistent => {
                self.undo_state.get_or_insert(self.current);
                self.current.cwnd = minimum_window(self.mtu);
                self.current.credit = 0;
            }
        }
    }

    fn on_undo(&mut self, _now: Time) {
        // Keep the current state if the window has already outgrown the saved one.
        if let Some(undo_state) = self.undo_state.take()
            && undo_state.cwnd >= self.current.cwnd
        {
            self.current = undo_state;
        }
    }

    fn on_sent(&mut self, sent: &Sent) {
        self.flight.on_sent(sent, self.current.cwnd, self.mtu);
    }

    fn on_restart_from_idle(&mut self, _now: Time, delivered: u64) {
        let WindowState { cwnd, ssthresh, .. } = self.current;
        self.current = WindowState {
            cwnd: window::after_idle(cwnd, delivered, self.mtu),
            ssthresh: window::ssthresh_after_idle(cwnd, ssthresh),
            credit: 0,
        };
        self.undo_state = None;
    }

    fn on_mtu(&mut self, mtu: u16) {
        self.mtu = mtu.max(1);
        self.current.cwnd = self.current.cwnd.max(minimum_window(mtu));
    }

    fn cwnd(&self) -> u64 {
        self.current.cwnd
    }

    fn ssthresh(&self) -> u64 {
        self.current.ssthresh
    }

    fn pacing_rate(&self, srtt: Duration) -> u64 {
        window::pacing_rate(self.current.cwnd, self.is_slow_start(), srtt)
    }

    fn state(&self) -> &'static str {
        if self.is_slow_start() {
            "slow start"
        } else {
            "congestion avoidance"
        }
    }
}

#[cfg(test)]
mod tests;
