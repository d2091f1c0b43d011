//! Handles a change of the path.
//!
//! Invariant: a packet of an earlier path does not count against the congestion window, and neither
//! its ACK nor its loss affects the estimates for the current path.

use std::time::Duration;

use super::Recovery;
use super::detection::drop_stale_mtu_probe;
use super::loss_history::LossHistory;
use super::types::Outcome;
use crate::time::Time;

impl Recovery {
    /// Resets the RTT, the congestion window and the MTU for a new path (RFC 9000 s9.4). Packets in
    /// flight stay tracked, but no longer affect congestion control.
    pub(crate) fn on_new_path(&mut self, mtu: u16) {
        self.leave_path();
        let first = self.next_number();
        self.timing = self.timing.for_new_path(first);
        self.control.restart(first, mtu);
        self.losses = LossHistory::default();
        self.sharing.on_new_path();
        // The new window is not stale, however long the old path was idle.
        self.in_flight.end_idle();
        self.ecn.stop();
        self.begin_marking();
    }

    /// Handles a NAT rebinding, in which only the peer's port changes. The RTT, the window and the
    /// ECN state are kept (RFC 9000 s9.4). Packets in flight are retransmitted at once, as in
    /// [`Recovery::abandon_flight`].
    pub(crate) fn on_rebound(&mut self, now: Time, out: &mut Outcome) {
        self.abandon_flight(now, out);
        self.leave_path();
        self.control.on_rebound(now);
        self.after_event(now);
    }

    /// Declares every packet in flight lost, because it was sent to an address that the peer has
    /// left.
    ///
    /// The contents are returned for retransmission. This is not congestion, so neither the
    /// controller nor ECN validation is notified. A late ACK is still recognized.
    pub(crate) fn abandon_flight(&mut self, now: Time, out: &mut Outcome) {
        while let Some(lost) = self.in_flight.lose_oldest(now) {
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
        self.control.restart(self.next_number(), mtu);
    }

    /// Starts again with the initial window, and hides the packets in flight from the new controller.
    #[cold]
    pub(super) fn replace_controller(&mut self) {
        self.exclude_flight();
        self.control.restart(self.next_number(), self.control.mtu());
    }

    /// Sets the jitter of the wait that a probe timeout has just begun, and a limit for it.
    pub(crate) fn shape_backoff(&mut self, jitter: u8, longest: Option<Duration>) {
        self.timing.shape_backoff(jitter, longest);
    }

    /// Resets the exponential backoff of the probe timeout.
    pub(crate) fn reset_backoff(&mut self) {
        self.timing.reset_backoff();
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
        self.losses.end_run();
        self.in_flight.start_path();
    }
}
