//! A driver for one endpoint with one connection. It leaves the socket and the clock to its caller.

use std::net::SocketAddr;
use std::sync::Arc;

use aqueduct::protocol::connection::{Carrier, Connection};
use aqueduct::protocol::drive::{
    Destination, Handshakes, OneSocket, Origin, Received, Room, flush,
};
use aqueduct::protocol::endpoint::{ConnectError, Endpoint, Handle, Listening};
use aqueduct::protocol::time::Time;
use aqueduct::protocol::wire::{Batch, Meta};
use aqueduct::{Config, Transport};

pub(crate) struct Host {
    endpoint: Endpoint,
    config: Arc<Config>,
    connection: Option<(Handle, Connection)>,
    batch: Batch,
    /// The datagrams to send, each with its destination.
    pub(crate) outbox: Vec<(SocketAddr, Vec<u8>)>,
}

impl Host {
    /// If peers are untrusted, `seed` must come from the operating system.
    pub(crate) fn new(config: Config, seed: [u8; 32]) -> Self {
        Host {
            endpoint: Endpoint::new(Arc::default(), seed),
            config: Arc::new(config),
            connection: None,
            batch: Batch::new(),
            outbox: Vec::new(),
        }
    }

    pub(crate) fn listen(&mut self) {
        self.endpoint.set_listening(Listening::Yes, &self.config);
    }

    pub(crate) fn connect(&mut self, now: Time, to: SocketAddr) -> Result<(), ConnectError> {
        self.connection = Some(self.endpoint.connect(now, to, self.config.clone())?);
        Ok(())
    }

    /// Returns the connection for the application's calls. [`Host::poll`] must follow them.
    pub(crate) fn connection(&mut self) -> Option<&mut Connection> {
        self.connection.as_mut().map(|(_, connection)| connection)
    }

    /// Returns whether the connection has ended, and the endpoint has learned that.
    pub(crate) fn is_done(&self) -> bool {
        self.connection.is_some() && self.endpoint.is_empty()
    }

    /// Handles a datagram. [`Host::poll`] must follow.
    pub(crate) fn receive(&mut self, now: Time, from: SocketAddr, datagram: &mut [u8]) {
        let (to_ip, ecn) = (None, None);
        let (meta, endpoint) = (Meta { from, to_ip, ecn }, &mut self.endpoint);
        let mut received = Received::one(datagram, &meta);
        while received.advance().is_some() {
            match received.route(endpoint, now, Transport::Udp, &mut self.batch) {
                // A driver with several connections looks the handle up here.
                Destination::Connection(_) => {}
                Destination::Arrival(arrival) => {
                    let config = self.config.clone();
                    let accepted = received.accept(endpoint, now, Transport::Udp, arrival, config);
                    self.connection = Some(accepted);
                    endpoint.set_listening(Listening::No, &self.config);
                }
                Destination::Reply(transmit) => {
                    self.outbox.push((transmit.to, self.batch.bytes().into()));
                    continue;
                }
                Destination::Dropped(_) => continue,
            }
            if let Some((_, connection)) = &mut self.connection {
                received.deliver(endpoint, connection, now, Carrier::Socket);
            }
        }
    }

    /// Does all that is due, and returns when to call it again at the latest.
    pub(crate) fn poll(&mut self, now: Time) -> Option<Time> {
        self.endpoint.handle_timeout(now);
        let (handle, connection) = self.connection.as_mut()?;
        // A server's TLS handshake waits until the driver has time for its signature.
        let handshakes = Handshakes::of(&mut self.endpoint);
        while handshakes.poll_start(now, false).is_some() {
            if let Some(flight) = Handshakes::start(now, connection) {
                handshakes.on_signed(now, *handle, flight);
            }
        }
        if connection.poll_timeout().is_some_and(|it| it.at <= now) {
            connection.handle_timeout(now);
        }
        let mut socket = OneSocket::new(&mut self.batch, |transmit, batch| {
            let datagrams = batch.datagrams().map(|it| (transmit.to, it.into()));
            self.outbox.extend(datagrams);
            Room::Free
        });
        let flushed = flush(connection, now, &mut socket);
        if let Some(news) = flushed.news {
            let connection = (*handle, connection);
            news.apply(now, &mut self.endpoint, connection, Origin::default());
        }
        let deadlines = [
            flushed.deadline.map(|it| it.at),
            self.endpoint.poll_timeout(),
        ];
        deadlines.into_iter().flatten().min()
    }
}
