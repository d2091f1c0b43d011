//! Sends the repair packets that `fec/schedule.rs` asks for, if the path has room for them.
//!
//! Repair packets are numbered and congestion-controlled like any others. A packet whose data was
//! recovered stays unacknowledged, so its loss still reaches the congestion controller (RFC 9265).
//!
//! They stop above 15% loss, unless ACKs are lost as often, which shows that loss to be random. They stop
//! if they are lost twice as often as packets on average, which is the sign of a policer. They also stop
//! while more packets are late by a whole RTT than are lost, because the link's pauses then set the tail
//! latency.

use std::ops::Range;

use super::header::WithAck;
use super::plan::{ACK_BLOCK_MAX, Plan};
use crate::connection::Connection;
use crate::fec::{Due, Flight, Load, RTT_MIN, repairable};
use crate::recovery::{Admission, Contents};
use crate::time::{Time, Timer};
use crate::trace::Event;
use crate::wire::{Batch, Kind, Offset, len_u64};

impl Connection {
    /// Returns whether repair packets are allowed, and can save time on this path.
    pub(in crate::connection) fn is_fec_useful(&self) -> bool {
        self.buffers.fec.is_enabled()
            && self.recovery.rtt().min_rtt() >= Some(RTT_MIN)
            && !self.reach.routing.is_over_tcp()
    }

    /// Plans a FEC repair packet, or a copy of a retransmission or of the FIN. Apart from a
    /// notice, they are sent only if `is_idle` is true, which means that no other data can be.
    #[inline(never)]
    pub(super) fn repair_plan(&mut self, now: Time, is_idle: bool) -> Option<Plan> {
        let flight = self.flight_to_repair(now)?;
        let (buffer, schedule) = (self.buffers.sender.buffer(), self.buffers.fec.schedule());
        schedule.update(&flight);
        let unsent = buffer.end().len_since(flight.data_end);
        if !self.recovery.has_lost_packets() && schedule.announce(&flight, unsent) {
            return Some(Plan::Repair);
        }
        if !is_idle || self.recovery.bytes_in_flight() > schedule.budget.limit() {
            return None;
        }
        let expected = schedule.expected_len(&flight);
        if schedule.wants_copy(&flight, buffer) {
            let may_send = self.has_room(flight.room) && self.is_admitted(now, Plan::LostCopy);
            return may_send.then_some(Plan::LostCopy);
        }
        if unsent > 0 || !self.has_room(expected) {
            return None;
        }
        let buffer = self.buffers.sender.buffer();
        let (plan, len) = match self.buffers.fec.schedule().poll(&flight, buffer) {
            Due::Repair(len) => (Plan::Repair, len),
            Due::FinCopy => (Plan::FinCopy, 0),
            Due::At(at) => {
                self.timers.set(Timer::Pacing, at);
                return None;
            }
            Due::Nothing => return None,
        };
        match self.admission(now, u16::try_from(self.header_len() + len).ok()?) {
            Admission::Send => return Some(plan),
            Admission::At(at) => self.timers.set(Timer::Pacing, at),
            Admission::AwaitAck => {}
        }
        None
    }

    /// Tells the schedule of repair about a packet that carries `data`.
    #[inline(never)]
    pub(super) fn report_to_schedule(&mut self, now: Time, plan: Plan, data: Range<Offset>) {
        let schedule = self.buffers.fec.schedule();
        match (plan, self.recovery.rtt().min_rtt()) {
            (Plan::Lost, _) => schedule.on_retransmitted(data),
            (Plan::New, Some(min_rtt)) if data.end == self.buffers.sender.end() => {
                schedule.budget.on_message(Load {
                    now,
                    wants_repair: self.recovery.loss_rate().is_some(),
                    delivered: self.recovery.bytes_delivered(),
                    min_rtt,
                });
            }
            _ => {}
        }
    }

    fn flight_to_repair(&self, now: Time) -> Option<Flight> {
        let loss = self.recovery.loss_rate().filter(|_| self.is_fec_useful())?;
        Some(Flight {
            now,
            loss: repairable(loss, self.recovery.loss_shown_by_acks()),
            acked: match self.is_all_acked() {
                true if !self.buffers.fec.has_schedule() => return None,
                true => self.buffers.sender.sent_end(),
                false => self.buffers.sender.snd_una(),
            },
            reported: self.buffers.sender.buffer().highest_acked(),
            data_end: self.buffers.sender.snd_nxt(),
            sent: self.buffers.sender.sent_end(),
            rtt: self.recovery.rtt().expected(),
            timeouts: self.recovery.pto_count(),
            is_ack_due: self.acks.is_due(now),
            room: usize::from(self.datagram_size()) - self.header_len(),
        })
    }

    /// Returns whether this much repair leaves room for the application's next packet.
    fn has_room(&self, payload: usize) -> bool {
        self.recovery.cwnd_room() >= len_u64(self.header_len() + payload) + self.mss()
            && !self.recovery.is_path_full()
            && !self.reach.path().is_changing()
            && self.buffers.has_unused_share()
    }

    pub(super) fn build_fin_copy(&mut self, now: Time, batch: &mut Batch) -> bool {
        let is_built = self.build_data(now, Plan::Fin, self.datagram_size().into(), batch);
        if is_built {
            self.buffers.fec.schedule().on_fin_copy_sent();
        }
        is_built
    }

    #[inline(never)]
    pub(super) fn build_repair(&mut self, now: Time, batch: &mut Batch) -> bool {
        let Some(reserve) = self.buffers.fec.schedule().next_len() else {
            return false;
        };
        let (bare, full) = (self.header_len() + reserve, self.datagram_size());
        let with_ack = self.acks.is_pending() && len_u64(bare) + ACK_BLOCK_MAX <= full.into();
        let size = if with_ack { full.into() } else { bare };
        let Some(room) = batch.room(size).filter(|room| room.len() >= size) else {
            return false;
        };
        let Some(repair) = self.buffers.fec.schedule().take() else {
            return false;
        };
        let ack = with_ack.then_some(WithAck { now, reserve });
        let mut packet = self.start_packet(room, Kind::Dgram, ack);
        packet.offset(repair.id());
        packet.payload(&repair.payload);
        let len = packet.finish();
        batch.push(len);
        self.buffers.fec.on_repair_sent(len_u64(len));
        self.recovery.log().record(now, || Event::RepairSent {
            block: repair.range,
            bytes: len,
        });
        self.on_numbered_sent(now, batch, len, false, Contents::default());
        if with_ack {
            self.acks.on_reported();
        }
        true
    }
}
