//! Packets that leave behind one like them (`wire/succession.rs`): what was found for that one holds for them.

use crate::congestion::Sent;
use crate::time::Time;

use super::{EcnState, Recovery, SentPacket};

impl Recovery {
    /// How many datagrams of `size` bytes may follow the one sent last, with room for two more behind them. 0
    /// where each packet counts for itself: in a test of the path's ECN, and while the window shrinks.
    pub fn room_for_more(&self, now: Time, size: u16) -> u64 {
        if self.reduction.is_some() || self.ecn.state() == EcnState::Testing {
            return 0;
        }
        let size = u64::from(size.max(self.mtu));
        let room = self.burst_room().saturating_sub(2 * size) / size;
        room.min(self.pacer.room_for_more(now, size))
    }

    /// As [`Recovery::on_sent`] for `count` packets that follow each other, of which `first` is the first: each is as long,
    /// and carries as many bytes of the stream. There was room for all ([`Recovery::room_for_more`]), and more is waiting.
    pub fn on_more_sent(&mut self, now: Time, first: &SentPacket, count: u64) {
        let size = u64::from(first.size);
        let mut snapshot = self
            .delivery
            .on_sent(now, first.number, size, self.bytes_in_flight);
        let mut packet = first.clone();
        for _ in 0..count {
            self.sent.push(&packet, &snapshot);
            let told = Sent {
                now,
                size,
                inflight: self.bytes_in_flight,
                app_limited: false,
                idle: None,
            };
            self.tell_later(told, false, false);
            self.bytes_in_flight += size;
            snapshot.tx_in_flight += size;
            if packet.contents.marked {
                self.ecn.on_marked_sent();
            }
            packet = packet.next();
        }
        self.counts.sent += count;
        self.probe_timer.on_sent(now, false);
        // All of them are parts of one batch, which is no longer than a datagram can be.
        let all = u16::try_from(size * count).unwrap_or(u16::MAX);
        self.pacer.on_sent(now, all, false);
    }
}
