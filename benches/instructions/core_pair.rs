//! Two protocol state machines that exchange batches without sockets, in virtual time.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use aqueduct::config::{Config, EndpointConfig};
use aqueduct::protocol::connection::{Carrier, Connection};
use aqueduct::protocol::drive::{
    Buffer, Destination, Handshakes, OneSocket, Origin, Received, Room, flush,
};
use aqueduct::protocol::endpoint::{Endpoint, Handle, Listening};
use aqueduct::protocol::time::Time;
use aqueduct::protocol::wire::{Batch, Meta, Slab, Transport};

/// The largest UDP payload over IPv4 on Ethernet.
const DATAGRAM: u16 = 1_472;
/// The virtual time between batches. It keeps the RTT below 250 µs, where pacing is off.
const STEP: Duration = Duration::from_micros(30);

/// A client and a server with one connection between them.
pub(crate) struct CorePair {
    client: Host,
    server: Host,
    now: Time,
    batch: Batch,
    reply: Batch,
    data: Vec<u8>,
    buffer: Vec<u8>,
}

impl CorePair {
    /// Starts the handshake.
    ///
    /// # Panics
    /// If the configuration allows no connection.
    pub(crate) fn new(config: Config) -> Self {
        let config = Arc::new(config.with_udp_payload_max(DATAGRAM));
        let mut client = Host::new(1, "10.0.0.1:5000", &config);
        let mut server = Host::new(2, "10.0.0.2:4000", &config);
        server.endpoint.set_listening(Listening::Yes, &config);
        let connection = client.endpoint.connect(Time::ZERO, server.address, config);
        client.connection = Some(connection.expect("an address to connect to"));
        CorePair {
            client,
            server,
            now: Time::ZERO,
            batch: Batch::new(),
            reply: Batch::new(),
            data: vec![7; 256 << 10],
            buffer: vec![0; 64 << 10],
        }
    }

    /// Uploads at least `bytes`, and returns the number of packets that the client sent.
    pub(crate) fn upload(&mut self, bytes: u64) -> usize {
        let (mut arrived, mut packets) = (0, 0);
        while arrived < bytes {
            self.client.write(&self.data);
            packets += self.send_to_server();
            arrived += self.server.read(&mut self.buffer);
            self.send_to_client();
        }
        packets
    }

    /// Sends a request of `len` bytes, and waits for a response of the same size.
    pub(crate) fn echo(&mut self, len: usize) {
        let (mut written, mut answered) = (0, 0);
        while answered < len as u64 {
            written += self.client.write(&self.data[written..len]);
            self.send_to_server();
            let arrived = self.server.read(&mut self.buffer);
            self.server.write(&self.buffer[..arrived as usize]);
            self.send_to_client();
            answered += self.client.read(&mut self.buffer);
        }
    }

    fn send_to_server(&mut self) -> usize {
        self.now += STEP;
        let (now, client, server) = (self.now, &mut self.client, &mut self.server);
        let packets = client.transmit(now, &mut self.batch);
        self.reply.clear();
        server.receive(now, client.address, &self.batch, &mut self.reply);
        if !self.reply.is_empty() {
            client.receive(now, server.address, &self.reply, &mut self.batch);
        }
        packets
    }

    fn send_to_client(&mut self) {
        let (now, client, server) = (self.now, &mut self.client, &mut self.server);
        server.transmit(now, &mut self.batch);
        client.receive(now, server.address, &self.batch, &mut self.reply);
    }
}

struct Host {
    endpoint: Endpoint,
    connection: Option<(Handle, Connection)>,
    address: SocketAddr,
    slab: Arc<Slab>,
    config: Arc<Config>,
}

impl Host {
    fn new(seed: u8, address: &str, config: &Arc<Config>) -> Host {
        Host {
            endpoint: Endpoint::new(Arc::new(EndpointConfig::new()), [seed; 32]),
            connection: None,
            address: address.parse().expect("an address"),
            slab: Arc::new(Slab::new()),
            config: config.clone(),
        }
    }

    /// Receives a batch. A stateless reply, such as a SYNACK, goes to `reply`.
    fn receive(&mut self, now: Time, from: SocketAddr, batch: &Batch, reply: &mut Batch) {
        let slab = match Arc::get_mut(&mut self.slab) {
            Some(slab) => slab,
            None => {
                // The stream still references the previous receive buffer, so allocate a new one.
                self.slab = Arc::new(Slab::new());
                Arc::get_mut(&mut self.slab).expect("it is new")
            }
        };
        let len = batch.bytes().len();
        let bytes = &mut slab.space()[..len];
        bytes.copy_from_slice(batch.bytes());
        let meta = Meta {
            from,
            to_ip: None,
            ecn: None,
        };
        let mut datagrams = Received::new(
            Buffer::Slab(&mut self.slab, len),
            batch.segment_size(),
            &meta,
        );
        let endpoint = &mut self.endpoint;
        while datagrams.advance().is_some() {
            match datagrams.route(endpoint, now, Transport::Udp, reply) {
                Destination::Connection(_) => {}
                Destination::Arrival(arrival) => {
                    self.connection = Some(datagrams.accept(
                        endpoint,
                        now,
                        Transport::Udp,
                        arrival,
                        self.config.clone(),
                    ))
                }
                Destination::Reply(_) => return,
                Destination::Dropped(reason) => panic!("dropped: {reason:?}"),
            }
            let (_, connection) = self.connection.as_mut().expect("it was made");
            datagrams.deliver(endpoint, connection, now, Carrier::Socket);
            if Handshakes::has_deferred(endpoint) {
                start_handshake(Handshakes::of(endpoint), connection, now);
            }
        }
    }

    /// Flushes the connection until it has filled `batch`, and returns the number of datagrams in it.
    fn transmit(&mut self, now: Time, batch: &mut Batch) -> usize {
        batch.clear();
        let Some((handle, connection)) = &mut self.connection else {
            return 0;
        };
        let flushed = flush(
            connection,
            now,
            &mut OneSocket::new(batch, |_, _| Room::Full),
        );
        if let Some(news) = flushed.news {
            news.apply(
                now,
                &mut self.endpoint,
                (*handle, connection),
                Origin::default(),
            );
        }
        if flushed.deadline.is_some_and(|it| it.at <= now) {
            connection.handle_timeout(now);
        }
        batch.len()
    }

    /// Reads all available data, and returns the number of bytes read.
    fn read(&mut self, buf: &mut [u8]) -> u64 {
        let Some((_, connection)) = &mut self.connection else {
            return 0;
        };
        let mut read = 0;
        while let Ok(len @ 1..) = connection.read(buf) {
            read += len as u64;
        }
        read
    }

    /// Writes as much as the connection accepts, which is nothing until it is open.
    fn write(&mut self, data: &[u8]) -> usize {
        let connection = self.connection.as_mut();
        connection.map_or(0, |(_, it)| it.write(data).unwrap_or(0))
    }
}

#[cold]
fn start_handshake(table: &mut Handshakes, connection: &mut Connection, now: Time) {
    while let Some(handle) = table.poll_start(now, false) {
        if let Some(flight) = Handshakes::start(now, connection) {
            table.on_signed(now, handle, flight);
        }
    }
}
