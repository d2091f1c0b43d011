//! Measures the memory of 100,000 idle connections that share one UDP socket on each side.
//!
//! The allocator counts the memory of all threads, so this binary has only one test.

use std::alloc::System;
use std::io::{Read, Write};
use std::net::Ipv4Addr;
use std::thread;

use aqueduct::{Config, Endpoint, EndpointConfig, Stream};
use aqueduct_testkit::{tier, wait};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

use wait::eventually;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// The most bytes that one end of an idle connection may use, including its share of the endpoint's
/// tables, with the `trace` feature enabled.
const BYTES_MAX: usize = 1_600;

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

#[test]
fn idle_connections_stay_within_their_memory_limit() {
    // Without `AQUEDUCT_FULL`, use a sixteenth of the connections. That gives the hash tables the
    // same load factor as the full number does.
    let connections: usize = tier(6_250, 100_000);
    // Keep the total rate of idle probes at that of 6,250 connections. Those of 100,000 take more
    // than a core in an unoptimized build.
    let interval = Config::default().idle_probe().expect("on by default");
    let factor = u32::try_from(connections / 6_250).expect("a small number");
    let config = Config::default().with_idle_probe(Some(interval * factor));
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
    let region = Region::new(ALLOCATOR);
    let serving = thread::spawn(move || {
        let accepted = (0..connections).map(|_| listener.accept().expect("a client").0);
        accepted.inspect(echo_byte).collect::<Vec<_>>()
    });
    let mut clients = Vec::with_capacity(connections);
    for number in 0..connections {
        clients.push(client.connect(address).expect("a listener"));
        send_and_check_echo(&clients[number], number);
    }
    let servers = serving.join().expect("no panic");
    let busy = live_bytes(&region) / (2 * connections);
    eventually("idle connections release their buffers", || {
        live_bytes(&region) / (2 * connections) <= BYTES_MAX
    });
    println!(
        "{busy} bytes a side after the last byte, {} at rest",
        live_bytes(&region) / (2 * connections)
    );
    // A list leaves them packed. Unpacked, each would take more than twice as much.
    assert_eq!(server.monitor().connections().len(), connections);
    assert_eq!(client.monitor().totals().open(), connections);
    assert!(live_bytes(&region) / (2 * connections) < BYTES_MAX * 5 / 4);
    // Check that a sample of the idle connections still works.
    let sample = || (0..connections).step_by(997);
    thread::scope(|scope| {
        scope.spawn(|| sample().for_each(|number| echo_byte(&servers[number])));
        sample().for_each(|number| send_and_check_echo(&clients[number], number));
    });
}
