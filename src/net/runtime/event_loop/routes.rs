//! Routes received datagrams to their connections, whichever socket they came from.
//!
//! The core does the routing itself, in `src/proto/drive/receive.rs`.

use std::net::SocketAddr;
use std::sync::Arc;

use aqueduct_proto::config::TcpMode;
use aqueduct_proto::connection::{Carrier, LinkState, UdpTraffic};
use aqueduct_proto::drive::{Delivery, Destination, Received};
use aqueduct_proto::endpoint::{Arrival, DropReason, Handle, Listening};
use aqueduct_proto::error::ResetCode;
use aqueduct_proto::time::Time;
use aqueduct_proto::wire::{Meta, Transmit, Transport};

use crate::runtime::connection::{ConnectionState, SharedConnection, Udp};
use crate::runtime::shard::connection_ref::{ConnectionRef, OwnedConnection};
use crate::runtime::shard::loop_state::Pending;
use crate::runtime::shard::{Backlog, Shard, ShardState};
use crate::runtime::tcp::TcpLink;
use crate::runtime::totals::Direction;
use crate::runtime::udp::Sent;

/// The state of routing the datagrams of one socket.
pub(super) struct Routes<'a> {
    pub(super) shard: &'a Arc<Shard>,
    pub(super) state: &'a mut ShardState,
    pub(super) udp: &'a Arc<Udp>,
    pub(super) via: Via<'a>,
    pub(super) now: Time,
    pub(super) pending: &'a mut Pending,
}

/// Where datagrams have arrived.
#[derive(Clone, Copy)]
pub(super) enum Via<'a> {
    /// The UDP socket itself. Some may be for the other shards at its address.
    Socket,
    /// A socket that receives in its place from one peer. Any datagram may still arrive there.
    Dedicated(&'a Udp),
    /// The socket of another shard at that address.
    OtherShard,
    /// Its secondary socket, which serves only the socket's own connection.
    Secondary,
    /// A link serves one connection. An accepted one finds it by its first valid packet.
    Link(&'a TcpLink),
}

impl Routes<'_> {
    /// Routes all datagrams, and adds their connections to the flush list.
    #[inline(always)]
    pub(super) fn deliver(&mut self, datagrams: &mut Received<'_>) {
        let (meta, transport) = (datagrams.meta(), self.transport());
        let group = self
            .shard
            .group()
            .filter(|_| matches!(self.via, Via::Socket | Via::Dedicated(_)));
        while let Some(datagram) = datagrams.advance() {
            if group.is_some_and(|it| it.forward_datagram(meta, datagram)) {
                self.check_dedication(meta, None);
                continue;
            }
            let len = datagram.len();
            match datagrams.route(
                &mut self.state.endpoint,
                self.now,
                transport,
                &mut self.state.reply,
            ) {
                Destination::Connection(handle) => {
                    self.check_dedication(meta, Some(handle));
                    if let Some(conn) = self.state.conn(handle).cloned() {
                        self.deliver_to(conn, datagrams);
                    }
                }
                other => {
                    self.check_dedication(meta, None);
                    self.serve_unknown_peer(other, datagrams, len);
                }
            }
        }
    }

    /// Tells a dedicated socket if a datagram was for another connection than its own, or for none.
    #[inline(always)]
    fn check_dedication(&self, meta: &Meta, addressee: Option<Handle>) {
        if let Via::Dedicated(udp) = self.via
            && addressee != udp.owner()
        {
            udp.on_misrouted(meta.from);
        }
    }

    fn transport(&self) -> Transport {
        match self.via {
            Via::Link(_) => Transport::Tcp,
            _ => Transport::Udp,
        }
    }

    #[inline(always)]
    fn deliver_to(
        &mut self,
        conn: Arc<SharedConnection>,
        datagrams: &mut Received<'_>,
    ) -> Option<()> {
        if !Arc::ptr_eq(conn.udp(), self.udp) && !self.reaches_other_socket(&conn, datagrams) {
            return None;
        }
        let mut held = conn.lock();
        let now = held.now(self.now);
        let delivered = match self.via {
            Via::Socket | Via::Dedicated(_) | Via::OtherShard => datagrams.deliver(
                &mut self.state.endpoint,
                held.connection(),
                now,
                Carrier::Socket,
            ),
            Via::Secondary => self.deliver_from_secondary(&mut held, datagrams),
            Via::Link(link) => self.deliver_from_link(link, &conn, &mut held, datagrams),
        }?;
        let is_new = SharedConnection::touch(&mut held);
        drop(held);
        if delivered.has_opened {
            self.on_opened(&conn);
        }
        if is_new {
            self.pending.flush_later(conn);
        }
        Some(())
    }

    /// A connection ignores the datagrams of another socket than its own, unless it is migrating there.
    #[cold]
    fn reaches_other_socket(&mut self, conn: &SharedConnection, datagrams: &Received<'_>) -> bool {
        match self.via {
            Via::Socket | Via::Dedicated(_) | Via::OtherShard => {
                datagrams.is_from_peer() && self.shard.finish_migration(self.state, conn, self.udp)
            }
            Via::Secondary => false,
            Via::Link(_) => true,
        }
    }

    #[cold]
    fn deliver_from_secondary(
        &mut self,
        held: &mut ConnectionState,
        datagrams: &mut Received<'_>,
    ) -> Option<Delivery> {
        if !self.udp.has_secondary_toward(datagrams.meta().from) {
            return None;
        }
        let (now, is_opening) = (held.now(self.now), !held.connection().is_open());
        let delivered = datagrams.deliver(
            &mut self.state.endpoint,
            held.connection(),
            now,
            Carrier::Spare,
        )?;
        if delivered.has_moved {
            self.udp
                .finish_trial(&self.shard.context.registry, is_opening);
            self.via = Via::Socket;
        }
        Some(delivered)
    }

    #[inline(never)]
    fn deliver_from_link(
        &mut self,
        link: &TcpLink,
        conn: &SharedConnection,
        held: &mut ConnectionState,
        datagrams: &mut Received<'_>,
    ) -> Option<Delivery> {
        let links = &self.shard.context.links;
        // Look under the connection's lock, because a flush on another thread may close the link.
        let (_, owner) = links.get(link.token)?;
        if owner.map_or(!link.is_accepted(), |owner| owner != conn.handle) {
            return None;
        }
        let (now, connection) = (held.now(self.now), held.connection());
        let delivered =
            datagrams.deliver(&mut self.state.endpoint, connection, now, link.carrier)?;
        if owner.is_none() && connection.accepts_link(link.remote) {
            links.attach(now, link.token, conn.handle, connection.is_open());
        } else if delivered.has_moved {
            links.on_used(link.token);
        }
        Some(delivered)
    }

    /// Handles a datagram of `len` bytes that has no connection yet.
    #[inline(never)]
    fn serve_unknown_peer(
        &mut self,
        destination: Destination,
        datagrams: &mut Received<'_>,
        len: usize,
    ) {
        // A new connection counts its first packet itself.
        if self.transport() == Transport::Udp && !matches!(destination, Destination::Arrival(_)) {
            self.count_stateless(|udp| udp.on_received(1, len));
        }
        let links = &self.shard.context.links;
        let is_pending = |link: &TcpLink| {
            link.is_accepted()
                && links
                    .get(link.token)
                    .is_some_and(|(_, owner)| owner.is_none())
        };
        match (destination, self.via) {
            (_, Via::Secondary) => {}
            (_, Via::Link(link)) if !is_pending(link) => {}
            (Destination::Arrival(arrival), _) => {
                self.admit(arrival, datagrams);
            }
            (Destination::Reply(to), Via::Socket | Via::Dedicated(_) | Via::OtherShard) => {
                self.send_reply(&to)
            }
            // A peer that does not read gets no more replies.
            (Destination::Reply(_), Via::Link(link)) if link.state() == LinkState::Writable => {
                link.send(&self.state.reply)
            }
            (Destination::Dropped(DropReason::BacklogFull), Via::Link(link)) => {
                links.prolong(link.token)
            }
            _ => {}
        }
    }

    /// Creates the connection for the third packet of a handshake, or the SYN of a fast one. A secure
    /// connection is queued for `accept` only when its TLS handshake completes.
    fn admit(&mut self, arrival: Arrival, datagrams: &mut Received<'_>) -> Option<()> {
        let (backlog, transport) = (self.state.backlog.clone()?, self.transport());
        if transport == Transport::Tcp && backlog.config.tcp() == TcpMode::Off {
            return None;
        }
        if !backlog.has_room() {
            // Another shard has filled the accept queue.
            self.stop_admitting(&backlog);
            return None;
        }
        let accepted = datagrams.accept(
            &mut self.state.endpoint,
            self.now,
            transport,
            arrival,
            backlog.config.clone(),
        );
        let local = destination_addr(self.udp.local, datagrams.meta());
        let conn = self
            .state
            .insert(self.shard, self.udp, accepted, local, Direction::Incoming);
        if let Via::Link(link) = self.via {
            self.shard.context.links.attach(
                self.now,
                link.token,
                conn.handle,
                !backlog.config.is_secure(),
            );
        }
        // The connection needs its first deadline, whatever becomes of the packet.
        SharedConnection::touch(&mut conn.lock());
        self.pending.flush_later(conn.clone());
        self.deliver_to(conn.clone(), datagrams);
        if !backlog.config.is_secure() {
            self.enqueue(conn);
        }
        Some(())
    }

    /// Queues a connection that has opened, if it is an incoming secure one.
    #[cold]
    fn on_opened(&mut self, conn: &Arc<SharedConnection>) {
        if conn.direction == Direction::Incoming {
            (self.shard.context.links).on_authenticated(self.now, conn.handle);
            self.enqueue(conn.clone());
        }
    }

    /// Queues a connection for `accept`.
    fn enqueue(&mut self, conn: Arc<SharedConnection>) {
        if let Some(backlog) = self.state.backlog.clone() {
            backlog.push(OwnedConnection(ConnectionRef::new(self.shard, conn)));
            self.pending.on_admitted();
            (self.state.history).with(Direction::Incoming, |totals| totals.accepted += 1);
            if !backlog.has_room() {
                self.stop_admitting(&backlog);
            }
        } else {
            // The listener is closing, so reset the connection. It is on the flush list already, and
            // that flush sends the RST.
            conn.lock().connection().abort(ResetCode::ABORTED);
        }
    }

    /// Stops admitting connections until `accept` frees space in the queue.
    fn stop_admitting(&mut self, backlog: &Backlog) {
        let endpoint = &mut self.state.endpoint;
        endpoint.set_listening(Listening::Full, &backlog.config);
    }

    /// Counts a packet that belongs to no connection. It is the listener's, if there is one.
    fn count_stateless(&self, count: impl FnOnce(&mut UdpTraffic)) {
        let direction = match self.state.backlog {
            Some(_) => Direction::Incoming,
            None => Direction::Outgoing,
        };
        (self.state.history).with(direction, |totals| count(&mut totals.udp));
    }

    /// Sends the endpoint's stateless reply. Its peer has just been heard, so it may use the reserve.
    /// Under backpressure it may be dropped, like any packet.
    fn send_reply(&mut self, to: &Transmit) {
        let (udp, reply) = (self.udp, &self.state.reply);
        let sent = match udp.is_stalled() {
            false => udp.send(self.now, to, reply, || true),
            true if udp.has_reserve() => udp.send_in_reserve(self.now, to, reply),
            true => return,
        };
        self.count_stateless(|udp| udp.on_sent(1, reply.bytes().len()));
        if matches!(sent, Sent::Stalled | Sent::Congested(_)) {
            self.shard.on_stall(self.state, self.now, self.udp);
            self.shard.schedule_housekeeping(self.state);
        }
    }
}

/// Returns the destination address of a packet received on a socket bound to `local`, which may be
/// a wildcard. A link-local address gets the scope ID of the peer's address.
fn destination_addr(local: SocketAddr, meta: &Meta) -> SocketAddr {
    let mut at = local;
    if let Some(ip) = meta
        .to_ip
        .filter(|_| local.ip().to_canonical().is_unspecified())
    {
        at.set_ip(ip);
    }
    if let (SocketAddr::V6(at), SocketAddr::V6(from)) = (&mut at, meta.from)
        && at.scope_id() == 0
        && at.ip().is_unicast_link_local()
    {
        at.set_scope_id(from.scope_id());
    }
    at
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_local_address_gets_peer_scope_id() {
        let meta = |from: &str, to: &str| Meta {
            from: from.parse().unwrap(),
            to_ip: Some(to.parse().unwrap()),
            ecn: None,
        };
        let any = "[::]:80".parse().unwrap();
        let at = destination_addr(any, &meta("[fe80::1%3]:900", "fe80::2"));
        assert_eq!(at, "[fe80::2%3]:80".parse().unwrap());
        let at = destination_addr(any, &meta("[2001:db8::1]:900", "2001:db8::2"));
        assert_eq!(at, "[2001:db8::2]:80".parse().unwrap());
        let bound = "[2001:db8::9]:80".parse().unwrap();
        assert_eq!(destination_addr(bound, &meta("[::1]:900", "::1")), bound);
    }
}
