//! The datagrams of one train on their way through the endpoint to their connections.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;

use aqueduct_proto::endpoint::{Arrival, Handle, Listening, Route};
use aqueduct_proto::time::Time;
use aqueduct_proto::wire::{Body, Meta, Packet, Slab, Succession, Transmit};

use crate::runtime::connection::{SharedConnection, Udp};
use crate::runtime::shard::connection_ref::{ConnectionRef, OwnedConnection};
use crate::runtime::shard::group::ShardGroup;
use crate::runtime::shard::handshakes::Room;
use crate::runtime::shard::{Backlog, Shard, ShardState};
use crate::runtime::sys::socket::{Receiver, RecvBatch};
use crate::runtime::udp::Sent;

/// The datagrams of one train on their way through the endpoint.
pub(super) struct Routes<'a, 'd> {
    shard: &'a Arc<Shard>,
    state: &'a mut ShardState,
    udp: &'a Arc<Udp>,
    meta: &'a Meta,
    now: Time,
    /// The datagrams that are still to go, each `stride` bytes but the last, and the one before them.
    rest: &'d [u8],
    stride: usize,
    latest: &'d [u8],
    /// Who may be meant, if others serve this address.
    group: Option<&'a ShardGroup>,
    /// Where the train lies, and its length.
    slab: Option<&'d Arc<Slab>>,
    len: usize,
    /// The connections that were added to the accept queue.
    arrivals: usize,
}

impl<'a, 'd> Routes<'a, 'd> {
    /// The datagrams of this train, which the receiver holds.
    pub(super) fn new(
        shard: &'a Arc<Shard>,
        state: &'a mut ShardState,
        udp: &'a Arc<Udp>,
        now: Time,
        batch: &'a RecvBatch,
        receiver: &'d Receiver,
    ) -> Self {
        Routes {
            shard,
            state,
            udp,
            meta: &batch.meta,
            now,
            rest: receiver.bytes(batch.len),
            stride: batch.stride.max(1),
            latest: &[],
            group: shard.group(),
            slab: receiver.slab(),
            len: batch.len,
            arrivals: 0,
        }
    }

    /// One datagram that a sibling has passed on.
    pub(super) fn passed_on(
        shard: &'a Arc<Shard>,
        state: &'a mut ShardState,
        udp: &'a Arc<Udp>,
        now: Time,
        (meta, datagram): (&'a Meta, &'d [u8]),
    ) -> Self {
        Routes {
            shard,
            state,
            udp,
            meta,
            now,
            rest: datagram,
            stride: datagram.len().max(1),
            latest: &[],
            group: None,
            slab: None,
            len: datagram.len(),
            arrivals: 0,
        }
    }

    /// Passes each datagram on; the connections to drain are touched. How many new ones have come in.
    pub(super) fn deliver(&mut self, touched: &mut VecDeque<Arc<SharedConnection>>) -> usize {
        let mut next = self.next();
        while let Some((route, len)) = next {
            next = match route {
                Route::Connection(handle, packet) => self.run(handle, &packet, len, touched),
                Route::Arrival(arrival, packet) => {
                    self.admit(arrival, &packet, len, touched);
                    self.next()
                }
                Route::Reply(to) => {
                    self.answer(&to);
                    self.next()
                }
                Route::Drop(_) => self.next(),
            };
        }
        self.arrivals
    }

    /// Where the next datagram goes, and its length.
    fn next(&mut self) -> Option<(Route<'d>, usize)> {
        let datagram = loop {
            let datagram = self.take_datagram()?;
            let group = self.group;
            if !group.is_some_and(|it| it.pass_on(self.meta, datagram)) {
                break datagram;
            }
        };
        self.latest = datagram;
        self.state.reply.clear();
        let ShardState {
            endpoint, reply, ..
        } = &mut *self.state;
        let route = endpoint.handle_datagram(self.now, self.meta, datagram, reply);
        Some((route, datagram.len()))
    }

    fn take_datagram(&mut self) -> Option<&'d [u8]> {
        let len = self.stride.min(self.rest.len());
        let (datagram, rest) = self.rest.split_at(len);
        self.rest = rest;
        (len > 0).then_some(datagram)
    }

    /// What continues the latest datagram, and so is for the same connection.
    fn take_succession(&mut self) -> Option<Succession<'d>> {
        let packets = Succession::after(self.latest, self.rest)?;
        self.rest = &self.rest[packets.bytes().len()..];
        Some(packets)
    }

    /// Hands a connection its packet and all that follow for it, under one lock: the rest of a train is
    /// nearly always for the same connection. Returns the first route that is not.
    fn run(
        &mut self,
        handle: Handle,
        first: &Packet<'d>,
        len: usize,
        touched: &mut VecDeque<Arc<SharedConnection>>,
    ) -> Option<(Route<'d>, usize)> {
        let conn = self.state.conn(handle).cloned();
        // A stream that owns its socket hears nothing that comes to another's, unless it migrates
        // there. Any server can send UNKNOWN, so that does not show that the peer was reached.
        let is_from_peer = !matches!(first.body, Body::Unknown);
        let Some(conn) = conn.filter(|conn| {
            Arc::ptr_eq(conn.udp(), self.udp)
                || (is_from_peer && self.shard.finish_migration(self.state, conn, self.udp))
        }) else {
            return self.next();
        };
        let mut held = conn.lock();
        let now = held.now(self.now);
        if let Some(slab) = self.slab {
            held.connection().begin_train(slab, self.len);
        }
        let was_open = held.connection().is_open();
        held.connection().handle_packet(now, self.meta, first, len);
        let other = loop {
            if let Some(packets) = self.take_succession() {
                held.connection()
                    .handle_succession(now, self.meta, &packets);
            }
            let next = self.next();
            match &next {
                Some((Route::Connection(same, packet), len)) if *same == handle => {
                    held.connection()
                        .handle_packet(now, self.meta, packet, *len);
                }
                _ => break next,
            }
        };
        held.connection().end_train();
        if SharedConnection::touch(&mut held) {
            touched.push_back(conn.clone());
        }
        let has_opened = !was_open && held.connection().is_open();
        drop(held);
        if has_opened && self.state.handshakes.remove(handle) {
            self.enqueue(conn);
        }
        other
    }

    /// Makes the connection that a third packet opens. A secure one is queued for `accept` only when
    /// its handshake completes.
    fn admit(
        &mut self,
        arrival: Arrival,
        packet: &Packet<'_>,
        len: usize,
        touched: &mut VecDeque<Arc<SharedConnection>>,
    ) -> Option<()> {
        let backlog = self.state.backlog.clone()?;
        if !backlog.has_room() {
            // Another shard has filled it.
            self.fill(&backlog);
            return None;
        }
        let ip = arrival.remote().ip();
        match self.state.handshakes.make_room(self.now, ip) {
            Room::Free => {}
            Room::InsteadOf(handle) => touched.extend(self.state.abort_handshake(handle)),
            Room::None => return None,
        }
        let config = backlog.config.clone();
        let accepted = self.state.endpoint.accept(self.now, arrival, config);
        let local = reached_at(self.udp.local, self.meta);
        let conn = self.state.insert(self.shard, self.udp, accepted, local);
        let mut held = conn.lock();
        let now = held.now(self.now);
        held.connection().handle_packet(now, self.meta, packet, len);
        held.connection().await_answer(now);
        SharedConnection::touch(&mut held);
        drop(held);
        touched.push_back(conn.clone());
        match backlog.config.is_secure() {
            true => self.state.handshakes.insert(self.now, ip, conn.handle),
            false => self.enqueue(conn),
        }
        Some(())
    }

    /// Queues a connection for `accept`.
    fn enqueue(&mut self, conn: Arc<SharedConnection>) {
        if let Some(backlog) = self.state.backlog.clone() {
            backlog.push(OwnedConnection(ConnectionRef::new(self.shard, conn)));
            self.arrivals += 1;
            if !backlog.has_room() {
                self.fill(&backlog);
            }
        }
    }

    /// Strangers wait until somebody accepts.
    fn fill(&mut self, backlog: &Backlog) {
        let endpoint = &mut self.state.endpoint;
        endpoint.set_listening(Listening::Full, &backlog.config);
    }

    /// Sends what the endpoint answers to a stranger; what is full drops it, as the network might.
    fn answer(&mut self, to: &Transmit) {
        if self.udp.is_stalled() {
            return;
        }
        if self.udp.send(self.now, to, &self.state.reply) == Sent::Stalled {
            self.shard.on_stall(self.state, self.now, self.udp);
            self.shard.plan_housekeeping(self.state);
        }
    }
}

/// The address at which a packet has reached a socket that is bound to `local`, perhaps to all addresses. One that is local
/// to a link is of the same link as the peer's.
fn reached_at(local: SocketAddr, meta: &Meta) -> SocketAddr {
    let mut at = local;
    if let Some(ip) = meta
        .to_ip
        .filter(|_| local.ip().to_canonical().is_unspecified())
    {
        at.set_ip(ip);
    }
    if let (SocketAddr::V6(at), SocketAddr::V6(from)) = (&mut at, meta.from) {
        if at.scope_id() == 0 && at.ip().is_unicast_link_local() {
            at.set_scope_id(from.scope_id());
        }
    }
    at
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_of_a_link_names_the_link() {
        let meta = |from: &str, to: &str| Meta {
            from: from.parse().unwrap(),
            to_ip: Some(to.parse().unwrap()),
            ecn: None,
        };
        let any = "[::]:80".parse().unwrap();
        let at = reached_at(any, &meta("[fe80::1%3]:900", "fe80::2"));
        assert_eq!(at, "[fe80::2%3]:80".parse().unwrap());
        let at = reached_at(any, &meta("[2001:db8::1]:900", "2001:db8::2"));
        assert_eq!(at, "[2001:db8::2]:80".parse().unwrap());
        let bound = "[2001:db8::9]:80".parse().unwrap();
        assert_eq!(reached_at(bound, &meta("[::1]:900", "::1")), bound);
    }
}
