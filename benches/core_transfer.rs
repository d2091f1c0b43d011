//! Measures the cost per 1,472-byte packet of a bulk transfer between two protocol state machines,
//! without sockets and in virtual time.
//!
//! Run `cargo bench --bench core_transfer`, and add `-- --mib 64` to set the transfer size. On a
//! busy machine, instruction counts are more reliable than times. To obtain them, build with
//! `--no-run` and run the resulting binary under `valgrind --tool=callgrind`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use aqueduct::config::{Config, EndpointConfig};
use aqueduct::connection::{Connection, Event};
use aqueduct::endpoint::{Endpoint, Handle, Listening, Route};
use aqueduct::time::Time;
use aqueduct::wire::{Batch, Meta, Slab, Succession};

/// The largest UDP payload over IPv4 on Ethernet.
const DATAGRAM: u16 = 1_472;
/// The bytes transferred before the measurement starts, so that the windows have grown.
const WARM_UP: u64 = 8 << 20;
/// The virtual time between batches. It keeps the RTT below 250 µs, where pacing is off.
const STEP: Duration = Duration::from_micros(30);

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

    /// Receives a batch as the runtime does. A stateless reply, such as a SYNACK, goes to `reply`.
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
        slab.space()[..len].copy_from_slice(batch.bytes());
        let slab = self.slab.clone();
        let meta = Meta {
            from,
            to_ip: None,
            ecn: None,
        };
        let mut rest = &(*slab).as_ref()[..len];
        while !rest.is_empty() {
            let (datagram, behind) = rest.split_at(batch.segment_size().min(rest.len()));
            rest = behind;
            reply.clear();
            let route = self.endpoint.handle_datagram(now, &meta, datagram, reply);
            let packet = match route {
                Route::Connection(_, packet) => packet,
                Route::Arrival(arrival, packet) => {
                    let config = self.config.clone();
                    self.connection = Some(self.endpoint.accept(now, arrival, config));
                    packet
                }
                Route::Reply(_) => return,
                Route::Drop(reason) => panic!("dropped: {reason:?}"),
            };
            let (_, connection) = self.connection.as_mut().expect("it was made");
            connection.begin_train(&slab, len);
            connection.handle_packet(now, &meta, &packet, datagram.len());
            if let Some(packets) = Succession::after(datagram, rest) {
                rest = &rest[packets.bytes().len()..];
                connection.handle_succession(now, &meta, &packets);
            }
        }
        if let Some((_, connection)) = &mut self.connection {
            connection.end_train();
        }
    }

    /// Handles timeouts and events, fills `batch`, and returns the number of datagrams in it.
    fn transmit(&mut self, now: Time, batch: &mut Batch) -> usize {
        batch.clear();
        let Some((handle, connection)) = &mut self.connection else {
            return 0;
        };
        let due = connection.poll_timeout();
        if due.is_some_and(|due| due.at <= now) {
            connection.handle_timeout(now);
        }
        while let Some(event) = connection.poll_event() {
            if let Event::Opened { peer_cid } = event {
                self.endpoint.on_opened(*handle, peer_cid);
            }
        }
        connection
            .poll_transmit(now, batch)
            .map_or(0, |_| batch.len())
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
}

fn main() {
    let mut arguments = std::env::args().skip_while(|argument| argument != "--mib");
    let mib = arguments.nth(1).map_or(2_048, |n| n.parse().expect("MiB"));
    let total = (mib << 20) + WARM_UP;
    let config = Arc::new(Config::new().with_udp_payload_max(DATAGRAM));
    let mut client = Host::new(1, "10.0.0.1:5000", &config);
    let mut server = Host::new(2, "10.0.0.2:4000", &config);
    server.endpoint.set_listening(Listening::Yes, &config);
    let mut now = Time::ZERO;
    let connection = client.endpoint.connect(now, server.address, config);
    client.connection = Some(connection.expect("an address to connect to"));

    let (data, mut buf) = (vec![7; 256 << 10], vec![0; 64 << 10]);
    let (mut batch, mut reply) = (Batch::new(), Batch::new());
    let (mut arrived, mut packets) = (0, 0);
    let mut began = None;
    while arrived < total {
        if arrived >= WARM_UP && began.is_none() {
            #[expect(clippy::disallowed_methods, reason = "a benchmark measures time")]
            let start = Instant::now();
            (began, packets) = (Some(start), 0);
        }
        now += STEP;
        if let Some((_, connection)) = &mut client.connection {
            // The write fails if the send buffer is full or the connection is not open yet.
            _ = connection.write(&data);
        }
        packets += client.transmit(now, &mut batch);
        reply.clear();
        server.receive(now, client.address, &batch, &mut reply);
        if !reply.is_empty() {
            client.receive(now, server.address, &reply, &mut Batch::new());
        }
        arrived += server.read(&mut buf);
        server.transmit(now, &mut batch);
        client.receive(now, server.address, &batch, &mut reply);
    }
    let took = began.expect("more than the warm-up was moved").elapsed();
    let each = took.as_secs_f64() * 1e9 / packets as f64;
    println!("{packets} packets of {DATAGRAM} bytes, {each:.0} ns each, both ends together");
}
