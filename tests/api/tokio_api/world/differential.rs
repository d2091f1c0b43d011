//! Drawn programs, which must have the same outcomes in the simulator as on tokio's paused clock or on
//! real sockets.

use std::cell::RefCell;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use aqueduct::sim::seeds;
use aqueduct::sim::tokio::World;
use aqueduct_testkit::random::Random;
use aqueduct_testkit::tier;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::{Builder, LocalOptions};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Instant, interval, sleep, timeout};

const TASKS: usize = 5;

/// When which task has ended a step, and whether that was in time.
type Journal = Rc<RefCell<Vec<(Duration, usize, bool)>>>;

/// Draws an even number of milliseconds, from 2 ms to about an hour.
fn time(random: &mut Random) -> Duration {
    let bits = 1 + random.below(21);
    Duration::from_millis(2 + 2 * random.below(1 << bits) as u64)
}

/// Messages are sent at even times and waits for them end at odd ones, so that no outcome is a tie.
async fn timers(
    (seed, task): (u64, usize),
    others: Vec<UnboundedSender<()>>,
    mut inbox: UnboundedReceiver<()>,
    journal: Journal,
) {
    let (mut random, begun, odd) = (
        Random::quiet(seed << 8 | task as u64),
        Instant::now(),
        Duration::from_millis(1),
    );
    for _ in 0..8 {
        let (first, second) = (time(&mut random), time(&mut random));
        let is_in_time = match random.below(5) {
            0 => timeout(first + odd, sleep(second)).await.is_ok(),
            1 => timeout(first + odd, inbox.recv()).await.is_ok(),
            2 => {
                let mut ticks = interval(first);
                ticks.tick().await;
                ticks.tick().await + first == ticks.tick().await
            }
            3 => {
                let mut moved = std::pin::pin!(sleep(first));
                let is_early = timeout(second + odd, &mut moved).await.is_ok();
                moved.as_mut().reset(Instant::now() + first);
                moved.await;
                is_early
            }
            _ => {
                sleep(first).await;
                let _ = others[random.below(TASKS)].send(());
                true
            }
        };
        journal
            .borrow_mut()
            .push((begun.elapsed(), task, is_in_time));
        if begun.elapsed().as_millis() % 2 == 1 {
            sleep(odd).await;
        }
    }
}

fn programs(seed: u64, journal: &Journal) -> Vec<impl Future<Output = ()> + use<>> {
    let (senders, inboxes): (Vec<_>, Vec<_>) = (0..TASKS).map(|_| unbounded_channel()).unzip();
    let program = |(task, inbox)| timers((seed, task), senders.clone(), inbox, journal.clone());
    inboxes.into_iter().enumerate().map(program).collect()
}

#[test]
fn the_timers_of_a_host_fire_as_on_a_paused_clock() {
    for seed in seeds(1, tier(8, 500)) {
        let (paused, simulated) = (Journal::default(), Journal::default());
        let mut builder = Builder::new_current_thread();
        let runtime = builder
            .enable_time()
            .start_paused(true)
            .build_local(LocalOptions::default());
        let runtime = runtime.unwrap();
        let tasks = Vec::from_iter(
            programs(seed, &paused)
                .into_iter()
                .map(|it| runtime.spawn_local(it)),
        );
        tasks
            .into_iter()
            .for_each(|it| runtime.block_on(it).unwrap());

        let mut world = World::new(seed);
        let host = world.add_host("host");
        let tasks = Vec::from_iter(
            programs(seed, &simulated)
                .into_iter()
                .map(|it| world.spawn(host, it)),
        );
        tasks.into_iter().for_each(|it| world.join(it));

        let [mut paused, mut simulated] = [paused, simulated].map(|it| it.take());
        assert!(
            simulated.is_sorted_by_key(|it| it.0),
            "seed {seed}: {simulated:?}"
        );
        // tokio promises no order within a millisecond.
        [&mut paused, &mut simulated]
            .into_iter()
            .for_each(|it| it.sort_by_key(|it| (it.0, it.1)));
        assert_eq!(
            (simulated.len(), simulated),
            (8 * TASKS, paused),
            "seed {seed}"
        );
    }
}

/// Defines a program that binds, connects, writes, reads and shuts down, and returns what it has seen.
macro_rules! sockets {
    ($name:ident, $($net:ident)::+) => {
        async fn $name(seed: u64, ports: [u16; 2]) -> Vec<String> {
            use $($net)::+::{Listener, Stream};
            let ips = [Ipv4Addr::UNSPECIFIED, Ipv4Addr::LOCALHOST, Ipv4Addr::new(127, 0, 0, 2)];
            let (mut random, mut seen) = (Random::quiet(seed), Vec::new());
            // Each stream is followed by its peer, and has its unread bytes and whether it has shut down.
            let (mut listeners, mut streams) = (Vec::<Listener>::new(), Vec::<(Stream, usize, bool)>::new());
            for step in 0..40 {
                let address = SocketAddr::from((ips[random.below(3)], ports[random.below(2)]));
                let (at, len) = (random.below(streams.len().max(1)), 1 + random.below(3_000));
                let outcome = match random.below(if streams.is_empty() { 2 } else { 7 }) {
                    0 => Listener::bind(address).await.map(|it| listeners.push(it)).map(|()| "bound".into()),
                    1 => async {
                        let client = Stream::connect(address).await?;
                        let to = client.peer_addr()?;
                        let takes = |it: SocketAddr| it == to || it == (ips[0], to.port()).into();
                        let listener = listeners.iter().find(|it| takes(it.local_addr().unwrap()));
                        let (server, peer) = listener.unwrap().accept().await?;
                        let is_mirrored = peer == client.local_addr()? && server.local_addr()? == to;
                        streams.extend([(client, 0, false), (server, 0, false)]);
                        Ok(format!("connected from {} to {to}: {is_mirrored}", peer.ip()))
                    }.await,
                    2 | 3 => {
                        let written = streams[at].0.write_all(&vec![step; len]).await;
                        written.map(|()| streams[at ^ 1].1 += len).map(|()| "written".into())
                    }
                    4 => {
                        streams[at].2 = true;
                        streams[at].0.shutdown().await.map(|()| "shut down".into())
                    }
                    _ => {
                        let (is_ended, (stream, unread, _)) = (streams[at ^ 1].2, &mut streams[at]);
                        let mut bytes = vec![0; std::mem::take(unread)];
                        stream.read_exact(&mut bytes).await.unwrap();
                        let limit = Duration::from_millis(if is_ended { 60_000 } else { 2 });
                        let next = timeout(limit, stream.read(&mut [0])).await;
                        bytes.dedup();
                        Ok(format!("read {bytes:?}, then {:?}", next.map(Result::ok)))
                    }
                };
                seen.push(format!("{step} at {address}: {:?}", outcome.map_err(|it: std::io::Error| it.kind())));
            }
            seen
        }
    };
}

sockets!(on_loopback, aqueduct::tokio);
sockets!(simulated, aqueduct::sim::tokio);

/// Other systems have no 127.0.0.2, and other rules for overlapping binds.
#[cfg(target_os = "linux")]
#[test]
fn sockets_within_a_host_behave_as_on_loopback() {
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    // The kernel gives no other socket a port below 32,768, and each seed has its own.
    let is_free = |port: &u16| std::net::UdpSocket::bind((Ipv4Addr::UNSPECIFIED, *port)).is_ok();
    let mut ports = (20_000 + (std::process::id() % 100) as u16 * 100..).filter(is_free);
    for seed in seeds(1, tier(8, 40)) {
        let ports = [(); 2].map(|()| ports.next().unwrap());
        let mut world = World::new(seed);
        let host = world.add_host("host");
        let seen = world.block_on(host, simulated(seed, ports));
        let real = runtime.block_on(on_loopback(seed, ports));
        let differing = seen.iter().zip(&real).find(|(ours, theirs)| ours != theirs);
        assert_eq!(differing, None, "seed {seed}: {real:#?}");
    }
}
