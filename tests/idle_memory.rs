//! What a hundred thousand connections cost that have nothing to say, all on one socket of each side.
//!
//! All memory of the process is counted, whichever thread holds it; so this file has one test.

use std::alloc::System;
use std::io::{Read, Write};
use std::net::Ipv4Addr;
use std::thread;

use aqueduct::{Endpoint, EndpointConfig, Stream};
use aqueduct_testkit::{tier, wait};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

use wait::eventually;

#[global_allocator]
static COUNTED: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// Bytes of one side of an idle connection, with its share of all tables, traces compiled in.
const BYTES_MAX: usize = 1_536;

/// Bytes that are allocated now, beyond those when the region began.
fn live(region: &Region<'_, System>) -> usize {
    let change = region.change();
    change
        .bytes_allocated
        .saturating_sub(change.bytes_deallocated)
}

/// Sends a byte, and waits until it is back.
fn ask(mut client: &Stream, number: usize) {
    let (byte, mut got) = ([(number % 251) as u8], [0]);
    client.write_all(&byte).expect("open");
    client.read_exact(&mut got).expect("open");
    assert_eq!(got, byte);
}

fn answer(mut server: &Stream) {
    let mut got = [0];
    server.read_exact(&mut got).expect("open");
    server.write_all(&got).expect("open");
}

#[test]
fn a_hundred_thousand_idle_connections_cost_little() {
    // A sixteenth fills the hash tables to the same degree.
    let connections: usize = tier(6_250, 100_000);
    let server = Endpoint::builder()
        .endpoint_config(EndpointConfig::default())
        .bind((Ipv4Addr::LOCALHOST, 0))
        .expect("a free port");
    let address = server.local_addr().expect("bound");
    let listener = server.listen().expect("one listener");
    let client = Endpoint::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
    let region = Region::new(COUNTED);
    let serving = thread::spawn(move || {
        let accepted = (0..connections).map(|_| listener.accept().expect("a client").0);
        accepted.inspect(answer).collect::<Vec<_>>()
    });
    let mut clients = Vec::with_capacity(connections);
    for number in 0..connections {
        clients.push(client.connect(address).expect("a listener"));
        ask(&clients[number], number);
    }
    let servers = serving.join().expect("no panic");
    let busy = live(&region) / (2 * connections);
    eventually("they give back what they do not need", || {
        live(&region) / (2 * connections) <= BYTES_MAX
    });
    println!(
        "{busy} bytes a side after the last byte, {} at rest",
        live(&region) / (2 * connections)
    );
    // They are as good as new.
    let some = || (0..connections).step_by(997);
    thread::scope(|scope| {
        scope.spawn(|| some().for_each(|number| answer(&servers[number])));
        some().for_each(|number| ask(&clients[number], number));
    });
}
