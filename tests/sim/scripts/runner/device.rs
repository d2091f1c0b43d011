//! The endpoint under test, and a minimal driver for it.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;

use aqueduct::config::{Config, EndpointConfig};
use aqueduct::protocol::connection::{Carrier, Connection, IcmpError};
use aqueduct::protocol::drive::{Destination, OneSocket, Origin, Received, Room, flush};
use aqueduct::protocol::endpoint::{Endpoint, Handle, Listening};
use aqueduct::protocol::time::Time;
use aqueduct::protocol::wire::{Batch, Meta, Transport};

/// The start time of a script. It is not zero, so that times before the start can be represented.
const START: Time = Time::from_millis(1_000);
/// The limit on timeouts at one instant. A correct connection never reaches it.
const SPINS_MAX: u32 = 1_000;

/// A datagram that the endpoint sent.
#[derive(Clone, Debug)]
pub(super) struct Sent {
    pub(super) at: Time,
    pub(super) to: SocketAddr,
    pub(super) bytes: Vec<u8>,
}

impl Sent {
    fn all(at: Time, to: SocketAddr, batch: &Batch) -> Vec<Sent> {
        batch
            .datagrams()
            .map(|it| Sent {
                at,
                to,
                bytes: it.to_vec(),
            })
            .collect()
    }
}

/// One connection of the endpoint.
#[derive(Debug)]
pub(super) struct TestConnection {
    pub(super) handle: Handle,
    pub(super) core: Connection,
    pub(super) written: u64,
    pub(super) read: u64,
    pub(super) is_closed: bool,
}

/// The endpoint under test, with its connections, clock and sent datagrams.
#[derive(Debug)]
pub(super) struct Device {
    pub(super) now: Time,
    pub(super) config: Config,
    pub(super) endpoint_config: EndpointConfig,
    endpoint: Option<Endpoint>,
    pub(super) connections: Vec<TestConnection>,
    pub(super) accepted: usize,
    pub(super) sent: VecDeque<Sent>,
    pub(super) last_sent: Option<Sent>,
    batch: Batch,
}

impl Device {
    pub(super) fn new() -> Self {
        Device {
            now: START,
            config: Config::default().with_idle_probe(None),
            endpoint_config: EndpointConfig::default(),
            endpoint: None,
            connections: Vec::new(),
            accepted: 0,
            sent: VecDeque::new(),
            last_sent: None,
            batch: Batch::new(),
        }
    }

    /// Converts a time to an offset from the start of the script.
    pub(super) fn since_start(at: Time) -> std::time::Duration {
        at - START
    }

    /// Converts an offset from the start of the script to a time.
    pub(super) fn at(since_start: std::time::Duration) -> Time {
        START + since_start
    }

    fn endpoint(&mut self) -> &mut Endpoint {
        started(&mut self.endpoint, &self.endpoint_config)
    }

    pub(super) fn is_started(&self) -> bool {
        self.endpoint.is_some()
    }

    pub(super) fn listen(&mut self, listening: Listening) {
        let config = self.config.clone();
        self.endpoint().set_listening(listening, &config);
    }

    pub(super) fn connect(&mut self, to: SocketAddr, token: Option<u64>) -> Result<usize, String> {
        let (now, config) = (self.now, Arc::new(self.config.clone()));
        let opened = match token {
            None => self.endpoint().connect(now, to, config),
            Some(token) => self.endpoint().connect_rendezvous(now, to, token, config),
        };
        let (handle, core) = opened.map_err(|error| error.to_string())?;
        Ok(self.add(handle, core))
    }

    fn add(&mut self, handle: Handle, core: Connection) -> usize {
        self.connections.push(TestConnection {
            handle,
            core,
            written: 0,
            read: 0,
            is_closed: false,
        });
        self.connections.len() - 1
    }

    /// Delivers a datagram to the endpoint.
    pub(super) fn receive(&mut self, from: SocketAddr, bytes: &[u8]) -> Result<(), String> {
        let (now, meta) = (
            self.now,
            Meta {
                from,
                to_ip: None,
                ecn: None,
            },
        );
        let (endpoint, mut bytes) = (
            started(&mut self.endpoint, &self.endpoint_config),
            bytes.to_vec(),
        );
        let mut datagrams = Received::one(&mut bytes, &meta);
        datagrams.advance();
        let index = match datagrams.route(endpoint, now, Transport::Udp, &mut self.batch) {
            Destination::Connection(handle) => self
                .connections
                .iter()
                .position(|it| it.handle == handle && !it.is_closed)
                .ok_or("a datagram was routed to a removed connection")?,
            Destination::Arrival(arrival) => {
                let config = Arc::new(self.config.clone());
                let (handle, core) =
                    datagrams.accept(endpoint, now, Transport::Udp, arrival, config);
                // A script has no application that waits to respond. Routed again, the datagram is
                // an ordinary one, whose ACK is not held.
                datagrams.route(endpoint, now, Transport::Udp, &mut self.batch);
                self.accepted += 1;
                self.add(handle, core)
            }
            Destination::Reply(transmit) => {
                self.collect(Sent::all(now, transmit.to, &self.batch));
                return Ok(());
            }
            Destination::Dropped(_) => return Ok(()),
        };
        let endpoint = started(&mut self.endpoint, &self.endpoint_config);
        datagrams.deliver(
            endpoint,
            &mut self.connections[index].core,
            now,
            Carrier::Socket,
        );
        self.flush(index)
    }

    /// Delivers an ICMP port unreachable error for the last packet sent.
    pub(super) fn unreachable(&mut self) -> Result<(), String> {
        let Some(sent) = self.last_sent.clone() else {
            return Err("nothing was sent".to_owned());
        };
        let Some(quoted) = self.endpoint().find_quoted(sent.to, &sent.bytes) else {
            return Ok(());
        };
        let now = self.now;
        let known = self
            .connections
            .iter()
            .position(|connection| connection.handle == quoted.handle);
        let index = known.ok_or("the ICMP error refers to a removed connection")?;
        self.connections[index]
            .core
            .handle_icmp(now, IcmpError::PortUnreachable, quoted.number);
        self.flush(index)
    }

    /// Returns the earliest deadline of the endpoint and its connections.
    pub(super) fn deadline(&self) -> Option<Time> {
        let connections = self
            .connections
            .iter()
            .filter(|connection| !connection.is_closed);
        let deadlines = connections
            .filter_map(|connection| connection.core.poll_timeout())
            .map(|due| due.at);
        deadlines
            .chain(self.endpoint.as_ref().and_then(Endpoint::poll_timeout))
            .min()
    }

    /// Advances the clock to the given time, and fires every timer that expires by then.
    pub(super) fn advance(&mut self, to: Time) -> Result<(), String> {
        let mut spins = 0;
        while let Some(due) = self.deadline().filter(|due| *due <= to) {
            spins = if due > self.now { 0 } else { spins + 1 };
            if spins > SPINS_MAX {
                return Err(format!(
                    "{SPINS_MAX} deadlines at {:?}",
                    Device::since_start(due)
                ));
            }
            self.now = self.now.max(due);
            self.serve()?;
        }
        self.now = self.now.max(to);
        Ok(())
    }

    fn serve(&mut self) -> Result<(), String> {
        let now = self.now;
        for index in 0..self.connections.len() {
            let connection = &mut self.connections[index];
            let due = connection
                .core
                .poll_timeout()
                .is_some_and(|due| due.at <= now);
            if due && !connection.is_closed {
                connection.core.handle_timeout(now);
                self.flush(index)?;
            }
        }
        if self.endpoint().poll_timeout().is_some_and(|at| at <= now) {
            self.endpoint().handle_timeout(now);
        }
        Ok(())
    }

    /// Flushes a connection, and collects its datagrams.
    pub(super) fn flush(&mut self, index: usize) -> Result<(), String> {
        let (now, connection) = (self.now, &mut self.connections[index]);
        let (mut sent, mut batches) = (Vec::new(), 0..SPINS_MAX);
        let mut socket = OneSocket::new(&mut self.batch, |transmit, batch| {
            sent.extend(Sent::all(now, transmit.to, batch));
            batches.next().map_or(Room::QuantumSpent, |_| Room::Free)
        });
        let flushed = flush(&mut connection.core, now, &mut socket);
        if let Some(news) = flushed.news {
            let endpoint = started(&mut self.endpoint, &self.endpoint_config);
            news.apply(
                now,
                endpoint,
                (connection.handle, &mut connection.core),
                Origin::default(),
            );
            connection.is_closed |= news.closed.is_some();
        }
        self.collect(sent);
        match flushed.has_more {
            true => Err("the connection's output does not end".to_owned()),
            false => Ok(()),
        }
    }

    fn collect(&mut self, sent: Vec<Sent>) {
        self.last_sent = sent.last().cloned().or(self.last_sent.take());
        self.sent.extend(sent);
    }
}

/// Returns the endpoint, creating it on first use.
fn started<'e>(slot: &'e mut Option<Endpoint>, config: &EndpointConfig) -> &'e mut Endpoint {
    slot.get_or_insert_with(|| Endpoint::new(Arc::new(config.clone()), [7; 32]))
}
