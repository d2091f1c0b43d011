//! Builds one DATA packet, with new or retransmitted bytes, and records it for loss detection.

use std::ops::Range;

use super::plan::Plan;
use super::{ack_within, packet_space};
use crate::connection::Connection;
use crate::recovery::Contents;
use crate::stream::Next;
use crate::time::Time;
use crate::wire::{Batch, Flags, Kind, Offset, len_u64, range_len};

impl Connection {
    /// Adds one DATA packet of at most `size` bytes to the batch. Returns false if the batch is
    /// full.
    pub(super) fn build_data(
        &mut self,
        now: Time,
        plan: Plan,
        size: usize,
        batch: &mut Batch,
    ) -> bool {
        let is_last_of_batch = !batch.has_room_for_two(size);
        let Some(room) = packet_space(size, batch) else {
            return false;
        };
        let number = self.recovery.next_number();
        let tracked = number.since(self.recovery.oldest_tracked());
        // The peer may close the connection on receiving the FIN, so always include an ACK block,
        // in case earlier ones were lost.
        let ending = self.buffers.sender.owes_fin();
        let with_ack = ending || self.is_probing_timeout() || self.owes_ack();
        let mut packet =
            self.start_packet(room, Kind::Data, with_ack.then(|| ack_within(now, size)));
        packet.aux(u16::try_from(tracked).unwrap_or(u16::MAX));
        let Some(range) = self.take_range(plan, packet.room()) else {
            return false;
        };
        packet.offset(range.start.get());
        let fin = self.carries_fin(&range);
        let is_retransmission = plan != Plan::New && range.start < range.end;
        let ends_repair =
            is_retransmission && !matches!(self.next_in_stream(), Next::Lost | Next::New);
        let push = self.buffers.sender.is_pushed_at(range.end);
        // The writer needs this ACK to continue, and without PSH the peer would wait for more data.
        let ends_buffer = range.end == self.buffers.sender.end()
            && (!push || self.buffers.sender.buffer().free() == 0);
        let imm = self.wants_imm(fin || ends_buffer || ends_repair, is_last_of_batch);
        let flags = Flags {
            fin,
            imm,
            push,
            retransmitted: is_retransmission,
        };
        packet.flags(flags);
        let payload = packet.extend_payload(range_len(&range));
        self.buffers.sender.buffer().copy(range.clone(), payload);
        let len = packet.finish();
        batch.push(len);
        if self.buffers.fec.has_schedule() {
            self.report_to_schedule(now, plan, range.clone());
        }
        self.on_data_sent(now, batch, len, range, flags);
        self.acks.on_data_sent(now);
        if with_ack {
            self.acks.on_reported();
        }
        true
    }

    /// Takes the range of stream bytes for the packet. It is empty for a FIN without data.
    fn take_range(&mut self, plan: Plan, max: usize) -> Option<Range<Offset>> {
        match plan {
            Plan::Lost => self.buffers.sender.take_lost(max),
            Plan::LostCopy => {
                let buffer = self.buffers.sender.buffer();
                self.buffers.fec.schedule().take_copy(max, buffer)
            }
            Plan::New => self.buffers.sender.take_new(max),
            Plan::TimeoutProbe => self.buffers.sender.take_oldest(max),
            Plan::Fin => Some(self.buffers.sender.end()..self.buffers.sender.end()),
            Plan::Datagram | Plan::Repair | Plan::FinCopy | Plan::Liveness | Plan::Ack => None,
        }
    }

    /// Returns whether a FIN is due and `range` ends the stream.
    fn carries_fin(&self, range: &Range<Offset>) -> bool {
        let due = self.buffers.sender.owes_fin();
        due && range.end == self.buffers.sender.end() && !self.buffers.datagrams.is_waiting()
    }

    fn on_data_sent(
        &mut self,
        now: Time,
        batch: &Batch,
        len: usize,
        data: Range<Offset>,
        flags: Flags,
    ) {
        let is_repair = self.buffers.sender.on_sent(flags.fin) || flags.retransmitted;
        if flags.retransmitted {
            self.stats.on_retransmitted(len_u64(range_len(&data)));
        }
        self.buffers.datagrams.on_stream_sent();
        self.reach.on_data_sent(self.arrived() > 0, flags.fin);
        self.arm_housekeeping(now);
        let contents = Contents {
            data,
            fin: flags.fin,
            repair: is_repair,
            ..Contents::default()
        };
        self.on_numbered_sent(now, batch, len, flags.imm, contents);
    }
}
