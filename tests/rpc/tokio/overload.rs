//! A server that gets more calls than its handlers can serve, in virtual time.

use std::time::Duration;

use aqueduct::msg::tokio::{CallCx, RpcClient, RpcServer};
use aqueduct::msg::{CallOptions, ClientConfig, Hello, ServerConfig};
use bytes::Bytes;
use tokio::io::duplex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// The time that the server's only handler needs for a call.
const WORK: Duration = Duration::from_millis(60);
/// The method whose handler finishes its work even after a cancellation.
const FINISHES: u16 = 1;
/// The method whose handler stops when it is cancelled.
const STOPS: u16 = 2;
/// The method whose handler takes 15 times as long.
const SLOW: u16 = 3;
/// The method whose handler takes a sixtieth of the time.
const QUICK: u16 = 4;

struct Scene {
    _server: RpcServer,
    clients: Vec<RpcClient>,
}

impl Scene {
    async fn new(connections: usize) -> Self {
        let config = ServerConfig::default().with_threads(1);
        let server = RpcServer::new(Hello::default(), config, |cx: CallCx, body| async move {
            if cx.method == FINISHES {
                sleep(WORK).await;
            } else if cx.method == SLOW {
                sleep(WORK * 15).await;
            } else if cx.method == QUICK {
                sleep(WORK / 60).await;
            } else if timeout(WORK, cx.cancelled()).await.is_ok() {
                return Ok(Bytes::new());
            }
            Ok(body)
        });
        let mut clients = Vec::new();
        for _ in 0..connections {
            let (ours, theirs) = duplex(64 << 10);
            server.serve_io(theirs).unwrap();
            let client = RpcClient::over_io(ours, Hello::default(), ClientConfig::default());
            clients.push(client.await.unwrap());
        }
        Scene {
            _server: server,
            clients,
        }
    }

    /// Starts `count` calls, with a pause of `gap` after each. A task returns whether it succeeded.
    async fn start(
        &self,
        method: u16,
        count: usize,
        gap: Duration,
        limit: Duration,
    ) -> JoinSet<bool> {
        let mut calls = JoinSet::new();
        for client in self.clients.iter().cycle().take(count) {
            calls.spawn(call(client.clone(), method, limit));
            sleep(gap).await;
        }
        calls
    }
}

/// Returns whether the call has succeeded.
async fn call(client: RpcClient, method: u16, limit: Duration) -> bool {
    let options = CallOptions::default().with_timeout(limit);
    let response = client.call_with(method, "done".into(), &options).await;
    response.is_ok_and(|it| it == "done")
}

async fn successes(calls: JoinSet<bool>) -> usize {
    calls.join_all().await.into_iter().filter(|it| *it).count()
}

#[tokio::test(start_paused = true)]
async fn lasting_overload_leaves_the_handlers_useful() {
    let mut served = Vec::new();
    for (method, connections) in [(FINISHES, 1), (STOPS, 1), (FINISHES, 50), (STOPS, 50)] {
        // These calls arrive during five timeouts, in which the server can serve 50.
        for count in [75_u16, 250] {
            let (scene, gap) = (Scene::new(connections).await, WORK * 50 / count.into());
            let start = || scene.start(method, count.into(), gap, WORK * 10);
            let (_before, measured, _after) = (start().await, start().await, start().await);
            served.push(successes(measured).await);
        }
    }
    assert!(served.iter().all(|it| *it >= 45), "{served:?} of 50");
}

#[tokio::test(start_paused = true)]
async fn burst_that_fits_its_deadline_is_served_whole() {
    let scene = Scene::new(1).await;
    let burst = |count, limit| scene.start(FINISHES, count, Duration::ZERO, limit);
    // An overload that has ended has no effect.
    assert_eq!(successes(burst(200, WORK * 201 / 2).await).await, 100);
    sleep(WORK).await;
    // Neither have calls with a much shorter timeout, which expire in the queue.
    let first = burst(10, WORK * 101).await;
    let impatient = burst(10, WORK * 2).await;
    let last = burst(90, WORK * 101).await;
    assert_eq!(successes(impatient).await, 0);
    assert_eq!(successes(first).await + successes(last).await, 100);
}

/// Each caller begins its next call when the last has ended, so the queue never empties.
#[tokio::test(start_paused = true)]
async fn one_slow_call_has_no_lasting_effect() {
    let limit = WORK * 40;
    // These wait for 55% to 85% of their timeout.
    for callers in [23, 28, 35] {
        let (scene, start, mut loops) = (Scene::new(1).await, Instant::now(), JoinSet::new());
        for caller in 0..callers {
            let client = scene.clients[0].clone();
            loops.spawn(async move {
                let mut late_failures = 0;
                for number in 0.. {
                    if start.elapsed() > limit * 10 {
                        break;
                    }
                    let is_slow = (caller, number) == (0, 3);
                    let method = if is_slow { SLOW } else { FINISHES };
                    let is_late = start.elapsed() > limit * 6;
                    let is_served = call(client.clone(), method, limit).await;
                    late_failures += usize::from(is_late && !is_served);
                }
                late_failures
            });
        }
        let late_failures: usize = loops.join_all().await.into_iter().sum();
        assert_eq!(late_failures, 0, "with {callers} callers");
    }
}

/// Most calls are quick, but the slow ones take nearly all of the capacity.
#[tokio::test(start_paused = true)]
async fn overload_by_a_few_slow_calls_leaves_the_handlers_useful() {
    let (scene, limit) = (Scene::new(1).await, WORK * 8);
    let (mut slow, mut quick) = (JoinSet::new(), JoinSet::new());
    // A round has 80 ms of work, and lasts two thirds of that.
    for _ in 0..300 {
        let start = |method| call(scene.clients[0].clone(), method, limit);
        slow.spawn(start(FINISHES));
        (0..20).for_each(|_| _ = quick.spawn(start(QUICK)));
        sleep(Duration::from_millis(53)).await;
    }
    let useful = WORK * successes(slow).await as u32 + WORK / 60 * successes(quick).await as u32;
    assert!(useful >= Duration::from_millis(53 * 270), "{useful:?}");
}
