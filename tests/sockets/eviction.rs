//! The eviction of stalled connections from an endpoint whose memory is exhausted.

use std::io::{ErrorKind, Read, Write};
use std::net::Ipv4Addr;
use std::thread;

use aqueduct::{Endpoint, EndpointConfig, Stream};
use aqueduct_testkit::wait::{assert_bytes, bytes, eventually, with_watchdog};

use crate::share_machine;

/// Unread connections exhaust the endpoint's memory. Stalled ones are evicted, both of their ends
/// see an error, and an honest client is served.
#[test]
fn attack_16_stalled_connections_are_evicted_to_serve_new_client() {
    let _shared = share_machine();
    with_watchdog(|| {
        const UNREAD_CONNECTIONS: usize = 100;
        const BUDGET: usize = 4 << 20;
        let config = EndpointConfig::default().with_memory(BUDGET);
        let server = Endpoint::builder().endpoint_config(config);
        let server = server.bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
        let to = server.local_addr().expect("bound");
        let listener = server.listen().expect("one listener");
        let from = Endpoint::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
        let unread_source = from.local_addr().expect("bound");
        let unread = thread::spawn(move || {
            // Identify the honest client by address, not by accept order. A connection is created
            // by its third handshake packet, which may be dropped while memory is short.
            let mut unread = Vec::new();
            let honest = loop {
                let (stream, peer) = listener.accept().expect("a connection");
                if peer != unread_source {
                    break stream;
                }
                unread.push(stream);
            };
            let mut got = [0; 10_000];
            (&honest).read_exact(&mut got).expect("open");
            (&honest).write_all(&got).expect("open");
            (unread, honest, listener)
        });
        let data = vec![7; 256 << 10];
        let attacker_group: Vec<Stream> = (0..UNREAD_CONNECTIONS)
            .map(|_| {
                let stream = from.connect(to).expect("eviction frees memory");
                stream.set_nonblocking(true).expect("open");
                let taken = (&stream).write(&data).expect("the buffer takes it");
                assert_eq!(taken, data.len());
                stream
            })
            .collect();
        let mut client = Stream::connect(to).expect("honest clients get in");
        client.write_all(&bytes(16, 10_000)).expect("open");
        let mut got = [0; 10_000];
        client.read_exact(&mut got).expect("open");
        assert_bytes(16, &got);
        let (unread, _honest, _listener) = unread.join().expect("no panic");
        let evicted = |streams: &[Stream], kind: ErrorKind| {
            let ended = streams.iter().filter(|stream| {
                let mut reader: &Stream = stream;
                let answer = reader.read(&mut [0]);
                answer.is_err_and(|error| error.kind() == kind)
            });
            ended.count()
        };
        for stream in &unread {
            stream.set_nonblocking(true).expect("a stream");
        }
        let ours = evicted(&unread, ErrorKind::ConnectionAborted);
        assert!(ours > 0, "stalled connections were evicted");
        let theirs = std::cell::Cell::new(0);
        eventually("the peers receive resets", || {
            theirs.set(theirs.get() + evicted(&attacker_group, ErrorKind::ConnectionReset));
            theirs.get() >= ours
        });
        println!(
            "{ours} of {UNREAD_CONNECTIONS} evicted, {} peers were reset",
            theirs.get()
        );
        assert!(ours < UNREAD_CONNECTIONS, "the others stay");
    });
}
