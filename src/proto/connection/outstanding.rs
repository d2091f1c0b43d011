//! Separates the application's outstanding data from the transport's own probes.
//!
//! Only data counts toward the user timeout (RFC 5482). A peer that is paused or unreachable while
//! nothing but probes is in flight keeps its connection indefinitely.

use super::Connection;
use crate::time::{Time, Timer};
use crate::wire::TruncatedNumber;

/// Once this many unanswered probes are in flight, all of them are dropped from loss detection.
const PROBES_TRACKED_MAX: u64 = 32;
/// After this many probe timeouts in a row, which take about an hour, the data in flight is dropped
/// from loss detection and sent again. Otherwise each timeout would add to the tracked packets.
const TIMEOUTS_TRACKED_MAX: u32 = 64;

impl Connection {
    /// Returns whether stream data, a FIN or a datagram has yet to be acknowledged.
    pub(super) fn has_data_outstanding(&self) -> bool {
        !self.is_all_acked() || self.datagrams.is_waiting() || self.idle.has_unacked_datagram
    }

    /// Returns whether a packet number, as quoted in an error report, belongs to a packet in
    /// flight. That includes those that [`Connection::on_data_unanswered`] has dropped.
    pub(super) fn is_outstanding(&self, number: TruncatedNumber) -> bool {
        let number = number.expand(self.recovery.next_number());
        let has_dropped = self.recovery.pto_count() >= TIMEOUTS_TRACKED_MAX;
        self.recovery.is_outstanding(number)
            || (has_dropped && self.recovery.was_sent_after_last_acked(number))
    }

    /// Restarts the user timeout and the probe timeout's backoff when new data is queued, so that
    /// earlier unanswered probes do not count against that data.
    #[inline]
    pub(super) fn restart_timeouts_for_data(&mut self, now: Time) {
        let is_outstanding = self.has_data_outstanding();
        let was_outstanding = std::mem::replace(&mut self.idle.was_outstanding, is_outstanding);
        let has_probed = || self.is_in_flight() || self.failover.is_in_outage();
        if is_outstanding && !was_outstanding && has_probed() {
            self.restart_timeouts(now);
        }
    }

    #[cold]
    fn restart_timeouts(&mut self, now: Time) {
        self.idle.progress_at = now;
        self.timers.stop(Timer::User);
        self.arm_user_timer(now);
        if self.recovery.pto_count() > 0 && self.is_confirmed() {
            self.forget_probes(now);
            self.recovery.reset_backoff();
        }
    }

    /// Handles a probe timeout that found only probes in flight.
    pub(super) fn on_probes_unanswered(&mut self, now: Time) {
        if self.idle_probe.is_unanswered() {
            // The idle probe has its own, slower backoff.
            self.wants.probes = 0;
        }
        if self.recovery.snapshot().packets_in_flight >= PROBES_TRACKED_MAX {
            self.forget_probes(now);
        }
    }

    /// Handles a probe timeout that found data in flight.
    pub(super) fn on_data_unanswered(&mut self, now: Time) {
        // Failover has its own bound, which also counts its probes and trials.
        if self.recovery.pto_count() % TIMEOUTS_TRACKED_MAX == 0 && !self.failover.is_in_outage() {
            self.forget_probes(now);
            self.recovery.restart_after_outage(self.mtu.size());
        }
    }

    /// Drops all packets in flight from loss detection, and queues their data again.
    pub(super) fn forget_probes(&mut self, now: Time) {
        self.recovery.forget_probes(now, &mut self.outcome);
        self.mtu.on_rebound();
        self.apply_recovery_outcome();
    }
}
