//! Sends repair packets when the application has nothing more to send.

use std::time::Duration;

use super::plan::Plan;
use crate::connection::Connection;
use crate::fec::{Encoder, repair_packets};
use crate::limits::REPAIR_BLOCK_BYTES_MAX;
use crate::recovery::{Admission, Contents};
use crate::stream::SendHalf;
use crate::time::{Time, Timer};
use crate::trace::Event;
use crate::wire::{Batch, Kind, Offset, len_u64};

/// Repair packets are delayed by the RTT divided by this number. The delay lets several small
/// writes share one FEC block, and keeps a short burst of loss from dropping both the data and its
/// repair packets.
const DELAY_PARTS: u32 = 8;
const DELAY_MAX: Duration = Duration::from_millis(10);

impl Connection {
    /// Plans a FEC repair packet or a copy of the FIN. Either is sent only if `is_drained` is true,
    /// which means that no other data is queued.
    pub(super) fn repair_plan(&mut self, now: Time, is_drained: bool) -> Option<Plan> {
        let loss = self.recovery.loss_rate().filter(|_| self.is_fec_useful())?;
        let (rtt, sent_end) = (self.recovery.rtt().expected(), self.sender.sent_end());
        let acked = match self.is_all_acked() {
            true if self.fec.active.is_none() => return None,
            true => sent_end,
            false => self.sender.snd_una(),
        };
        let fec = self.fec.activate();
        fec.protected = fec.protected.max(acked);
        fec.due = (fec.protected < sent_end)
            .then(|| fec.due.unwrap_or(now + (rtt / DELAY_PARTS).min(DELAY_MAX)));
        if now > fec.expires || acked == sent_end {
            (fec.encoder, fec.fins) = (None, 0);
        }
        fec.encoder.take_if(|it| it.block().end() <= acked);
        let due = fec.due;
        if !is_drained || !self.has_spare_capacity() {
            return None;
        }
        if !self.has_repair() {
            let due = due?;
            if now < due {
                self.timers.set(Timer::Pacing, due);
                return None;
            }
            self.start_block(loss, now + rtt);
        }
        let len = self.next_repair_len().or(self.has_repair().then_some(0))?;
        match self.admission(now, u16::try_from(self.header_len() + len).ok()?) {
            Admission::Send if len > 0 => return Some(Plan::Repair),
            Admission::Send => return Some(Plan::FinCopy),
            Admission::At(at) => self.timers.set(Timer::Pacing, at),
            Admission::AwaitAck => {}
        }
        None
    }

    /// Returns whether repair packets would neither delay application data nor add to a queue.
    fn has_spare_capacity(&self) -> bool {
        let protected = self
            .fec
            .active
            .as_ref()
            .map_or(Offset::ZERO, |it| it.protected);
        let unprotected = self.sender.sent_end().since(protected);
        let next = self.next_repair_len().map_or(unprotected, len_u64);
        let next = (next + len_u64(self.header_len())).min(self.mss());
        !self.recovery.rtt().has_standing_queue()
            && self.recovery.cwnd_room() >= next + self.mss()
            && self.recovery.pto_count() == 0
            && !self.recovery.is_path_full()
            && !self.reach.path().is_changing()
            && !self.account.is_tight()
    }

    fn start_block(&mut self, loss: f64, expires: Time) {
        let (end, sent_end, room) = (
            self.sender.snd_nxt(),
            self.sender.sent_end(),
            self.repair_room(),
        );
        let earliest = Offset::new(end.get().saturating_sub(len_u64(REPAIR_BLOCK_BYTES_MAX)));
        let fec = self.fec.activate();
        let start = fec.protected.clamp(earliest, end);
        fec.encoder = Encoder::new(
            start,
            self.sender.buffer().slices(start..end).concat(),
            room,
            loss,
        );
        if self.sender.half() == SendHalf::FinSent {
            fec.fins = repair_packets(1, loss);
        }
        (fec.protected, fec.due, fec.expires) = (sent_end, None, expires);
    }

    fn repair_room(&self) -> usize {
        usize::from(self.datagram_size()) - self.header_len()
    }

    fn next_repair_len(&self) -> Option<usize> {
        let encoder = self.fec.active.as_ref()?.encoder.as_ref()?;
        encoder.next_len(self.repair_room())
    }

    fn has_repair(&self) -> bool {
        self.next_repair_len().is_some() || self.fec.active.as_ref().is_some_and(|it| it.fins > 0)
    }

    pub(super) fn build_fin_copy(&mut self, now: Time, batch: &mut Batch) -> bool {
        let is_built = self.build_data(now, Plan::Fin, self.datagram_size().into(), batch);
        self.fec.activate().fins -= u16::from(is_built);
        is_built
    }

    pub(super) fn build_repair(&mut self, now: Time, batch: &mut Batch) -> bool {
        let Some(payload) = self.next_repair_len() else {
            return false;
        };
        let size = self.header_len() + payload;
        let Some(room) = batch.room(size).filter(|room| room.len() >= size) else {
            return false;
        };
        let mut packet = self.start_packet(room, Kind::Dgram, None);
        let Some(encoder) = &mut self.fec.activate().encoder else {
            return false;
        };
        let block = encoder.block();
        let Some((header, data)) = encoder.take(payload) else {
            return false;
        };
        packet.offset(block.id());
        packet.payload(&header);
        packet.payload(data);
        let len = packet.finish();
        batch.push(len);
        self.fec.bytes_sent += len_u64(len);
        self.recovery.log().record(now, || Event::RepairSent {
            block: block.start()..block.end(),
            bytes: len,
        });
        self.on_numbered_sent(now, len, false, Contents::default());
        true
    }
}
