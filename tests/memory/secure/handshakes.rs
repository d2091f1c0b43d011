//! The memory of handshakes that their clients leave unfinished.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use aqueduct::Config;
use aqueduct::protocol::connection::{Carrier, Connection};
use aqueduct::protocol::drive::{Destination, Handshakes, OneSocket, Received, Room, flush};
use aqueduct::protocol::endpoint::{Endpoint, Handle, Listening};
use aqueduct::protocol::limits::TLS_HANDSHAKES_MEMORY;
use aqueduct::protocol::time::Time;
use aqueduct::protocol::wire::{Batch, Meta, Transport};
use stats_alloc::Region;

use crate::identities::Identities;
use crate::{COUNTED, exclusive, growth};

/// What the runtime keeps for a connection beside the core's state.
const RUNTIME_BYTES: usize = 700;
const NOW: Time = Time::ZERO;

type Flight = Vec<Vec<u8>>;

/// A driver without buffers or records of its own, which would count as memory.
struct Host {
    endpoint: Endpoint,
    config: Arc<Config>,
    connections: BTreeMap<Handle, Box<Connection>>,
}

impl Host {
    fn new(config: &Config) -> Self {
        let config = Arc::new(config.clone().with_fast_handshake(false));
        let mut endpoint = Endpoint::new(Arc::default(), [1; 32]);
        endpoint.set_listening(Listening::Yes, &config);
        Host {
            endpoint,
            config,
            connections: BTreeMap::new(),
        }
    }

    fn respond(&mut self, meta: &Meta, flight: Flight, batch: &mut Batch) -> Flight {
        let (endpoint, mut touched) = (&mut self.endpoint, BTreeSet::new());
        for mut bytes in flight {
            let mut datagrams = Received::one(&mut bytes, meta);
            datagrams.advance();
            let handle = match datagrams.route(endpoint, NOW, Transport::Udp, batch) {
                Destination::Connection(handle) => handle,
                Destination::Arrival(arrival) => {
                    let config = self.config.clone();
                    let new = datagrams.accept(endpoint, NOW, Transport::Udp, arrival, config);
                    self.connections.insert(new.0, new.1.into());
                    new.0
                }
                Destination::Reply(_) => return vec![batch.bytes().into()],
                Destination::Dropped(_) => continue,
            };
            let connection = self.connections.get_mut(&handle).unwrap();
            datagrams.deliver(endpoint, connection, NOW, Carrier::Socket);
            touched.insert(handle);
        }
        while let Some(handle) = Handshakes::of(endpoint).poll_start(NOW, false) {
            let connection = self.connections.get_mut(&handle).unwrap();
            if let Some(flight) = Handshakes::start(NOW, connection) {
                Handshakes::of(endpoint).on_signed(NOW, handle, flight);
            }
        }
        while let Some((handle, eviction)) = endpoint.poll_eviction(NOW) {
            assert!(self.connections.get_mut(&handle).unwrap().evict(eviction));
            touched.insert(handle);
        }
        Vec::from_iter(touched.into_iter().flat_map(|it| self.flush(it, batch)))
    }

    fn flush(&mut self, handle: Handle, batch: &mut Batch) -> Flight {
        let (connection, mut sent) = (self.connections.get_mut(&handle).unwrap(), Vec::new());
        let mut socket = OneSocket::new(batch, |_, batch| {
            sent.extend(batch.datagrams().map(Vec::from));
            Room::Free
        });
        if let Some(news) = flush(connection, NOW, &mut socket).news {
            news.apply(
                NOW,
                &mut self.endpoint,
                (handle, connection),
                Default::default(),
            );
            if news.closed.is_some() {
                self.connections.remove(&handle);
            }
        }
        sent
    }
}

/// The packet that a client withholds.
#[derive(Clone, Copy, Debug)]
enum Gap {
    StartOfHello,
    EndOfHello,
    StartOfLastFlight,
    EndOfLastFlight,
    Nothing,
}

impl Gap {
    /// Removes the packet from flight `number`. The SYN is flight 0.
    fn apply(self, number: usize, flight: &mut Flight) {
        // A flight of over three fragments ends with a status.
        let status = usize::from(flight.len() > 3);
        match (self, number) {
            (Gap::StartOfHello, 1) | (Gap::StartOfLastFlight, 2) => drop(flight.remove(0)),
            (Gap::EndOfHello, 1) => flight.truncate(flight.len() - 1 - status),
            (Gap::EndOfLastFlight, 2) => flight.truncate(flight.len() - 1 - status),
            (Gap::StartOfHello | Gap::EndOfHello, 2) => flight.clear(),
            _ => {}
        }
    }
}

/// Begins handshakes from `count` networks. Returns the bytes that the server then holds, and the
/// bytes that it has charged.
fn measure([client, server]: [&Config; 2], gap: Gap, count: u16) -> (usize, usize) {
    let (mut server, batch) = (Host::new(server), &mut Batch::new());
    let region = Region::new(COUNTED);
    for [high, low] in (0..count).map(u16::to_be_bytes) {
        let (from, to_ip, ecn) = (([10, high, low, 1], 4_000).into(), None, None);
        let (mut client, meta) = (Host::new(client), &Meta { from, to_ip, ecn });
        let config = client.config.clone();
        let (handle, connection) = client.endpoint.connect(NOW, from, config).unwrap();
        client.connections.insert(handle, connection.into());
        let mut flight = client.flush(handle, batch);
        for number in 0..3 {
            flight.retain(|it| !aqueduct::protocol::wire::is_sealed(it));
            gap.apply(number, &mut flight);
            let response = server.respond(meta, flight, batch);
            flight = client.respond(meta, response, batch);
        }
    }
    let held = growth(&region) + server.connections.len() * RUNTIME_BYTES;
    let table = Handshakes::of(&mut server.endpoint);
    assert_eq!(table.all().len(), server.connections.len());
    (held, table.bytes())
}

fn long_hello(padding: usize) -> [Config; 2] {
    let identities = Identities::with_long_hello(padding);
    [identities.client, identities.server]
}

#[test]
fn handshakes_hold_no_more_than_they_are_charged() {
    let (_alone, mut cases) = (exclusive(), Vec::new());
    // A buffer that doubles has the most spare capacity just above 12,800 or 16,384 bytes.
    for bytes in [600, 13_300, 17_000] {
        let gaps = [Gap::StartOfHello, Gap::EndOfHello, Gap::EndOfLastFlight];
        cases.extend(gaps.map(|gap| (format!("hello of {bytes}"), long_hello(bytes), gap)));
    }
    let certificates = [(0, 0), (5_000, 0), (17_000, 0), (0, 13_300), (0, 17_000)].map(|it| {
        (
            format!("certificates of {it:?}"),
            Identities::certificates(it.0, it.1),
        )
    });
    for (name, it) in certificates
        .into_iter()
        .chain([("keys".into(), Identities::keys())])
    {
        for gap in [Gap::StartOfLastFlight, Gap::EndOfLastFlight] {
            cases.push((name.clone(), [it.client.clone(), it.server.clone()], gap));
        }
        cases.push((name, [it.refused, it.server], Gap::Nothing));
    }
    cases.retain(|(name, configs, gap)| {
        let (held, charged) = measure(configs.each_ref(), *gap, 20);
        println!(
            "{name}, without {gap:?}: {} of {} bytes",
            held / 20,
            charged / 20
        );
        held > charged
    });
    assert_eq!(cases.len(), 0, "these many cases exceed their charge");
}

#[test]
fn flood_of_long_hellos_stays_within_the_bound() {
    let _alone = exclusive();
    let (held, _) = measure(long_hello(24_000).each_ref(), Gap::StartOfHello, 2_000);
    assert!(held < TLS_HANDSHAKES_MEMORY, "{held} bytes");
}
