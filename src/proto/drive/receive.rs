//! The way from a socket to a connection, for every carrier, with or without encryption.
//!
//! ```text
//! while received.advance().is_some() {
//!     match received.route(endpoint, ..) {
//!         Connection(handle) => look it up; received.deliver(endpoint, connection, ..)
//!         Arrival(arrival)   => received.accept(endpoint, arrival, ..); the same
//!         Reply(transmit)    => send the reply
//!         Dropped(reason)    => nothing
//!     }
//! }
//! ```

use std::sync::Arc;

use crate::config::Config;
use crate::connection::{Carrier, Connection, Ingress};
use crate::endpoint::route::Destination;
use crate::endpoint::{Arrival, Endpoint, Handle};
use crate::time::Time;
use crate::wire::{self, Batch, Meta, PacketRun, Slab, Transport};

/// The memory that holds received datagrams. They are decrypted in place.
#[derive(Debug)]
pub enum Buffer<'a> {
    /// The first bytes of a slab that is not shared yet. A connection may keep its data there.
    Slab(&'a mut Arc<Slab>, usize),
    /// Bytes from which a connection copies its data.
    Bytes(&'a mut [u8]),
}

/// The datagrams of one receive call (a GRO batch), and a position among them.
#[derive(Debug)]
pub struct Received<'a> {
    buffer: Buffer<'a>,
    meta: &'a Meta,
    stride: usize,
    /// The bounds of the current datagram. A delivery extends them over those that it has taken.
    start: usize,
    end: usize,
    /// The end of those that the delivery has found valid.
    valid_end: usize,
    form: Form,
}

/// What routing has found out about the current datagram.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Form {
    Plain,
    Sealed,
    /// It is not sealed, and has created its connection.
    First,
}

/// What a delivery has changed. The connection needs a flush.
#[derive(Clone, Copy, Debug)]
pub struct Delivery {
    /// The handshake has completed.
    pub has_opened: bool,
    /// The connection now uses the carrier. A driver exchanges a spare socket with the one in use.
    pub has_moved: bool,
}

impl<'a> Received<'a> {
    /// Starts before the first datagram. Each but the last has `stride` bytes.
    #[inline]
    pub fn new(buffer: Buffer<'a>, stride: usize, meta: &'a Meta) -> Self {
        Received {
            buffer,
            meta,
            stride: stride.max(1),
            start: 0,
            end: 0,
            valid_end: 0,
            form: Form::Plain,
        }
    }

    /// Starts before a single datagram.
    pub fn one(bytes: &'a mut [u8], meta: &'a Meta) -> Self {
        let len = bytes.len();
        Received::new(Buffer::Bytes(bytes), len, meta)
    }

    /// Returns the addresses that all the datagrams share.
    pub fn meta(&self) -> &'a Meta {
        self.meta
    }

    /// Goes to the next datagram that no delivery has taken, and returns it.
    #[inline]
    pub fn advance(&mut self) -> Option<&[u8]> {
        let len = self.buffer.len();
        (self.start, self.valid_end) = (self.end, self.end);
        if self.start >= len {
            return None;
        }
        self.end = len.min(self.start + self.stride);
        self.buffer.bytes().get(self.start..self.end)
    }

    /// Finds where the current datagram belongs. A stateless response is written to `reply`.
    #[inline(always)]
    pub fn route(
        &mut self,
        endpoint: &mut Endpoint,
        now: Time,
        transport: Transport,
        reply: &mut Batch,
    ) -> Destination {
        let datagram = &self.buffer.bytes()[self.start..self.end];
        let handle;
        (handle, self.form) = match wire::is_sealed(datagram) {
            true => (endpoint.find_sealed(datagram), Form::Sealed),
            false => (endpoint.addressee(datagram), Form::Plain),
        };
        match handle {
            Some(handle) => Destination::Connection(handle),
            None => self.route_unknown(endpoint, now, transport, reply),
        }
    }

    #[inline(never)]
    fn route_unknown(
        &mut self,
        endpoint: &mut Endpoint,
        now: Time,
        transport: Transport,
        reply: &mut Batch,
    ) -> Destination {
        let datagram = &self.buffer.bytes()[self.start..self.end];
        self.form = Form::Plain;
        reply.clear();
        endpoint.route_packet(transport, now, self.meta, datagram, reply)
    }

    /// Creates the connection for the current datagram. Its TLS handshake is
    /// [deferred](super::Handshakes::has_deferred).
    pub fn accept(
        &mut self,
        endpoint: &mut Endpoint,
        now: Time,
        transport: Transport,
        arrival: Arrival,
        config: Arc<Config>,
    ) -> (Handle, Connection) {
        let mut accepted = endpoint.accept(now, arrival, config);
        accepted.1.enable_tcp(transport);
        self.form = Form::First;
        accepted
    }

    /// Returns whether the current datagram can only be from its connection's peer. Any server may
    /// send an UNKNOWN packet.
    pub fn is_from_peer(&self) -> bool {
        let datagram = &self.buffer.bytes()[self.start..self.end];
        self.form == Form::Sealed
            || (addressed_to(datagram).is_some() && wire::integrity::is_intact(datagram))
    }

    /// Passes the current datagram to its connection, with those for it that directly follow. Returns
    /// `None` if nothing has reached the connection.
    #[inline]
    pub fn deliver(
        &mut self,
        endpoint: &mut Endpoint,
        connection: &mut Connection,
        now: Time,
        carrier: Carrier,
    ) -> Option<Delivery> {
        let was_open = connection.is_open();
        let has_moved = match carrier {
            Carrier::Socket => {
                self.deliver_up_to(self.buffer.len(), endpoint, connection, now, carrier);
                false
            }
            // Any packet may move the connection, which changes the carrier of the next.
            _ => connection.receive_on(carrier, |it| {
                self.deliver_up_to(self.end, endpoint, it, now, carrier)
            }),
        };
        let bytes = self.end - self.start;
        let packets = match bytes <= self.stride {
            true => 1,
            false => bytes.div_ceil(self.stride),
        };
        connection.count_received(carrier, packets, bytes);
        // Forged packets count toward the integrity limit, and so can fail the connection.
        let has_input = self.valid_end > self.start || self.form == Form::Sealed;
        has_input.then(|| Delivery {
            has_opened: !was_open && connection.is_open(),
            has_moved,
        })
    }

    /// Returns the plaintext of the datagrams that the last delivery has passed on.
    pub fn delivered(&self) -> impl Iterator<Item = &[u8]> {
        self.buffer.bytes()[self.start..self.valid_end].chunks(self.stride)
    }

    #[inline]
    fn deliver_up_to(
        &mut self,
        limit: usize,
        endpoint: &mut Endpoint,
        connection: &mut Connection,
        now: Time,
        via: Carrier,
    ) {
        let meta = self.meta;
        let ingress = Ingress { meta, via };
        match self.form {
            Form::Sealed => self.deliver_sealed(limit, connection, now, ingress),
            Form::Plain => self.deliver_plain(limit, endpoint, connection, now, ingress),
            Form::First => {
                self.deliver_plain(self.end, endpoint, connection, now, ingress);
                // The application that accepts the connection may respond at once.
                connection.await_answer(now);
            }
        }
    }

    fn deliver_plain(
        &mut self,
        limit: usize,
        endpoint: &mut Endpoint,
        connection: &mut Connection,
        now: Time,
        ingress: Ingress<'_>,
    ) {
        let (mut datagram, mut rest) =
            self.buffer.bytes()[self.start..limit].split_at(self.end - self.start);
        self.lend_slab(connection);
        while endpoint
            .verify(now, self.meta, datagram, |it| {
                connection.handle_packet(now, ingress, it, datagram.len())
            })
            .is_ok()
        {
            if rest.is_empty() {
                self.valid_end = limit;
                break;
            }
            if let Some(run) = PacketRun::after(datagram, rest) {
                connection.handle_packet_run(now, ingress, &run);
                rest = &rest[run.bytes().len()..];
            }
            self.valid_end = limit - rest.len();
            let (next, behind) = rest.split_at(self.stride.min(rest.len()));
            if next.is_empty()
                || wire::is_sealed(next)
                || addressed_to(next) != Some(connection.local_cid())
            {
                break;
            }
            (datagram, rest) = (next, behind);
        }
        self.end = limit - rest.len();
        connection.end_receive_batch();
    }

    fn deliver_sealed(
        &mut self,
        limit: usize,
        connection: &mut Connection,
        now: Time,
        ingress: Ingress<'_>,
    ) {
        let bytes = self.buffer.bytes_mut();
        while bytes
            .get_mut(self.valid_end..self.end)
            .is_some_and(|it| connection.open_sealed(it))
        {
            self.valid_end = self.end;
            let next = &bytes[self.end..limit.min(self.end + self.stride)];
            if next.is_empty() || wire::sealed::destination(next) != Some(connection.local_cid()) {
                break;
            }
            self.end += next.len();
        }
        self.lend_slab(connection);
        connection.handle_opened(
            now,
            ingress,
            &self.buffer.bytes()[self.start..self.valid_end],
            self.stride,
        );
        connection.end_receive_batch();
    }

    /// Lets the connection keep its data in the slab. That makes the slab read-only, so nothing may be
    /// left to decrypt.
    #[inline]
    fn lend_slab(&self, connection: &mut Connection) {
        if let Buffer::Slab(slab, len) = &self.buffer
            && (self.end == *len
                || !self.buffer.bytes()[self.end..]
                    .chunks(self.stride)
                    .any(wire::is_sealed))
        {
            connection.begin_receive_batch(slab, *len);
        }
    }
}

impl Buffer<'_> {
    #[inline]
    fn len(&self) -> usize {
        match self {
            Buffer::Slab(_, len) => *len,
            Buffer::Bytes(bytes) => bytes.len(),
        }
    }

    #[inline]
    fn bytes(&self) -> &[u8] {
        match self {
            Buffer::Slab(slab, len) => &Slab::as_ref(slab)[..*len],
            Buffer::Bytes(bytes) => bytes,
        }
    }

    /// Returns the datagrams, or nothing once a connection has kept data in the slab.
    pub fn bytes_mut(&mut self) -> &mut [u8] {
        match self {
            Buffer::Slab(slab, len) => {
                Arc::get_mut(slab).map_or(&mut [], |it| &mut it.space()[..*len])
            }
            Buffer::Bytes(bytes) => bytes,
        }
    }
}

/// Returns the local ID in a datagram. An UNKNOWN packet has the peer's instead.
fn addressed_to(datagram: &[u8]) -> Option<wire::ConnectionId> {
    wire::peek(datagram)
        .ok()
        .filter(|it| it.kind != wire::Kind::Unknown)?
        .dcid
}
