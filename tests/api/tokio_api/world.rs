//! The hosts of `aqueduct::sim::tokio`: their addresses, time, faults and seeds.

mod controls;
mod differential;
mod time;

use std::cell::Cell;
use std::io::{self, ErrorKind};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use aqueduct::sim::tokio::{Listener, Stream, World, with_sim};
use aqueduct::sim::{Fate, HostId, Link, Loss, seed, twice};
use aqueduct::{Config, EndpointConfig, TcpMode, Transport};
use aqueduct_secure::{PrivateKey, Security};
use aqueduct_testkit::wait::{assert_bytes, bytes};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const DELAY: Duration = Duration::from_millis(20);

fn two_hosts(seed: u64, link: Link) -> (World, HostId, HostId) {
    let mut world = World::new(seed);
    let (client, server) = (world.add_host("client"), world.add_host("server"));
    world.link(client, server, link.delay(DELAY));
    (world, client, server)
}

async fn echo_with(port: u16, config: Config) -> io::Result<()> {
    let listener = Listener::bind_with(("0.0.0.0", port), &config).await?;
    loop {
        let (mut from, mut to) = listener.accept().await?.0.into_split();
        tokio::spawn(async move { tokio::io::copy(&mut from, &mut to).await });
    }
}

async fn echo() -> io::Result<()> {
    echo_with(7, Config::default()).await
}

async fn ping(stream: &mut Stream) -> io::Result<Duration> {
    let sent = Instant::now();
    stream.write_u8(9).await?;
    assert_eq!(stream.read_u8().await?, 9);
    Ok(sent.elapsed())
}

async fn refusal(address: &str) -> ErrorKind {
    Stream::connect(address).await.unwrap_err().kind()
}

#[test]
fn a_seed_repeats_a_lossy_run_with_several_tasks() {
    let run = |seed| {
        let link = Link::new().rate_bits(10_000_000).queue_bytes(50_000);
        let (mut world, client, server) = two_hosts(seed, link.loss(Loss::random(0.05)));
        world.start(server, echo);
        let transfer = async |number| {
            let (began, mut got) = (Instant::now(), Vec::new());
            let mut stream = Stream::connect("server:7").await.unwrap();
            stream.write_all(&bytes(number, 100_000)).await.unwrap();
            stream.shutdown().await.unwrap();
            assert_eq!(stream.read_to_end(&mut got).await.unwrap(), 100_000);
            assert_bytes(number, &got);
            began.elapsed()
        };
        let tasks = [1, 2, 3].map(|it| world.spawn(client, transfer(it)));
        (tasks.map(|it| world.join(it)), world.trace().hash())
    };
    assert_eq!(run(seed(1)), run(seed(1)));
    assert_ne!(run(seed(1)), run(seed(1) + 1));
}

#[test]
fn hosts_have_names_and_ports_as_real_ones_do() {
    let (mut world, client, server) = two_hosts(seed(1), Link::new());
    world.add_host("island");
    let listeners = world.block_on(server, async {
        let bind = async |address| Listener::bind(address).await.map_err(|it| it.kind());
        let listeners = [
            bind("0.0.0.0:80").await,
            bind("server:4000").await,
            bind("localhost:81").await,
        ];
        assert_eq!(bind("0.0.0.0:80").await.unwrap_err(), ErrorKind::AddrInUse);
        assert_eq!(
            bind("client:90").await.unwrap_err(),
            ErrorKind::AddrNotAvailable
        );
        assert_eq!(bind("server").await.unwrap_err(), ErrorKind::InvalidInput);
        Stream::connect("127.0.0.1:81").await.unwrap();
        listeners.map(Result::unwrap)
    });
    let streams = world.block_on(client, async {
        assert_eq!(refusal("server:81").await, ErrorKind::ConnectionRefused);
        assert_eq!(refusal("server:82").await, ErrorKind::ConnectionRefused);
        assert_eq!(refusal("island:80").await, ErrorKind::HostUnreachable);
        assert_eq!(refusal("nobody:80").await, ErrorKind::Other);
        [
            Stream::connect("server:80").await,
            Stream::connect(("server", 4000)).await,
        ]
        .map(Result::unwrap)
    });
    let locals = streams.each_ref().map(|it| it.local_addr().unwrap());
    assert!(locals[0] != locals[1] && locals[0].ip() == world.address(client).ip());
    assert!(streams[0].try_write(b"outside").is_err());
    world.block_on(server, async move {
        for (listener, client) in listeners.iter().zip(locals) {
            assert_eq!(listener.accept().await.unwrap().1, client);
        }
    });
    assert_eq!(
        world.block_on(client, refusal("server:80")),
        ErrorKind::ConnectionRefused
    );
}

#[test]
fn a_host_reaches_its_own_listeners_as_in_linux() {
    let (mut world, host, _) = two_hosts(seed(1), Link::new());
    let own = world.address(host).ip().to_string();
    world.block_on(host, async move {
        let all = ["0.0.0.0", "::", "127.0.0.1", "::1", &own];
        let cases = [
            [Some(all[2]), None, Some(all[4])],
            [Some(all[2]), Some(all[3]), Some(all[4])],
            [Some(all[2]), None, None],
            [None, Some(all[3]), None],
            [None, None, Some(all[4])],
        ];
        for (port, (bound, sources)) in (7_000..).zip(all.into_iter().zip(cases)) {
            let listener = Listener::bind((bound, port)).await.unwrap();
            for (dialed, source) in all[2..].iter().zip(sources) {
                let case = format!("bound to {bound}, dialed {dialed}");
                let Ok(client) = Stream::connect((*dialed, port)).await else {
                    assert_eq!(source, None, "{case}");
                    continue;
                };
                let (server, peer) = listener.accept().await.unwrap();
                assert_eq!(Some(&*peer.ip().to_string()), source, "{case}");
                assert_eq!(client.local_addr().unwrap(), peer, "{case}");
                assert_eq!(
                    client.peer_addr().unwrap(),
                    server.local_addr().unwrap(),
                    "{case}"
                );
            }
        }
        let apart = [
            Listener::bind((all[2], 80)).await,
            Listener::bind((all[4], 80)).await,
        ];
        assert!(apart.iter().all(Result::is_ok) && Listener::bind("0.0.0.0:80").await.is_err());
    });
}

#[test]
fn addresses_mirror_each_other_after_a_fallback_to_tcp() {
    let (mut world, client, server) = two_hosts(seed(1), Link::new());
    world.link(server, server, Link::new());
    for from in [client, server] {
        world.filter(from, server, |_| Fate::Drop);
    }
    let config = || Config::new().with_tcp(TcpMode::Fallback);
    let bind = async move { Listener::bind_with("0.0.0.0:7", &config()).await };
    let listener = Rc::new(world.block_on(server, bind).unwrap());
    let callers = [
        (client, "server:7"),
        (server, "server:7"),
        (server, "127.0.0.1:7"),
    ];
    for (host, address) in callers {
        let accept = async |listener: Rc<Listener>| {
            let (stream, peer) = listener.accept().await.unwrap();
            [peer, stream.local_addr().unwrap()]
        };
        let connect = move || async move {
            let stream = Stream::connect_with(address, &config()).await.unwrap();
            assert_eq!(stream.info().transport, Transport::Tcp);
            [stream.local_addr().unwrap(), stream.peer_addr().unwrap()]
        };
        let early = world.spawn(server, accept(listener.clone()));
        assert_eq!(world.block_on(host, connect()), world.join(early));
        let ends = world.block_on(host, connect());
        assert_eq!(world.block_on(server, accept(listener.clone())), ends);
        if host == server {
            let accepted = accept(listener.clone());
            let ends = world.block_on(
                host,
                async move { tokio::join!(biased; accepted, connect()) },
            );
            assert_eq!(ends.0, ends.1);
        }
    }
}

#[test]
fn a_server_may_wait_for_a_signal() {
    let (mut world, client, server) = two_hosts(seed(1), Link::new());
    world.start(server, async || {
        tokio::select! {
            ended = echo() => ended,
            ended = tokio::signal::ctrl_c() => ended,
        }
    });
    let pinged = world.block_on(client, async {
        ping(&mut Stream::connect("server:7").await?).await
    });
    assert_eq!(pinged.unwrap(), 2 * DELAY);
}

#[cfg(unix)]
#[test]
fn large_worlds_run_beside_each_other_with_few_descriptors() {
    const IS_CHILD: &str = "AQUEDUCT_TEST_IS_CHILD";
    if std::env::var_os(IS_CHILD).is_none() {
        let mut child = std::process::Command::new("sh");
        child.args(["-c", r#"ulimit -n 128 && exec "$0" --exact "$1""#]);
        child.arg(std::env::current_exe().unwrap());
        child.arg(std::thread::current().name().unwrap());
        let output = child.env(IS_CHILD, "1").output().unwrap();
        let output = String::from_utf8_lossy(&output.stdout);
        return assert!(output.contains("ok. 1 passed"), "{output}");
    }
    for world in &mut [1, 2, 3, 4].map(|it| World::new(seed(it))) {
        for number in 0..40 {
            let host = world.add_host(&format!("host {number}"));
            world.block_on(host, async { sleep(DELAY).await });
        }
    }
}

/// Sends a byte that depends on how often this has run, and returns that count.
fn unsteady_runs(step: u8) -> u8 {
    let mut runs = 0;
    for seed in twice([seed(1), seed(2)]) {
        let (mut world, client, server) = two_hosts(seed, Link::new().loss(Loss::random(0.1)));
        let (byte, sent) = (runs * step, async move |byte| {
            let mut stream = Stream::connect("server:7").await?;
            stream.write_u8(byte).await?;
            stream.read_u8().await
        });
        world.start(server, echo);
        assert_eq!(
            world
                .block_on(client, async move { sent(byte).await })
                .unwrap(),
            byte
        );
        runs += 1;
    }
    runs
}

#[test]
fn each_seed_can_run_twice_and_the_first_difference_is_named() {
    assert_eq!(unsteady_runs(0), 4);
    let panic = std::panic::catch_unwind(|| unsteady_runs(1)).unwrap_err();
    let text = panic.downcast_ref::<String>().unwrap();
    assert!(
        ["does not repeat", "DATA", "the same, with other content"]
            .iter()
            .all(|it| text.contains(it)),
        "{text}"
    );
}

#[test]
fn a_repeated_seed_needs_a_simulation_but_no_datagram() {
    assert_eq!(twice([seed(1)]).map(World::new).count(), 2);
    let panic = std::panic::catch_unwind(|| twice([seed(1)]).count()).unwrap_err();
    let text = panic.downcast_ref::<String>().unwrap();
    assert!(text.contains("no simulation"), "{text}");
}

#[test]
fn a_kill_drops_all_tasks_without_a_fin_and_a_restart_runs_the_program_again() {
    let (mut world, client, server) = two_hosts(seed(1), Link::new());
    let tasks = Arc::new(());
    let counted = Arc::downgrade(&tasks);
    world.start(server, move || {
        let held = counted.upgrade();
        async {
            tokio::spawn(async move { (std::future::pending::<()>().await, held) });
            echo().await
        }
    });
    world.after(SECOND, move |sim| sim.kill(server));
    let read = world.block_on(client, async {
        let mut stream = Stream::connect("server:7").await?;
        assert_eq!(ping(&mut stream).await?, 2 * DELAY);
        stream.read(&mut [0]).await
    });
    assert_eq!(read.unwrap_err().kind(), ErrorKind::ConnectionReset);
    assert_eq!(Arc::strong_count(&tasks), 1);
    assert_eq!(
        world.block_on(client, refusal("server:7")),
        ErrorKind::ConnectionRefused
    );

    world.restart(server);
    let pinged = world.block_on(client, async {
        ping(&mut Stream::connect("server:7").await?).await
    });
    assert_eq!((pinged.unwrap(), Arc::strong_count(&tasks)), (2 * DELAY, 2));
}

#[test]
fn a_task_can_partition_and_pause_hosts() {
    let (mut world, client, server) = two_hosts(seed(1), Link::new());
    world.start(server, echo);
    world.block_on(client, async move {
        let mut stream = Stream::connect("server:7").await.unwrap();
        with_sim(|sim| {
            sim.partition(client, server);
            sim.after(10 * SECOND, move |sim| sim.heal(client, server));
        });
        let took = ping(&mut stream).await.unwrap();
        assert!((10 * SECOND..13 * SECOND).contains(&took), "{took:?}");
        with_sim(|sim| sim.pause(server, 3 * SECOND));
        assert_eq!(ping(&mut stream).await.unwrap(), 3 * SECOND + DELAY);
    });
}

#[test]
fn a_task_that_never_waits_lets_time_pass() {
    let (mut world, host, _) = two_hosts(seed(1), Link::new());
    let spin = async {
        loop {
            tokio::task::yield_now().await;
        }
    };
    let ended: Result<(), _> = world.block_on(host, async { timeout(DELAY, spin).await });
    assert!(ended.is_err());
}

#[test]
#[should_panic(expected = "seed 5: at 1.001000s, a task of host \"server\" panicked")]
fn the_panic_of_a_detached_task_fails_the_run() {
    let (mut world, _, server) = two_hosts(5, Link::new());
    world.start(server, async || {
        tokio::spawn(async {
            sleep(SECOND).await;
            panic!("as planned");
        });
    });
    world.run_for(2 * SECOND);
}

#[test]
#[should_panic(expected = "seed 5: at 1.001000s, a task of host \"server\" panicked")]
fn the_panic_of_detached_blocking_work_fails_the_run() {
    let (mut world, _, server) = two_hosts(5, Link::new());
    world.set_blocking_wait(60 * SECOND);
    world.start(server, async || {
        sleep(SECOND).await;
        tokio::task::spawn_blocking(|| panic!("as planned"));
    });
    world.run_for(2 * SECOND);
}

#[test]
#[should_panic(expected = "its program has failed")]
fn the_error_of_a_program_fails_the_run() {
    let (mut world, _, server) = two_hosts(seed(1), Link::new());
    world.start(server, echo);
    world.start(server, echo);
    world.run_for(SECOND);
}

#[test]
#[should_panic(expected = "still waits after a day")]
fn a_task_that_hangs_fails_the_run() {
    let (mut world, host, _) = two_hosts(seed(1), Link::new());
    world.block_on(host, std::future::pending::<()>());
}

#[test]
fn each_port_has_its_own_configuration() {
    let (mut world, client, server) = two_hosts(seed(1), Link::new());
    let [ours, theirs, stranger] = [(); 3].map(|()| PrivateKey::generate().unwrap());
    let secure = |own, peer: &PrivateKey| {
        Config::new().with_security(Security::new(own, [peer.public_key()]))
    };
    let (listening, tcp) = (secure(&theirs, &ours), || {
        Config::new().with_tcp(TcpMode::Fallback)
    });
    world.start(server, move || echo_with(443, listening.clone()));
    world.start(server, move || echo_with(7, tcp()));
    let (good, bad, key) = (
        secure(&ours, &theirs),
        secure(&ours, &stranger),
        theirs.public_key(),
    );
    world.block_on(client, async move {
        let mut stream = Stream::connect_with("server:443", &good).await.unwrap();
        ping(&mut stream).await.unwrap();
        assert_eq!(stream.peer_key(), Some(key));
        let error = Stream::connect_with("server:443", &bad).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error}");

        with_sim(|sim| sim.filter(client, server, |_| aqueduct::sim::Fate::Drop));
        let mut stream = Stream::connect_with("server:7", &tcp()).await.unwrap();
        ping(&mut stream).await.unwrap();
        assert_eq!(stream.info().transport, Transport::Tcp);
    });
}

#[test]
fn a_full_backlog_holds_clients_back_until_the_server_accepts() {
    let mut world = World::new(seed(1));
    let client = world.add_host("client");
    let server = world.add_host_with("server", EndpointConfig::new().with_backlog(2));
    world.link(client, server, Link::new().delay(DELAY));
    let accepted = Rc::new(Cell::new(0));
    let count = accepted.clone();
    world.spawn(server, async move {
        let listener = Listener::bind("0.0.0.0:7").await.unwrap();
        sleep(2 * SECOND).await;
        while listener.accept().await.is_ok() {
            count.set(count.get() + 1);
        }
    });
    let connects = [(); 6].map(|()| world.spawn(client, Stream::connect("server:7")));
    world.run_for(SECOND);
    assert_eq!(world.endpoint_len(client).0, 6);
    let open = |world: &World| world.connections().count() - 6;
    assert_eq!(open(&world), 3);
    world.run_for(10 * SECOND);
    assert_eq!((accepted.get(), open(&world)), (6, 6));
    assert!(connects.into_iter().all(|it| world.join(it).is_ok()));
}
