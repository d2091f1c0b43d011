//! Checks that many cycles of connect, transfer and close leak no memory or file descriptors.

use std::env;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::thread;

use aqueduct::config::EndpointConfig;
use aqueduct::{Endpoint, Listener, Stream};
use aqueduct_testkit::memory::{growth_kib, resource_usage};
use aqueduct_testkit::tier;

use crate::isolated;

/// A generous bound on the bytes that one closed connection leaves behind: a TIME_WAIT record and a
/// record of its former connection ID, including map overhead.
const BYTES_PER_CYCLE: u64 = 300;
/// Additional growth allowed for the allocator, stacks and buffers, in KiB.
const SLACK_KIB: u64 = 16 << 10;

/// Echoes one byte on each incoming connection. Returns after a client has sent the byte 255.
fn serve(listener: &Listener) {
    for stream in listener.incoming() {
        let mut stream = stream.expect("a connection");
        let mut byte = [0; 1];
        stream.read_exact(&mut byte).expect("its byte");
        stream.write_all(&byte).expect("open");
        // Wait for the client to close first, so that the client's end enters TIME_WAIT.
        assert_eq!(stream.read(&mut byte).expect("a clean EOF"), 0);
        if byte == [255] {
            return;
        }
    }
}

fn cycle(connect: impl Fn() -> Stream, byte: u8) {
    let mut stream = connect();
    stream.write_all(&[byte]).expect("open");
    let mut got = [0; 1];
    stream.read_exact(&mut got).expect("the response");
    assert_eq!(got, [byte]);
}

#[test]
fn connection_churn_leaks_no_memory_or_descriptors() {
    match env::var("AQUEDUCT_CYCLES") {
        // A long run exceeds the time limit of a child process, and must be the only test.
        Ok(count) => churn(count.parse().expect("a number of cycles")),
        Err(_) => isolated(|| churn(tier(3_000, 100_000))),
    }
}

fn churn(total: usize) {
    let here = Endpoint::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
    let listener = Listener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
    let to = listener.local_addr().expect("bound");
    let server = thread::spawn(move || serve(&listener));
    let connect = || {
        here.connect(to)
            .expect("no port and no table ever runs out")
    };
    // Warm up the buffer pools and tables before measuring.
    for _ in 0..500 {
        cycle(connect, 1);
    }
    let before = resource_usage();
    for _ in 0..total {
        cycle(connect, 1);
    }
    let grown = growth_kib(before);
    println!("{total} cycles; {before:?} became {:?}", resource_usage());
    // TIME_WAIT lasts 60 s, so every cycle may still have its TIME_WAIT record. No other memory may
    // remain allocated.
    let entries = u64::try_from(total).expect("a count") * BYTES_PER_CYCLE / 1_024;
    assert!(
        grown < SLACK_KIB + entries,
        "{grown} KiB more after {total} cycles"
    );
    let same = |now: aqueduct_testkit::memory::ResourceUsage| {
        before.is_none_or(|before| now.descriptors <= before.descriptors)
    };
    assert!(
        resource_usage().is_none_or(same),
        "descriptors: {before:?}, then {:?}",
        resource_usage()
    );
    cycle(connect, 255);
    server.join().expect("every connection was served");
}

#[test]
fn closed_streams_release_their_sockets() {
    isolated(|| {
        let listener = Listener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
        let to: SocketAddr = listener.local_addr().expect("bound");
        let server = thread::spawn(move || serve(&listener));
        let connect = || Stream::connect(to).expect("a listener");
        let before = resource_usage();
        for _ in 0..1_000 {
            cycle(connect, 1);
        }
        let few = || {
            let now = resource_usage();
            now.zip(before)
                .is_none_or(|(now, before)| now.descriptors < before.descriptors + 100)
        };
        aqueduct_testkit::wait::eventually("the sockets are closed", few);
        cycle(connect, 255);
        server.join().expect("every connection was served");
    });
}

#[test]
fn endpoints_hold_no_connections_after_time_wait_expires() {
    isolated(|| {
        let config = EndpointConfig::default().with_time_wait(std::time::Duration::from_millis(20));
        let bind = || {
            Endpoint::builder()
                .endpoint_config(config.clone())
                .bind((Ipv4Addr::LOCALHOST, 0))
        };
        let (here, there) = (bind().expect("a port"), bind().expect("a port"));
        let listener = there.listen().expect("the first");
        let to = there.local_addr().expect("bound");
        let server = thread::spawn(move || serve(&listener));
        for _ in 0..200 {
            cycle(|| here.connect(to).expect("a listener"), 1);
        }
        cycle(|| here.connect(to).expect("a listener"), 255);
        server.join().expect("every connection was served");
        let timeout = std::time::Duration::from_secs(30);
        assert!(here.wait_idle(timeout), "no connection is left");
        assert!(there.wait_idle(timeout), "no connection is left");
    });
}
