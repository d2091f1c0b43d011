//! The receive fast path for a run of consecutive DATA packets that carry only payload (see
//! [`PacketRun`]). The checks and the bookkeeping are done once for the whole run.

#![deny(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::arithmetic_side_effects,
    clippy::as_conversions
)]

use super::NUMBER_MAX;
use crate::connection::ack::ReceivedPackets;
use crate::connection::{Connection, Ingress, Phase};
use crate::time::Time;
use crate::wire::{self, PacketNumber, PacketRun, len_u64};

impl Connection {
    /// Handles a run of DATA packets that directly follow the last packet handled. The result is
    /// the same as if each were handled separately.
    pub(crate) fn handle_packet_run(
        &mut self,
        now: Time,
        ingress: Ingress<'_>,
        packets: &PacketRun<'_>,
    ) {
        if self.is_secure() {
            let count = len_u64(packets.datagrams().len());
            self.counters.packets_rejected = self.counters.packets_rejected.saturating_add(count);
        } else {
            self.process_packet_run(now, ingress, packets);
        }
    }

    pub(in crate::connection) fn process_packet_run(
        &mut self,
        now: Time,
        ingress: Ingress<'_>,
        packets: &PacketRun<'_>,
    ) {
        let Some(number) = self.fast_path_number(ingress, packets) else {
            return self.handle_each(now, ingress, packets);
        };
        let (receiver, reserve) = self.receiving();
        let Some(wake) = receiver.on_run(packets, reserve) else {
            return self.handle_each(now, ingress, packets);
        };
        self.advance(now);
        self.pending.wake(wake);
        let count = u32::try_from(packets.datagrams().len()).unwrap_or(u32::MAX);
        let received = ReceivedPackets {
            number,
            count,
            size: packets.bytes().len(),
            is_data: true,
            is_pushed: false,
            may_wait: false,
            ack_immediately: false,
            ecn: ingress.meta.ecn,
        };
        let srtt = self.recovery.rtt().smoothed_nanos();
        self.acks
            .on_received(now, received, srtt, self.receiver.window());
        self.arm_housekeeping(now);
        self.reach.on_data(now, count, None, &mut self.timers);
        self.expect_data(now);
        self.forget_untracked(self.acks.largest(), packets.last().tracked);
        self.on_peer_packet(now);
        self.close_if_finished(now);
    }

    fn handle_each(&mut self, now: Time, ingress: Ingress<'_>, packets: &PacketRun<'_>) {
        for datagram in packets.datagrams() {
            if let Ok(packet) = wire::decode(datagram) {
                self.process_packet(now, ingress, &packet, datagram.len());
            }
        }
    }

    /// Returns the first packet's number if these consecutive packets qualify for the fast path:
    /// they are in order, and need no per-packet handling.
    fn fast_path_number(
        &mut self,
        ingress: Ingress<'_>,
        packets: &PacketRun<'_>,
    ) -> Option<PacketNumber> {
        let number = self.acks.expand(packets.first().pn);
        let is_next = number == self.acks.largest().next()
            && number.plus(len_u64(packets.datagrams().len())).get() < NUMBER_MAX;
        let is_flowing = self.phase == Phase::Open
            && !self.acks.is_eager()
            && !self.ending.is_released()
            && self.reach.routing.is_current(ingress.via, ingress.meta)
            && !self.reach.path().is_changing()
            && !self.recovery.log().is_on();
        (is_next && is_flowing).then_some(number)
    }
}
