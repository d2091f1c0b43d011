//! A server that gets more calls than its handlers can serve, in virtual time.

use std::time::Duration;

use aqueduct::msg::tokio::{CallCx, RpcClient, RpcServer};
use aqueduct::msg::{CallOptions, ClientConfig, Hello, ServerConfig};
use bytes::Bytes;
use tokio::io::duplex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// The time that the server's only handler needs for a call.
const WORK: Duration = Duration::from_millis(60);
/// The method whose handler finishes its work even after a cancellation.
const FINISHES: u16 = 1;
/// The method whose handler stops when it is cancelled.
const STOPS: u16 = 2;

struct Scene {
    _server: RpcServer,
    clients: Vec<RpcClient>,
}

impl Scene {
    async fn new(connections: usize) -> Self {
        let config = ServerConfig {
            threads: 1,
            ..ServerConfig::default()
        };
        let server = RpcServer::new(Hello::default(), config, |cx: CallCx, body| async move {
            if cx.method == FINISHES {
                sleep(WORK).await;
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
            let client = client.clone();
            let options = CallOptions {
                timeout: Some(limit),
                ..CallOptions::default()
            };
            calls.spawn(async move {
                let response = client.call_with(method, "done".into(), &options).await;
                response.is_ok_and(|it| it == "done")
            });
            sleep(gap).await;
        }
        calls
    }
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
