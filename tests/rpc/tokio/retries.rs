//! Retries and at-most-once execution, in the blocking and the tokio API.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::Duration;

use aqueduct::Config;
use aqueduct::detect::{Deadline, Pinger};
use aqueduct::msg::tokio::{BodyReader, CallCx, Reply, RpcServer, Service};
use aqueduct::msg::{
    self, AtMostOnceConfig, CallOptions, Class, Hello, Mismatch, PoolConfig, RpcError, Sequencer,
    ServerConfig, Status, code,
};
use aqueduct::secure::{PrivateKey, Security};
use aqueduct::tokio::{Listener, Stream};
use aqueduct_testkit::random::Random;
use aqueduct_testkit::relay::{Impairments, Relay};
use aqueduct_testkit::tier;
use aqueduct_testkit::wait::{bytes, eventually};
use bytes::Bytes;
use tokio::time::Instant;

use super::both_apis::{Api, Call, Host, Pool, each_api, short_backoff};
use super::streams::in_a_runtime;

/// Starts a server on `host`, and returns a counter of handler executions. The handler receives
/// `host` as an argument.
fn start(
    host: &Host,
    option: Option<AtMostOnceConfig>,
    handler: impl Fn(&Host, Call<'_>) -> Result<Bytes, Status> + Send + Sync + 'static,
) -> Arc<AtomicUsize> {
    let executions = Arc::new(AtomicUsize::new(0));
    let (count, theirs) = (executions.clone(), host.clone());
    host.start(option, move |call| {
        count.fetch_add(1, SeqCst);
        handler(&theirs, call)
    });
    executions
}

fn enabled() -> Option<AtMostOnceConfig> {
    Some(AtMostOnceConfig::default())
}

fn host_and_pool(api: Api) -> (Host, Pool) {
    let host = Host::new(api, &Config::default());
    let pool = Pool::to(api, host.address, Config::default(), short_backoff());
    (host, pool.with_at_most_once())
}

fn within(millis: u64) -> CallOptions {
    CallOptions::default().with_timeout(Duration::from_millis(millis))
}

#[track_caller]
fn assert_expired(result: Result<Bytes, RpcError>) {
    let error = result.unwrap_err();
    let is_expired = matches!(&error, RpcError::Remote(it) if it.code == code::SESSION_EXPIRED);
    assert!(is_expired && error.maybe_executed(), "{error}");
}

#[test]
fn retry_count_is_unlimited_unless_configured() {
    each_api(|api| {
        let (host, attempts) = (Host::new(api, &Config::default()), AtomicUsize::new(0));
        let executions = start(&host, None, move |_, call| {
            match attempts.fetch_add(1, SeqCst) {
                0..14 => Err(Status::refused(code::OVERLOADED, "busy")),
                _ => Ok(call.body),
            }
        });
        let pool = |config| Pool::to(api, host.address, Config::default(), config);
        let three = short_backoff().with_retries_max(3);
        assert!(!pool(three).call("x").unwrap_err().maybe_executed());
        assert_eq!(executions.load(SeqCst), 4);
        assert_eq!(pool(short_backoff()).call("x").unwrap(), "x");
    });
}

#[tokio::test(start_paused = true)]
async fn pool_waits_for_connection_until_deadline_by_default() {
    for (wait, timeout, expected) in [
        (None, Some(25), 25),
        (None, None, 10),
        (Some(10), Some(25), 10),
    ] {
        let mut config = PoolConfig::default();
        config.wait = wait.map(Duration::from_secs);
        config.client.call_timeout = timeout.map(Duration::from_secs);
        let refuse = async |_| Err::<Stream, _>(std::io::ErrorKind::ConnectionRefused.into());
        let pool = msg::tokio::Pool::with(refuse, Hello::default(), config);
        let (start, options) = (Instant::now(), CallOptions::default());
        let result = pool.call(Class::NORMAL, 1, Bytes::new(), &options).await;
        assert!(matches!(result, Err(RpcError::NotSent(_))), "{result:?}");
        assert_eq!(start.elapsed().as_secs(), expected);
    }
}

#[test]
fn retry_gets_the_stored_response_or_error() {
    each_api(|api| {
        let (host, pool) = host_and_pool(api);
        let executions = start(&host, enabled(), |host, call| {
            host.reset();
            match &call.body[..] {
                b"fail" => Err(Status::new(300, "failed")),
                _ => Ok(call.body),
            }
        });
        for body in [Vec::new(), bytes(1, 100), bytes(2, 2 << 20)] {
            assert!(pool.call(body.clone()).unwrap() == body);
        }
        assert_eq!(
            pool.call("fail"),
            Err(RpcError::Remote(Status::new(300, "failed")))
        );
        assert_eq!(executions.load(SeqCst), 4);
    });
}

/// The connection is reset while a slow call runs. The call's retry must wait for that execution
/// instead of starting another. Meanwhile, 300 fast calls must complete, although that is more than
/// at-most-once deduplication can track at a time.
#[test]
fn retry_of_a_running_call_waits_instead_of_executing_again() {
    each_api(|api| {
        let (host, pool) = host_and_pool(api);
        let (release, released) = mpsc::channel();
        let (released, (reset, was_reset)) = (Mutex::new(released), mpsc::channel());
        let executions = start(&host, enabled(), move |host, call| {
            if call.body == "slow" {
                host.reset();
                reset.send(()).unwrap();
                released.lock().unwrap().recv().unwrap();
                assert!(!(call.is_cancelled)());
            }
            Ok(call.body)
        });
        thread::scope(|scope| {
            let slow = scope.spawn(|| pool.call("slow"));
            was_reset.recv().unwrap();
            (0..300).for_each(|_| assert_eq!(pool.call("fast").unwrap(), "fast"));
            release.send(()).unwrap();
            assert_eq!(slow.join().unwrap().unwrap(), "slow");
        });
        assert_eq!(executions.load(SeqCst), 301);
    });
}

#[test]
fn deadline_cancels_handler_after_client_disconnects() {
    each_api(|api| {
        let (host, pool) = host_and_pool(api);
        let (cancel, cancelled) = mpsc::channel();
        let executions = start(&host, enabled(), move |host, call| {
            if call.body == "hang" {
                host.reset();
                eventually("the handler is cancelled", call.is_cancelled);
                cancel.send(()).unwrap();
            }
            Err(Status::new(300, "failed"))
        });
        pool.call("connect").unwrap_err();
        assert!(
            pool.call_with("hang".into(), &within(300))
                .unwrap_err()
                .maybe_executed()
        );
        cancelled.recv().unwrap();
        assert_eq!(executions.load(SeqCst), 2);
    });
}

#[test]
fn deadline_wakes_async_handler_after_client_disconnects() {
    in_a_runtime(async || {
        let listener = Listener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (report, mut reports) = tokio::sync::mpsc::unbounded_channel();
        let handler = move |cx: CallCx, body| {
            let report = report.clone();
            async move {
                report.send(None).unwrap();
                cx.cancelled().await;
                report.send(cx.time_left()).unwrap();
                Ok(body)
            }
        };
        let server = RpcServer::new(Hello::default(), ServerConfig::default(), handler)
            .with_at_most_once(AtMostOnceConfig::default());
        let pool = msg::tokio::Pool::to(
            address,
            Config::default(),
            Hello::default(),
            short_backoff(),
        );
        let pool = pool.with_at_most_once();
        tokio::spawn(async move {
            pool.call(Class::NORMAL, 1, Bytes::new(), &within(1_000))
                .await
        });
        let (stream, _) = listener.accept().await.unwrap();
        let clone = stream.blocking().try_clone().unwrap();
        server.serve_stream(stream).unwrap();
        assert_eq!(reports.recv().await, Some(None));
        clone.abort(256);
        assert_eq!(reports.recv().await, Some(Some(Duration::ZERO)));
    });
}

#[test]
fn restarted_server_does_not_execute_a_retried_call() {
    each_api(|api| {
        for option in [enabled(), None] {
            let (host, pool) = host_and_pool(api);
            let (cancel, cancelled) = mpsc::channel();
            let first = start(&host, enabled(), move |_, call| {
                eventually("dropping the server cancels", call.is_cancelled);
                cancel.send(()).unwrap();
                Ok(call.body)
            });
            let (second, result) = thread::scope(|scope| {
                let call = scope.spawn(|| pool.call_with("x".into(), &within(600_000)));
                eventually("the handler runs", || first.load(SeqCst) == 1);
                (
                    start(&host, option, |_, call| Ok(call.body)),
                    call.join().unwrap(),
                )
            });
            cancelled.recv().unwrap();
            assert_eq!(second.load(SeqCst), 0);
            if option.is_some() {
                assert_expired(result);
                assert_eq!(pool.call("new").unwrap(), "new");
            } else {
                assert!(
                    matches!(&result, Err(RpcError::Unknown(why)) if why.contains("at-most-once"))
                );
                assert_eq!(
                    pool.call("new"),
                    Err(RpcError::WrongPeer(Mismatch::AtMostOnce))
                );
                assert_eq!(second.load(SeqCst), 0);
            }
        }
    });
}

#[test]
fn retry_fails_if_stored_response_was_evicted() {
    each_api(|api| {
        let (host, pool) = host_and_pool(api);
        let small = AtMostOnceConfig::default().with_response_bytes(40);
        let executions = start(&host, Some(small), |host, call| {
            host.reset();
            Ok(call.body)
        });
        assert_eq!(pool.call("ten bytes.").unwrap(), "ten bytes.");
        assert_expired(pool.call("eleven bytes"));
        assert_eq!(executions.load(SeqCst), 2);
    });
}

#[test]
fn caller_supplied_idempotency_keys_are_rejected() {
    each_api(|api| {
        let (host, pool) = host_and_pool(api);
        let executions = start(&host, enabled(), |_, call| Ok(call.body));
        let options = CallOptions::default().with_idem(Sequencer::new(7).next_key());
        assert!(matches!(
            pool.call_with("x".into(), &options),
            Err(RpcError::NotSent(_))
        ));
        let plain = Pool::to(api, host.address, Config::default(), short_backoff());
        assert_expired(plain.call_with("x".into(), &options));
        assert_eq!(plain.call("no key").unwrap(), "no key");
        assert_eq!(executions.load(SeqCst), 1);
    });
}

#[test]
fn idempotency_key_is_bound_to_its_client() {
    each_api(|api| {
        let [server, owner, other] = [(); 3].map(|()| PrivateKey::generate().unwrap());
        let security = Security::new(&server, [owner.public_key(), other.public_key()]);
        let host = Host::new(api, &Config::new().with_security(security));
        let (report, keys) = mpsc::channel();
        let executions = start(&host, enabled(), move |_, call| {
            report.send(call.key).unwrap();
            Ok(call.body)
        });
        let pool = |key| {
            let config = Config::new().with_security(Security::new(key, [server.public_key()]));
            Pool::to(api, host.address, config, short_backoff())
        };
        assert_eq!(
            pool(&owner).with_at_most_once().call("secret").unwrap(),
            "secret"
        );
        let key = keys.recv().unwrap().unwrap();
        let options = |seq| CallOptions::default().with_idem(msg::IdemKey { seq, ..key });
        for seq in [key.seq, key.seq + 1] {
            assert_expired(pool(&other).call_with("forged".into(), &options(seq)));
        }
        assert_eq!(
            pool(&owner)
                .call_with("".into(), &options(key.seq))
                .unwrap(),
            "secret"
        );
        assert_eq!(executions.load(SeqCst), 1);
    });
}

/// A service that echoes the request, and sends each call's idempotency key to the test. For method
/// 2, it streams the response.
struct Mirror(mpsc::Sender<Option<msg::IdemKey>>);

impl Service for Mirror {
    async fn call(&self, cx: CallCx, body: BodyReader) -> Result<Reply, Status> {
        self.0.send(cx.ext.idem).unwrap();
        Ok(match cx.method {
            2 => Reply::stream(body),
            _ => Reply::Whole(body.read_whole(100).await.unwrap()),
        })
    }
}

#[test]
fn stored_response_is_not_replayed_if_streamed_or_to_another_client() {
    in_a_runtime(async || {
        let (report, keys) = mpsc::channel();
        let server =
            RpcServer::with_service(Hello::default(), ServerConfig::default(), Mirror(report))
                .with_at_most_once(AtMostOnceConfig::default());
        let listener = Listener::bind("127.0.0.1:0").await.unwrap();
        let connect = async |node: &'static str| {
            let hello = Hello {
                node: node.into(),
                ..Hello::default()
            };
            let address = listener.local_addr().unwrap();
            let pool = msg::tokio::Pool::to(address, Config::default(), hello, short_backoff());
            let accept = async { server.serve_io_of(node.into(), listener.accept().await?.0) };
            let (client, served) = tokio::join!(pool.client(Class::NORMAL), accept);
            served.unwrap();
            (pool.with_at_most_once(), client.unwrap())
        };
        let ((pool, owner), (_, other)) = (connect("a").await, connect("b").await);
        for method in [1, 2] {
            let mut options = CallOptions::default();
            let response = pool.call(Class::NORMAL, method, "x".into(), &options).await;
            assert_eq!(response.unwrap(), "x");
            options.idem = keys.try_recv().unwrap();
            assert_expired(other.call_with(method, "y".into(), &options).await);
            let retry = owner.call_with(method, "y".into(), &options).await;
            match method {
                1 => assert_eq!(retry.unwrap(), "x"),
                _ => assert_expired(retry),
            }
            assert!(keys.try_recv().is_err(), "executed again");
        }
    });
}

/// The path starts dropping all packets before the response is sent, so the client retries on a new
/// connection. The server still considers the first connection open when the retry arrives.
#[test]
fn call_is_retried_on_new_connection_when_path_drops_everything() {
    // The connections whose packets are dropped cannot finish closing, and would delay the exit of
    // this test program.
    aqueduct::set_exit_drain(Duration::ZERO);
    each_api(|api| {
        let host = Host::new(api, &Config::default());
        let relay = Arc::new(Relay::start(host.address, Impairments::default()));
        let theirs = relay.clone();
        let executions = start(&host, enabled(), move |_, call| {
            theirs.cut(true);
            Ok(call.body)
        });
        let mut config = short_backoff();
        let detector = Deadline::new(Duration::from_millis(300));
        config.client.pings = Some(Pinger::new(Duration::from_millis(50), detector));
        let addresses = Mutex::new(vec![relay.local_addr()]);
        let resolve = move || addresses.lock().unwrap().pop().unwrap_or(host.address);
        let pool = msg::Pool::with(
            move |_| aqueduct::Stream::connect(resolve()),
            Hello::default(),
            config,
        );
        assert_eq!(
            Pool::Blocking(pool).with_at_most_once().call("x").unwrap(),
            "x"
        );
        assert_eq!(executions.load(SeqCst), 1);
    });
}

#[test]
fn concurrent_calls_execute_once_despite_resets() {
    each_api(|api| {
        let host = Host::new(api, &Config::default());
        let counts = Arc::new(Mutex::new(BTreeMap::<Bytes, u32>::new()));
        let (theirs, random) = (counts.clone(), Mutex::new(Random::new(1)));
        start(&host, enabled(), move |host, call| {
            *theirs.lock().unwrap().entry(call.body.clone()).or_default() += 1;
            if random.lock().unwrap().happens(0.02) {
                host.reset();
            }
            Ok(call.body)
        });
        let clients = tier(40, 100);
        thread::scope(|scope| {
            for client in 0..clients {
                let pool = Pool::to(api, host.address, Config::default(), short_backoff());
                let pool = pool.with_at_most_once();
                scope.spawn(move || {
                    for body in (0..5).map(|call| format!("{client}.{call}")) {
                        assert_eq!(pool.call(body.clone()).unwrap(), body);
                    }
                });
            }
        });
        let counts = counts.lock().unwrap();
        assert!(counts.len() == 5 * clients && counts.values().all(|count| *count == 1));
    });
}
