use aqueduct_proto::wire::{Ecn, Transmit};

use super::*;

fn loopback() -> SocketOptions {
    SocketOptions::at((Ipv4Addr::LOCALHOST, 0).into(), 1 << 20)
}

fn to(to: SocketAddr) -> Transmit {
    Transmit {
        to,
        from_ip: None,
        ecn: None,
    }
}

/// Retries until `attempt` succeeds, because loopback delivery may finish on another CPU.
fn eventually<T>(mut attempt: impl FnMut() -> Option<T>) -> T {
    for _ in 0..1_000_000 {
        if let Some(result) = attempt() {
            return result;
        }
        std::thread::yield_now();
    }
    panic!("nothing was received");
}

/// Generates the tests that both the Linux and the portable socket must pass.
macro_rules! contract {
    ($name:ident, $module:ident, $quoted:expr) => {
        mod $name {
            use super::super::$module::{Receiver, Socket};
            use super::*;

            fn receive(socket: &Socket, into: &mut Receiver) -> RecvBatch {
                eventually(|| socket.receive(into).ok())
            }

            #[test]
            fn batch_preserves_datagram_boundaries() {
                let a = Socket::open(&loopback()).unwrap();
                let b = Socket::open(&loopback()).unwrap();
                let mut receiver = Receiver::new();
                let bytes: Vec<u8> = (0..u8::MAX).cycle().take(9_500).collect();
                a.send(&to(b.local_addr().unwrap()), &bytes, 1_000).unwrap();
                let mut got = Vec::new();
                let mut lens = Vec::new();
                while got.len() < bytes.len() {
                    let batch = receive(&b, &mut receiver);
                    assert_eq!(batch.meta.from, a.local_addr().unwrap());
                    let datagrams = receiver.bytes(batch.len).chunks(batch.stride);
                    lens.extend(datagrams.map(<[u8]>::len));
                    got.extend_from_slice(receiver.bytes(batch.len));
                }
                assert_eq!(got, bytes);
                assert_eq!(lens, [[1_000; 9].as_slice(), &[500]].concat());
                let again = b.receive(&mut receiver).unwrap_err();
                assert_eq!(again.kind(), io::ErrorKind::WouldBlock);
            }

            #[test]
            fn datagram_carries_ecn_and_addresses() {
                let a = Socket::open(&loopback()).unwrap();
                let any = SocketOptions {
                    bind: (Ipv4Addr::UNSPECIFIED, 0).into(),
                    ..loopback()
                };
                let b = Socket::open(&any).unwrap();
                let mut receiver = Receiver::new();
                let port = b.local_addr().unwrap().port();
                let marked = Transmit {
                    ecn: Some(Ecn::Ect0),
                    ..to((Ipv4Addr::LOCALHOST, port).into())
                };
                a.send(&marked, b"hello", 5).unwrap();
                let batch = receive(&b, &mut receiver);
                assert_eq!(batch.meta.ecn, Some(Ecn::Ect0));
                assert_eq!(batch.meta.to_ip, Some(Ipv4Addr::LOCALHOST.into()));

                let other = Ipv4Addr::new(127, 0, 0, 2);
                let from_other = Transmit {
                    from_ip: Some(other.into()),
                    ..to(a.local_addr().unwrap())
                };
                b.send(&from_other, b"x", 1).unwrap();
                let batch = receive(&a, &mut receiver);
                assert_eq!(batch.meta.from, SocketAddr::from((other, port)));
            }

            #[test]
            fn ipv6_datagram_carries_ecn() {
                let options = SocketOptions {
                    bind: (Ipv6Addr::LOCALHOST, 0).into(),
                    ..loopback()
                };
                let Ok(a) = Socket::open(&options) else {
                    return aqueduct_testkit::skip("IPv6 is unavailable");
                };
                let mut receiver = Receiver::new();
                let marked = Transmit {
                    ecn: Some(Ecn::Ce),
                    ..to(a.local_addr().unwrap())
                };
                a.send(&marked, b"six", 3).unwrap();
                let batch = receive(&a, &mut receiver);
                assert_eq!(batch.meta.ecn, Some(Ecn::Ce));
                assert_eq!(batch.meta.to_ip, Some(Ipv6Addr::LOCALHOST.into()));
                assert_eq!(receiver.bytes(batch.len), b"six");
            }

            /// Covers connected and unconnected sockets in both address families, with alternating
            /// ECN marks and long runs of one mark.
            #[test]
            fn each_datagram_keeps_its_ecn_mark() {
                let (none, ect0, ce) = (None, Some(Ecn::Ect0), Some(Ecn::Ce));
                let runs = [
                    (none, 2),
                    (ect0, 1),
                    (none, 1),
                    (ect0, 9),
                    (none, 1),
                    (ect0, 2),
                ];
                let more = [
                    (ce, 1),
                    (Some(Ecn::Ect1), 6),
                    (none, 9),
                    (ect0, 1),
                    (none, 1),
                ];
                for ip in [
                    IpAddr::from(Ipv4Addr::LOCALHOST),
                    Ipv6Addr::LOCALHOST.into(),
                ] {
                    let options = SocketOptions {
                        bind: (ip, 0).into(),
                        ..loopback()
                    };
                    let Ok(b) = Socket::open(&options) else {
                        aqueduct_testkit::skip("this address family is unavailable");
                        continue;
                    };
                    let address = b.local_addr().unwrap();
                    let mut receiver = Receiver::new();
                    for options in [options, SocketOptions::toward(address, 1 << 20)] {
                        let a = Socket::open(&options).unwrap();
                        for (mark, count) in runs.into_iter().chain(more) {
                            for _ in 0..count {
                                let marked = Transmit {
                                    ecn: mark,
                                    ..to(address)
                                };
                                a.send(&marked, b"mark", 4).unwrap();
                                let batch = receive(&b, &mut receiver);
                                assert_eq!(batch.meta.ecn, mark, "{options:?}");
                            }
                        }
                    }
                }
            }

            /// A batch has a single ECN mark, so the kernel must not merge datagrams whose marks
            /// differ.
            #[test]
            fn gro_does_not_merge_different_ecn_marks() {
                let b = Socket::open(&loopback()).unwrap();
                let address = b.local_addr().unwrap();
                let a = Socket::open(&SocketOptions::toward(address, 1 << 20)).unwrap();
                let marks = [Some(Ecn::Ect0), Some(Ecn::Ce), None, Some(Ecn::Ect0)];
                for (tag, mark) in (0..).zip(marks) {
                    let marked = Transmit {
                        ecn: mark,
                        ..to(address)
                    };
                    a.send(&marked, &[tag; 4_000], 1_000).unwrap();
                }
                let mut receiver = Receiver::new();
                let mut got = 0;
                while got < 16_000 {
                    let batch = receive(&b, &mut receiver);
                    let bytes = receiver.bytes(batch.len);
                    assert!(bytes.iter().all(|tag| *tag == bytes[0]));
                    assert_eq!(batch.meta.ecn, marks[usize::from(bytes[0])]);
                    got += batch.len;
                }
            }

            #[test]
            fn second_bind_of_a_port_fails() {
                let a = Socket::open(&loopback()).unwrap();
                let same = SocketOptions {
                    bind: a.local_addr().unwrap(),
                    ..loopback()
                };
                let error = Socket::open(&same).unwrap_err();
                assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
            }

            #[test]
            fn connected_socket_reports_port_unreachable() {
                let closed = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
                let address = closed.local_addr().unwrap();
                // Connecting the socket to itself reserves the port, but makes it appear closed to
                // other senders.
                closed.connect(address).unwrap();
                let socket = Socket::open(&SocketOptions::toward(address, 1 << 20)).unwrap();
                let mut receiver = Receiver::new();
                socket.send(&to(address), b"quote me", 8).unwrap();
                let report = eventually(|| {
                    let _ = socket.receive(&mut receiver);
                    socket.receive_error(&mut receiver)
                });
                assert_eq!(report.to, address);
                assert_eq!(report.error, Some(Icmp::PortUnreachable));
                assert_eq!(receiver.bytes(report.quoted), $quoted);
            }

            #[test]
            fn dual_stack_ttl_applies_to_both_families() {
                let any = SocketOptions::at((Ipv6Addr::UNSPECIFIED, 0).into(), 1 << 20);
                let Ok(io) = open_plain(&any) else {
                    return aqueduct_testkit::skip("IPv6 is unavailable");
                };
                let options = SocketOptions::at(io.local_addr().unwrap(), 1 << 20);
                let socket = Socket::adopt(io.try_clone().unwrap(), &options).unwrap();
                socket.set_ttl(7).unwrap();
                assert_eq!((socket.ttl().unwrap(), io.ttl().unwrap()), (7, 7));
            }
        }
    };
}

#[cfg(target_os = "linux")]
contract!(on_linux, linux, b"quote me");
contract!(portably, portable, b"");

#[cfg(target_os = "linux")]
#[test]
fn batch_is_rejected_without_kernel_gso() {
    let mut socket = linux::Socket::open(&loopback()).unwrap();
    socket.has_gso = false;
    let own = to(socket.local_addr().unwrap());
    assert_eq!(
        socket.send(&own, &[7; 3_000], 1_000),
        Err(SendFailure::Offload)
    );
    assert_eq!(socket.send(&own, &[7; 1_000], 1_000), Ok(()));
}

#[test]
fn portable_socket_tolerates_rejected_addresses_and_options() {
    let changes: [fn(&mut portable::Socket); 2] = [
        |socket| socket.emulation = portable::emulation::Emulation::MacOs,
        |socket| socket.state = None,
    ];
    for change in changes {
        let mut server = portable::Socket::open(&loopback()).unwrap();
        let address = server.local_addr().unwrap();
        let mut client = portable::Socket::open(&SocketOptions::toward(address, 1 << 20)).unwrap();
        change(&mut server);
        change(&mut client);
        let mut receiver = portable::Receiver::new();
        let back = client.local_addr().unwrap();
        for (from, into, address) in [(&client, &server, address), (&server, &client, back)] {
            from.send(&to(address), b"hello", 5).unwrap();
            let batch = eventually(|| into.receive(&mut receiver).ok());
            assert_eq!(receiver.bytes(batch.len), b"hello");
        }
    }
}

#[cfg(target_os = "linux")]
#[test]
fn drops_of_a_full_receive_buffer_are_counted() {
    let a = Socket::open(&loopback()).unwrap();
    let small = SocketOptions {
        buffer: 4_096,
        ..loopback()
    };
    let b = Socket::open(&small).unwrap();
    let destination = to(b.local_addr().unwrap());
    for _ in 0..200 {
        a.send(&destination, &[7; 1_200], 1_200).unwrap();
    }
    // The kernel reports the drop count only with a datagram that was queued after the drops.
    let mut receiver = Receiver::new();
    let mut drops = 0;
    while let Ok(batch) = b.receive(&mut receiver) {
        drops = drops.max(batch.drops.unwrap_or(0));
    }
    a.send(&destination, b"last", 4).unwrap();
    let last = eventually(|| b.receive(&mut receiver).ok());
    assert!(drops.max(last.drops.unwrap_or(0)) >= 100);
}

#[test]
fn send_errors_are_classified_as_non_fatal() {
    use SendFailure::*;
    let of = |kind: io::ErrorKind, batch| SendFailure::of(&kind.into(), batch);
    assert_eq!(of(io::ErrorKind::WouldBlock, true), Full);
    assert_eq!(of(io::ErrorKind::ConnectionRefused, false), EarlierIcmp);
    assert_eq!(of(io::ErrorKind::InvalidInput, true), Offload);
    for kind in [
        io::ErrorKind::InvalidInput,
        io::ErrorKind::AddrNotAvailable,
        io::ErrorKind::NetworkUnreachable,
        io::ErrorKind::HostUnreachable,
        io::ErrorKind::NetworkDown,
    ] {
        assert_eq!(of(kind, false), NoRoute, "{kind:?}");
    }
    assert_eq!(of(io::ErrorKind::PermissionDenied, false), Lost);
    let raw = |code, batch| SendFailure::of(&io::Error::from_raw_os_error(code), batch);
    assert_eq!(raw(codes::ENOBUFS, true), Congested);
    assert_eq!(raw(codes::EMSGSIZE, true), TooLarge);
    assert_eq!(raw(codes::EMSGSIZE, false), TooLarge);
    assert_eq!(raw(codes::EIO, true), Offload);
    assert_eq!(raw(codes::EIO, false), Lost);
}
