//! Measures the memory of 100,000 idle connections that share one UDP socket on each side.
//!
//! The allocator counts the memory of all threads, so this binary has only one test.

use std::alloc::System;
use std::io::{Read, Write};
use std::net::Ipv4Addr;
use std::thread;

use aqueduct::protocol::congestion::Congestion;
use aqueduct::{Config, Endpoint, EndpointConfig, Stream};
use aqueduct_testkit::{tier, wait};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

use wait::eventually;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// The most bytes that one end of an idle connection may use with CUBIC, including its share of the
/// endpoint's tables, with the `trace` feature enabled.
const CUBIC_BYTES_MAX: usize = 1_550;
/// The same for BBR, which has more state.
const BBR_BYTES_MAX: usize = 2_100;
/// The first connections make the process allocate the buffers that all connections share, so the
/// count begins after them.
const UNCOUNTED: usize = 250;

/// Returns the net number of bytes allocated since `region` began.
fn live_bytes(region: &Region<'_, System>) -> usize {
    let change = region.change();
    change
        .bytes_allocated
        .saturating_sub(change.bytes_deallocated)
}

/// Sends one byte, and checks its echo.
fn send_and_check_echo(mut client: &Stream, number: usize) {
    let (byte, mut got) = ([(number % 251) as u8], [0]);
    client.write_all(&byte).expect("open");
    client.read_exact(&mut got).expect("open");
    assert_eq!(got, byte);
}

fn echo_byte(mut server: &Stream) {
    let mut got = [0];
    server.read_exact(&mut got).expect("open");
    server.write_all(&got).expect("open");
}

/// Each controller is named, because the default depends on the first RTT sample. On a busy host, that
/// selects BBR for some connections.
#[test]
fn idle_connections_stay_within_their_memory_limit() {
    // Without `AQUEDUCT_FULL`, use a sixteenth of the connections. That gives the hash tables the
    // same load factor as the full number does.
    // They stay open, because the memory that they free would be subtracted from the next count.
    let _open = open_idle(tier(6_250, 100_000), Congestion::Cubic, CUBIC_BYTES_MAX);
    if tier(false, true) {
        open_idle(6_250, Congestion::Bbr, BBR_BYTES_MAX);
    }
}

/// Opens connections, checks the memory of each end once they are idle, and returns both ends.
fn open_idle(connections: usize, congestion: Congestion, bytes_max: usize) -> [Vec<Stream>; 2] {
    // The idle probes of 100,000 connections would take more than a core in an unoptimized build.
    // With fewer, their number during the test would depend on the host's speed.
    let interval = Config::default().idle_probe().expect("on by default");
    let config = Config::default()
        .with_congestion(congestion)
        .with_idle_probe(Some(interval * 16));
    let server = Endpoint::builder()
        .config(config.clone())
        .endpoint_config(EndpointConfig::default())
        .bind((Ipv4Addr::LOCALHOST, 0))
        .expect("a free port");
    let address = server.local_addr().expect("bound");
    let listener = server.listen().expect("one listener");
    let client = Endpoint::builder()
        .config(config)
        .bind((Ipv4Addr::LOCALHOST, 0))
        .expect("a free port");
    let serving = thread::spawn(move || {
        let accepted = (0..connections).map(|_| listener.accept().expect("a client").0);
        // `collect` would allocate the whole list before the count begins.
        let mut servers = Vec::new();
        for stream in accepted {
            echo_byte(&stream);
            servers.push(stream);
        }
        servers.shrink_to_fit();
        servers
    });
    let open = |number| {
        let stream = client.connect(address).expect("a listener");
        send_and_check_echo(&stream, number);
        stream
    };
    let mut clients = Vec::from_iter((0..UNCOUNTED).map(open));
    let region = Region::new(ALLOCATOR);
    clients.extend((UNCOUNTED..connections).map(open));
    let servers = serving.join().expect("no panic");
    let bytes_per_end = || live_bytes(&region) / (2 * (connections - UNCOUNTED));
    let busy = bytes_per_end();
    eventually("idle connections release their buffers", || {
        bytes_per_end() <= bytes_max
    });
    println!(
        "{busy} bytes a side after the last byte, {} at rest",
        bytes_per_end()
    );
    // A list leaves them packed. Unpacked, each would take more than twice as much.
    assert_eq!(server.monitor().connections().len(), connections);
    assert_eq!(client.monitor().totals().open(), connections);
    assert!(bytes_per_end() < bytes_max * 5 / 4);
    // Check that a sample of the idle connections still works.
    let sample = || (0..connections).step_by(997);
    thread::scope(|scope| {
        scope.spawn(|| sample().for_each(|number| echo_byte(&servers[number])));
        sample().for_each(|number| send_and_check_echo(&clients[number], number));
    });
    [clients, servers]
}
