//! Rolls back packets that the socket did not send, because they exceed the local MTU
//! (`connection/mtu/local.rs`) or the host has lost its address. They then count as never sent.
//!
//! ```text
//!   begin_batch   on_sent on_sent on_sent    unsend(2)
//!   checkpoint -> 1       2       3      ==> restore the checkpoint, then replay 1
//! ```
//! Each batch keeps a checkpoint of the little state that sending changes, and the arguments of
//! each `on_sent`. The controller is notified of packets only once they have definitely been sent,
//! but before any later event, so it needs no rollback.

use crate::congestion::{Controller, Sent};
use crate::time::Time;
use crate::wire::PacketNumber;

use super::delivery::Delivery;
use super::ecn::EcnValidation;
use super::prr::Reduction;
use super::pto::ProbeTimer;
use super::report::{Outcome, SentPacket};
use super::sent_packets::Mark;
use super::usage::Usage;
use super::{Counts, Pacer, Recovery};

/// The most packets not yet reported to the controller: one batch, plus one.
const UNTOLD_MAX: usize = 65;

/// The rollback state of the current batch. It is boxed so that an idle connection can free it.
#[derive(Debug, Default)]
pub(super) struct Untold {
    before: Option<Before>,
    packets: Vec<Left>,
    /// The start of the last idle period that was reported to the controller.
    pause: Option<Time>,
}

#[cfg(test)]
impl Untold {
    /// Returns the start of the last idle period that was reported to the controller.
    pub(super) fn pause(&self) -> Option<Time> {
        self.pause
    }
}

/// The controller event of a packet, and the arguments needed to replay its `on_sent`.
#[derive(Clone, Copy, Debug)]
struct Left {
    told: Sent,
    imm: bool,
    last: bool,
}

/// The state that sending changes, saved before the first packet of a batch.
#[derive(Clone, Debug)]
struct Before {
    sent: Mark,
    pacer: Pacer,
    delivery: Delivery,
    usage: Usage,
    ecn: EcnValidation,
    probe_timer: ProbeTimer,
    reduction: Option<Reduction>,
    idle_since: Option<Time>,
    bytes_in_flight: u64,
    counts: Counts,
}

impl Recovery {
    /// Starts a new batch. Earlier packets can no longer be rolled back.
    pub fn begin_batch(&mut self, now: Time) {
        self.tell_sent();
        self.forget_old_losses(now);
    }

    /// Reports the pending packets to the controller and discards the checkpoint.
    pub(super) fn tell_sent(&mut self) {
        let Some(untold) = &mut self.untold else {
            return;
        };
        untold.before = None;
        for left in untold.packets.drain(..) {
            self.controller.on_sent(&left.told);
        }
    }

    /// Saves a checkpoint if the packet about to be recorded is the first of its batch.
    pub(super) fn keep_before(&mut self) {
        let mut untold = self.untold.take().unwrap_or_default();
        if untold.packets.len() >= UNTOLD_MAX {
            self.untold = Some(untold);
            self.tell_sent();
            untold = self.untold.take().unwrap_or_default();
        }
        if untold.before.is_none() {
            untold.before = Some(self.before());
        }
        self.untold = Some(untold);
    }

    /// Returns true only the first time that it is called for the idle period that began at
    /// `since`. This restarts the controller only once, even if the packet that ends the period is
    /// rolled back.
    pub(super) fn is_new_pause(&mut self, since: Time) -> bool {
        let untold = self.untold.get_or_insert_default();
        untold.pause.replace(since) != Some(since)
    }

    /// Queues the controller event of a sent packet until its batch is committed.
    pub(super) fn tell_later(&mut self, told: Sent, imm: bool, last: bool) {
        let untold = self.untold.get_or_insert_default();
        untold.packets.push(Left { told, imm, last });
    }

    /// Rolls back packet `from` and all later ones, which the socket did not send, and adds their
    /// contents to `out.lost`. Only packets sent since [`Recovery::begin_batch`] can be rolled
    /// back.
    pub fn unsend(&mut self, from: PacketNumber, out: &mut Outcome) {
        if from >= self.next_number() {
            return;
        }
        let Some(mut untold) = self.untold.take() else {
            return;
        };
        self.log.unsend(from);
        let mut stay = Vec::new();
        while let Some(left) = untold.packets.pop() {
            let number = self.next_number().prev();
            let Some(packet) = self.sent.unsend_newest() else {
                break;
            };
            if number >= from {
                out.lost.push(packet.contents);
                continue;
            }
            let again = SentPacket {
                number,
                size: packet.size,
                imm: left.imm,
                contents: packet.contents,
            };
            stay.push((left, again));
        }
        if let Some(before) = untold.before.take() {
            self.restore(before);
        }
        self.untold = Some(untold);
        for (left, packet) in stay.into_iter().rev() {
            self.on_sent(left.told.now, packet, left.last);
        }
    }

    fn before(&self) -> Before {
        Before {
            sent: self.sent.mark(),
            pacer: self.pacer.clone(),
            delivery: self.delivery,
            usage: self.usage,
            ecn: self.ecn.clone(),
            probe_timer: self.probe_timer,
            reduction: self.reduction,
            idle_since: self.idle_since,
            bytes_in_flight: self.bytes_in_flight,
            counts: self.counts,
        }
    }

    fn restore(&mut self, before: Before) {
        self.sent.restore(before.sent);
        self.pacer = before.pacer;
        self.delivery = before.delivery;
        self.usage = before.usage;
        self.ecn = before.ecn;
        self.probe_timer = before.probe_timer;
        self.reduction = before.reduction;
        self.idle_since = before.idle_since;
        self.bytes_in_flight = before.bytes_in_flight;
        self.counts = before.counts;
    }
}
