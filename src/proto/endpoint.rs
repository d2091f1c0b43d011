//! Protocol internals: packet routing, handshakes and TIME_WAIT for one UDP socket.
//!
//! The endpoint creates each [`Connection`] and hands it to the driver. It checks a datagram in
//! order of cost: header, connection ID, checksum, then the rest. A datagram without a connection
//! is handled as follows:
//!
//! ```text
//! SYN                        -> SYNACK with a cookie; no state is kept
//! numbered, with a cookie    -> completes a handshake, and becomes an Arrival
//! numbered, for TIME_WAIT    -> the final ACK is sent again
//! numbered, anything else    -> UNKNOWN
//! SYN of another version     -> VERSIONS
//! everything else            -> dropped
//! ```
//!
//! Unknown peers cost no memory. Every table is bounded and shrinks when it empties.

#![cfg_attr(
    not(test),
    deny(
        clippy::unwrap_used,
        clippy::expect_used,
        clippy::panic,
        clippy::indexing_slicing,
        clippy::arithmetic_side_effects,
        clippy::as_conversions
    )
)]

mod connect_error;
mod cookie;
mod drop_reason;
pub(crate) mod handshakes;
mod memory;
mod network;
mod offer;
pub(crate) mod peers;
mod random;
pub(crate) mod route;
mod shard;
mod stateless;
pub(crate) mod table;
mod time_wait;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

pub use self::connect_error::ConnectError;
use self::cookie::Cookies;
pub use self::drop_reason::DropReason;
use self::drop_reason::Drops;
use self::handshakes::Handshakes;
use self::memory::Stalled;
use self::network::Network;
use self::offer::Offer;
use self::peers::Peers;
use self::random::{Random, connection_id, first_number};
use self::route::{Destination, Incoming};
use self::shard::Shard;
pub use self::stateless::is_reflector;
use self::stateless::{ReplyLimiter, is_unicast};
use self::table::{CreatedBy, Entry, KeyedHasher, Table};
use self::time_wait::{Spent, TimeWait};
use crate::config::{Config, EndpointConfig};
use crate::connection::{ActiveOpen, Budget, CloseRecord, Connection, PassiveOpen};
use crate::limits::SPENT_MAX;
use crate::time::Time;
use crate::wire::{
    self, Batch, Body, ConnectionId, Kind, Meta, Packet, Transport, TruncatedNumber,
};

/// Identifies a connection within one endpoint. A handle is never reused.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, PartialOrd, Ord)]
pub struct Handle {
    /// The slot index. Indices are small, so a driver can use them to index a vector.
    pub index: u32,
    /// The number of earlier connections that used the slot.
    pub generation: u32,
}

/// Whether the endpoint accepts incoming connections.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Listening {
    /// There is no listener, so incoming connections are refused.
    #[default]
    No,
    /// There is a listener, and its backlog is not full.
    Yes,
    /// The listener's backlog is full. Handshake packets are dropped, and clients retry.
    Full,
}

/// An incoming connection that has completed its handshake and can be accepted.
#[derive(Debug)]
pub struct Arrival {
    open: PassiveOpen,
    /// Set if the packet is the SYN of a fast handshake.
    fast: Option<Box<FastOpen>>,
}

/// The ClientHello from a SYN, and the cookie for its SYNACK.
#[derive(Clone, Debug)]
struct FastOpen {
    hello: Box<[u8]>,
    cookie: Box<[u8]>,
}

impl Arrival {
    /// Returns the peer's address.
    pub fn remote(&self) -> SocketAddr {
        self.open.remote
    }

    /// Returns whether the client has proved that it receives packets at its address. Otherwise
    /// this is a [fast handshake](Config::with_fast_handshake), whose number the endpoint limits. A
    /// driver should admit those, because the client gets no SYNACK if it does not.
    pub fn is_validated(&self) -> bool {
        self.fast.is_none()
    }
}

/// Identifies the sent packet that an ICMP error quotes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Quoted {
    /// The connection that sent the packet.
    pub handle: Handle,
    /// The number of the quoted packet; `None` for a SYN.
    pub number: Option<TruncatedNumber>,
}

/// The protocol state shared by the connections of one UDP socket.
///
/// A driver passes datagrams to it with [`Received`](crate::drive::Received).
#[derive(Debug)]
pub struct Endpoint {
    config: Arc<EndpointConfig>,
    random: Random,
    incarnation: u64,
    listening: Listening,
    offer: Offer,
    /// Whether this endpoint has opened a secure connection, and so may receive encrypted packets.
    has_connected_securely: bool,
    cookies: Cookies,
    table: Table,
    /// The number of live accepted connections. When one closes, its ID needs an entry in `spent`,
    /// the table of recently closed IDs.
    passive: usize,
    spent_max: usize,
    time_wait: TimeWait,
    spent: Spent,
    limit: ReplyLimiter,
    drops: Drops,
    budget: Arc<Budget>,
    stalled: Stalled,
    handshakes: Handshakes,
    peers: Peers,
}

impl Endpoint {
    /// Creates an endpoint that is not listening.
    ///
    /// All its randomness derives from `seed`. If peers are untrusted, the seed must come from the
    /// operating system's random number generator.
    pub fn new(config: Arc<EndpointConfig>, seed: [u8; 32]) -> Self {
        let mut random = Random::new(&seed);
        let incarnation = random.bits();
        let hash = KeyedHasher::new(random.key());
        Endpoint {
            incarnation,
            listening: Listening::No,
            peers: Peers::default(),
            offer: Offer::new(&Config::default(), incarnation),
            has_connected_securely: false,
            cookies: Cookies::new(&mut random),
            table: Table::new(&hash),
            passive: 0,
            spent_max: SPENT_MAX,
            time_wait: TimeWait::new(&hash, config.time_wait),
            spent: Spent::new(&hash),
            limit: ReplyLimiter::new(random.key()),
            drops: Drops::default(),
            budget: Arc::new(Budget::new(config.memory)),
            stalled: Stalled::default(),
            handshakes: Handshakes::default(),
            random,
            config,
        }
    }

    /// Creates one endpoint for each shard of an address ([`EndpointConfig::with_shards`]).
    ///
    /// Each shard has its own connections and an equal part of the memory budget, but peers see a
    /// single endpoint. The first byte of a connection ID, modulo the number of shards, is the
    /// index of its shard (see [`wire::steering_byte`]). `config` must be valid.
    ///
    /// ```
    /// # mod aqueduct { pub use {aqueduct_proto::*, aqueduct_proto as protocol}; }
    /// use std::sync::Arc;
    ///
    /// use aqueduct::config::EndpointConfig;
    /// use aqueduct::protocol::endpoint::Endpoint;
    ///
    /// let config = EndpointConfig::new().with_shards(4);
    /// let endpoints = Endpoint::several(Arc::new(config), [1; 32]);
    /// assert_eq!(endpoints.len(), 4);
    /// assert_eq!(endpoints[0].incarnation(), endpoints[3].incarnation());
    /// ```
    pub fn several(config: Arc<EndpointConfig>, seed: [u8; 32]) -> Vec<Self> {
        let mut random = Random::new(&seed);
        let incarnation = random.bits();
        let part = config.memory.checked_div(config.shards).unwrap_or(0);
        let endpoint = |shard| {
            let mut endpoint = Endpoint::new(config.clone(), random.seed());
            endpoint.incarnation = incarnation;
            endpoint.offer = Offer::new(&Config::default(), incarnation);
            endpoint.budget = Arc::new(Budget::new(part));
            endpoint.cookies.shard = shard;
            endpoint
        };
        Shard::all(config.shards).map(endpoint).collect()
    }

    /// Replaces the configuration, except for the number of shards. Existing connections keep their
    /// memory budget.
    pub fn set_config(&mut self, config: Arc<EndpointConfig>) {
        if config.memory != self.config.memory {
            let part = config.memory.checked_div(self.config.shards).unwrap_or(0);
            self.budget = Arc::new(Budget::new(part));
        }
        self.time_wait.set_life(config.time_wait);
        self.config = config;
    }

    /// Sets whether incoming connections are accepted, and their configuration, which must be
    /// valid.
    pub fn set_listening(&mut self, listening: Listening, config: &Config) {
        self.listening = listening;
        self.offer = Offer::new(config, self.incarnation);
    }

    /// Starts connecting to `to`.
    ///
    /// # Errors
    /// See [`ConnectError`].
    pub fn connect(
        &mut self,
        now: Time,
        to: SocketAddr,
        config: Arc<Config>,
    ) -> Result<(Handle, Connection), ConnectError> {
        config.validate()?;
        let (handle, mut open, seed) = self.open(to, 0)?;
        self.has_connected_securely |= config.is_secure();
        let cached = self.peers.hint(now, to.ip(), None);
        open.cached_rtt = cached.map(|(metrics, _)| metrics.min_rtt);
        let connection = Connection::connect_with(now, open, config, seed, cached);
        Ok((handle, self.shared(connection)))
    }

    /// Starts a simultaneous open. The peer must do the same, with the same `token`.
    ///
    /// # Errors
    /// See [`ConnectError`].
    pub fn connect_rendezvous(
        &mut self,
        now: Time,
        to: SocketAddr,
        token: u64,
        config: Arc<Config>,
    ) -> Result<(Handle, Connection), ConnectError> {
        config.validate()?;
        if token == 0 || self.table.find_by_token(token).is_some() {
            return Err(ConnectError::BadToken);
        }
        let (handle, open, seed) = self.open(to, token)?;
        self.has_connected_securely |= config.is_secure();
        Ok((
            handle,
            self.shared(Connection::connect(now, open, config, seed)),
        ))
    }

    /// Routes a datagram, which its connection has yet to verify. Any response is written to
    /// `reply`, which must be empty.
    pub(crate) fn route_packet(
        &mut self,
        transport: Transport,
        now: Time,
        meta: &Meta,
        datagram: &[u8],
        reply: &mut Batch,
    ) -> Destination {
        debug_assert!(reply.is_empty(), "the reply batch must be empty");
        if let Some(handle) = self.addressee(datagram) {
            return Destination::Connection(handle);
        }
        let destination = self.route(&mut Incoming {
            now,
            meta,
            transport,
            datagram,
            reply,
        });
        destination
            .unwrap_or_else(|reason| Destination::Dropped(self.on_dropped(reason, meta, datagram)))
    }

    /// Checks and decodes an unencrypted datagram for a live connection, and passes it to `handle`.
    /// Returning the packet would copy it.
    #[inline]
    pub(crate) fn verify<'d, T>(
        &mut self,
        now: Time,
        meta: &Meta,
        datagram: &'d [u8],
        handle: impl FnOnce(&Packet<'d>) -> T,
    ) -> Result<T, DropReason> {
        if !wire::integrity::is_intact(datagram) {
            return Err(self.on_dropped(DropReason::Checksum, meta, datagram));
        }
        if let Some(packet) = &wire::decode_data(datagram) {
            return Ok(handle(packet));
        }
        let Ok(packet) = &wire::decode(datagram) else {
            return Err(self.on_dropped(DropReason::Malformed, meta, datagram));
        };
        if let Body::Dgram { id, payload } = packet.body {
            let to = packet.dcid.and_then(|it| self.find(it));
            if to.is_some_and(|to| !self.handshakes.admit_fragment(now, to, id, payload)) {
                return Err(self.on_dropped(DropReason::OutOfMemory, meta, datagram));
            }
        }
        Ok(handle(packet))
    }

    #[cold]
    fn on_dropped(&mut self, reason: DropReason, meta: &Meta, datagram: &[u8]) -> DropReason {
        let (from, len) = (meta.from, datagram.len());
        crate::log!(TRACE, ?reason, %from, len, "dropped");
        self.drops.count(reason);
        reason
    }

    /// Counts a datagram that the socket truncated, which cannot be routed.
    pub fn on_truncated(&mut self) {
        self.drops.count(DropReason::Truncated);
    }

    /// Creates the connection for a completed incoming handshake.
    pub(crate) fn accept(
        &mut self,
        now: Time,
        arrival: Arrival,
        config: Arc<Config>,
    ) -> (Handle, Connection) {
        let fast = arrival.fast.clone();
        let (handle, open, seed) = self.admit(arrival);
        if config.is_secure() {
            let network = Network::of(open.remote.ip());
            (self.handshakes).insert(now, handle, network, fast.is_some());
        }
        let cached = self.peers.hint(now, open.remote.ip(), open.incarnation);
        let mut connection = Connection::accept_with(now, open, config, seed, cached);
        if let Some(fast) = fast {
            connection.accept_hello(now, &fast.hello, fast.cookie);
        }
        (handle, self.shared(connection))
    }

    /// Returns the connection that an encrypted datagram is addressed to.
    pub(crate) fn find_sealed(&mut self, datagram: &[u8]) -> Option<Handle> {
        self.find(wire::sealed::destination(datagram)?)
    }

    /// Stores the result of [`Connection::take_sealed_ack`] in the connection's TIME_WAIT entry.
    pub(crate) fn set_sealed_ack(&mut self, local_cid: ConnectionId, ack: Box<[u8]>) {
        self.time_wait.set_sealed_ack(local_cid, ack);
    }

    /// Fills `batch` with the last ACK of a connection in TIME_WAIT, if there is one with this ID.
    #[doc(hidden)]
    pub fn repeat_last_ack(&mut self, local_cid: ConnectionId, batch: &mut Batch) -> Option<()> {
        batch.clear();
        let len = match self.time_wait.sealed_ack(local_cid) {
            Some(ack) => batch.room(ack.len()).map(|room| {
                room.copy_from_slice(ack);
                ack.len()
            }),
            None => (self.time_wait).write_ack(local_cid, batch.room(time_wait::ACK_BYTES)?),
        };
        batch.push(len?);
        Some(())
    }

    /// Finds the connection that sent the packet quoted by an ICMP error. The quote may be partial.
    ///
    /// The quote must contain a connection ID, which only the two peers know: the peer's ID in a
    /// numbered packet, or the local ID in a SYN. This authenticates the ICMP error. The connection
    /// then checks that the quoted packet number is in flight.
    pub fn find_quoted(&self, to: SocketAddr, quoted: &[u8]) -> Option<Quoted> {
        match wire::quoted(quoted)? {
            (Kind::Syn, ..) => {
                let cid = quoted.get(24..)?.first_chunk().copied()?;
                let handle = self
                    .table
                    .find(ConnectionId::new(u64::from_be_bytes(cid))?)?;
                let entry = self.table.get(handle)?;
                (entry.remote == to).then_some(Quoted {
                    handle,
                    number: None,
                })
            }
            // A challenge tests an address that may not be in use, such as the port of an old trial.
            (Kind::Path, ..) => None,
            (kind, Some(peer), number) if kind.is_numbered() => Some(Quoted {
                handle: self.table.find_by_peer(peer)?,
                number: Some(number),
            }),
            _ => None,
        }
    }

    /// Records the peer's connection ID, once the handshake has revealed it.
    pub(crate) fn on_opened(&mut self, handle: Handle, peer_cid: ConnectionId) {
        self.table.set_peer(handle, peer_cid);
        self.handshakes.on_opened(handle);
    }

    /// Removes a connection that has ended. Adds a TIME_WAIT entry if `record` asks for one.
    pub fn remove(&mut self, now: Time, handle: Handle, record: CloseRecord) {
        let Some(entry) = self.table.remove(handle) else {
            return;
        };
        self.stalled.remove(handle);
        self.handshakes.on_closed(handle);
        self.peers.leave(handle);
        // Only an accepted connection has a cookie that could be replayed to reopen it.
        if entry.is_passive {
            self.passive = self.passive.saturating_sub(1);
            // A TLS handshake that never completed has delivered nothing, and its client may still
            // return with a cookie for the same ID.
            if entry.unauthenticated.is_none() {
                self.spent.insert(now, entry.cid);
            }
        }
        if let CloseRecord::TimeWait(last) = record {
            self.time_wait.insert(now, entry.cid, &last);
        }
    }

    /// Returns when the next record of a closed connection expires, rounded up to a whole second.
    pub fn poll_timeout(&self) -> Option<Time> {
        match (self.time_wait.deadline(), self.spent.deadline()) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (a, b) => a.or(b),
        }
    }

    /// Removes expired TIME_WAIT entries and expired IDs of closed connections.
    pub fn handle_timeout(&mut self, now: Time) {
        self.time_wait.expire(now);
        self.spent.expire(now);
    }

    /// Returns the number of live connections.
    pub fn len(&self) -> usize {
        self.table.len()
    }

    /// Returns whether there are no live connections.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the number of connections in TIME_WAIT.
    pub fn time_wait_len(&self) -> usize {
        self.time_wait.len()
    }

    /// Returns the number of datagrams dropped for `reason`.
    pub fn dropped(&self, reason: DropReason) -> u64 {
        self.drops.get(reason)
    }

    /// Returns the random number that the endpoint chose at startup, by which peers can detect a
    /// restart.
    pub fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// Registers an outgoing connection. Returns its handle, parameters and RNG seed.
    fn open(
        &mut self,
        to: SocketAddr,
        token: u64,
    ) -> Result<(Handle, ActiveOpen, u64), ConnectError> {
        if to.port() == 0 || !is_unicast(to.ip()) {
            return Err(ConnectError::BadAddress(to));
        }
        if is_reflector(to.port()) && !self.config.allow_reflector_ports {
            return Err(ConnectError::ReflectorPort(to));
        }
        let open = ActiveOpen {
            remote: to,
            local_cid: self.fresh_cid(),
            local_first: first_number(self.random.bits()),
            service: token,
            incarnation: self.incarnation,
            cached_rtt: None,
        };
        let handle = self.table.insert(Entry {
            cid: open.local_cid,
            peer: None,
            remote: to,
            token,
            is_passive: false,
            unauthenticated: None,
        });
        Ok((handle, open, self.random.bits()))
    }

    /// Registers an incoming connection. Returns its handle, parameters and RNG seed.
    fn admit(&mut self, arrival: Arrival) -> (Handle, PassiveOpen, u64) {
        let open = arrival.open;
        self.passive = self.passive.saturating_add(1);
        let handle = self.table.insert(Entry {
            cid: open.local_cid,
            peer: Some(open.peer_cid),
            remote: open.remote,
            token: 0,
            is_passive: true,
            unauthenticated: match arrival.fast {
                Some(_) => Some(CreatedBy::Syn),
                None => self.offer.is_secure().then_some(CreatedBy::Cookie),
            },
        });
        (handle, open, self.random.bits())
    }

    /// Returns a random ID that is used by no live connection and no TIME_WAIT entry.
    fn fresh_cid(&mut self) -> ConnectionId {
        loop {
            let cid = self
                .cookies
                .shard
                .encode_in(connection_id(self.random.bits()));
            if self.table.find(cid).is_none() && !self.time_wait.holds(cid) {
                return cid;
            }
        }
    }
}

/// Returns the time from `earlier` to `now`, or zero if `earlier` is later.
#[cfg_attr(
    not(test),
    expect(
        clippy::arithmetic_side_effects,
        reason = "`Time` arithmetic saturates"
    )
)]
fn since(now: Time, earlier: Time) -> Duration {
    now - earlier
}

/// Returns `now + duration`, saturating.
#[cfg_attr(
    not(test),
    expect(
        clippy::arithmetic_side_effects,
        reason = "`Time` arithmetic saturates"
    )
)]
fn after(now: Time, duration: Duration) -> Time {
    now + duration
}

/// Returns the whole seconds since the origin of the clock.
fn whole_seconds(now: Time) -> u64 {
    since(now, Time::ZERO).as_secs()
}

#[cfg(test)]
mod tests;
