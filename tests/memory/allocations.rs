//! Checks that a bulk transfer in steady state allocates no memory, on either side.
//!
//! The allocator counts the allocations of all threads, so this binary has only one test.

use std::alloc::System;
use std::io::{Read, Write};
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use aqueduct::{Config, Listener, Stream};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

const MIB: usize = 1 << 20;
/// The number of bytes transferred in one measurement.
const MEASURED_BYTES: usize = 64 * MIB;
/// The maximum number of measurements. The test repeats them until one sees no allocation, because
/// windows and queues still grow during the first few.
const MEASUREMENTS_MAX: usize = 100;

/// Fills `block` with the test pattern, starting at stream offset `from`. The pattern repeats every
/// 251 bytes, which divides no buffer size used here.
fn fill(block: &mut [u8], from: usize) {
    for (at, byte) in (from..).zip(block) {
        *byte = (at % 251) as u8;
    }
}

/// Returns true if `bytes` equals the test pattern at stream offset `from`. `pattern` must be
/// longer than `bytes` by at least the pattern's period of 251 bytes.
fn is_pattern(pattern: &[u8], from: usize, bytes: &[u8]) -> bool {
    let start = from % 251;
    bytes == &pattern[start..start + bytes.len()]
}

fn send(mut writer: Stream, stop: &AtomicBool) {
    let mut pattern = vec![0; 64 * 1_024 + 251];
    fill(&mut pattern, 0);
    let mut at = 0_usize;
    while !stop.load(Ordering::Relaxed) {
        let start = at % 251;
        writer
            .write_all(&pattern[start..start + 64 * 1_024])
            .expect("open");
        at += 64 * 1_024;
    }
}

/// Reads `MEASURED_BYTES` bytes, and returns the number of allocations that all threads made
/// meanwhile.
fn allocations(reader: &mut Stream, pattern: &[u8], buffer: &mut [u8], at: &mut usize) -> usize {
    let region = Region::new(ALLOCATOR);
    let end = *at + MEASURED_BYTES;
    while *at < end {
        let len = reader.read(buffer).expect("open");
        assert!(is_pattern(pattern, *at, &buffer[..len]), "wrong bytes");
        *at += len;
    }
    let change = region.change();
    change.allocations + change.reallocations
}

#[test]
fn steady_state_transfer_does_not_allocate() {
    // Test both directions, because a server's datagrams need control messages that a client's do
    // not, such as the source address.
    let ethernet = Config::new().with_udp_payload_max(1_472);
    for (ip, config) in [
        (Ipv4Addr::LOCALHOST, Config::new()),
        (Ipv4Addr::UNSPECIFIED, Config::new()),
        (Ipv4Addr::UNSPECIFIED, ethernet),
    ] {
        let listener = Listener::bind((ip, 0)).expect("a free port");
        let port = listener.local_addr().expect("bound").port();
        let open = || {
            let client =
                Stream::connect_with((Ipv4Addr::LOCALHOST, port), &config).expect("a listener");
            (client, listener.accept().expect("a client").0)
        };
        let (client, server) = open();
        assert_reaches_steady_state(client, server);
        let (client, server) = open();
        assert_reaches_steady_state(server, client);
    }
}

fn assert_reaches_steady_state(writer: Stream, mut reader: Stream) {
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| send(writer, &stop));
        let mut pattern = vec![0; 256 * 1_024 + 251];
        fill(&mut pattern, 0);
        let (mut buffer, mut at) = (vec![0; 256 * 1_024], 0);
        let mut counts = Vec::with_capacity(MEASUREMENTS_MAX);
        let steady = (0..MEASUREMENTS_MAX).any(|_| {
            let count = allocations(&mut reader, &pattern, &mut buffer, &mut at);
            counts.push(count);
            count == 0
        });
        stop.store(true, Ordering::Relaxed);
        while reader.read(&mut buffer).expect("open") > 0 {}
        println!(
            "allocations in each {} MiB: {counts:?}",
            MEASURED_BYTES / MIB
        );
        assert!(
            steady,
            "allocations in each {} MiB: {counts:?}",
            MEASURED_BYTES / MIB
        );
    });
}
