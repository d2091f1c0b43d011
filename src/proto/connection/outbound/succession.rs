//! The rest of a batch: full packets of new data behind one like them (`wire/succession.rs`).
//!
//! Whatever is decided for each packet was decided for that one, and as long as no limit is near the answer stays
//! the same: so it is asked once how many packets that are. The last ones before a limit are built one by one.

use crate::connection::Connection;
use crate::recovery::{Contents, SentPacket};
use crate::time::Time;
use crate::wire::{Batch, Kind, PlainData, len_u64};

#[cfg(test)]
thread_local! {
    /// Every packet is decided for by itself: what must come to the same.
    pub(in crate::connection) static ONE_BY_ONE: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

impl Connection {
    /// Builds what continues the latest packet of the batch, if that said nothing but what it carried.
    pub(super) fn build_succession(&mut self, now: Time, batch: &mut Batch) {
        let read = match self.is_secure() {
            true => PlainData::read_unsealed,
            false => PlainData::read,
        };
        let Some(before) = batch.last().and_then(read) else {
            return;
        };
        let count = self.succession_max(now, &before, batch);
        if count == 0 {
            return;
        }
        let first = self.recovery.next_number();
        let start = self.send.snd_nxt();
        let (payload, size) = (usize::from(before.payload_len), self.datagram_size());
        let (mut number, mut plain) = (first, before);
        for _ in 0..count {
            plain = plain.next();
            let limit = self.send_credit.limit();
            let (Some(room), Some(range)) =
                (batch.room(size.into()), self.send.take_new(payload, limit))
            else {
                unreachable!("there is room for all of them, and data");
            };
            let mut packet = self.numbered_builder(number, room, Kind::Data);
            packet.aux(plain.tracked);
            packet.offset(plain.offset.get());
            for piece in self.send.pieces(range) {
                packet.payload(piece);
            }
            let len = packet.finish();
            batch.push(len);
            number = number.next();
        }
        self.imm.on_silent(count);
        self.mtu.on_sent(number.prev(), size);
        let contents = Contents {
            data: start..start.plus_len(payload),
            marked: self.mark.is_some(),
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

    /// How many packets may continue this one before anything must be decided anew.
    fn succession_max(&self, now: Time, before: &PlainData, batch: &Batch) -> u64 {
        #[cfg(test)]
        if ONE_BY_ONE.get() {
            return 0;
        }
        let (payload, size) = (u64::from(before.payload_len), self.datagram_size());
        let is_alike = payload + len_u64(self.overhead()) == u64::from(size)
            && !self.datagrams.is_waiting()
            && !self.path.is_unproven();
        if !is_alike {
            return 0;
        }
        let snd_nxt = self.send.snd_nxt();
        // The end of what was written says that it is.
        let unsent = self.send.end().since(snd_nxt).saturating_sub(1);
        let window = self.send_credit.limit().since(snd_nxt);
        let bytes = unsent.min(window.saturating_sub(self.mss()));
        // The last of a batch may have to ask for its acknowledgement.
        let room = len_u64(batch.room_for_more(size.into()).saturating_sub(1)).min(bytes / payload);
        if room == 0 {
            return 0;
        }
        room.min(self.imm.silent(&self.midst()))
            .min(self.recovery.room_for_more(now, size))
    }
}
