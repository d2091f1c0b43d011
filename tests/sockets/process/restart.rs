//! Tests in which a new listener binds a port while the old one's connections continue.
//!
//! Those with several processes run the servers and the clients in two network namespaces.

mod busy_listener;
mod in_process;
mod server;

use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::panic::resume_unwind;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::mpsc::{self, TryRecvError};
use std::thread;
use std::time::Duration;

use aqueduct::{Endpoint, Stream, TcpMode};
use aqueduct_testkit::cases;
use aqueduct_testkit::wait::{assert_bytes, bytes, eventually};
use nix::sched::{CloneFlags, setns};

use self::server::{Key, LAST_RESPONSE, Server};
use crate::isolated;
use crate::path_mtu::Link;

const TIMEOUT: Duration = Duration::from_secs(20);
const V4: &str = "10.77.0.2:700";
const V6: &str = "[fd77::2]:700";

/// Runs `case` on a thread in the clients' namespace.
fn with_hosts(case: impl FnOnce(&Hosts) + Send) {
    isolated(|| {
        let Some(link) = Link::new(1_500) else { return };
        let hosts = Hosts(link);
        hosts.inside(0, || case(&hosts));
    });
}

struct Hosts(Link);

impl Hosts {
    fn inside<T: Send>(&self, host: usize, act: impl FnOnce() -> T + Send) -> T {
        let namespace = File::open(format!("/run/netns/{}", self.0.name(host))).expect("it exists");
        let enter_and_act = || {
            setns(namespace, CloneFlags::CLONE_NEWNET).expect("root");
            act()
        };
        let joined = thread::scope(|scope| scope.spawn(enter_and_act).join());
        joined.unwrap_or_else(|panic| resume_unwind(panic))
    }

    /// Starts a server that does not listen yet.
    fn idle(&self) -> Server {
        self.inside(1, Server::new)
    }

    fn listening(&self, api: &str, at: &str, tag: u8, key: &Key) -> Server {
        let mut server = self.idle();
        assert_eq!(server.bind(api, at, tag, key), "ok", "{api} at {at}");
        server
    }
}

/// Returns an endpoint, whose connections all have one client address.
fn endpoint(key: &Key) -> Endpoint {
    let builder = Endpoint::builder().config(key.config());
    builder.bind("[::]:0").expect("a free port")
}

/// Checks that the server with this tag has accepted the stream.
#[track_caller]
fn served_by(tag: u8, stream: std::io::Result<Stream>) -> Stream {
    let (mut stream, mut got) = (stream.expect("a listener"), [0]);
    stream.set_read_timeout(Some(TIMEOUT)).expect("valid");
    stream.read_exact(&mut got).expect("a tag");
    assert_eq!(got, [tag]);
    stream
}

#[track_caller]
fn assert_echo(streams: &[Stream], len: usize) {
    for (seed, mut stream) in (0..).zip(streams) {
        stream.write_all(&bytes(seed, len)).expect("open");
    }
    for (seed, mut stream) in (0..).zip(streams) {
        let mut got = vec![0; len];
        stream.read_exact(&mut got).expect("an echo");
        assert_bytes(seed, &got);
    }
}

/// Calls `act` while data flows on `streams`.
fn under_load<T>(streams: &[Stream], act: impl FnOnce() -> T) -> T {
    let rounds = &AtomicUsize::new(0);
    let two_rounds = || {
        let before = rounds.load(Relaxed);
        eventually("the streams echo", || rounds.load(Relaxed) >= before + 2);
    };
    thread::scope(|scope| {
        let (_running, stopped) = mpsc::channel::<()>();
        scope.spawn(move || {
            while stopped.try_recv() == Err(TryRecvError::Empty) {
                assert_echo(streams, 10_000);
                rounds.fetch_add(1, Relaxed);
            }
        });
        two_rounds();
        let result = act();
        two_rounds();
        result
    })
}

#[test]
fn busy_streams_survive_a_restart() {
    let apis = ["blocking", "tokio", "socket", "mio", "4"];
    let addresses = [
        (V4, [V4, V4]),
        (V6, [V6, V6]),
        ("0.0.0.0:700", [V4, "10.77.0.3:700"]),
        ("[::]:700", [V4, V6]),
    ];
    with_hosts(|hosts| {
        hosts.0.change(1, "addr add 10.77.0.3/24 dev v");
        for (mode, key) in Key::both_modes().iter().enumerate() {
            for (index, api) in apis.into_iter().enumerate() {
                let all = addresses.iter().cycle().skip(index + mode).take(4);
                for (at, targets) in aqueduct_testkit::cases(all) {
                    println!("{api} at {at}, mode {mode}");
                    restart(hosts, api, at, *targets, key);
                }
            }
        }
    });
}

#[test]
fn tcp_port_passes_to_the_successor() {
    with_hosts(|hosts| {
        let apis = ["blocking+tcp", "4+tcp", "socket+tcp"].into_iter();
        for (api, key) in apis.zip(Key::both_modes().iter().cycle()) {
            let (mut old, mut new) = (hosts.listening(api, V4, 1, key), hosts.idle());
            let open = |tag| {
                let connect = |mode| Stream::connect_with(V4, &key.config().with_tcp(mode));
                [TcpMode::Only, TcpMode::Fallback].map(|mode| served_by(tag, connect(mode)))
            };
            let before = open(1);
            let after = under_load(&before, || {
                old.drop_listener();
                assert_eq!(new.bind(api, V4, 2, key), "ok", "{api}");
                open(2)
            });
            assert_echo(&after, 10_000);
        }
    });
}

#[test]
fn killed_server_ends_a_stream_over_tcp() {
    with_hosts(|hosts| {
        let (key, wait) = (Key::default(), Duration::from_millis(200));
        let server = hosts.listening("blocking+tcp", V4, 1, &key);
        let config = key.config().with_tcp(TcpMode::Only);
        let stream = Stream::connect_with(V4, &config.with_unreachable_timeout(wait));
        let mut stream = served_by(1, stream);
        drop(server);
        assert_eq!(
            stream.read(&mut [0]).map_err(|it| it.kind()),
            Err(ErrorKind::ConnectionReset)
        );
    });
}

#[test]
fn exit_delivers_the_response_over_tcp() {
    with_hosts(|hosts| {
        let (key, mut got) = (Key::default(), Vec::new());
        let mut server = hosts.listening("exits+tcp", V4, 1, &key);
        let stream = Stream::connect_with(V4, &key.config().with_tcp(TcpMode::Only));
        stream
            .expect("a listener")
            .read_to_end(&mut got)
            .expect("a clean end");
        assert_eq!(got.len(), LAST_RESPONSE);
        assert_bytes(7, &got);
        assert!(server.has_succeeded());
    });
}

fn restart(hosts: &Hosts, api: &str, at: &str, targets: [&str; 2], key: &Key) {
    let (mut old, mut new) = (hosts.listening(api, at, 1, key), hosts.idle());
    let shared = endpoint(key);
    let open = |tag| {
        let own = targets.map(|to| served_by(tag, Stream::connect_with(to, &key.config())));
        let shared = targets.map(|to| served_by(tag, shared.connect(to)));
        Vec::from_iter(own.into_iter().chain(shared))
    };
    let before = open(1);
    assert_eq!(new.bind(api, at, 2, key), "AddrInUse");
    let after = under_load(&before, || {
        old.drop_listener();
        assert_eq!(new.bind(api, at, 2, key), "ok");
        open(2)
    });
    assert_eq!(old.bind(api, at, 3, key), "AddrInUse");
    assert_echo(&before, 100);
    for stream in before {
        stream.close(TIMEOUT).expect("acknowledged");
    }
    drop(old);
    assert_echo(&after, 100);
    assert_eq!(hosts.idle().bind(api, at, 3, key), "AddrInUse");
}

#[test]
fn draining_processes_survive_each_others_death() {
    with_hosts(|hosts| {
        for key in cases(&Key::both_modes()) {
            let client = endpoint(key);
            let start = |tag, shards| {
                let mut server = hosts.listening(shards, V4, tag, key);
                let streams = Vec::from_iter((0..12).map(|_| served_by(tag, client.connect(V4))));
                assert_eq!(hosts.idle().bind(shards, V4, 0, key), "AddrInUse");
                server.drop_listener();
                (server, streams)
            };
            let (first, second, third) = (start(1, "1"), start(2, "4"), start(3, "2"));
            let newest = hosts.listening("1", V4, 4, key);
            for (_, streams) in [&first, &second, &third] {
                assert_echo(streams, 5_000);
            }
            under_load(&first.1, || drop(second));
            under_load(&first.1, || drop(newest));
            assert_echo(&third.1, 5_000);
            let refused = client.connect(V4).expect_err("no listener");
            assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
            let fifth = under_load(&third.1, || start(5, "3"));
            drop(third);
            assert_echo(&fifth.1, 5_000);
            drop(fifth);
            assert_echo(&first.1, 5_000);
        }
    });
}

#[test]
fn many_streams_drain_with_few_descriptors() {
    let counts = aqueduct_testkit::tier([100, 50], [1_000, 1_000]);
    with_hosts(|hosts| {
        for (key, count) in Key::both_modes().iter().zip(counts) {
            let mut old = hosts.inside(1, || Server::with_limit(40));
            assert_eq!(old.bind("tokio", V4, 1, key), "ok");
            let clients = Vec::from_iter((0..50).map(|_| endpoint(key)));
            let opened = clients.iter().cycle().take(count).map(|it| it.connect(V4));
            let opened = Vec::from_iter(opened).into_iter();
            let streams = Vec::from_iter(opened.map(|it| served_by(1, it)));
            old.drop_listener();
            let _new = hosts.listening("tokio", V4, 2, key);
            streams.chunks(20).for_each(|some| assert_echo(some, 1_000));
            served_by(2, clients[0].connect(V4));
        }
    });
}

#[test]
fn process_without_descriptors_keeps_its_port() {
    with_hosts(|hosts| {
        let key = &Key::default();
        let mut old = hosts.listening("blocking", V4, 1, key);
        let mut streams = vec![served_by(1, Stream::connect(V4))];
        old.drop_listener();
        let mut new = hosts.listening("blocking", V4, 2, key);
        streams.push(served_by(2, Stream::connect(V4)));
        assert_eq!(new.ask("exhaust"), "ok");
        new.drop_listener();
        assert_eq!(hosts.idle().bind("blocking", V4, 3, key), "AddrInUse");
        assert_echo(&streams, 100);
    });
}

#[test]
fn paused_process_keeps_its_port_and_streams() {
    with_hosts(|hosts| {
        let key = &Key::default();
        let (mut old, mut new) = (hosts.listening("blocking", V4, 1, key), hosts.idle());
        let streams = [served_by(1, Stream::connect(V4))];
        old.drop_listener();
        old.pause();
        assert_eq!(new.bind("blocking", V4, 2, key), "AddrInUse");
        old.resume();
        assert_echo(&streams, 100);
        assert_eq!(new.bind("blocking", V4, 2, key), "ok");
        // Once it has handed over, it cannot hold up the new listener.
        old.pause();
        (&streams[0]).write_all(b"x").expect("open");
        assert_echo(&[served_by(2, Stream::connect(V4))], 100_000);
        old.resume();
        let [stream] = streams;
        served_by(b'x', Ok(stream));
    });
}

#[test]
fn another_user_cannot_take_the_port() {
    with_hosts(|hosts| {
        let (key, at) = (&Key::default(), "10.77.0.2:7000");
        let mut old = hosts.listening("blocking", at, 1, key);
        let streams = [served_by(1, Stream::connect(at))];
        old.drop_listener();
        let mut other = hosts.inside(1, Server::of_another_user);
        assert_eq!(other.bind("blocking", at, 2, key), "AddrInUse");
        assert_eq!(other.ask(&format!("share {at}")), "AddrInUse");
        assert_eq!(other.ask(&format!("request {at}")), "PermissionDenied");
        assert_eq!(hosts.idle().ask(&format!("request {at}")), "ok");
        assert_echo(&streams, 100);

        // Nor does a listener accept sockets that another user can still read.
        let at = "10.77.0.2:7001";
        assert_eq!(other.bind("blocking", at, 2, key), "ok");
        let _stream = served_by(2, Stream::connect(at));
        other.drop_listener();
        assert_eq!(hosts.idle().bind("blocking", at, 3, key), "AddrInUse");
    });
}

#[test]
fn port_can_be_bound_during_the_exit_drain() {
    with_hosts(|hosts| {
        for key in cases(&Key::both_modes()) {
            let (mut old, mut new) = (hosts.listening("exits", V4, 1, key), hosts.idle());
            let narrow = key.config().with_receive_window(4_096);
            let mut stream = Stream::connect_with(V4, &narrow).expect("a listener");
            stream.set_read_timeout(Some(TIMEOUT)).expect("valid");
            stream.peek(&mut [0]).expect("a response");
            eventually("the exit drain begins", || {
                new.bind("blocking", V4, 2, key) == "ok"
            });
            served_by(2, Stream::connect_with(V4, &narrow));
            assert!(old.is_running());
            let mut got = Vec::new();
            stream.read_to_end(&mut got).expect("a clean EOF");
            assert_eq!(got.len(), LAST_RESPONSE);
            assert_bytes(7, &got);
            assert!(old.has_succeeded());
        }
    });
}
