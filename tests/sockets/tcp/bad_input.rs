//! TCP connections that are not from an aqueduct client.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::thread;
use std::time::{Duration, Instant};

use aqueduct::protocol::limits::TCP_PENDING_LIFE;
use aqueduct::protocol::wire::framing::PREFIX;
use aqueduct::{Config, Listener, Stream, TcpMode};
use aqueduct_testkit::tier;
use aqueduct_testkit::wait::eventually;

use super::{TIMEOUT, configs, exchange, open_descriptors, pair};
use crate::{isolated, isolated_with_limit};

/// Returns whether the server closes the connection within `limit`, without sending a byte.
fn is_closed(mut stream: &TcpStream, limit: Duration) -> bool {
    stream.set_read_timeout(Some(limit)).unwrap();
    match stream.read(&mut [0]) {
        Ok(len) => len == 0,
        Err(error) => error.kind() == ErrorKind::ConnectionReset,
    }
}

#[test]
fn wrong_prefix_or_length_closes_at_once() {
    isolated(|| {
        let config = Config::new().with_tcp(TcpMode::Only);
        let framed = |len: u16| [&PREFIX[..], &len.to_be_bytes()].concat();
        let http = b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n".to_vec();
        for shards in [1, 2] {
            let builder = aqueduct::Endpoint::builder()
                .shards(shards)
                .config(config.clone());
            let listener = builder.bind("127.0.0.1:0").unwrap().listen().unwrap();
            let to = listener.local_addr().unwrap();
            for input in [
                http.clone(),
                vec![0x16],
                framed(0),
                framed(31),
                framed(16_385),
            ] {
                let mut stream = TcpStream::connect(to).unwrap();
                stream.write_all(&input).unwrap();
                assert!(is_closed(&stream, Duration::from_secs(2)), "{input:?}");
            }
            exchange(&pair(&listener, to, &config), 1_000);
        }
    });
}

#[test]
fn other_kind_of_server_refuses_the_connect() {
    isolated(|| {
        let bind = |_| {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            Some((UdpSocket::bind(listener.local_addr().ok()?).ok()?, listener))
        };
        let (udp, listener) = (0..100).find_map(bind).expect("a free port");
        let to = listener.local_addr().unwrap();
        // This keeps other tests off the UDP port, which looks closed to every other sender.
        udp.connect(to).unwrap();
        for mode in [TcpMode::Fallback, TcpMode::Only] {
            let listener = listener.try_clone().unwrap();
            let server = thread::spawn(move || {
                let (mut stream, _) = listener.accept().unwrap();
                stream.write_all(b"HTTP/1.1 400 Bad Request\r\n").unwrap();
                stream
            });
            let error = Stream::connect_with(to, &Config::new().with_tcp(mode)).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
            assert!(error.to_string().contains("does not speak"), "{error}");
            server.join().unwrap();
        }
    });
}

#[test]
fn silent_and_slow_clients_are_bounded() {
    const DESCRIPTORS: usize = 256;
    const PENDING: usize = DESCRIPTORS / 4;
    isolated_with_limit(DESCRIPTORS, || {
        let config = Config::new().with_tcp(TcpMode::Only);
        let listener = Listener::bind_with("127.0.0.1:0", &config).unwrap();
        let to = listener.local_addr().unwrap();
        let honest = pair(&listener, to, &config);
        let (before, began) = (open_descriptors(), Instant::now());
        let idle = Vec::from_iter((0..PENDING + 40).map(|_| TcpStream::connect(to).unwrap()));
        let mut slow = TcpStream::connect(to).unwrap();
        slow.write_all(&[&PREFIX[..], &[0x40, 0]].concat()).unwrap();
        let accepted = || open_descriptors() - before - idle.len() - 1;
        eventually("the limit is reached", || accepted() >= PENDING);
        // A new client evicts an idle one, and no established one.
        let newcomer = pair(&listener, to, &config);
        assert!(is_closed(&idle[0], Duration::from_millis(100)));
        assert!(accepted() <= PENDING + 3, "{}", accepted());
        exchange(&newcomer, 1_000);
        if tier(false, true) {
            while slow.write_all(&[0]).is_ok() && !is_closed(&slow, Duration::from_millis(100)) {}
            assert!(began.elapsed() < TCP_PENDING_LIFE + Duration::from_secs(2));
            assert!(idle.iter().all(|it| is_closed(it, Duration::from_secs(1))));
        }
        exchange(&honest, 1_000);
    });
}

/// Reads `skipped` bytes and one frame.
fn read_frame(mut from: &TcpStream, skipped: usize) -> Vec<u8> {
    let mut bytes = vec![0; skipped + 2];
    from.set_read_timeout(Some(TIMEOUT)).unwrap();
    from.read_exact(&mut bytes).unwrap();
    let len = u16::from_be_bytes([bytes[skipped], bytes[skipped + 1]]);
    from.take(len.into()).read_to_end(&mut bytes).unwrap();
    bytes
}

/// Returns a TCP connection whose client has begun the TLS handshake, and never continues.
fn stalled_handshake(to: SocketAddr, config: &Config) -> TcpStream {
    let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
    let _client = aqueduct::mio::Stream::connect_with(proxy.local_addr().unwrap(), config).unwrap();
    let (mut near, mut far) = (proxy.accept().unwrap().0, TcpStream::connect(to).unwrap());
    far.write_all(&read_frame(&near, PREFIX.len())).unwrap();
    near.write_all(&read_frame(&far, PREFIX.len())).unwrap();
    far.write_all(&read_frame(&near, 0)).unwrap();
    read_frame(&far, 0);
    far
}

#[test]
fn stalled_handshakes_of_all_shards_share_one_bound() {
    const DESCRIPTORS: usize = 320;
    isolated_with_limit(DESCRIPTORS, || {
        let [_, config] = configs(TcpMode::Only).map(|it| it.with_fast_handshake(false));
        let builder = aqueduct::Endpoint::builder()
            .shards(4)
            .config(config.clone());
        let listener = builder.bind("127.0.0.1:0").unwrap().listen().unwrap();
        let to = listener.local_addr().unwrap();
        let honest = pair(&listener, to, &config);
        let stalled = (0..DESCRIPTORS / 4 + 10).map(|_| stalled_handshake(to, &config));
        let stalled = Vec::from_iter(stalled);
        let is_open = |mut link: &TcpStream| {
            link.set_nonblocking(true).unwrap();
            let read = link.read_to_end(&mut Vec::new());
            read.is_err_and(|it| it.kind() == ErrorKind::WouldBlock)
        };
        assert_eq!(
            stalled.iter().filter(|it| is_open(it)).count(),
            DESCRIPTORS / 4
        );
        exchange(&pair(&listener, to, &config), 1_000);
        // Without a listener, an evicted link could not be replaced.
        drop(listener);
        exchange(&honest, 1_000);
    });
}
