//! Streams on which threads block often, so that they get direct readers.

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Shutdown, SocketAddr};
use std::sync::mpsc::{self, TryRecvError};
use std::time::Duration;
use std::{fs, io, thread};

use aqueduct::{Delivered, Endpoint, Listener, Stream};
use aqueduct_testkit::relay::{Impairments, Relay};
use aqueduct_testkit::skip;
use aqueduct_testkit::wait::{assert_bytes, bytes, eventually, loopbacks};
use socket2::{Domain, Socket, Type};

use crate::address_change::remote_config;
use crate::{isolated, isolated_with_limit};

const TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the peer's port of each connected socket on `port`, in this thread's network namespace.
pub(crate) fn dedicated(port: u16) -> Vec<u16> {
    let read = |name| fs::read_to_string(format!("/proc/thread-self/net/{name}"));
    let tables = ["udp", "udp6"].map(|name| read(name).unwrap_or_default());
    let port_of = |address: &str| u16::from_str_radix(address.rsplit_once(':')?.1, 16).ok();
    let rows = tables.iter().flat_map(|table| table.lines().skip(1));
    let peers = rows.filter_map(|row| {
        let mut ports = row.split_whitespace().skip(1).map(port_of);
        let (local, peer) = (ports.next()??, ports.next()??);
        (local == port && peer != 0).then_some(peer)
    });
    peers.collect()
}

fn descriptors() -> usize {
    fs::read_dir("/proc/self/fd").expect("Linux").count()
}

fn requests(mut stream: &Stream, count: u64) {
    for seed in 0..count {
        let mut response = [0; 256];
        stream.write_all(&bytes(seed, 256)).expect("open");
        stream.read_exact(&mut response).expect("an echo");
        assert_bytes(seed, &response);
    }
}

/// Accepts a connection, and echoes on a thread until the stream ends.
fn serve(listener: &Listener) -> thread::JoinHandle<io::Result<u64>> {
    let (stream, _) = listener.accept().expect("a client");
    thread::spawn(move || io::copy(&mut &stream, &mut &stream))
}

fn served(listener: &Listener, stream: io::Result<Stream>) -> Stream {
    let stream = stream.expect("a listener");
    stream.set_read_timeout(Some(TIMEOUT)).expect("valid");
    serve(listener);
    stream
}

/// Calls `act` while a thread makes requests on each of the `streams`.
pub(crate) fn while_busy<T>(streams: &[Stream], act: impl FnOnce() -> T) -> T {
    thread::scope(|scope| {
        let start = |stream| {
            let (running, stopped) = mpsc::channel::<()>();
            scope.spawn(move || {
                requests(stream, 1);
                while stopped.try_recv() == Err(TryRecvError::Empty) {
                    requests(stream, 10);
                }
            });
            running
        };
        let _running = Vec::from_iter(streams.iter().map(start));
        act()
    })
}

fn until_dedicated(streams: &[Stream], port: u16) {
    while_busy(streams, || {
        eventually("each stream has a dedicated socket", || {
            dedicated(port).len() == streams.len()
        });
    });
}

fn listener(at: &str, shards: usize) -> (Listener, u16) {
    let builder = Endpoint::builder().shards(shards).config(remote_config());
    let listener = builder.bind(at).and_then(|it| it.listen());
    let listener = listener.expect("a free port");
    let port = listener.local_addr().expect("bound").port();
    (listener, port)
}

fn is_open_to_others(at: SocketAddr) -> bool {
    let socket = Socket::new(Domain::for_address(at), Type::DGRAM, None).expect("a descriptor");
    socket.set_reuse_address(true).expect("supported");
    socket.set_reuse_port(true).expect("supported");
    socket.bind(&at.into()).is_ok()
}

/// Whether any socket without `SO_REUSEPORT` keeps others from its port. On Linux 6.1, only the
/// first that the kernel finds does.
pub(crate) fn bind_checks_every_socket() -> bool {
    let open = || Socket::new(Domain::IPV4, Type::DGRAM, None).expect("a descriptor");
    let (oldest, newest) = (open(), open());
    let any = SocketAddr::from(([0; 4], 0));
    oldest.bind(&any.into()).expect("a free port");
    let at = oldest.local_addr().expect("bound");
    for socket in [&oldest, &newest] {
        socket.set_reuse_port(true).expect("supported");
    }
    newest.bind(&at).expect("a shared port");
    oldest.set_reuse_port(false).expect("supported");
    !is_open_to_others(at.as_socket().expect("IPv4"))
}

#[test]
fn only_busy_streams_have_dedicated_sockets() {
    isolated(|| {
        let [own, other]: [IpAddr; 2] = [[127, 0, 0, 1].into(), [127, 0, 0, 2].into()];
        let mut cases = vec![("127.0.0.1:0", own, 1), ("0.0.0.0:0", other, 3)];
        if let Some(&v6) = loopbacks().get(1) {
            cases.extend([("[::]:0", other, 1), ("[::]:0", v6, 3)]);
        }
        for (at, ip, shards) in cases {
            let (listener, port) = listener(at, shards);
            let connect = || served(&listener, Stream::connect((ip, port)));
            let mut streams = Vec::from_iter((0..4).map(|_| connect()));
            streams.iter().for_each(|stream| requests(stream, 10));
            assert!(
                dedicated(port).is_empty(),
                "{at}: these are too few requests"
            );

            until_dedicated(&streams, port);
            if shards == 1 || bind_checks_every_socket() {
                assert!(!is_open_to_others((ip, port).into()), "{at}");
            }
            let quiet = while_busy(&streams, connect);
            requests(&quiet, 1);
            eventually("idle streams lose theirs", || dedicated(port).is_empty());

            until_dedicated(&streams, port);
            assert!(streams.iter().all(|it| it.info().failovers == 0));
            streams.clear();
            eventually("closed streams lose theirs", || dedicated(port).is_empty());
        }
    });
}

/// The limit allows eight, and each connection needs two, because both ends are in this process.
#[test]
fn direct_readers_exist_only_while_every_busy_stream_can_have_one() {
    isolated_with_limit(256, || {
        let (listener, port) = listener("127.0.0.1:0", 1);
        let connect = |_| served(&listener, Stream::connect(("127.0.0.1", port)));
        let (few, more) = ([0; 4].map(connect), [0; 4].map(connect));
        let before = descriptors();
        while_busy(&few, || {
            let has_all = || dedicated(port).len() == few.len();
            eventually("the few have direct readers", has_all);
            while_busy(&more, || {
                eventually("all direct readers end", || descriptors() <= before);
            });
            eventually("the few have them again", has_all);
        });
    });
}

#[test]
fn direct_readers_take_a_bounded_share_of_the_descriptors() {
    const LIMIT: usize = 128;
    isolated_with_limit(LIMIT, || {
        let (listener, port) = listener("127.0.0.1:0", 1);
        let connect = |_| served(&listener, Stream::connect(("127.0.0.1", port)));
        let streams = Vec::from_iter((0..4).map(connect));
        let before = descriptors();
        let run = |streams: &[Stream]| {
            thread::scope(|scope| {
                for stream in streams {
                    scope.spawn(|| requests(stream, 100));
                }
            });
        };
        until_dedicated(&streams[..2], port);
        run(&streams);
        // A dedicated socket closes a moment after its direct reader has ended.
        assert!(descriptors() <= before + 4 * (LIMIT / 32));
        while_busy(&streams, || {
            eventually("the direct readers end", || descriptors() <= before);
        });

        let open = |_| fs::File::open("/dev/null").expect("a descriptor");
        let files = Vec::from_iter((0..LIMIT / 2).map(open));
        // The streams above count as busy for up to half a second.
        thread::park_timeout(Duration::from_millis(500));
        run(&streams[..1]);
        assert!(descriptors() <= before + files.len(), "half are in use");
    });
}

#[test]
fn dedicated_socket_follows_its_peer_to_a_new_port() {
    isolated(|| {
        let (listener, port) = listener("127.0.0.1:0", 1);
        let relay = Relay::start(([127, 0, 0, 1], port).into(), Impairments::default());
        let streams = [served(&listener, Stream::connect(relay.local_addr()))];
        while_busy(&streams, || {
            let mut seen = Vec::new();
            for _ in 0..3 {
                eventually("a socket for the new port", || match dedicated(port)[..] {
                    [peer] if peer != port && !seen.contains(&peer) => {
                        seen.push(peer);
                        true
                    }
                    _ => false,
                });
                relay.rebind();
            }
        });
    });
}

#[test]
fn streams_of_one_endpoint_share_the_listeners_socket() {
    isolated(|| {
        for shards in [1, 3] {
            let (listener, port) = listener("127.0.0.1:0", shards);
            let endpoint = Endpoint::bind("127.0.0.1:0").expect("a free port");
            let connect = || served(&listener, endpoint.connect(("127.0.0.1", port)));
            let mut streams = vec![connect()];
            until_dedicated(&streams, port);
            let others = while_busy(&streams, || [(); 3].map(|()| connect()));
            streams.extend(others);
            streams.iter().for_each(|stream| requests(stream, 100));
            while_busy(&streams, || {
                eventually("none has one", || dedicated(port).is_empty());
            });
        }
    });
}

/// Returns a client and its peer, which both have direct readers and no thread.
fn direct_pair(listener: &Listener, client: io::Result<Stream>) -> [Stream; 2] {
    let (client, mut server) = (
        client.expect("a path"),
        listener.accept().expect("a client").0,
    );
    let echo = thread::spawn(move || {
        let mut request = [0; 256];
        loop {
            server.read_exact(&mut request).expect("a request");
            if request == [0; 256] {
                return server;
            }
            server.write_all(&request).expect("open");
        }
    });
    let port = listener.local_addr().expect("bound").port();
    until_dedicated(std::slice::from_ref(&client), port);
    (&client).write_all(&[0; 256]).expect("open");
    [client, echo.join().expect("no panic")]
}

#[test]
fn directly_read_stream_is_served_without_its_thread_and_wakes_it_for_a_shutdown() {
    isolated(|| {
        for first in [0, 1] {
            let (listener, port) = listener("127.0.0.1:0", 1);
            let pair = direct_pair(&listener, Stream::connect(("127.0.0.1", port)));
            let (mut ours, mut theirs) = (&pair[first], &pair[1 - first]);
            theirs.write_all(&bytes(1, 20_000)).expect("open");
            let acked = theirs.wait_delivered(Delivered::Acked, TIMEOUT);
            acked.expect("the event loop receives");
            let mut got = vec![0; 20_000];
            ours.read_exact(&mut got).expect("buffered");
            assert_bytes(1, &got);

            (ours.set_read_timeout(Some(Duration::from_millis(5)))).expect("valid");
            let error = ours.read(&mut got).expect_err("nothing was sent");
            assert_eq!(error.kind(), ErrorKind::WouldBlock);

            ours.set_read_timeout(None).expect("valid");
            thread::scope(|scope| {
                let reader = scope.spawn(move || ours.read(&mut got).expect("no reset"));
                thread::park_timeout(Duration::from_millis(5));
                ours.shutdown(Shutdown::Read).expect("open");
                assert_eq!(reader.join().expect("no panic"), 0);
            });
        }
    });
}

/// The kernel queues the ICMP errors about that peer on the dedicated socket.
#[test]
fn dedicated_socket_reports_a_closed_port() {
    isolated(|| {
        let listener = Listener::bind("127.0.0.1:0").expect("a free port");
        let relay = Relay::start(
            listener.local_addr().expect("bound"),
            Impairments::default(),
        );
        let [client, mut server] = direct_pair(&listener, Stream::connect(relay.local_addr()));
        relay.stop();
        server.write_all(b"anyone?").expect("open");
        server.set_read_timeout(Some(TIMEOUT)).expect("valid");
        let error = server.read(&mut [0; 8]).expect_err("the port is closed");
        assert_eq!(error.kind(), ErrorKind::ConnectionReset);
        client.abort(300);
    });
}

#[test]
fn blocked_thread_continues_after_a_failover() {
    isolated(|| {
        let (listener, port) = listener("127.0.0.1:0", 1);
        let relay = |()| Relay::start(([127, 0, 0, 1], port).into(), Impairments::default());
        let relays = [(); 2].map(relay);
        let addresses = relays.each_ref().map(Relay::local_addr);
        relays[1].cut(true);
        let streams = [served(&listener, Stream::connect(&addresses[..]))];
        until_dedicated(&streams, port);
        relays[1].cut(false);
        while_busy(&streams, || {
            relays[0].cut(true);
            eventually("a failover", || streams[0].info().failovers > 0);
        });
        until_dedicated(&streams, port);
    });
}

#[test]
fn port_is_bound_again_while_and_right_after_its_streams_are_busy() {
    isolated(|| {
        for (first, second) in [(1, 1), (3, 3), (1, 3)] {
            let (old, port) = listener("127.0.0.1:0", first);
            let at = format!("127.0.0.1:{port}");
            let connect = |listener| served(listener, Stream::connect(&at));
            let streams = [(); 2].map(|()| connect(&old));
            until_dedicated(&streams, port);
            let new = while_busy(&streams, || {
                drop(old);
                let (new, _) = listener(&at, second);
                (0..6).for_each(|_| requests(&served(&new, Stream::connect(&at)), 50));
                new
            });
            streams.iter().for_each(|stream| requests(stream, 50));
            assert!(streams.iter().all(|it| it.info().failovers == 0));
            drop((streams, new));
            requests(&served(&listener(&at, first).0, Stream::connect(&at)), 50);
        }
    });
}

/// The kernel lets only the port's owner bind it again.
#[test]
fn server_that_has_dropped_its_privileges_serves_busy_streams() {
    isolated(|| {
        if !rustix::process::geteuid().is_root() {
            return skip("only root can change its user");
        }
        let (listener, port) = listener("127.0.0.1:0", 1);
        let nobody = rustix::process::Uid::from_raw(65_534);
        rustix::thread::set_thread_uid(nobody).expect("root");
        let streams = [(); 2].map(|()| served(&listener, Stream::connect(("127.0.0.1", port))));
        streams.iter().for_each(|stream| requests(stream, 300));
        assert!(dedicated(port).is_empty());
        requests(&served(&listener, Stream::connect(("127.0.0.1", port))), 1);
    });
}

#[test]
fn reader_and_writer_share_a_direct_reader_under_loss() {
    const LEN: usize = 3_000_000;
    isolated(|| {
        let impairments = Impairments {
            loss: 0.02,
            reorder: 0.05,
            seed: 5,
            ..Impairments::default()
        };
        println!("{impairments:?}");
        let (listener, port) = listener("127.0.0.1:0", 1);
        let relay = Relay::start(([127, 0, 0, 1], port).into(), impairments);
        let pair = direct_pair(&listener, Stream::connect(relay.local_addr()));
        thread::scope(|scope| {
            for (seed, mut stream) in (0..).zip(&pair) {
                stream.set_read_timeout(Some(TIMEOUT)).expect("valid");
                scope.spawn(move || stream.write_all(&bytes(seed, LEN)).expect("open"));
                scope.spawn(move || {
                    let mut got = vec![0; LEN];
                    stream.read_exact(&mut got).expect("all data");
                    assert_bytes(1 - seed, &got);
                });
            }
        });
    });
}

#[test]
fn directly_read_streams_continue_on_tokio() {
    isolated(|| {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};

        let (listener, port) = listener("127.0.0.1:0", 1);
        let pair = direct_pair(&listener, Stream::connect(("127.0.0.1", port)));
        let exchange = async {
            let convert = |stream| aqueduct::tokio::Stream::from_std(stream).expect("a runtime");
            let mut pair = pair.map(convert);
            for number in 0..100 {
                pair[0].write_u32(number).await.expect("open");
                assert_eq!(pair[1].read_u32().await.expect("open"), number);
                pair.reverse();
            }
        };
        let runtime = tokio::runtime::Runtime::new().expect("threads");
        let exchanged = runtime.block_on(async { tokio::time::timeout(TIMEOUT, exchange).await });
        exchanged.expect("the event loop receives");
    });
}

/// Each filter adds to the earlier ones, and makes the opening of a socket fail at an earlier step.
#[test]
#[cfg(target_arch = "x86_64")]
fn server_whose_seccomp_filter_refuses_a_socket_serves_busy_streams() {
    use nix::libc::{EPERM, SYS_bind, SYS_connect, SYS_socket};
    use seccompiler::{SeccompAction, SeccompFilter, TargetArch};

    isolated(|| {
        let (listener, port) = listener("127.0.0.1:0", 1);
        let connect = || served(&listener, Stream::connect(("127.0.0.1", port)));
        let cases = [SYS_connect, SYS_bind, SYS_socket].map(|call| (call, [connect(), connect()]));
        let other = Socket::new(Domain::IPV4, Type::DGRAM, None).expect("a descriptor");
        other.set_reuse_port(true).expect("supported");
        for (call, streams) in &cases {
            let (rules, refuse) = ([(*call, vec![])].into(), SeccompAction::Errno(EPERM as u32));
            let filter =
                SeccompFilter::new(rules, SeccompAction::Allow, refuse, TargetArch::x86_64);
            let program: Vec<_> = filter.and_then(TryInto::try_into).expect("a valid filter");
            seccompiler::apply_filter_all_threads(&program).expect("seccomp");
            streams.iter().for_each(|stream| requests(stream, 300));
            assert!(dedicated(port).is_empty(), "system call {call}");
            if *call == SYS_connect {
                let at = listener.local_addr().expect("bound");
                let error = other.bind(&at.into()).expect_err("the port stays closed");
                assert_eq!(error.kind(), ErrorKind::AddrInUse);
            }
        }
    });
}
