//! What a quiet feed costs on a metered link, and the counters that show it.

use std::time::Duration;

use aqueduct::sim::apps::{Ending, Transfer};
use aqueduct::sim::{ConnectionKey, Io, Link, Loss, seeds};

use crate::sim::{Pair, ms, secs};

/// The IPv4 and UDP headers of a datagram.
const HEADER_BYTES: u64 = 28;
const READING: [u8; 100] = [7; 100];

/// Connects two applications that read everything, and write only when a test tells them to.
fn quiet_pair(seed: u64) -> (Pair, ConnectionKey) {
    let mut pair = Pair::new(seed, Link::new().delay(ms(40)).rate_bits(1_000_000));
    let reader = || |io: &mut Io<'_>| while let Ok(1..) = io.read(&mut [0; 1_000]) {};
    pair.listen(reader);
    let key = pair.connect(reader());
    pair.sim.run_for(secs(1));
    (pair, key)
}

fn write(pair: &mut Pair, key: ConnectionKey, pause: Duration) {
    let written = pair.sim.with(key, |io| io.write(&READING));
    assert_eq!(written, Some(Ok(READING.len())));
    pair.sim.run_for(pause);
}

/// Returns the packets and the IP bytes of both directions.
fn billed(pair: &Pair) -> [u64; 2] {
    let links = [(pair.client, pair.server), (pair.server, pair.client)];
    let links = links.map(|(from, to)| pair.sim.link_stats(from, to));
    let packets = links.iter().map(|it| it.entered).sum();
    let bytes: u64 = links.iter().map(|it| it.entered_bytes).sum();
    [packets, bytes + packets * HEADER_BYTES]
}

/// Over TCP, a reading of 100 bytes and its ACK take 204 bytes.
#[test]
fn reading_without_a_response_costs_two_packets() {
    for (seed, period) in seeds(1, 6).zip([2, 10, 14].into_iter().cycle()) {
        let (mut pair, client) = quiet_pair(seed);
        let key = [client, pair.peer(client)][seed as usize % 2];
        (0..2).for_each(|_| write(&mut pair, key, secs(period)));
        let before = billed(&pair);
        (0..50).for_each(|_| write(&mut pair, key, secs(period)));
        let [packets, bytes] = [0, 1].map(|at| billed(&pair)[at] - before[at]);
        assert_eq!(packets, 2 * 50, "every {period} s");
        assert!(bytes <= 50 * 204 * 3 / 2, "{bytes} bytes");
        assert_eq!(pair.sim.report(pair.peer(key)).read, 52 * 100);
    }
}

/// The port changes after the request was acknowledged, so only a probe lets the response arrive.
#[test]
fn waiting_client_reveals_its_new_port_within_two_seconds() {
    type Request = fn(&mut Pair, ConnectionKey);
    fn feed(pair: &mut Pair, key: ConnectionKey, readings: usize) {
        (0..readings).for_each(|_| write(pair, key, secs(10)));
    }
    fn exchange(pair: &mut Pair, key: ConnectionKey) {
        write(pair, key, ms(200));
        write(pair, pair.peer(key), ms(200));
    }
    let cases: [(&str, Request); 5] = [
        ("the first request", |pair, key| write(pair, key, ms(200))),
        ("a request of many writes", |pair, key| {
            (0..50).for_each(|_| write(pair, key, ms(500)));
        }),
        ("slow requests to a peer that responds", |pair, key| {
            (0..6).for_each(|_| exchange(pair, key));
            feed(pair, key, 7);
            write(pair, key, ms(200));
        }),
        ("a feed that has got a response", |pair, key| {
            feed(pair, key, 20);
            exchange(pair, key);
            write(pair, key, ms(200));
        }),
        ("the end of a feed", |pair, key| {
            feed(pair, key, 20);
            pair.sim.with(key, |io| io.shutdown_write());
            pair.sim.run_for(ms(200));
        }),
    ];
    for (name, request) in cases {
        let (mut pair, key) = quiet_pair(1);
        request(&mut pair, key);
        pair.sim.rebind(pair.client);
        let (read, server) = (pair.sim.report(key).read, pair.peer(key));
        write(&mut pair, server, secs(2));
        assert_eq!(pair.sim.report(key).read, read + 100, "{name}");
    }
}

/// The device reads only when it expects a response.
#[test]
fn request_after_readings_is_probed_once_the_device_waits_for_its_response() {
    let mut pair = Pair::new(1, Link::new().delay(ms(40)));
    pair.listen(|| |io: &mut Io<'_>| while let Ok(1..) = io.read(&mut [0; 1_000]) {});
    let key = pair.connect(|_: &mut Io<'_>| ());
    let read = |pair: &mut Pair| pair.sim.with(key, |io| io.read(&mut [0; 100]).ok());
    pair.sim.run_for(secs(1));
    for _ in 0..3 {
        (0..4).for_each(|_| write(&mut pair, key, secs(10)));
        let before = billed(&pair)[0];
        (0..4).for_each(|_| write(&mut pair, key, secs(10)));
        assert_eq!(billed(&pair)[0] - before, 2 * 4);

        write(&mut pair, key, Duration::ZERO);
        assert_eq!(read(&mut pair), Some(None));
        pair.sim.run_for(ms(200));
        pair.sim.rebind(pair.client);
        let server = pair.peer(key);
        write(&mut pair, server, secs(2));
        assert_eq!(read(&mut pair), Some(Some(READING.len())));
    }
}

#[test]
fn udp_counters_equal_those_of_the_link() {
    for seed in seeds(1, 10) {
        let link = Link::new().delay(ms(40)).rate_bits(1_000_000);
        let faults = link.loss(Loss::random(0.05)).duplicate(0.02, 1);
        let mut pair = Pair::new(seed, faults);
        let app = |own, peer| {
            Transfer::send(100_000)
                .label(own)
                .expecting(peer)
                .ending(Ending::Stay)
        };
        pair.listen(move || app(2, 1));
        let key = pair.connect(app(1, 2));
        pair.sim.run_for(secs(60));
        assert_eq!(pair.sim.report(key).read, 100_000);
        let udp = pair.sim.info(key).expect("it is open").udp;
        let up = pair.sim.link_stats(pair.client, pair.server);
        let down = pair.sim.link_stats(pair.server, pair.client);
        assert_eq!(
            (udp.packets_sent, udp.bytes_sent),
            (up.entered, up.entered_bytes)
        );
        assert_eq!(
            (udp.packets_received, udp.bytes_received),
            (down.delivered, down.delivered_bytes)
        );
    }
}
