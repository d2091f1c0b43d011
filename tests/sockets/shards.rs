//! Tests of sharded endpoints, in which each thread has its own socket bound to the same address.

use std::io::{ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use aqueduct::config::EndpointConfig;
use aqueduct::{Endpoint, Stream};
use aqueduct_testkit::wait::{assert_bytes, bytes, eventually};

use crate::isolated;
use crate::process::spawn_reader;

const LEN: usize = 300_000;

fn sharded() -> Endpoint {
    Endpoint::builder()
        .shards(4)
        .bind("127.0.0.1:0")
        .expect("a socket for each")
}

/// Writes `LEN` bytes of the test pattern for `seeds.0`. Meanwhile, reads the peer's data and
/// checks it against the pattern for `seeds.1`.
fn exchange(mut stream: Stream, seeds: (u64, u64)) {
    let mut writer = stream.try_clone().expect("a second handle");
    thread::scope(|scope| {
        scope.spawn(move || writer.write_all(&bytes(seeds.0, LEN)).expect("written"));
        let mut got = vec![0; LEN];
        stream.read_exact(&mut got).expect("as many bytes");
        assert_bytes(seeds.1, &got);
    });
}

/// Opens sixteen concurrent connections from `clients` to `server`, and exchanges distinct data on
/// each.
fn exchange_on_many_streams(clients: &Endpoint, server: &Endpoint) {
    let listener = server.listen().expect("a listener");
    let to = server.local_addr().expect("an address");
    thread::scope(|scope| {
        for number in 0..16 {
            scope.spawn(move || {
                let mut stream = clients.connect(to).expect("connected");
                stream.write_all(&[number]).expect("written");
                exchange(stream, (number.into(), 100 + u64::from(number)));
            });
        }
        for _ in 0..16 {
            let (mut stream, _) = listener.accept().expect("accepted");
            scope.spawn(move || {
                let mut number = [0];
                stream.read_exact(&mut number).expect("its number");
                let number = u64::from(number[0]);
                exchange(stream, (100 + number, number));
            });
        }
    });
}

/// Connects, writes, and waits for the ACK. Before its first ACK, a stream ignores the reset that
/// an endpoint sends for an unknown connection.
fn connect_and_await_ack(clients: &Endpoint, to: SocketAddr) -> Stream {
    let mut stream = clients.connect(to).expect("connected");
    stream.write_all(b"hello").expect("written");
    eventually("it is acknowledged", || stream.info().bytes_acked > 0);
    stream
}

#[test]
fn sharded_endpoints_keep_streams_separate() {
    isolated(|| {
        let one = Endpoint::bind("127.0.0.1:0").unwrap();
        exchange_on_many_streams(&one, &sharded());
        exchange_on_many_streams(&sharded(), &one);
        exchange_on_many_streams(&sharded(), &sharded());
        let report = one.close(Duration::from_secs(30));
        assert_eq!(report.aborted, 0);
    });
}

#[test]
fn simultaneous_open_connects_two_sharded_endpoints() {
    isolated(|| {
        let (one, other) = (sharded(), sharded());
        let at = [&one, &other].map(|endpoint| endpoint.local_addr().unwrap());
        for token in 1..=9_u64 {
            thread::scope(|scope| {
                let calls = scope.spawn(|| one.connect_rendezvous(at[1], token).unwrap());
                let other = other.connect_rendezvous(at[0], token).unwrap();
                let one = calls.join().unwrap();
                scope.spawn(move || exchange(one, (token, 2 * token)));
                exchange(other, (2 * token, token));
            });
        }
    });
}

/// An ICMP port-unreachable error or a reset for an unknown connection may arrive on the socket of
/// any shard.
#[test]
fn icmp_errors_and_resets_reach_the_owning_shard() {
    isolated(|| {
        let clients = sharded();
        let closed = Endpoint::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        for _ in 0..8 {
            let refused = clients.connect(closed).unwrap_err();
            assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
        }
        for is_replaced in [false, true] {
            let (mut child, to) = spawn_reader("127.0.0.1:0".parse().unwrap());
            let streams: Vec<_> = (0..8)
                .map(|_| connect_and_await_ack(&clients, to))
                .collect();
            child.kill().unwrap();
            child.wait().unwrap();
            // The new endpoint on the same port knows none of these connections.
            let _another = is_replaced.then(|| Endpoint::bind(to).unwrap());
            for mut stream in streams {
                let mut kind = None;
                eventually("a write fails", || {
                    kind = stream.write(b"still there?").err().map(|it| it.kind());
                    kind.is_some()
                });
                assert_eq!(kind, Some(ErrorKind::ConnectionReset));
            }
        }
    });
}

/// When a socket of an `SO_REUSEPORT` group closes, the kernel gives its index to another socket,
/// so packets would reach the wrong shard. All shards must therefore keep their sockets until the
/// last stream has closed.
#[test]
fn streams_that_outlive_their_endpoint_keep_their_sockets() {
    isolated(|| {
        let (one, server) = (Endpoint::bind("127.0.0.1:0").unwrap(), sharded());
        let listener = server.listen().unwrap();
        let to = listener.local_addr().unwrap();
        let mut pairs: Vec<_> = (0..8)
            .map(|_| (one.connect(to).unwrap(), listener.accept().unwrap().0))
            .collect();
        drop((listener, server));
        while let Some((ours, theirs)) = pairs.pop() {
            let refused = one.connect(to).unwrap_err();
            assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
            thread::scope(|scope| {
                scope.spawn(move || exchange(ours, (1, 2)));
                exchange(theirs, (2, 1));
            });
        }
        // With the last stream gone, all sockets close and the address can be bound again.
        eventually("the address is free", || Endpoint::bind(to).is_ok());
    });
}

#[test]
fn backlog_limit_is_shared_by_all_shards() {
    isolated(|| {
        let builder = Endpoint::builder().shards(4);
        let limits = EndpointConfig::new().with_shards(4).with_backlog(1);
        let server = builder.endpoint_config(limits).bind("127.0.0.1:0").unwrap();
        let listener = server.listen().unwrap();
        let to = listener.local_addr().unwrap();
        let connect = || Stream::connect_timeout(&to, Duration::from_millis(50));
        // Two connections fill the queue. A few more may get a SYNACK from shards that have not
        // yet seen that it is full.
        let mut streams = Vec::from([(); 2].map(|()| Stream::connect(to).unwrap()));
        let mut timeouts = 0;
        eventually("eight consecutive connects time out", || {
            let stream = connect().ok();
            timeouts = if stream.is_some() { 0 } else { timeouts + 1 };
            streams.extend(stream);
            timeouts == 8
        });
        // Those few keep asking, and could take any room before a new connection does.
        let _accepted = Vec::from_iter(streams.iter().map(|_| listener.accept().unwrap()));
        eventually("capacity is available again", || connect().is_ok());
    });
}

#[test]
fn sharded_address_cannot_be_bound_twice() {
    isolated(|| {
        let endpoint = sharded();
        let at = endpoint.local_addr().unwrap();
        let plain = Endpoint::bind(at).unwrap_err();
        let joining = Endpoint::builder().shards(4).bind(at).unwrap_err();
        assert_eq!(plain.kind(), ErrorKind::AddrInUse);
        assert_eq!(joining.kind(), ErrorKind::AddrInUse);
        for count in [0, 65] {
            let invalid = Endpoint::builder().shards(count).bind("127.0.0.1:0");
            assert_eq!(invalid.unwrap_err().kind(), ErrorKind::InvalidInput);
        }
        drop(endpoint);
    });
}
