//! Chooses what the next packet carries. Retransmissions go before new data.

use crate::connection::Connection;
use crate::recovery::Admission;
use crate::stream::{Next, SendHalf};
use crate::time::{Time, Timer};
use crate::wire::{Batch, len_u64};

/// The size in bytes of the longest ACK block, which has 32 additional ranges and ECN counts.
pub(super) const ACK_BLOCK_MAX: u64 = 28 + 8 * 32 + 12;

/// The purpose of the next packet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Plan {
    /// A probe after a probe timeout, exempt from cwnd and pacing.
    TimeoutProbe,
    /// A retransmission of lost data.
    Lost,
    /// Data that has never been sent.
    New,
    /// The FIN without data.
    Fin,
    /// A datagram of the application.
    Datagram,
    /// A repair packet of forward error correction.
    Repair,
    /// An extra copy of the FIN, sent without waiting for the original to be declared lost.
    FinCopy,
    /// An extra copy of a retransmission.
    LostCopy,
    /// A PROBE packet, which carries no data and elicits an ACK.
    Liveness,
    /// An ACK without data.
    Ack,
}

impl Connection {
    /// Returns the highest-priority kind of packet that is pending and may be sent now.
    pub(super) fn next_plan(&mut self, now: Time, batch: &Batch) -> Option<Plan> {
        if self.is_amplification_limited() {
            return None;
        }
        if self.probes_due > 0 {
            return Some(Plan::TimeoutProbe);
        }
        let data = self.stream_plan(now, batch);
        let data =
            match self.buffers.datagrams.is_waiting() && self.is_datagram_next(data.is_some()) {
                true => Some(Plan::Datagram),
                false => data,
            };
        let has_loss = self.recovery.has_recent_loss();
        let repair = has_loss
            .then(|| self.repair_plan(now, data.is_none()))
            .flatten();
        if repair.is_some() || data.is_some_and(|plan| self.is_admitted(now, plan)) {
            return repair.or(data);
        }
        if self.reach.wants_probe() && !batch.is_empty() {
            // A packet already in this batch elicits an ACK too, which makes the PROBE unnecessary.
            self.reach.on_probe_sent();
        }
        if self.reach.wants_probe() {
            return Some(Plan::Liveness);
        }
        (batch.is_empty() && self.acks.is_due(now)).then_some(Plan::Ack)
    }

    /// Plans a packet of the stream, or starts the timers of data that the peer's window blocks.
    fn stream_plan(&mut self, now: Time, batch: &Batch) -> Option<Plan> {
        let is_held = || batch.is_empty() && self.is_coalescing();
        match self.next_in_stream() {
            Next::Lost => Some(Plan::Lost),
            Next::Fin => self.fin_plan(),
            Next::Nothing => None,
            Next::New | Next::Blocked if is_held() => None,
            Next::New => Some(Plan::New),
            Next::Blocked => {
                if !self.is_in_flight() {
                    self.arm_zero_window(now);
                }
                // Nothing else detects a stall of the blocked data (`buffers/stall.rs`).
                self.arm_housekeeping(now);
                None
            }
        }
    }

    #[inline]
    pub(in crate::connection) fn next_in_stream(&self) -> Next {
        self.buffers
            .sender
            .next(|| self.mss().saturating_sub(len_u64(self.overhead())))
    }

    /// Plans the FIN, which needs no space in the peer's window. It is sent after all stream data
    /// and all queued datagrams, because a receiver stops waiting for datagrams at the FIN.
    pub(super) fn fin_plan(&self) -> Option<Plan> {
        let sent_all = self.buffers.sender.has_sent_all() && !self.buffers.datagrams.is_waiting();
        (self.buffers.sender.half() == SendHalf::FinQueued && sent_all).then_some(Plan::Fin)
    }

    /// Returns when cwnd and the pacer allow a packet of `size` bytes, given how much data is
    /// queued.
    #[inline(always)]
    pub(super) fn admission(&self, now: Time, size: u16) -> Admission {
        if self.reach.routing.is_over_tcp() {
            // The kernel controls congestion. One packet goes out in any case, so that the probe
            // timeout and the user timeout run.
            return match self.reach.routing.is_link_writable() || !self.is_in_flight() {
                true => Admission::Send,
                false => Admission::AwaitAck,
            };
        }
        let waiting = if self.buffers.sender.has_lost() {
            u64::MAX
        } else {
            self.unsent().saturating_add(len_u64(self.overhead()))
        };
        self.recovery.admission(now, size, waiting)
    }

    /// Returns whether cwnd and the pacer allow the packet now, and sets the pacing timer if
    /// needed. A retransmission may be small, but new data waits until a full packet is allowed.
    pub(super) fn is_admitted(&mut self, now: Time, plan: Plan) -> bool {
        let full = self.datagram_size();
        let size = match plan {
            Plan::Lost => u16::try_from(
                len_u64(self.overhead())
                    + ACK_BLOCK_MAX
                    + self.buffers.sender.buffer().next_lost_len(),
            )
            .map_or(full, |size| size.min(full)),
            Plan::Datagram => u16::try_from(self.overhead() + self.buffers.datagrams.next_len())
                .map_or(full, |size| size.min(full)),
            _ => full,
        };
        match self.admission(now, size) {
            Admission::Send => true,
            Admission::At(at) => {
                self.timers.set(Timer::Pacing, at);
                false
            }
            Admission::AwaitAck => false,
        }
    }
}
