//! The event loop's part in failover: route changes, and the datagrams of spare sockets. Those
//! reach only the socket's own connection, and get no stateless reply.

use std::collections::BTreeMap;
use std::sync::Arc;

use aqueduct_proto::connection::{Carrier, Connection};
use aqueduct_proto::endpoint::Route;
use aqueduct_proto::time::Time;

use super::EventLoop;
use crate::runtime::connection::{SharedConnection, Udp};
use crate::runtime::shard::ShardState;
use crate::runtime::sys::socket::RecvBatch;
use crate::runtime::sys::{Namespace, clock};
use crate::runtime::udp::spare::source_toward;

impl EventLoop<'_> {
    /// Tells each connection whose route now has another source address.
    pub(super) fn check_routes(&mut self) {
        if !self.shard.context.take_route_change() {
            return;
        }
        let (namespace, mut sources) = (Namespace::current(), BTreeMap::new());
        for conn in self.shard.connections() {
            let (udp, options) = (conn.udp(), conn.udp().current_options());
            let is_own = udp.can_fail_over() && options.namespace == namespace;
            let Some(peer) = options.peer.filter(|_| is_own) else {
                continue;
            };
            if udp.is_new_source(
                *sources
                    .entry(peer)
                    .or_insert_with(|| source_toward(peer).ok()),
            ) {
                let mut held = conn.lock();
                let now = held.now(clock::now());
                held.connection().handle_new_route(now);
                if SharedConnection::touch(&mut held) {
                    self.state.touched.push_back(conn.shared.clone());
                }
            }
        }
    }

    /// Receives one batch from the spare socket of `udp`. Returns false if there is none.
    pub(super) fn receive_on_spare(&mut self, udp: &Arc<Udp>, now: Time) -> bool {
        let Some(batch) = udp.receive_on_spare(&mut self.state.receiver) else {
            return false;
        };
        if !batch.truncated {
            self.deliver_from_spare(udp, clock::now().max(now), &batch);
        }
        true
    }

    fn deliver_from_spare(&mut self, udp: &Arc<Udp>, now: Time, batch: &RecvBatch) {
        let mut state = self.shard.lock();
        let now = state.now(now);
        let Some(conn) = udp.owner().and_then(|it| state.conn(it).cloned()) else {
            return;
        };
        let ShardState {
            endpoint, reply, ..
        } = &mut *state;
        let mut held = conn.lock();
        let (local_now, meta) = (held.now(now), &batch.meta);
        let bytes = self.state.receiver.bytes_mut(batch.len);
        let mut has_moved = false;
        for datagram in bytes.chunks_mut(batch.stride.max(1)) {
            let len = datagram.len();
            let mut deliver = |connection: &mut Connection| {
                if endpoint.find_sealed(datagram) == Some(conn.handle) {
                    return connection.handle_sealed(local_now, meta, datagram, len);
                }
                reply.clear();
                match endpoint.handle_datagram(now, meta, datagram, reply) {
                    Route::Connection(handle, packet) if handle == conn.handle => {
                        connection.handle_packet(local_now, meta, &packet, len);
                    }
                    _ => {}
                }
            };
            if has_moved {
                deliver(held.connection());
            } else if udp.has_spare_toward(meta.from) {
                has_moved = held.connection().receive_on(Carrier::Spare, deliver);
            }
        }
        if has_moved {
            udp.finish_trial(&self.shard.context.registry);
        }
        if SharedConnection::touch(&mut held) {
            self.state.touched.push_back(conn.clone());
        }
    }
}
