//! The real sockets behind a flush, with their backpressure and their shared receive buffer.

use std::sync::Arc;

use aqueduct_proto::connection::{
    Carrier, Carriers, Connection, LinkError, LinkId, LinkState, TcpState,
};
use aqueduct_proto::drive::{Room, SendOutcome, Sockets};
use aqueduct_proto::time::Time;
use aqueduct_proto::trace::Tracer;
use aqueduct_proto::wire::{Batch, Transmit, Transport};

use super::{SharedConnection, Udp};
use crate::runtime::sys::socket::route_error;
use crate::runtime::udp;
use crate::runtime::udp::credit::Share;
use crate::runtime::udp::failover::UdpCarriers;
use crate::runtime::udp::reserve::qualifies;

/// A connection's standing among the users of its socket.
#[derive(Debug, Default)]
pub(super) struct SocketUse {
    /// Bytes that the last flush sent beyond its send quantum (the limit for one flush). The next
    /// flush sends that much less (deficit round robin).
    deficit: usize,
    /// The connection waits for space in the socket's send buffer.
    pub(super) parked: bool,
    /// The connection waits for space in a device queue, or in the reserve.
    pub(super) congested: bool,
    /// The connection's share of the socket's receive buffer. Boxed, because most connections never
    /// need one.
    pub(super) share: Option<Box<Share>>,
}

/// What a flush has done to the sockets that its shard must follow up.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Effects {
    /// The socket holds packets that it could not send yet.
    pub(crate) holds_packets: bool,
    /// A link was released, and has a deadline of its own.
    pub(crate) releases_link: bool,
    /// Credit for the socket's receive buffer may be free.
    pub(crate) frees_credit: bool,
}

pub(super) struct ConnectionSockets<'a> {
    conn: &'a Arc<SharedConnection>,
    udp: &'a Udp,
    socket_use: &'a mut SocketUse,
    tracer: &'a mut Tracer,
    now: Time,
    quantum: usize,
    sent: usize,
    /// The next batch goes to the reserve.
    is_in_reserve: bool,
    effects: Effects,
}

impl SocketUse {
    pub(super) fn is_waiting(&self) -> bool {
        self.parked || self.congested
    }
}

impl<'a> ConnectionSockets<'a> {
    #[inline]
    pub(super) fn new(
        conn: &'a Arc<SharedConnection>,
        socket_use: &'a mut SocketUse,
        tracer: &'a mut Tracer,
        now: Time,
        quantum: usize,
    ) -> Self {
        let sent = std::mem::take(&mut socket_use.deficit);
        ConnectionSockets {
            conn,
            udp: conn.udp(),
            socket_use,
            tracer,
            now,
            quantum,
            sent,
            is_in_reserve: false,
            effects: Effects::default(),
        }
    }

    pub(super) fn effects(&self) -> Effects {
        self.effects
    }

    #[inline]
    fn send_on_socket(
        &mut self,
        connection: &Connection,
        to: &Transmit,
        batch: &mut Batch,
    ) -> SendOutcome {
        let (now, len) = (self.now, batch.bytes().len());
        let sent = match self.is_in_reserve {
            true => self.udp.send_in_reserve(now, to, batch),
            false => (self.udp).send(now, to, batch, || {
                qualifies(&connection.info(now), len, false)
            }),
        };
        match sent {
            udp::Sent::All => SendOutcome::All,
            sent => self.on_unsent(connection, to, sent),
        }
    }

    #[cold]
    fn on_unsent(
        &mut self,
        connection: &Connection,
        to: &Transmit,
        sent: udp::Sent,
    ) -> SendOutcome {
        match sent {
            udp::Sent::All => return SendOutcome::All,
            udp::Sent::TooLarge { before } => return SendOutcome::TooLarge(before),
            udp::Sent::NoRoute { before } => return self.on_no_route(connection, to, before),
            udp::Sent::Stalled => self.socket_use.parked = self.udp.park(self.conn, true),
            udp::Sent::Congested(unsent) => {
                self.socket_use.congested = true;
                self.udp.hold(unsent, Some(self.conn));
            }
        }
        self.effects.holds_packets = true;
        SendOutcome::Partly
    }

    fn on_no_route(&self, connection: &Connection, to: &Transmit, sent: usize) -> SendOutcome {
        if self.udp.reopen(self.now, &self.conn.context.registry) {
            return SendOutcome::Moved(sent);
        }
        let is_connecting = connection.state() == TcpState::SynSent;
        let error = is_connecting.then(|| route_error(to.to, self.udp.options.namespace));
        error
            .flatten()
            .map_or(SendOutcome::Partly, SendOutcome::Unreachable)
    }

    /// Queues the connection on a full socket. Returns false if that has space again.
    fn park(&mut self) -> bool {
        self.socket_use.parked = self.udp.park(self.conn, false);
        self.socket_use.parked
    }

    /// Limits the advertised window to this connection's share of the socket's receive buffer.
    #[inline(never)]
    fn share_credit(&mut self, connection: &mut Connection) {
        let (credit, share) = (
            &self.udp.credit,
            self.socket_use.share.get_or_insert_default(),
        );
        let inflow = connection.inflow();
        connection.limit_inflow(credit.update(self.now, self.conn, share, inflow));
        if !credit.is_active() && share.is_unused() {
            self.socket_use.share = None;
        } else if inflow.is_some_and(|inflow| share.take_rtt_probe(self.now, inflow)) {
            connection.probe();
        }
        self.effects.frees_credit = true;
    }
}

impl Sockets for ConnectionSockets<'_> {
    #[inline]
    fn with_batch<T>(&mut self, act: impl FnOnce(&mut Self, &mut Batch) -> T) -> T {
        self.conn.context.batches.with(|batch| act(self, batch))
    }

    #[inline(always)]
    fn send(
        &mut self,
        connection: &Connection,
        carrier: Carrier,
        to: &Transmit,
        batch: &mut Batch,
    ) -> SendOutcome {
        self.sent += batch.bytes().len();
        match carrier {
            Carrier::Socket => return self.send_on_socket(connection, to, batch),
            Carrier::Spare => self.udp.send_on_trial(to, batch),
            Carrier::Link(_) | Carrier::Accepted => self.conn.send_on_link(carrier, to, batch),
        }
        SendOutcome::All
    }

    #[inline]
    fn room(&mut self, transport: Transport) -> Room {
        self.is_in_reserve = false;
        // Even if the socket has space by now, connections that queued earlier send first.
        let is_waiting = self.socket_use.is_waiting();
        if self.sent >= self.quantum {
            self.socket_use.deficit = self.sent - self.quantum;
            return if is_waiting {
                Room::Full
            } else {
                Room::QuantumSpent
            };
        }
        match is_waiting || (self.udp.is_stalled() && transport == Transport::Udp && self.park()) {
            true => Room::Full,
            false => Room::Free,
        }
    }

    /// The connection keeps its place in the first socket's queue, in case it stops qualifying.
    #[cold]
    fn room_in_reserve(&mut self, connection: &Connection) -> Room {
        let is_probe = connection.has_timeout_probe();
        self.is_in_reserve = self.udp.has_reserve()
            && !self.socket_use.congested
            && qualifies(&connection.info(self.now), 0, is_probe);
        match self.is_in_reserve {
            true if self.sent >= self.quantum => Room::QuantumSpent,
            true => Room::Free,
            false => Room::Full,
        }
    }

    #[inline]
    fn has_reader(&self) -> bool {
        self.conn.readers.any()
    }

    #[inline]
    fn limit_inflow(&mut self, connection: &mut Connection) {
        if self.udp.credit.is_active() || self.socket_use.share.is_some() {
            self.share_credit(connection);
        }
    }

    fn spares(&mut self) -> impl Carriers {
        UdpCarriers {
            udp: self.udp,
            registry: &self.conn.context.registry,
        }
    }

    fn open_link(&mut self, connection: &Connection, link: LinkId) -> Result<(), LinkError> {
        self.conn.open_link(connection, link)
    }

    fn close_link(&mut self, link: LinkId) {
        self.conn.context.links.close(self.conn.handle, link);
    }

    fn link_state(&mut self, connection: &Connection) -> LinkState {
        self.conn.link_state(connection)
    }

    fn release_links(&mut self, connection: &Connection) {
        self.effects.releases_link = self.conn.release_links(connection, self.now);
    }

    fn tracer(&mut self) -> Option<&mut Tracer> {
        Some(self.tracer)
    }
}
