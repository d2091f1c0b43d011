//! Handles packets that arrived on the socket of another shard with the same address.

use aqueduct_proto::drive::Received;

use super::EventLoop;
use super::errors::route_icmp;
use super::routes::{Routes, Via};
use crate::runtime::context::mailbox::ForwardedPacket;
use crate::runtime::sys::clock;

impl EventLoop<'_> {
    /// Processes a forwarded packet as if it had arrived on this shard's socket.
    pub(super) fn handle_forwarded(&mut self, packet: &ForwardedPacket) {
        let shard = self.shard;
        let Some(group) = shard.group() else {
            return;
        };
        let (udp, now) = (&group.udp, clock::now());
        match packet {
            ForwardedPacket::Datagram { meta, bytes } => {
                let mut state = shard.lock();
                let now = state.now(now);
                Routes {
                    shard,
                    state: &mut state,
                    udp,
                    via: Via::OtherShard,
                    now,
                    pending: self.pending,
                }
                .deliver(&mut Received::one(&mut bytes.to_vec(), meta));
                self.serve_endpoint(&mut state, now);
            }
            ForwardedPacket::Error { to, error, quoted } => {
                if let Some(Some(conn)) = route_icmp(shard, udp, now, (*to, *error, quoted)) {
                    self.pending.flush_later(conn);
                }
            }
        }
    }
}
