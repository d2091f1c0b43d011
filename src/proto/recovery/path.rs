//! Handles the packets in flight when the path changes.
//!
//! ```text
//!   sent to the old address | sent to the new one
//!                           ^ path_from
//! ```
//! Invariant: a packet below `path_from` does not count against the congestion window, and neither
//! its ACK nor its loss affects the estimates for the current path.

use std::time::Duration;

use super::Recovery;
use super::types::{Limit, Outcome};
use super::{RttEstimator, detection::drop_stale_mtu_probe};
use crate::time::Time;

impl Recovery {
    /// Resets the RTT, the congestion window and the MTU for a new path (RFC 9000 s9.4). Packets in
    /// flight stay tracked, but no longer affect congestion control.
    pub(crate) fn on_new_path(&mut self, mtu: u16) {
        self.rtt = RttEstimator::default();
        self.sampled_from = None;
        self.pto_before_pause = None;
        self.loss_rate = super::LossRate::default();
        self.sharing.on_new_path();
        self.leave_path();
        self.idle_since = None;
        self.restart_congestion(mtu);
        self.ecn.stop();
        self.begin_marking();
    }

    /// Handles a NAT rebinding, in which only the peer's port changes. The RTT, the window and the
    /// ECN state are kept (RFC 9000 s9.4). Packets in flight are retransmitted at once, as in
    /// [`Recovery::abandon_flight`].
    pub(crate) fn on_rebound(&mut self, now: Time, out: &mut Outcome) {
        self.abandon_flight(now, out);
        self.leave_path();
        self.reduction = None;
        // Late ACKs of old packets no longer count as spurious losses, so undo is impossible.
        self.period.forbid_undo();
        // The path has stalled, so mark the next rate samples as application-limited.
        self.delivery.on_drained(Limit::Application, Some(now));
        self.after_event(now);
    }

    /// Declares every packet in flight lost, because it was sent to an address that the peer has
    /// left.
    ///
    /// The contents are returned for retransmission. This is not congestion, so neither the
    /// controller nor ECN validation is notified. A late ACK is still recognized.
    pub(crate) fn abandon_flight(&mut self, now: Time, out: &mut Outcome) {
        while let Some(lost) = self.sent.lose_oldest(now) {
            self.counts.lost += 1;
            self.counts.bytes_lost += u64::from(lost.size);
            out.lost.push(drop_stale_mtu_probe(lost.contents, false));
        }
    }

    /// Stops tracking the probes in flight, without a congestion response.
    pub(crate) fn forget_probes(&mut self, now: Time, out: &mut Outcome) {
        self.abandon_flight(now, out);
        self.exclude_flight();
        self.after_event(now);
    }

    /// Returns to the initial window, because a long outage has outdated the current one. Nothing
    /// may be in flight.
    pub(crate) fn restart_after_outage(&mut self, mtu: u16) {
        self.restart_congestion(mtu);
    }

    /// Sets the jitter of the wait that a probe timeout has just begun, and a limit for it.
    pub(crate) fn shape_backoff(&mut self, jitter: u8, longest: Option<Duration>) {
        self.probe_timer.backoff.set_jitter(jitter);
        self.probe_timer.backoff.set_longest(longest);
    }

    /// Resets the exponential backoff of the probe timeout.
    pub(crate) fn reset_backoff(&mut self) {
        self.probe_timer.reset_backoff();
        self.sharing.end_silence();
    }

    /// Starts a new path at the next packet number.
    fn leave_path(&mut self) {
        self.exclude_flight();
        self.reset_backoff();
    }

    /// Excludes all packets sent so far from congestion control and RTT samples.
    fn exclude_flight(&mut self) {
        self.commit_batch();
        self.lost_run.clear();
        self.path_from = self.next_number();
        self.bytes_in_flight = 0;
    }
}
