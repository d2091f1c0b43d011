//! The send fast path, which fills a batch with a run of full DATA packets of new data.
//!
//! The decisions for the first packet also hold for those that follow, until a limit is near. So
//! the length of the run is computed once. The last packets before a limit take the normal path.

use crate::connection::Connection;
use crate::recovery::{Contents, SentPacket};
use crate::time::Time;
use crate::wire::{Batch, Kind, PlainData, len_u64};

impl Connection {
    /// Appends a run of DATA packets, if the last packet of the batch carries only payload.
    #[inline(never)]
    pub(super) fn build_packet_run(&mut self, now: Time, batch: &mut Batch) {
        let read = match self.is_secure() {
            true => PlainData::read_unsealed,
            false => PlainData::read,
        };
        let Some(before) = batch.last().and_then(read) else {
            return;
        };
        let count = self.packet_run_max(now, &before, batch);
        if count == 0 {
            return;
        }
        let first = self.recovery.next_number();
        let start = self.sender.snd_nxt();
        let (payload, size) = (usize::from(before.payload_len), self.datagram_size());
        let (mut number, mut plain) = (first, before);
        for _ in 0..count {
            plain = plain.next();
            let (Some(room), Some(range)) =
                (batch.room(size.into()), self.sender.take_new(payload))
            else {
                unreachable!("the run was checked to have space and data");
            };
            let mut packet = self.start_numbered(number, room, Kind::Data, None);
            packet.aux(plain.tracked);
            packet.offset(plain.offset.get());
            self.sender
                .buffer()
                .copy(range, packet.extend_payload(payload));
            let len = packet.finish();
            batch.push(len);
            number = number.next();
        }
        self.imm.on_sent_without_imm(count);
        self.mtu.on_sent(number.prev(), size);
        let contents = Contents {
            data: start..start.plus_len(payload),
            marked: batch.ecn().is_some(),
            ..Contents::default()
        };
        let packet = SentPacket {
            number: first,
            size,
            imm: false,
            contents,
        };
        self.recovery.on_more_sent(now, &packet, count);
    }

    /// Returns how many full DATA packets the fast path can add after the packet given as `before`,
    /// until one needs the normal path.
    fn packet_run_max(&self, now: Time, before: &PlainData, batch: &Batch) -> u64 {
        if !self.config.fast_paths {
            return 0;
        }
        let (payload, size) = (u64::from(before.payload_len), self.datagram_size());
        let is_uniform = payload + len_u64(self.overhead()) == u64::from(size)
            && !self.datagrams.is_waiting()
            && !self.reach.path().is_unvalidated();
        if !is_uniform {
            return 0;
        }
        let snd_nxt = self.sender.snd_nxt();
        // Leave the last written byte to the normal path, because its packet may need PSH or FIN.
        let unsent = self.sender.end().since(snd_nxt).saturating_sub(1);
        let window = self.sender.limit().since(snd_nxt);
        let bytes = unsent.min(window.saturating_sub(self.mss()));
        // Leave the last packet of the batch to the normal path, because it may need IMM.
        let room = len_u64(batch.room_for_more(size.into()).saturating_sub(1)).min(bytes / payload);
        if room == 0 {
            return 0;
        }
        room.min(self.imm.packets_until_imm(&self.mid_flight_packet()))
            .min(self.recovery.room_for_more(now, size))
    }
}
