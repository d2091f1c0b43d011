//! The fast path for a poll that finds nothing to send, which follows every packet that is received
//! or sent. It leaves the same state as the general path.

use crate::connection::{Connection, Phase};
use crate::recovery::Limit;
use crate::stream::SendHalf;
use crate::time::{Time, Timer};
use crate::wire::Batch;

impl Connection {
    /// Stands in for a [`Connection::fill_batch`] that would return `None`, without a batch.
    /// Returns false if that must be called after all.
    #[inline]
    pub(crate) fn poll_drained(&mut self, now: Time) -> bool {
        !self.has_queued() && self.poll_without_data(now)
    }

    fn poll_without_data(&mut self, now: Time) -> bool {
        if self.may_send_unbatched() || self.wanted_mtu_probe(now).is_some() {
            return false;
        }
        self.tune_receive(now);
        self.schedule_updates(now);
        if self.reach.wants_probe() || self.acks.is_due(now) {
            return false;
        }
        self.on_nothing_to_send(now);
        self.settle_memory();
        true
    }

    /// Like [`Connection::poll_drained`], but does not repeat the checks that were made for `batch`.
    /// The socket must have accepted all of it, and the connection must have had no input since.
    pub(crate) fn poll_drained_after(&mut self, now: Time, batch: &Batch) -> bool {
        // Encryption may have asked for a PROBE.
        let is_drained = batch.is_last() && !self.reach.wants_probe();
        if is_drained {
            self.on_nothing_to_send(now);
        }
        is_drained
    }

    #[inline(always)]
    fn on_nothing_to_send(&mut self, now: Time) {
        self.begin_batch(now);
        self.timers.stop(Timer::Pacing);
        self.limits.record(now, Some(Limit::Application));
        self.recovery.on_drained(now, Limit::Application);
        if self.recovery.log().is_on() {
            self.trace_changes(now);
        }
    }

    /// Returns whether data, a timeout probe, a repair packet or the close may need attention.
    #[inline]
    pub(super) fn has_queued(&self) -> bool {
        self.sender.snd_nxt() < self.sender.end()
            || self.sender.has_lost()
            || self.sender.half() != SendHalf::Open
            || self.ending.is_released()
            || self.datagrams.is_waiting()
            || self.probes_due > 0
            || (self.recovery.has_recent_loss() && self.may_need_repair())
    }

    pub(in crate::connection) fn may_need_repair(&self) -> bool {
        self.is_fec_useful() && self.recovery.loss_rate().is_some()
    }

    /// Returns false if no packet can be due that needs a batch of its own, except an MTU probe.
    #[inline]
    pub(super) fn may_send_unbatched(&self) -> bool {
        !self.config.fast_paths
            || self.phase != Phase::Open
            || self.handshake.is_some()
            || self.ending.has_reset_due()
            || self.reach.routing.has_alternatives()
            || self.reach.path().has_message()
            || self.reach.path().is_changing()
    }
}
