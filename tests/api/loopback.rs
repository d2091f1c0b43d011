//! End-to-end tests of the blocking API over loopback sockets.

use std::io::{self, ErrorKind, IoSlice, IoSliceMut, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, Shutdown, UdpSocket};
use std::sync::{Barrier, mpsc};
use std::thread;
use std::time::Duration;

use aqueduct::config::EndpointConfig;
use aqueduct::{CloseError, Delivered, Endpoint, Listener, Stream, StreamError};
use aqueduct_testkit::wait::{bytes_from, loopbacks};

const TIMEOUT: Duration = Duration::from_secs(20);

fn pair() -> (Stream, Stream) {
    let listener = Listener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
    let address = listener.local_addr().expect("bound");
    let client = Stream::connect(address).expect("a listener");
    let (server, peer) = listener.accept().expect("a client");
    assert_eq!(peer, client.local_addr().expect("connected"));
    (client, server)
}

/// Returns `len` bytes of a non-repeating pattern from offset `from`, which reveals misplaced data.
fn pattern(from: u64, len: usize) -> Vec<u8> {
    bytes_from(0, from, len)
}

#[test]
fn echoed_data_is_followed_by_eof() {
    let (mut client, mut server) = pair();
    let echo = thread::spawn(move || {
        let mut all = Vec::new();
        server.read_to_end(&mut all).unwrap();
        server.write_all(&all).unwrap();
    });
    let sent = pattern(0, 300_000);
    client.write_all(&sent).unwrap();
    client.shutdown(Shutdown::Write).unwrap();
    let mut back = Vec::new();
    client.read_to_end(&mut back).unwrap();
    assert!(back == sent, "the same bytes");
    assert_eq!(client.read(&mut [0; 1]).unwrap(), 0);
    echo.join().unwrap();
}

#[test]
fn large_transfer_arrives_intact() {
    const TOTAL: usize = 64 << 20;
    let (mut client, mut server) = pair();
    let writer = thread::spawn(move || {
        let block = pattern(0, 1 << 20);
        for _ in 0..TOTAL / block.len() {
            client.write_all(&block).unwrap();
        }
        client.close(TIMEOUT).unwrap()
    });
    let block = pattern(0, 1 << 20);
    let mut buf = vec![0; 256 << 10];
    let mut at = 0;
    loop {
        let len = server.read(&mut buf).unwrap();
        if len == 0 {
            break;
        }
        let mut rest = &buf[..len];
        while !rest.is_empty() {
            let from = at % block.len();
            let part = rest.len().min(block.len() - from);
            assert!(
                rest[..part] == block[from..from + part],
                "wrong bytes near {at}"
            );
            at += part;
            rest = &rest[part..];
        }
    }
    assert_eq!(at, TOTAL);
    assert_eq!(writer.join().unwrap().acked, TOTAL as u64);
}

#[test]
fn concurrent_streams_transfer_in_both_directions() {
    let listener = Listener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let address = listener.local_addr().unwrap();
    let server = thread::spawn(move || {
        let served: Vec<_> = listener
            .incoming()
            .take(8)
            .map(|stream| {
                let mut stream = stream.unwrap();
                let mut reader = stream.try_clone().unwrap();
                thread::spawn(move || io::copy(&mut reader, &mut stream).unwrap())
            })
            .collect();
        served
            .into_iter()
            .map(|thread| thread.join().unwrap())
            .sum::<u64>()
    });
    let shared = Endpoint::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let clients: Vec<_> = (0..8_u64)
        .map(|number| {
            let stream = if number % 2 == 0 {
                Stream::connect(address).unwrap()
            } else {
                shared.connect(address).unwrap()
            };
            thread::spawn(move || {
                let sent = pattern(number << 32, 1 << 20);
                let mut writer = stream.try_clone().unwrap();
                let copy = sent.clone();
                let writing = thread::spawn(move || {
                    writer.write_all(&copy).unwrap();
                    writer.shutdown(Shutdown::Write).unwrap();
                });
                let mut back = Vec::new();
                (&stream).read_to_end(&mut back).unwrap();
                writing.join().unwrap();
                assert!(back == sent, "stream {number}");
            })
        })
        .collect();
    for client in clients {
        client.join().unwrap();
    }
    assert_eq!(server.join().unwrap(), 8 << 20);
    assert!(
        shared.wait_idle(TIMEOUT),
        "the endpoint's streams are closed"
    );
}

#[test]
fn unread_streams_do_not_block_competing_streams() {
    const STREAMS: u64 = 64;
    const BYTES: usize = 2 << 20;
    let listener = Listener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    // A sender limits its data in flight on the assumption that the peer's socket buffer is as
    // large as its own. With this small buffer, a few streams are enough to reach that limit.
    let small = EndpointConfig::new().with_socket_buffer(256 << 10);
    let clients = Endpoint::builder().endpoint_config(small);
    let clients = clients.bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let receive = |(number, mut server): (u64, Stream)| {
        let mut all = Vec::new();
        server.set_read_timeout(Some(TIMEOUT)).unwrap();
        server.read_to_end(&mut all).unwrap();
        assert!(all == pattern(number << 32, BYTES), "stream {number}");
    };
    let start = &Barrier::new(STREAMS as usize);
    thread::scope(|scope| {
        let servers = (0..STREAMS).map(|number| {
            let mut client = clients.connect(listener.local_addr().unwrap()).unwrap();
            scope.spawn(move || {
                let data = pattern(number << 32, BYTES);
                start.wait();
                client.write_all(&data).unwrap();
            });
            (number, listener.accept().unwrap().0)
        });
        let (late, prompt): (Vec<_>, Vec<_>) = servers.partition(|(number, _)| number % 4 == 0);
        thread::scope(|readers| {
            for server in prompt {
                readers.spawn(|| receive(server));
            }
        });
        late.into_iter().for_each(receive);
    });
}

/// Returns the error expected when an `Endpoint` connects to a closed port. An endpoint's UDP
/// socket is unconnected, and only Linux tells such a socket which peer an ICMP error concerns.
fn closed_port_from_endpoint() -> ErrorKind {
    if cfg!(target_os = "linux") && std::env::var_os("AQUEDUCT_EMULATE").is_none() {
        ErrorKind::ConnectionRefused
    } else {
        ErrorKind::TimedOut
    }
}

#[test]
fn connection_refused_error_names_the_peer() {
    let free = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))
        .unwrap()
        .local_addr()
        .unwrap();
    let error = Stream::connect(free).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
    let cause = error
        .get_ref()
        .unwrap()
        .downcast_ref::<StreamError>()
        .unwrap();
    assert!(cause.to_string().contains(&free.to_string()), "{cause}");

    let endpoint = Endpoint::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let error = endpoint.connect(free).unwrap_err();
    assert_eq!(
        error.kind(),
        closed_port_from_endpoint(),
        "an unconnected socket, by ICMP"
    );
    let quiet = Endpoint::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let error = Stream::connect(quiet.local_addr().unwrap()).unwrap_err();
    assert_eq!(
        error.kind(),
        ErrorKind::ConnectionRefused,
        "an endpoint without listener"
    );
}

#[test]
fn connect_to_a_silent_address_times_out() {
    let black_hole = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let address = black_hole.local_addr().unwrap();
    let error = Stream::connect_timeout(&address, Duration::from_millis(50)).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::TimedOut);
    let error = Stream::connect_timeout(&address, Duration::ZERO).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput);
}

#[test]
fn reads_and_writes_honor_their_timeouts() {
    let (client, _server) = pair();
    client
        .set_read_timeout(Some(Duration::from_millis(20)))
        .unwrap();
    assert_eq!(
        (&client).read(&mut [0; 8]).unwrap_err().kind(),
        ErrorKind::WouldBlock
    );
    client
        .set_write_timeout(Some(Duration::from_millis(20)))
        .unwrap();
    let full = loop {
        let written = (&client).write(&[0; 64 << 10]);
        match written {
            Ok(len) => assert!(len > 0),
            Err(error) => break error,
        }
    };
    assert_eq!(full.kind(), ErrorKind::WouldBlock);
    client.set_nonblocking(true).unwrap();
    assert_eq!(
        (&client).read(&mut [0; 8]).unwrap_err().kind(),
        ErrorKind::WouldBlock
    );
    assert_eq!(
        (&client).write(&[0; 8]).unwrap_err().kind(),
        ErrorKind::WouldBlock
    );
    assert_eq!(
        client
            .set_read_timeout(Some(Duration::ZERO))
            .unwrap_err()
            .kind(),
        ErrorKind::InvalidInput
    );
}

/// A waiting thread drives the event loop for other streams too. When its wait times out, another
/// thread must take over all of those streams.
#[test]
fn wait_delivered_timeout_does_not_stall_other_streams() {
    let (done, is_done) = mpsc::channel();
    thread::spawn(move || {
        let open = || {
            let (client, mut server) = pair();
            thread::spawn(move || io::copy(&mut server, &mut io::sink()).unwrap());
            client
        };
        let mut clients = [open(), open()];
        let block = pattern(0, 512 << 10);
        for _ in 0..300 {
            for client in &mut clients {
                client.write_all(&block).unwrap();
            }
            let _ = clients[0].wait_delivered(Delivered::Acked, Duration::from_micros(200));
        }
        for client in clients {
            client.close(TIMEOUT).unwrap();
        }
        done.send(()).unwrap();
    });
    is_done
        .recv_timeout(3 * TIMEOUT)
        .expect("both streams make progress");
}

#[test]
fn peek_and_vectored_io_preserve_the_data() {
    let (mut client, mut server) = pair();
    let parts = [
        IoSlice::new(b"one "),
        IoSlice::new(b""),
        IoSlice::new(b"two"),
    ];
    assert_eq!(client.write_vectored(&parts).unwrap(), 7);
    client.wait_delivered(Delivered::Acked, TIMEOUT).unwrap();
    let mut buf = [0; 7];
    assert_eq!(server.peek(&mut buf).unwrap(), 7);
    let (mut a, mut b) = ([0; 3], [0; 9]);
    let len = server
        .read_vectored(&mut [IoSliceMut::new(&mut a), IoSliceMut::new(&mut b)])
        .unwrap();
    assert_eq!((len, &a, &b[..4]), (7, b"one", b" two".as_slice()));
}

#[test]
fn reset_is_reported_once_and_closes_the_stream() {
    let (client, server) = pair();
    server.abort(300);
    let mut buf = [0; 8];
    assert_eq!(
        (&client).read(&mut buf).unwrap_err().kind(),
        ErrorKind::ConnectionReset
    );
    assert_eq!((&client).read(&mut buf).unwrap(), 0);
    assert_eq!(
        (&client).write(b"x").unwrap_err().kind(),
        ErrorKind::BrokenPipe
    );
    assert_eq!(
        client.peer_addr().unwrap_err().kind(),
        ErrorKind::NotConnected
    );
    assert_eq!(
        client.shutdown(Shutdown::Both).unwrap_err().kind(),
        ErrorKind::NotConnected
    );
    assert!(client.local_addr().is_ok());
    assert_eq!(client.info().reset_code, Some(300));
}

#[test]
fn dropping_a_listener_resets_unaccepted_connections() {
    let listener = Listener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let address = listener.local_addr().unwrap();
    let client = Stream::connect(address).unwrap();
    (&client).write_all(b"hello?").unwrap();
    client.wait_delivered(Delivered::Acked, TIMEOUT).unwrap();
    drop(listener);
    assert_eq!(
        (&client).read(&mut [0; 1]).unwrap_err().kind(),
        ErrorKind::ConnectionReset
    );
    assert_eq!(
        (&client).write(b"x").unwrap_err().kind(),
        ErrorKind::BrokenPipe
    );
}

#[test]
fn dropped_stream_delivers_its_buffered_data() {
    let (mut client, mut server) = pair();
    let sent = pattern(7, 700_000);
    client.write_all(&sent).unwrap();
    drop(client);
    let mut all = Vec::new();
    server.read_to_end(&mut all).unwrap();
    assert!(all == sent);
}

#[test]
fn close_reports_acked_and_undelivered_bytes() {
    let (mut client, server) = pair();
    client.write_all(b"all of it").unwrap();
    let closed = client.close(TIMEOUT).unwrap();
    assert_eq!(closed.acked, 9);
    drop(server);

    let (client, server) = pair();
    client
        .set_write_timeout(Some(Duration::from_millis(20)))
        .unwrap();
    while (&client).write(&[1; 64 << 10]).is_ok() {}
    match client.close(Duration::from_millis(20)) {
        Err(CloseError::TimedOut { acked, written, .. }) => assert!(acked < written),
        other => panic!("the peer has read nothing: {other:?}"),
    }
    drop(server);
}

#[test]
fn wait_delivered_fails_if_connection_closes_before_peer_reads() {
    let (mut local, remote) = pair();
    local.write_all(&pattern(0, 100)).unwrap();
    local.shutdown(Shutdown::Write).unwrap();
    remote.shutdown(Shutdown::Write).unwrap();
    assert_eq!(local.read(&mut [0; 8]).unwrap(), 0, "EOF from the peer");
    let error = local
        .wait_delivered(Delivered::Read, Duration::from_secs(60))
        .expect_err("the other side has not read");
    assert_eq!(error.kind(), ErrorKind::NotConnected, "{error}");
    local
        .wait_delivered(Delivered::Acked, Duration::from_secs(60))
        .unwrap();
    let mut got = Vec::new();
    (&remote).read_to_end(&mut got).unwrap();
    assert_eq!(got, pattern(0, 100));
}

#[test]
fn simultaneous_open_yields_a_single_stream() {
    let one = Endpoint::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let two = Endpoint::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let (to_one, to_two) = (one.local_addr().unwrap(), two.local_addr().unwrap());
    let other = thread::spawn(move || two.connect_rendezvous(to_one, 77).unwrap());
    let here = one.connect_rendezvous(to_two, 77).unwrap();
    let there = other.join().unwrap();
    (&here).write_all(b"a").unwrap();
    (&there).write_all(b"b").unwrap();
    let mut byte = [0];
    (&there).read_exact(&mut byte).unwrap();
    assert_eq!(&byte, b"a");
    (&here).read_exact(&mut byte).unwrap();
    assert_eq!(&byte, b"b");
}

#[test]
fn port_is_reusable_after_its_streams_close() {
    let listener = Listener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let address = listener.local_addr().unwrap();
    assert_eq!(
        Listener::bind(address).unwrap_err().kind(),
        ErrorKind::AddrInUse
    );
    drop(listener);
    let again = Listener::bind(address).expect("the port is free");
    assert_eq!(again.local_addr().unwrap(), address);
    let stream = Stream::connect(address).unwrap();
    drop(again.accept().unwrap());
    drop((again, stream));
    let again = (0..1_000_000).find_map(|_| {
        thread::yield_now();
        Listener::bind(address).ok()
    });
    assert_eq!(again.unwrap().local_addr().unwrap(), address);
}

#[test]
fn blocking_write_accepts_the_whole_buffer() {
    const BYTES: usize = 12 << 20;
    let listener = Listener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let stream = Stream::connect(listener.local_addr().unwrap()).unwrap();
    let (mut peer, _) = listener.accept().unwrap();
    let reader = thread::spawn(move || {
        let mut all = Vec::new();
        peer.read_to_end(&mut all).unwrap();
        all
    });
    let data = pattern(0, BYTES);
    let (one, other) = data.split_at(BYTES / 3);
    assert_eq!((&stream).write(one).unwrap(), one.len());
    let (two, three) = other.split_at(100);
    let parts = [IoSlice::new(two), IoSlice::new(&[]), IoSlice::new(three)];
    assert_eq!((&stream).write_vectored(&parts).unwrap(), other.len());
    drop(stream);
    assert!(reader.join().unwrap() == data, "wrong bytes");
}

#[test]
fn endpoint_close_counts_aborted_streams() {
    let listener = Listener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let endpoint = Endpoint::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let stream = endpoint.connect(listener.local_addr().unwrap()).unwrap();
    let report = endpoint.close(Duration::from_millis(10));
    assert_eq!((report.finished, report.aborted), (0, 1));
    assert_eq!(
        (&stream).read(&mut [0]).unwrap_err().kind(),
        ErrorKind::ConnectionAborted
    );
}

#[test]
fn wildcard_listener_replies_from_the_contacted_address() {
    // The client's UDP socket is connected, so it drops replies from any other source address.
    let listener = Listener::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
    let port = listener.local_addr().unwrap().port();
    let client = Stream::connect((Ipv4Addr::new(127, 0, 0, 5), port)).unwrap();
    let (server, _) = listener.accept().unwrap();
    assert_eq!(server.local_addr().unwrap(), client.peer_addr().unwrap());
    (&server).write_all(b"here").unwrap();
    (&client).read_exact(&mut [0; 4]).unwrap();
}

#[test]
fn only_dual_stack_endpoint_connects_to_other_ip_version() {
    let closed = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let closed_addr = closed.local_addr().unwrap();
    drop(closed);
    let ipv4 = Endpoint::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
    let error = ipv4.connect((Ipv6Addr::LOCALHOST, 7_000)).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput, "{error}");
    if !loopbacks().iter().any(IpAddr::is_ipv6) {
        return;
    }
    let both = Endpoint::bind((Ipv6Addr::UNSPECIFIED, 0)).unwrap();
    let error = both.connect(closed_addr).unwrap_err();
    assert_eq!(error.kind(), closed_port_from_endpoint(), "{error}");
    let listener = Listener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let client = both.connect(listener.local_addr().unwrap()).unwrap();
    let (server, _) = listener.accept().unwrap();
    (&server).write_all(b"here").unwrap();
    (&client).read_exact(&mut [0; 4]).unwrap();
}

#[test]
fn dual_stack_listener_serves_ipv4_and_ipv6() {
    if !loopbacks().iter().any(IpAddr::is_ipv6) {
        return;
    }
    let listener = Listener::bind((Ipv6Addr::UNSPECIFIED, 0)).unwrap();
    let port = listener.local_addr().unwrap().port();
    for address in [
        IpAddr::from(Ipv6Addr::LOCALHOST),
        Ipv4Addr::LOCALHOST.into(),
    ] {
        let mut client = Stream::connect((address, port)).unwrap();
        let (mut server, _) = listener.accept().unwrap();
        let sent = pattern(1, 200_000);
        let copy = sent.clone();
        let writer = thread::spawn(move || {
            server.write_all(&copy).unwrap();
        });
        let mut got = Vec::new();
        client.read_to_end(&mut got).unwrap();
        assert!(got == sent, "over {address}");
        writer.join().unwrap();
    }
}

#[test]
fn full_backlog_blocks_connects_until_an_accept() {
    let server = Endpoint::builder()
        .endpoint_config(EndpointConfig::default().with_backlog(1))
        .bind((Ipv4Addr::LOCALHOST, 0))
        .unwrap();
    let listener = server.listen().unwrap();
    let address = listener.local_addr().unwrap();
    let waiting = [
        Stream::connect(address).unwrap(),
        Stream::connect(address).unwrap(),
    ];
    for stream in &waiting {
        // `connect` has returned, but only an ACK proves that the server has created its end.
        (&*stream).write_all(b"!").unwrap();
        stream.wait_delivered(Delivered::Acked, TIMEOUT).unwrap();
    }
    let late = Stream::connect_timeout(&address, Duration::from_millis(50)).unwrap_err();
    assert_eq!(late.kind(), ErrorKind::TimedOut);
    let (first, peer) = listener.accept().unwrap();
    assert_eq!(peer, waiting[0].local_addr().unwrap());
    let third = Stream::connect(address).unwrap();
    drop((first, third));
}

#[cfg(target_os = "linux")]
#[test]
fn failed_connects_leak_no_sockets() {
    crate::isolated(|| {
        let sockets = || {
            let links = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
            links
                .filter_map(|entry| std::fs::read_link(entry.path()).ok())
                .filter(|link| link.to_string_lossy().starts_with("socket:"))
                .count()
        };
        let free = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))
            .unwrap()
            .local_addr()
            .unwrap();
        for _ in 0..300 {
            assert_eq!(
                Stream::connect(free).unwrap_err().kind(),
                ErrorKind::ConnectionRefused
            );
        }
        // The event loop closes sockets asynchronously.
        assert!((0..1_000_000).any(|_| {
            thread::yield_now();
            sockets() < 150
        }));
    });
}

/// Reads to EOF with `read_bytes`, retaining one in `every` chunks. Then checks that the retained
/// chunks are unchanged.
fn read_and_retain_chunks(server: &Stream, total: u64, every: usize) {
    let (mut at, mut kept) = (0, Vec::new());
    for number in 0.. {
        let chunk = server.read_bytes(1 << 20).expect("open");
        if chunk.is_empty() {
            break;
        }
        assert!(chunk == pattern(at, chunk.len()), "wrong bytes at {at}");
        let len = chunk.len() as u64;
        if number % every == 0 {
            kept.push((at, chunk));
        }
        at += len;
    }
    assert_eq!(at, total);
    for (at, chunk) in kept {
        assert!(
            chunk == pattern(at, chunk.len()),
            "bytes that were kept changed"
        );
    }
}

fn spawn_bytes_writer(client: Stream, total: u64) -> thread::JoinHandle<()> {
    thread::spawn(move || {
        let mut at = 0;
        while at < total {
            let mut block = bytes::Bytes::from(pattern(at, 1 << 18));
            at += 1 << 18;
            while !block.is_empty() {
                let taken = client.write_bytes(block.clone()).expect("open");
                bytes::Buf::advance(&mut block, taken);
            }
        }
        client.close(TIMEOUT).expect("delivered");
    })
}

#[test]
fn buffers_returned_by_read_bytes_are_not_overwritten() {
    const TOTAL: u64 = 16 << 20;
    let (client, server) = pair();
    let sender = spawn_bytes_writer(client, TOTAL);
    read_and_retain_chunks(&server, TOTAL, 7);
    drop(server);
    sender.join().expect("no panic");
}

/// Retained chunks count against the endpoint's memory limit. Near the limit, `read_bytes` returns
/// copies, so the transfer continues.
#[test]
fn holding_read_buffers_beyond_memory_limit_does_not_stall_transfer() {
    const TOTAL: u64 = 12 << 20;
    let server = Endpoint::builder()
        .endpoint_config(EndpointConfig::default().with_memory(4 << 20))
        .bind((Ipv4Addr::LOCALHOST, 0))
        .expect("a free port");
    let address = server.local_addr().expect("bound");
    let listener = server.listen().expect("one listener");
    let client = Stream::connect(address).expect("a listener");
    let (server, _) = listener.accept().expect("a client");
    let sender = spawn_bytes_writer(client, TOTAL);
    read_and_retain_chunks(&server, TOTAL, 1);
    drop(server);
    sender.join().expect("no panic");
}
