//! Rolls back packets that the socket did not send, because they exceed the local MTU
//! (`connection/path_mtu.rs`) or the host has lost its address. They then count as never sent.
//!
//! ```text
//!   begin_batch   on_sent on_sent on_sent    unsend(2)
//!   checkpoint -> 1       2       3      ==> restore the checkpoint, then replay 1
//! ```
//! Each batch keeps a checkpoint of the small amount of state that sending changes, and the
//! arguments of each `on_sent`. The congestion controller needs no rollback, because it is notified
//! of packets only once they have definitely been sent. That notification still precedes any later
//! event.

use super::Recovery;
use super::control::{self, Control};
use super::ecn::EcnValidation;
use super::in_flight;
use super::pto::ProbeTimer;
use super::types::{Outcome, SentPacket};
use crate::congestion::Sent;
use crate::time::Time;
use crate::wire::PacketNumber;

/// The most sent packets not yet reported to the congestion controller: one full send batch, plus
/// one packet.
const PENDING_MAX: usize = 65;

/// The rollback state of the current batch. It is boxed so that an idle connection can free it.
#[derive(Debug, Default)]
pub(super) struct PendingBatch {
    checkpoint: Checkpoint,
    /// Whether `checkpoint` belongs to the current batch.
    has_checkpoint: bool,
    packets: Vec<PendingPacket>,
    /// The start of the last idle period that was reported to the controller.
    reported_idle: Option<Time>,
}

impl PendingBatch {
    #[inline(never)]
    fn report(&mut self, control: &mut Control) {
        for queued in &self.packets {
            control.report_sent(&queued.event);
        }
        self.packets.clear();
    }

    /// Returns the start of the last idle period that was reported to the controller.
    #[cfg(test)]
    pub(super) fn reported_idle(&self) -> Option<Time> {
        self.reported_idle
    }
}

/// A sent packet that can still be rolled back: the event to report to the congestion controller,
/// and the arguments needed to replay its `on_sent` call.
#[derive(Clone, Copy, Debug)]
struct PendingPacket {
    event: Sent,
    imm: bool,
    last: bool,
}

/// The state that sending changes, saved before the first packet of a batch.
#[derive(Debug, Default)]
struct Checkpoint {
    in_flight: in_flight::Checkpoint,
    control: control::Checkpoint,
    probe_timer: ProbeTimer,
    ecn: EcnValidation,
}

impl Recovery {
    /// Starts a new batch. Earlier packets can no longer be rolled back.
    #[inline(always)]
    pub(crate) fn begin_batch(&mut self, now: Time) {
        self.commit_batch();
        self.forget_old_losses(now);
    }

    /// Reports the pending packets to the controller and discards the checkpoint.
    #[inline]
    pub(super) fn commit_batch(&mut self) {
        if let Some(pending) = &mut self.pending {
            pending.has_checkpoint = false;
            if !pending.packets.is_empty() {
                pending.report(&mut self.control);
            }
        }
    }

    /// Saves a checkpoint if the packet about to be recorded is the first of its batch.
    #[inline(always)]
    pub(super) fn checkpoint_batch(&mut self) {
        let pending = self.pending.get_or_insert_default();
        if pending.packets.len() >= PENDING_MAX {
            pending.report(&mut self.control);
        } else if pending.has_checkpoint {
            return;
        }
        pending.has_checkpoint = true;
        let saved = &mut pending.checkpoint;
        saved.in_flight = self.in_flight.checkpoint();
        self.control.save(&mut saved.control);
        saved.probe_timer = *self.timing.probe_timer();
        saved.ecn = self.ecn.clone();
    }

    /// Returns true only on the first call for the idle period that began at `since`. The
    /// congestion controller is thus told only once to restart from idle, even if the first packet
    /// after the idle period is rolled back and sent again.
    pub(super) fn is_new_idle_period(&mut self, since: Time) -> bool {
        let pending = self.pending.get_or_insert_default();
        pending.reported_idle.replace(since) != Some(since)
    }

    /// Delays reporting a sent packet to the congestion controller until its batch can no longer be
    /// rolled back.
    #[inline]
    pub(super) fn queue_sent_event(&mut self, event: Sent, imm: bool, last: bool) {
        let pending = self.pending.get_or_insert_default();
        pending.packets.push(PendingPacket { event, imm, last });
    }

    /// Rolls back packet `from` and all later ones, which the socket did not send, and adds their
    /// contents to `out.lost`. Only packets sent since [`Recovery::begin_batch`] can be rolled
    /// back.
    pub(crate) fn unsend(&mut self, from: PacketNumber, out: &mut Outcome) {
        if from >= self.next_number() {
            return;
        }
        let Some(mut pending) = self.pending.take() else {
            return;
        };
        self.log.unsend(from);
        let mut replay = Vec::new();
        while let Some(queued) = pending.packets.pop() {
            let number = self.next_number().prev();
            let Some(packet) = self.in_flight.unsend_newest() else {
                break;
            };
            if number >= from {
                out.lost.push(packet.contents);
                continue;
            }
            let again = SentPacket {
                number,
                size: packet.size,
                imm: queued.imm,
                contents: packet.contents,
            };
            replay.push((queued, again));
        }
        if std::mem::take(&mut pending.has_checkpoint) {
            self.restore(&pending.checkpoint);
        }
        self.pending = Some(pending);
        for (queued, packet) in replay.into_iter().rev() {
            self.on_sent(queued.event.now, packet, queued.last);
        }
    }

    fn restore(&mut self, saved: &Checkpoint) {
        self.in_flight.restore(saved.in_flight);
        self.control.restore(&saved.control);
        self.timing.restore(saved.probe_timer);
        self.ecn = saved.ecn.clone();
    }
}
