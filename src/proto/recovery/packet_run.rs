//! A fast path for sending a run of consecutive, equal-sized packets. The window and the pacer are
//! checked once for the whole run instead of for each packet.

use crate::congestion::Sent;
use crate::time::Time;

use super::pto::AckTiming;
use super::{EcnState, Recovery, SentPacket};

impl Recovery {
    /// Returns how many datagrams of `size` bytes may follow the last one sent, while leaving room
    /// in the window for two more. Returns 0 during ECN testing and proportional rate reduction,
    /// where each packet must be checked separately.
    pub(crate) fn room_for_more(&self, now: Time, size: u16) -> u64 {
        if self.reduction.is_some() || self.ecn.state() == EcnState::Testing {
            return 0;
        }
        let size = u64::from(size.max(self.mtu));
        let room = self.burst_room().saturating_sub(2 * size) / size;
        room.min(self.pacer.room_for_more(now, size))
    }

    /// Records `count` consecutive packets starting with `first`, like repeated calls to
    /// [`Recovery::on_sent`]. All have the same size and the same length of stream data.
    /// [`Recovery::room_for_more`] must have allowed them, and more data must be queued.
    pub(crate) fn on_more_sent(&mut self, now: Time, first: &SentPacket, count: u64) {
        let size = u64::from(first.size);
        let mut snapshot = self
            .delivery
            .on_sent(now, first.number, size, self.bytes_in_flight);
        let mut packet = first.clone();
        for _ in 0..count {
            self.sent.push(&packet, &snapshot);
            let event = Sent {
                now,
                size,
                inflight: self.bytes_in_flight,
                app_limited: false,
                idle: None,
            };
            self.queue_sent_event(event, false, false);
            self.bytes_in_flight += size;
            snapshot.tx_in_flight += size;
            if packet.contents.marked {
                self.ecn.on_marked_sent();
            }
            packet = packet.next();
        }
        self.counts.sent += count;
        self.probe_timer.on_sent(now, AckTiming::WithMore);
        // The packets belong to one batch, whose total size fits in a `u16`.
        let all = u16::try_from(size * count).unwrap_or(u16::MAX);
        self.pacer.on_sent(now, all, false);
    }
}
