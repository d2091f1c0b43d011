//! Tests of connecting to closed ports, silent hosts and lists of addresses.

use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use aqueduct_testkit::wait::{each_ip, loopbacks, with_watchdog};

use super::super::BlackHole;
use super::{KERNEL, TcpListener, TcpStream, kind};

/// Returns an address without a listener, by binding a port and releasing it.
fn closed_port(addr: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind(addr).expect("a free port");
    listener.local_addr().expect("an address")
}

#[test]
fn row_11_connect_to_closed_port_is_refused() {
    each_ip(|addr| {
        assert_eq!(
            kind(TcpStream::connect(closed_port(addr))),
            ErrorKind::ConnectionRefused
        );
    });
}

#[test]
fn row_11_connect_with_timeout_to_closed_port_is_refused() {
    each_ip(|addr| {
        // If the refusal were not reported promptly, the watchdog would fail the test.
        let result = TcpStream::connect_timeout(&closed_port(addr), Duration::from_secs(3600));
        assert_eq!(kind(result), ErrorKind::ConnectionRefused);
    });
}

#[test]
fn row_12_connect_to_silent_host_times_out() {
    each_ip(|addr| {
        let hole = BlackHole::new(addr);
        let result = TcpStream::connect_timeout(&hole.addr(), Duration::from_millis(150));
        assert_eq!(kind(result), ErrorKind::TimedOut);
    });
}

#[test]
fn zero_connect_timeout_is_invalid_input() {
    each_ip(|addr| {
        let listener = TcpListener::bind(addr).expect("a free port");
        let addr = listener.local_addr().expect("an address");
        let result = TcpStream::connect_timeout(&addr, Duration::ZERO);
        assert_eq!(kind(result), ErrorKind::InvalidInput);
    });
}

#[test]
fn row_12_tiny_connect_timeout_times_out() {
    each_ip(|addr| {
        let hole = BlackHole::new(addr);
        for timeout in [Duration::from_nanos(1), Duration::from_micros(500)] {
            let result = TcpStream::connect_timeout(&hole.addr(), timeout);
            assert_eq!(kind(result), ErrorKind::TimedOut, "{timeout:?}");
        }
    });
}

#[test]
fn connect_timeout_accepts_duration_max() {
    each_ip(|addr| {
        let listener = TcpListener::bind(addr).expect("a free port");
        let addr = listener.local_addr().expect("an address");
        let client = TcpStream::connect_timeout(&addr, Duration::MAX).expect("it is there");
        assert_eq!(client.peer_addr().expect("connected"), addr);
    });
}

#[test]
fn connect_with_timeout_succeeds_on_a_listening_port() {
    each_ip(|addr| {
        let listener = TcpListener::bind(addr).expect("a free port");
        let addr = listener.local_addr().expect("an address");
        let client =
            TcpStream::connect_timeout(&addr, Duration::from_secs(30)).expect("it is there");
        assert_eq!(client.peer_addr().expect("connected"), addr);
    });
}

#[test]
fn connect_tries_every_address_before_failing() {
    each_ip(|addr| {
        let listener = TcpListener::bind(addr).expect("a free port");
        let good = listener.local_addr().expect("an address");
        let bad = closed_port(addr);
        let client = TcpStream::connect(&[bad, good][..]).expect("the second one answers");
        assert_eq!(client.peer_addr().expect("connected"), good);
        assert_eq!(
            kind(TcpStream::connect(&[bad, bad][..])),
            ErrorKind::ConnectionRefused
        );
        assert_eq!(
            kind(TcpStream::connect(&[][..])),
            ErrorKind::InvalidInput,
            "no address at all"
        );
    });
}

#[test]
fn connect_accepts_the_address_types_of_std() {
    with_watchdog(|| {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let port = listener.local_addr().expect("an address").port();
        TcpStream::connect(("127.0.0.1", port)).expect("a pair");
        TcpStream::connect(format!("127.0.0.1:{port}")).expect("a string");
        TcpStream::connect((Ipv4Addr::LOCALHOST, port)).expect("an address and a port");
        // On many machines this resolves first to ::1, which has no listener.
        TcpStream::connect(("localhost", port)).expect("a name");
    });
}

#[test]
fn connect_to_unspecified_address_reaches_localhost() {
    // Programs connect to the unspecified address when they use the `local_addr()` of a wildcard
    // listener.
    for ip in loopbacks() {
        with_watchdog(move || {
            let any: SocketAddr = if ip.is_ipv4() {
                (Ipv4Addr::UNSPECIFIED, 0).into()
            } else {
                (Ipv6Addr::UNSPECIFIED, 0).into()
            };
            let listener = TcpListener::bind(any).expect("a free port");
            let mut client = TcpStream::connect(listener.local_addr().expect("an address"))
                .expect("the unspecified address reaches this host");
            let (mut server, from) = listener.accept().expect("a connection");
            assert_eq!(from.port(), client.local_addr().expect("an address").port());
            client.write_all(b"hello").expect("open");
            let mut got = [0; 5];
            server.read_exact(&mut got).expect("open");
            assert_eq!(&got, b"hello");
        });
    }
}

#[test]
fn ipv6_wildcard_listener_accepts_ipv4() {
    if loopbacks().len() < 2 {
        return;
    }
    with_watchdog(|| {
        let listener = TcpListener::bind((Ipv6Addr::UNSPECIFIED, 0)).expect("a free port");
        let port = listener.local_addr().expect("an address").port();
        let mut client = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).expect("dual stack");
        let (mut server, from) = listener.accept().expect("a connection");
        let mapped = Ipv4Addr::LOCALHOST.to_ipv6_mapped();
        assert_eq!(
            from.ip(),
            mapped,
            "an IPv4 peer is shown as a mapped address"
        );
        server.write_all(b"mapped").expect("open");
        let mut got = [0; 6];
        client.read_exact(&mut got).expect("open");
        assert_eq!(&got, b"mapped");
    });
}

#[test]
fn each_client_has_a_distinct_local_address() {
    each_ip(|addr| {
        let listener = TcpListener::bind(addr).expect("a free port");
        let addr = listener.local_addr().expect("an address");
        let clients: Vec<_> = (0..8)
            .map(|_| TcpStream::connect(addr).expect("a connection"))
            .collect();
        let mut locals: Vec<_> = clients
            .iter()
            .map(|client| client.local_addr().expect("an address"))
            .collect();
        locals.sort();
        locals.dedup();
        assert_eq!(locals.len(), clients.len());
        for _ in &clients {
            let (server, from) = listener.accept().expect("a connection");
            assert!(locals.contains(&from));
            assert_eq!(server.peer_addr().expect("connected"), from);
            assert_eq!(server.local_addr().expect("an address"), addr);
        }
    });
}

#[test]
fn connect_to_port_zero_fails() {
    each_ip(|addr| {
        let error = kind(TcpStream::connect(addr));
        // The kernel sends a SYN and is refused. aqueduct rejects the argument instead.
        let expected = if KERNEL {
            ErrorKind::ConnectionRefused
        } else {
            ErrorKind::InvalidInput
        };
        assert_eq!(error, expected);
    });
}

#[test]
fn a_failed_connect_leaves_no_socket_behind() {
    crate::isolated(|| {
        // Without /proc the count is `None`, and the descriptor check passes trivially.
        let count = || std::fs::read_dir("/proc/self/fd").map(Iterator::count).ok();
        each_ip(move |addr| {
            let closed = closed_port(addr);
            let attempt = || kind(TcpStream::connect(closed));
            attempt();
            let (before, rounds) = (count(), 50);
            for _ in 0..rounds {
                assert_eq!(attempt(), ErrorKind::ConnectionRefused);
            }
            let few = |now: Option<usize>| {
                now.zip(before)
                    .is_none_or(|(now, before)| now < before + rounds / 2)
            };
            aqueduct_testkit::wait::eventually("the sockets are closed", || few(count()));
        });
    });
}
