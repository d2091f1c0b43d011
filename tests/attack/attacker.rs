//! A server without sockets, and a peer that sends crafted packets.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use aqueduct::config::{Config, EndpointConfig};
use aqueduct::protocol::connection::{Carrier, Connection};
use aqueduct::protocol::drive::{Destination, OneSocket, Origin, Received, Room, flush};
use aqueduct::protocol::endpoint::{Endpoint, Handle, Listening};
use aqueduct::protocol::limits::SYN_BYTES;
use aqueduct::protocol::time::Time;
use aqueduct::protocol::wire::{
    AckFields, Batch, Body, ConnectionId, Flags, Kind, Meta, Offset, Opening, Options,
    PacketBuilder, PacketNumber, Transport, Window, decode,
};

/// A listening endpoint and its connections, driven directly by the test.
pub(crate) struct Server {
    pub(crate) now: Time,
    pub(crate) endpoint: Endpoint,
    pub(crate) connections: BTreeMap<Handle, Connection>,
    /// The connections evicted for lack of memory, each with the packets that the eviction sent to
    /// its peer.
    pub(crate) evicted: Vec<(Handle, Vec<Vec<u8>>)>,
    config: Arc<Config>,
    batch: Batch,
    reply: Batch,
}

impl Server {
    pub(crate) fn new(config: Config) -> Self {
        Self::with(config, EndpointConfig::default())
    }

    /// Creates a server with a custom endpoint configuration.
    pub(crate) fn with(config: Config, endpoint: EndpointConfig) -> Self {
        Self::seeded(config, endpoint, 7)
    }

    /// Creates a server whose random numbers derive from `seed`.
    pub(crate) fn seeded(config: Config, endpoint: EndpointConfig, seed: u64) -> Self {
        let mut key = [7; 32];
        key[..8].copy_from_slice(&seed.to_le_bytes());
        let mut endpoint = Endpoint::new(Arc::new(endpoint), key);
        endpoint.set_listening(Listening::Yes, &config);
        Server {
            now: Time::from_millis(1),
            endpoint,
            connections: BTreeMap::new(),
            evicted: Vec::new(),
            config: Arc::new(config),
            batch: Batch::new(),
            reply: Batch::new(),
        }
    }

    /// Handles a datagram, performs any pending evictions, and returns the replies to the datagram.
    pub(crate) fn receive(&mut self, from: SocketAddr, datagram: &[u8]) -> Vec<Vec<u8>> {
        let out = self.dispatch(from, datagram);
        while let Some((handle, eviction)) = self.endpoint.poll_eviction(self.now) {
            let connection = self.connections.get_mut(&handle);
            if connection.is_some_and(|it| it.evict(eviction)) {
                let packets = self.drain(handle);
                self.evicted.push((handle, packets));
            }
        }
        out
    }

    fn dispatch(&mut self, from: SocketAddr, datagram: &[u8]) -> Vec<Vec<u8>> {
        let meta = Meta {
            from,
            to_ip: None,
            ecn: None,
        };
        let (now, endpoint, mut datagram) = (self.now, &mut self.endpoint, datagram.to_vec());
        let mut received = Received::one(&mut datagram, &meta);
        if received.advance().is_none() {
            return Vec::new();
        }
        let handle = match received.route(endpoint, now, Transport::Udp, &mut self.reply) {
            Destination::Connection(handle) => handle,
            Destination::Arrival(arrival) => {
                let config = Arc::clone(&self.config);
                let (handle, connection) =
                    received.accept(endpoint, now, Transport::Udp, arrival, config);
                self.connections.insert(handle, connection);
                handle
            }
            Destination::Reply(_) => return self.reply.datagrams().map(<[u8]>::to_vec).collect(),
            Destination::Dropped(_) => return Vec::new(),
        };
        let connection = self.connections.get_mut(&handle);
        let connection = connection.expect("a routed handle is live");
        received.deliver(endpoint, connection, now, Carrier::Socket);
        self.drain(handle)
    }

    /// Flushes the connection, and returns the packets that it has sent.
    pub(crate) fn drain(&mut self, handle: Handle) -> Vec<Vec<u8>> {
        let mut out = Vec::new();
        let Some(connection) = self.connections.get_mut(&handle) else {
            return out;
        };
        let mut socket = OneSocket::new(&mut self.batch, |_, batch| {
            out.extend(batch.datagrams().map(<[u8]>::to_vec));
            Room::Free
        });
        if let Some(news) = flush(connection, self.now, &mut socket).news {
            let connection = (handle, connection);
            news.apply(self.now, &mut self.endpoint, connection, Origin::default());
        }
        out
    }

    /// Advances the clock in one step, and fires each due timer once. This is faster than
    /// [`Self::advance`] with many connections.
    pub(crate) fn jump_clock(&mut self, by: Duration) {
        self.now += by;
        for handle in self.connections.keys().copied().collect::<Vec<_>>() {
            let connection = self.connections.get_mut(&handle).expect("just seen");
            let due = connection.poll_timeout();
            if due.is_some_and(|deadline| deadline.at <= self.now) {
                connection.handle_timeout(self.now);
                self.drain(handle);
            }
        }
    }

    /// Advances the clock, fires each timer at its deadline, and returns the packets sent.
    pub(crate) fn advance(&mut self, by: Duration) -> Vec<(Handle, Vec<u8>)> {
        let end = self.now + by;
        let mut out = Vec::new();
        loop {
            let due =
                |connection: &Connection| connection.poll_timeout().map(|deadline| deadline.at);
            let next = self
                .connections
                .iter()
                .filter_map(|(handle, connection)| Some((due(connection)?, *handle)))
                .min();
            let Some((at, handle)) = next.filter(|(at, _)| *at <= end) else {
                break;
            };
            self.now = self.now.max(at);
            self.connections
                .get_mut(&handle)
                .expect("just seen")
                .handle_timeout(self.now);
            out.extend(
                self.drain(handle)
                    .into_iter()
                    .map(|datagram| (handle, datagram)),
            );
        }
        self.now = end;
        self.endpoint.handle_timeout(end);
        out
    }
}

/// A peer whose packets the test builds field by field.
#[derive(Clone, Debug)]
pub(crate) struct Attacker {
    pub(crate) addr: SocketAddr,
    /// The attacker's connection ID, to which the server sends.
    pub(crate) cid: ConnectionId,
    /// The server's connection ID.
    pub(crate) server_cid: ConnectionId,
    /// The server's first packet number. An ACK of `server_first - 1` acknowledges nothing.
    pub(crate) server_first: PacketNumber,
    pub(crate) next: PacketNumber,
    pub(crate) handle: Handle,
}

impl Attacker {
    /// Completes a valid handshake from `addr`, advertising the receive window `window`.
    pub(crate) fn open(server: &mut Server, addr: SocketAddr, cid: u64, window: u32) -> Self {
        let cid = ConnectionId::new(cid).expect("not 0");
        let first = PacketNumber::new(1_000);
        let replies = server.receive(addr, &syn(cid, first, window));
        let [reply] = &replies[..] else {
            panic!("one SYNACK: {replies:?}")
        };
        let reply = decode(reply).expect("a packet");
        let Body::SynAck(opening) = reply.body else {
            panic!("a SYNACK: {reply:?}")
        };
        let cookie = reply.options.cookie.expect("a cookie");
        let server_first = PacketNumber::new(u64::from(reply.pn.get()));
        let known: Vec<Handle> = server.connections.keys().copied().collect();
        let mut attacker = Attacker {
            addr,
            cid,
            server_cid: opening.cid,
            server_first,
            next: first,
            handle: Handle {
                index: 0,
                generation: 0,
            },
        };
        let third = attacker.numbered(Kind::Probe, |packet, this| {
            packet.ack(&this.empty_ack(window), this.empty_ranges(), 0);
            packet.options(&Options {
                cookie: Some(cookie),
                ..Options::default()
            });
        });
        server.receive(addr, &third);
        let is_new = |handle: &&Handle| !known.contains(handle);
        attacker.handle = *server
            .connections
            .keys()
            .find(is_new)
            .expect("a connection was made");
        attacker
    }

    /// Builds a packet with the next packet number.
    pub(crate) fn numbered(
        &mut self,
        kind: Kind,
        fill: impl FnOnce(&mut PacketBuilder<'_>, &Self),
    ) -> Vec<u8> {
        let number = self.next;
        self.next = number.next();
        self.with_number(kind, number, fill)
    }

    /// Builds a packet with the given packet number.
    pub(crate) fn with_number(
        &self,
        kind: Kind,
        number: PacketNumber,
        fill: impl FnOnce(&mut PacketBuilder<'_>, &Self),
    ) -> Vec<u8> {
        let mut buffer = vec![0; 1_472];
        let mut packet = PacketBuilder::new(&mut buffer, kind, Some(self.server_cid), number);
        fill(&mut packet, self);
        let len = packet.finish();
        buffer.truncate(len);
        buffer
    }

    /// Builds a DATA packet.
    pub(crate) fn data(&mut self, offset: u64, payload: &[u8]) -> Vec<u8> {
        self.numbered(Kind::Data, |packet, _| {
            packet.aux(u16::MAX);
            packet.offset(offset);
            packet.payload(payload);
        })
    }

    /// Builds an ACK packet that acknowledges a single packet, whose number is the argument `only`.
    pub(crate) fn ack_one(&self, number: u64, fields: &AckFields, only: PacketNumber) -> Vec<u8> {
        self.with_number(Kind::Ack, self.next, |packet, _| {
            packet.offset(number);
            packet.ack(fields, std::iter::once(only..=only), 0);
        })
    }

    /// Builds an ACK packet that acknowledges every packet whose number is at most the argument
    /// `to`.
    pub(crate) fn ack(&self, number: u64, fields: &AckFields, to: PacketNumber) -> Vec<u8> {
        self.with_number(Kind::Ack, self.next, |packet, this| {
            packet.offset(number);
            packet.ack(fields, std::iter::once(this.server_first.prev()..=to), 0);
        })
    }

    /// Returns ACK fields that advertise `window` and acknowledge no data.
    pub(crate) fn empty_ack(&self, window: u32) -> AckFields {
        AckFields {
            delay: Duration::ZERO,
            dropped: false,
            ack_offset: Offset::ZERO,
            window: Window::new(window),
            unread: 0,
            ecn: None,
        }
    }

    fn empty_ranges(&self) -> impl Iterator<Item = std::ops::RangeInclusive<PacketNumber>> + use<> {
        let before = self.server_first.prev();
        std::iter::once(before..=before)
    }
}

/// Builds a SYN with the connection ID `cid`.
pub(crate) fn syn(cid: ConnectionId, first: PacketNumber, window: u32) -> Vec<u8> {
    let mut buffer = vec![0; SYN_BYTES];
    let mut packet = PacketBuilder::new(&mut buffer, Kind::Syn, None, first);
    packet.flags(Flags::default());
    packet.opening(&Opening {
        cid,
        max_datagram: 1_472,
        window: Window::new(window),
        clock: 1,
        service: 0,
    });
    packet.pad_to(SYN_BYTES);
    let len = packet.finish();
    buffer.truncate(len);
    buffer
}
