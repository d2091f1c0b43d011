//! What a connection counts about itself.

mod limits;

use serde::{Deserialize, Serialize};

use self::limits::{Limits, Spent};
use super::info::UdpTraffic;
use crate::recovery::Limit;
use crate::time::Time;

#[derive(Debug, Default, Serialize, Deserialize)]
#[repr(C)] // Only `limits` and `udp` change with every packet.
pub(super) struct Stats {
    limits: Limits,
    udp: UdpTraffic,
    counters: Counters,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Counters {
    pub bytes_retransmitted: u64,
    pub packets_retransmitted: u64,
    pub packets_duplicate: u64,
    pub packets_rejected: u64,
    pub failovers: u32,
    /// ACKs of packets or data that were never sent.
    pub unsent_acks: u32,
}

impl Stats {
    pub(super) fn counters(&self) -> &Counters {
        &self.counters
    }

    pub(super) fn udp(&self) -> UdpTraffic {
        self.udp
    }

    #[inline]
    pub(super) fn on_udp_sent(&mut self, packets: usize, bytes: usize) {
        self.udp.on_sent(packets, bytes);
    }

    #[inline]
    pub(super) fn on_udp_received(&mut self, packets: usize, bytes: usize) {
        self.udp.on_received(packets, bytes);
    }

    pub(super) fn on_retransmitted(&mut self, bytes: u64) {
        self.counters.packets_retransmitted += 1;
        self.counters.bytes_retransmitted += bytes;
    }

    pub(super) fn on_duplicate(&mut self) {
        self.counters.packets_duplicate = self.counters.packets_duplicate.saturating_add(1);
    }

    pub(super) fn on_rejected(&mut self, packets: u64) {
        self.counters.packets_rejected = self.counters.packets_rejected.saturating_add(packets);
    }

    pub(super) fn on_failover(&mut self) {
        self.counters.failovers = self.counters.failovers.saturating_add(1);
    }

    pub(super) fn on_ack_of_unsent(&mut self) {
        self.counters.unsent_acks = self.counters.unsent_acks.saturating_add(1);
    }

    /// Records what limits the sender from `now` on. The first call starts the measurement.
    #[inline]
    pub(super) fn record_limit(&mut self, now: Time, limit: Option<Limit>) {
        self.limits.record(now, limit);
    }

    pub(super) fn on_sending_ended(&mut self, now: Time) {
        self.limits.end(now);
    }

    pub(super) fn limit(&self) -> Option<Limit> {
        self.limits.current()
    }

    /// Returns how long each limit has blocked the sender.
    pub(super) fn spent(&self, now: Time) -> Spent {
        self.limits.spent(now)
    }
}
