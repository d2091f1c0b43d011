//! Sends the repair packets that `fec/schedule.rs` asks for, if the path has room for them.

use super::header::WithAck;
use super::plan::{ACK_BLOCK_MAX, Plan};
use crate::connection::Connection;
use crate::fec::{Codes, Due, Flight};
use crate::recovery::{Admission, Contents};
use crate::time::{Time, Timer};
use crate::trace::Event;
use crate::wire::{Batch, Kind, len_u64};

impl Connection {
    /// Plans a FEC repair packet or a copy of the FIN. Either is sent only if `is_drained` is true,
    /// which means that no other data is queued.
    #[inline(never)]
    pub(super) fn repair_plan(&mut self, now: Time, is_drained: bool) -> Option<Plan> {
        let flight = self.flight_to_repair(now)?;
        let schedule = self.fec.schedule();
        schedule.update(&flight);
        let expected = schedule.expected_len(&flight);
        if !is_drained || !self.has_spare_capacity(expected) {
            return None;
        }
        let read = |range| self.sender.buffer().slices(range).concat();
        let (plan, len) = match self.fec.schedule().poll(&flight, read) {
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

    fn flight_to_repair(&self, now: Time) -> Option<Flight> {
        Some(Flight {
            now,
            loss: self.recovery.loss_rate().filter(|_| self.is_fec_useful())?,
            acked: match self.is_all_acked() {
                true if self.fec.schedule.is_none() => return None,
                true => self.sender.sent_end(),
                false => self.sender.snd_una(),
            },
            data_end: self.sender.snd_nxt(),
            sent: self.sender.sent_end(),
            rtt: self.recovery.rtt().expected(),
            timeouts: self.recovery.pto_count(),
            is_ack_due: self.acks.is_due(now),
            codes: self.fec.codes?,
            room: usize::from(self.datagram_size()) - self.header_len(),
        })
    }

    /// Returns whether this much repair would neither delay application data nor add to a queue.
    fn has_spare_capacity(&self, payload: usize) -> bool {
        !self.recovery.rtt().has_standing_queue()
            && self.recovery.cwnd_room() >= len_u64(self.header_len() + payload) + self.mss()
            && !self.recovery.is_path_full()
            && !self.reach.path().is_changing()
            && self.account.has_spare_share()
    }

    pub(super) fn build_fin_copy(&mut self, now: Time, batch: &mut Batch) -> bool {
        let is_built = self.build_data(now, Plan::Fin, self.datagram_size().into(), batch);
        if is_built {
            self.fec.schedule().on_fin_copy_sent();
        }
        is_built
    }

    #[inline(never)]
    pub(super) fn build_repair(&mut self, now: Time, batch: &mut Batch) -> bool {
        let Some(reserve) = self.fec.schedule().next_len() else {
            return false;
        };
        let (bare, full) = (self.header_len() + reserve, self.datagram_size());
        let with_ack = self.fec.codes == Some(Codes::Sliding)
            && self.acks.is_pending()
            && len_u64(bare) + ACK_BLOCK_MAX <= full.into();
        let size = if with_ack { full.into() } else { bare };
        let Some(room) = batch.room(size).filter(|room| room.len() >= size) else {
            return false;
        };
        let Some(repair) = self.fec.schedule().take() else {
            return false;
        };
        let ack = with_ack.then_some(WithAck { now, reserve });
        let mut packet = self.start_packet(room, Kind::Dgram, ack);
        packet.offset(repair.id());
        packet.payload(&repair.payload);
        let len = packet.finish();
        batch.push(len);
        self.fec.bytes_sent += len_u64(len);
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
