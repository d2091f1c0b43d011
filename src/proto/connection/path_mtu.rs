//! Connects path MTU discovery to the connection: when to probe, how results change the packet
//! size, and what happens when the local host refuses a datagram as too large.
//!
//! Unlike ICMP, such a refusal is trusted, because it comes from the send call and not from the
//! network. The datagrams were never sent, so they count neither as loss nor as congestion. Their
//! contents are resent immediately in smaller datagrams.

use super::Connection;
use super::mtu::{FLOOR, SenderState};
use crate::time::Time;
use crate::wire::{Batch, PacketNumber};

/// The stream bytes after which Ethernet's larger packets have saved the bytes of a probe.
const PROBE_PAYBACK: u64 = 128 << 10;

impl Connection {
    /// Handles `EMSGSIZE` for the packets of `batch` from `unsent` on.
    ///
    /// They count neither as sent nor as lost, and their data is resent in smaller ones. A refused
    /// datagram of at most 548 bytes counts as lost.
    pub(crate) fn on_too_large(&mut self, now: Time, batch: &Batch, unsent: PacketNumber) {
        self.advance(now);
        let Ok(size) = u16::try_from(batch.segment_size()) else {
            return;
        };
        if size <= FLOOR || self.reach.routing.is_over_tcp() {
            return;
        }
        self.unsend(unsent);
        if self.mtu.on_local_refusal(now, size) {
            self.recovery.set_mtu(self.mtu.size());
        }
        self.close_if_finished(now);
    }

    /// Takes back the packets of the last batch from the number `from` on, and queues their contents
    /// again.
    pub(super) fn unsend(&mut self, from: PacketNumber) {
        if from < self.recovery.next_number() {
            // One of the unsent packets may have carried the pending ACK.
            self.acks.schedule_now();
        }
        self.with_recovery(|recovery, outcome| {
            recovery.unsend(from, outcome);
            // An MTU probe that was never sent is no evidence about the path, so it must not count
            // as lost.
            outcome.lost.retain(|it| it.mtu_probe.is_none());
        });
    }

    /// Returns the size of an MTU probe to send now, if enough data is queued to benefit from it
    /// and no loss recovery is in progress.
    #[inline]
    pub(super) fn wanted_mtu_probe(&self, now: Time) -> Option<u16> {
        let may_probe = self.mtu.may_probe(self.unsent());
        may_probe.then(|| self.choose_mtu_probe(now))?
    }

    #[inline(never)]
    fn choose_mtu_probe(&self, now: Time) -> Option<u16> {
        let is_near = self.is_near();
        // On a low-RTT path, add one datagram to cwnd when deciding whether to probe. The receive
        // window limits the flight to whole datagrams, and cwnd grows only as far as it is used. So
        // cwnd alone would stop just short of what the next probe requires.
        let extra = if is_near { self.mtu.size() } else { 0 };
        let sender = SenderState {
            waiting: self.unsent(),
            cwnd: self.recovery.cwnd().saturating_add(extra.into()),
            is_near,
        };
        let size = self.mtu.next_probe(now, sender)?;
        let in_recovery = self.buffers.sender.has_lost() || self.recovery.is_repairing();
        // A test for a black hole is needed for loss recovery, so it must not wait for the
        // recovery's end.
        // On a full path, a probe takes the place of data, and pays off only in a long transfer.
        let is_costly = self.recovery.is_path_full() && self.sent() < PROBE_PAYBACK;
        let may = self.mtu.is_size_suspect() || !(in_recovery || is_costly);
        (may && !self.reach.path().is_changing() && !self.reach.routing.is_over_tcp())
            .then_some(size)
    }

    /// Updates the MTU after an ACK. Of the packets that it acknowledges, `newest` is the highest
    /// number and `largest` is the greatest size in bytes.
    pub(super) fn on_acked_sizes(&mut self, newest: PacketNumber, largest: u16) {
        if self.mtu.on_acked(newest, largest) {
            self.recovery.set_mtu(self.mtu.size());
        }
    }

    /// Handles the loss of an MTU probe of `size` bytes.
    pub(super) fn on_mtu_probe_lost(&mut self, size: u16) {
        if self.mtu.on_probe_lost(self.latest, size) {
            self.recovery.set_mtu(self.mtu.size());
        }
    }

    /// Handles the ACK of an MTU probe of `size` bytes.
    pub(super) fn on_mtu_probe_acked(&mut self, size: u16) {
        if self.mtu.on_probe_acked(size) {
            self.recovery.set_mtu(self.mtu.size());
        }
    }
}
