//! The event loop's part in failover: route changes, and the datagrams of secondary sockets. Those
//! reach only the socket's own connection, and get no stateless reply.

use std::collections::BTreeMap;
use std::sync::Arc;

use aqueduct_proto::time::Time;

use super::EventLoop;
use super::routes::Via;
use crate::runtime::connection::{SharedConnection, Udp};
use crate::runtime::sys::{Namespace, clock};
use crate::runtime::udp::secondary::source_toward;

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
                    self.pending.flush_later(conn.shared.clone());
                }
            }
        }
    }

    /// Receives one batch from the secondary socket of `udp`. Returns false if there is none.
    pub(super) fn receive_on_secondary(&mut self, udp: &Arc<Udp>, now: Time) -> bool {
        if !self.inbound.receive_on_secondary(udp) {
            return false;
        }
        self.deliver(udp, Via::Secondary, clock::now().max(now));
        true
    }
}
