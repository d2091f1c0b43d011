//! Tests of the async connection pool with servers that start late, stop, or move, and of which
//! calls it retries.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aqueduct::discovery::tokio::Resolve;
use aqueduct::msg::tokio::{CallCx, Pool, RpcServer};
use aqueduct::msg::{
    CallOptions, Class, DedupTable, Hello, IdemKey, PoolConfig, RpcError, Seen, ServerConfig,
    Status, code,
};
use aqueduct::tokio::{Listener, Stream};
use aqueduct::{Config, TcpMode};
use bytes::Bytes;
use tokio::task::JoinHandle;

use super::service::{ECHO, TestServer, WAIT};
use super::streams::in_a_runtime;

const A: Class = Class::NORMAL;

/// A resolver whose addresses the test can change, like a service registry.
#[derive(Clone, Default)]
struct Registry(Arc<Mutex<Vec<SocketAddr>>>);

impl Registry {
    fn set(&self, addr: SocketAddr) {
        *self.0.lock().unwrap() = vec![addr];
    }
}

impl Resolve for Registry {
    async fn resolve(&self) -> std::io::Result<Vec<SocketAddr>> {
        Ok(self.0.lock().unwrap().clone())
    }
}

/// Starts serving on a free port. Returns the address and the accept task, which the test can
/// abort.
async fn serve(fixture: &TestServer) -> (SocketAddr, JoinHandle<()>) {
    let listener = Listener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let server = fixture.server.clone();
    let task = tokio::spawn(async move {
        let _ = server.serve(&listener).await;
    });
    (addr, task)
}

fn short_backoff() -> PoolConfig {
    PoolConfig::default()
        .with_backoff(Duration::from_millis(2), Duration::from_millis(10))
        .with_wait(Duration::from_secs(30))
}

#[test]
fn pool_calls_over_tcp() {
    in_a_runtime(async || {
        let config = Config::new().with_tcp(TcpMode::Only);
        let listener = Listener::bind_with("127.0.0.1:0", &config).await.unwrap();
        let (registry, fixture) = (Registry::default(), TestServer::new());
        registry.set(listener.local_addr().unwrap());
        let server = fixture.server.clone();
        tokio::spawn(async move { server.serve(&listener).await });
        let pool = Pool::to(registry, config, Hello::default(), short_backoff());
        let options = CallOptions::default();
        assert_eq!(
            pool.call(A, ECHO, "tcp".into(), &options).await.unwrap(),
            "tcp"
        );
    });
}

#[test]
fn pool_connects_when_server_starts_late_or_changes_address() {
    in_a_runtime(async || {
        let registry = Registry::default();
        let pool = Pool::to(
            registry.clone(),
            Config::default(),
            Hello::default(),
            short_backoff(),
        );
        let calls: Vec<_> = (0..20)
            .map(|_| {
                let pool = pool.clone();
                let options = CallOptions::default();
                tokio::spawn(async move { pool.call(A, ECHO, "late".into(), &options).await })
            })
            .collect();
        // The registry has no address yet, so the first attempt fails.
        while pool.state(A).last_error.is_none() {
            tokio::task::yield_now().await;
        }
        assert_eq!((pool.state(A).waiting, pool.connections()), (20, 0));
        let fixture = TestServer::new();
        let (addr, task) = serve(&fixture).await;
        registry.set(addr);
        for call in calls {
            assert_eq!(call.await.unwrap().unwrap(), "late");
        }
        let state = pool.state(A);
        assert_eq!((state.open, state.waiting, state.last_error), (1, 0, None));

        // Stop the server, and start another one at a new address.
        task.abort();
        drop((task.await, fixture));
        // Wait until the pool notices the close. A call sent on the old connection would count as
        // possibly executed, and would not be retried.
        while pool.state(A).open > 0 {
            tokio::task::yield_now().await;
        }
        let fixture = TestServer::new();
        let (addr, _task) = serve(&fixture).await;
        registry.set(addr);
        let response = pool
            .call(A, ECHO, "again".into(), &CallOptions::default())
            .await;
        assert_eq!(response.unwrap(), "again");
    });
}

#[test]
fn pool_bounds_wait_time_and_waiter_count() {
    in_a_runtime(async || {
        let config = short_backoff()
            .with_wait(Duration::from_millis(50))
            .with_waiting(3);
        let pool = Pool::to(
            Registry::default(),
            Config::default(),
            Hello::default(),
            config,
        );
        let calls: Vec<_> = (0..10)
            .map(|_| {
                let pool = pool.clone();
                let options = CallOptions::default();
                tokio::spawn(async move { pool.call(A, ECHO, "x".into(), &options).await })
            })
            .collect();
        let (mut overloaded, mut waited) = (0, 0);
        for call in calls {
            match call.await.unwrap().unwrap_err() {
                RpcError::Overloaded => overloaded += 1,
                RpcError::NotSent(_) => waited += 1,
                error => panic!("{error}"),
            }
        }
        assert_eq!((overloaded, waited), (7, 3));
        assert_eq!(pool.state(A).waiting, 0);
        // A wrong peer identity fails the call at once, because retrying cannot fix it.
        let fixture = TestServer::new();
        let (addr, _task) = serve(&fixture).await;
        let expect_node = "c".into();
        let wanted = Hello {
            expect_node,
            ..Hello::default()
        };
        let pool = Pool::to(addr, Config::default(), wanted, short_backoff());
        let error = pool
            .call(A, ECHO, "x".into(), &CallOptions::default())
            .await;
        assert!(matches!(error, Err(RpcError::WrongPeer(_))));
    });
}

/// A pool from [`Pool::new`] does not retry. It reports a failed connection attempt at once to all
/// callers that were waiting for it.
#[test]
fn pool_without_retries_reports_connect_failures_immediately() {
    in_a_runtime(async || {
        let attempts = Arc::new(AtomicUsize::new(0));
        let count = attempts.clone();
        let connect = move |_| {
            count.fetch_add(1, Ordering::SeqCst);
            async { Err::<Stream, _>(std::io::ErrorKind::ConnectionRefused.into()) }
        };
        let pool = Pool::new(connect, Hello::default(), Default::default(), 1);
        for _ in 0..5 {
            let error = pool.client(A).await.unwrap_err();
            assert!(matches!(error, RpcError::NotSent(_)));
        }
        assert_eq!(attempts.load(Ordering::SeqCst), 5);
        let callers: Vec<_> = (0..50)
            .map(|_| {
                let pool = pool.clone();
                tokio::spawn(async move { pool.client(A).await })
            })
            .collect();
        for caller in callers {
            assert!(caller.await.unwrap().is_err());
        }
        assert!(attempts.load(Ordering::SeqCst) < 55, "they share attempts");
    });
}

/// The pool may open two connections, but its second connection attempt never completes.
#[test]
fn calls_share_a_connection_while_another_connect_hangs() {
    in_a_runtime(async || {
        let fixture = TestServer::new();
        let (addr, _task) = serve(&fixture).await;
        let attempts = Arc::new(AtomicUsize::new(0));
        let connect = move |_| {
            let attempt = attempts.fetch_add(1, Ordering::SeqCst);
            async move {
                if attempt > 0 {
                    std::future::pending::<()>().await;
                }
                Stream::connect(addr).await
            }
        };
        let pool = Pool::new(connect, Hello::default(), Default::default(), 2);
        let theirs = pool.clone();
        let options = CallOptions::default();
        let busy = options.clone();
        let first = tokio::spawn(async move { theirs.call(A, WAIT, "".into(), &busy).await });
        fixture.begun(1).await;
        for _ in 0..10 {
            let response = pool.call(A, ECHO, "x".into(), &options).await;
            assert_eq!(response.unwrap(), "x");
        }
        fixture.shared.release.notify_one();
        assert_eq!(first.await.unwrap().unwrap(), "late");
    });
}

/// The connection breaks during two calls. The call without an idempotency key fails as possibly
/// executed. The call with a key is retried, and is executed only once.
#[test]
fn unknown_outcome_is_retried_only_with_idempotency_key() {
    in_a_runtime(async || {
        let table = Arc::new(Mutex::new(DedupTable::default()));
        assert!(table.lock().unwrap().open(7));
        let effects = Arc::new(AtomicUsize::new(0));
        let registry = Registry::default();
        let mut servers = Vec::new();
        // The first server executes the calls and is stopped before it responds. The second server
        // shares its deduplication table.
        for is_cut in [true, false] {
            let (table, effects) = (table.clone(), effects.clone());
            let handler = move |cx: CallCx, _: Bytes| {
                let (table, effects) = (table.clone(), effects.clone());
                async move { execute(&cx, &table, &effects, is_cut).await }
            };
            let server = RpcServer::new(Hello::default(), ServerConfig::default(), handler);
            let listener = Listener::bind("127.0.0.1:0").await.unwrap();
            let addr = listener.local_addr().unwrap();
            let task = tokio::spawn(async move {
                let _ = server.serve(&listener).await;
            });
            servers.push((addr, task));
        }
        registry.set(servers[0].0);
        let pool = Pool::to(
            registry.clone(),
            Config::default(),
            Hello::default(),
            short_backoff(),
        );
        let begin = |idem| {
            let (pool, mut options) = (pool.clone(), CallOptions::default());
            options.idem = idem;
            tokio::spawn(async move { pool.call(A, 1, Bytes::new(), &options).await })
        };
        let key = |seq| IdemKey {
            client: 7,
            seq,
            ack_below: 1,
        };
        let (keyless, keyed) = (begin(None), begin(Some(key(1))));
        while effects.load(Ordering::SeqCst) < 2 {
            tokio::task::yield_now().await;
        }
        registry.set(servers[1].0);
        servers[0].1.abort();
        let error = keyless.await.unwrap().unwrap_err();
        assert!(error.maybe_executed(), "{error}");
        assert_eq!(keyed.await.unwrap().unwrap(), "done 1");
        assert_eq!(
            effects.load(Ordering::SeqCst),
            2,
            "the retry was not executed"
        );
    });
}

async fn execute(
    cx: &CallCx,
    table: &Mutex<DedupTable>,
    effects: &AtomicUsize,
    is_cut: bool,
) -> Result<Bytes, Status> {
    let seen = cx.ext.idem.map(|key| table.lock().unwrap().begin(&key));
    match seen {
        None | Some(Seen::New) => {}
        Some(Seen::Done(response)) => return Ok(response),
        Some(Seen::Running) => return Err(Status::refused(code::IN_PROGRESS, "it runs")),
        Some(seen) => panic!("{seen:?}"),
    }
    effects.fetch_add(1, Ordering::SeqCst);
    let seq = cx.ext.idem.map_or(0, |key| key.seq);
    let response = Bytes::from(format!("done {seq}"));
    if let Some(key) = cx.ext.idem {
        table.lock().unwrap().finish(&key, response.to_vec());
    }
    if is_cut {
        cx.cancelled().await;
    }
    Ok(response)
}

#[test]
fn idle_timeout_closes_only_idle_connections() {
    in_a_runtime(async || {
        let fixture = TestServer::new();
        let (addr, _task) = serve(&fixture).await;
        let config = short_backoff().with_idle_timeout(Some(Duration::from_millis(30)));
        let pool = Pool::to(addr, Config::default(), Hello::default(), config);
        let (theirs, options) = (pool.clone(), CallOptions::default());
        let call = tokio::spawn(async move { theirs.call(A, WAIT, Bytes::new(), &options).await });
        fixture.begun(1).await;
        tokio::time::sleep(Duration::from_millis(120)).await;
        assert_eq!((pool.connections(), pool.state(A).calls), (1, 1));
        fixture.shared.release.notify_one();
        assert_eq!(call.await.unwrap().unwrap(), "late");
        // The pool closes the idle connection in the background, without a further call.
        while fixture.server.connections() > 0 {
            tokio::task::yield_now().await;
        }
        assert_eq!(pool.connections(), 0);
        let response = pool
            .call(A, ECHO, "back".into(), &CallOptions::default())
            .await;
        assert_eq!(response.unwrap(), "back");
    });
}
