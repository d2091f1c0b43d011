//! Tests of the threads behind the blocking RPC API, and of its use inside a tokio runtime.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::Duration;

use aqueduct::msg::{
    BodyReader, CallCx, CallOptions, Class, ClientConfig, Hello, Pool, PoolConfig, Reply,
    RpcClient, RpcServer, ServerConfig, Service, Status,
};
use aqueduct::{Config, Endpoint, Listener, Stream};
use aqueduct_testkit::wait::{assert_bytes, bytes, eventually, with_watchdog};
use bytes::Bytes;
use tokio::runtime::{Builder, Handle};

use super::calls::service::{connect, serve};

const LOOPBACK: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);
const MIRROR: u16 = 1;
const HOLD: u16 = 2;
const LONG: Duration = Duration::from_secs(30);

/// Returns each request. It reports notifications and `HOLD` calls, and blocks in the latter.
struct Mirror {
    seen: mpsc::Sender<Bytes>,
    released: Mutex<mpsc::Receiver<()>>,
}

impl Service for Mirror {
    fn call(&self, cx: &CallCx, body: BodyReader) -> Result<Reply, Status> {
        if cx.method == HOLD {
            self.seen.send("held".into()).expect("the test waits");
            self.released
                .lock()
                .expect("no panic")
                .recv()
                .expect("the test releases it");
        }
        Ok(Reply::Stream(Box::new(body)))
    }

    fn notify(&self, _: &CallCx, body: Bytes) {
        self.seen.send(body).expect("the test waits");
    }
}

struct Host {
    server: Arc<RpcServer>,
    address: SocketAddr,
    seen: mpsc::Receiver<Bytes>,
    release: mpsc::Sender<()>,
}

impl Host {
    fn start() -> Self {
        let ((report, seen), (release, released)) = (mpsc::channel(), mpsc::channel());
        let service = Mirror {
            seen: report,
            released: Mutex::new(released),
        };
        let server = RpcServer::with_service(Hello::default(), ServerConfig::default(), service);
        let server = Arc::new(server);
        Host {
            address: serve(LOOPBACK, &server),
            server,
            seen,
            release,
        }
    }

    fn client(&self) -> RpcClient {
        connect(self.address, Hello::default()).expect("the server listens")
    }

    fn pool(&self) -> Pool {
        let (hello, config) = (Hello::default(), PoolConfig::default());
        Pool::to(self.address, Config::new(), hello, config)
    }
}

/// The test makes more calls than a task's budget in tokio allows, and drops every handle there.
#[test]
fn blocking_api_works_inside_a_runtime() {
    for mut builder in [Builder::new_current_thread(), Builder::new_multi_thread()] {
        let runtime = builder.enable_all().build().unwrap();
        let task = async {
            let (host, options) = (Host::start(), CallOptions::default());
            let (client, pool) = (host.client(), host.pool());
            for number in 0..200 {
                let body = Bytes::from(number.to_string());
                assert_eq!(client.call(MIRROR, body.clone()).unwrap(), body);
                let pooled = pool.call(Class::NORMAL, MIRROR, body.clone(), &options);
                assert_eq!(pooled.unwrap(), body);
            }
            let (mut request, mut response) = client.call_streaming(MIRROR, &options).unwrap();
            request.write_all(&bytes(4, 200_000)).unwrap();
            request.finish();
            let mut returned = Vec::new();
            assert_eq!(response.read_to_end(&mut returned).unwrap(), 200_000);
            assert_bytes(4, &returned);
            assert!(client.ping().unwrap() < LONG && host.server.wait_idle(LONG));
            drop((response, pool));
            eventually("the pool has closed", || host.server.connections() == 1);
            drop(host);
            eventually("the server has closed", || !client.is_open());
        };
        with_watchdog(move || runtime.block_on(runtime.spawn(task)).unwrap());
    }
}

/// A library with a blocking facade uses the current runtime if it finds one, or else its own. In
/// the server's runtime, its tasks could block every connection.
#[test]
fn handler_finds_no_runtime_and_can_use_its_own() {
    /// A response that is more than a body's window, so that the worker has to wait with a timeout.
    struct Checked(std::io::Cursor<Vec<u8>>);
    impl Read for Checked {
        fn read(&mut self, buf: &mut [u8]) -> std::io::Result<usize> {
            Handle::try_current().unwrap_err();
            self.0.read(buf)
        }
    }
    struct Library(tokio::runtime::Runtime);
    impl Service for Library {
        fn call(&self, _: &CallCx, body: BodyReader) -> Result<Reply, Status> {
            let body = body.read_whole(usize::MAX).unwrap().into();
            Handle::try_current().unwrap_err();
            self.0
                .block_on(tokio::net::UdpSocket::bind(LOOPBACK))
                .unwrap();
            Ok(Reply::Stream(Box::new(Checked(std::io::Cursor::new(body)))))
        }
    }

    with_watchdog(|| {
        let library = Library(Builder::new_current_thread().enable_all().build().unwrap());
        let server = RpcServer::with_service(Hello::default(), ServerConfig::default(), library);
        let server = Arc::new(server);
        let client = connect(serve(LOOPBACK, &server), Hello::default()).unwrap();
        let body = Bytes::from(bytes(3, 2 << 20));
        assert!(client.call(1, body.clone()).unwrap() == body);
    });
}

#[test]
fn blocked_handler_or_callback_delays_no_other_call() {
    with_watchdog(|| {
        let (host, options) = (Host::start(), CallOptions::default());
        let (blocked, bystander) = (host.client(), host.client());
        let (report, results) = mpsc::channel();
        let (release, released) = mpsc::channel::<()>();
        let first = report.clone();
        blocked.call_then(MIRROR, "first".into(), &options, move |result| {
            first.send(result).unwrap();
            let _ = released.recv();
        });
        assert_eq!(results.recv().unwrap().unwrap(), "first");
        let second = move |result| report.send(result).unwrap();
        blocked.call_then(HOLD, "second".into(), &options, second);
        assert_eq!(host.seen.recv().unwrap(), "held");

        assert_eq!(blocked.call(MIRROR, "x".into()).unwrap(), "x");
        let (report, other) = mpsc::channel();
        let done = move |result| report.send(result).unwrap();
        bystander.call_then(MIRROR, "y".into(), &options, done);
        assert_eq!(other.recv().unwrap().unwrap(), "y");

        host.release.send(()).unwrap();
        eventually("the response has arrived", || blocked.calls() == 0);
        assert!(results.try_recv().is_err(), "callbacks run one at a time");
        drop(release);
        assert_eq!(results.recv().unwrap().unwrap(), "second");
    });
}

/// The notifications exceed the stream's first window, so most are still queued at the drop.
#[test]
fn dropped_pool_still_sends_its_notifications() {
    with_watchdog(|| {
        let host = Host::start();
        let pool = host.pool();
        let client = pool.client(Class::NORMAL).unwrap();
        for _ in 0..200 {
            client.notify(1, bytes(6, 30_000).into()).unwrap();
        }
        drop((client, pool));
        for _ in 0..200 {
            assert!(host.seen.recv().unwrap() == bytes(6, 30_000));
        }
    });
}

#[test]
fn several_threads_can_wait_for_an_idle_server() {
    with_watchdog(|| {
        let host = Host::start();
        let (client, server) = (host.client(), &host.server);
        client.call_then(HOLD, Bytes::new(), &CallOptions::default(), drop);
        assert_eq!(host.seen.recv().unwrap(), "held");
        thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| assert!(server.wait_idle(Duration::MAX)));
            }
            assert!(!server.wait_idle(Duration::from_millis(50)));
            host.release.send(()).unwrap();
        });
    });
}

#[test]
fn evidence_still_ages_after_the_connection_has_ended() {
    with_watchdog(|| {
        let host = Host::start();
        let client = host.client();
        assert_eq!(client.call(MIRROR, "x".into()).unwrap(), "x");
        drop(host);
        eventually("it has ended", || client.health().evidence.is_none());
        let ended = client.evidence();
        assert!(ended.read > 0);
        eventually("the silence grows", || {
            client.evidence().since_heard > ended.since_heard
        });
    });
}

#[cfg(target_os = "linux")]
#[test]
fn a_thousand_connections_need_no_threads_of_their_own() {
    with_watchdog(|| {
        let (host, endpoint) = (Host::start(), Endpoint::bind(LOOPBACK).unwrap());
        let open = |_| {
            let stream = endpoint.connect(host.address).unwrap();
            RpcClient::over(stream, Hello::default(), ClientConfig::default()).unwrap()
        };
        let clients: Vec<_> = (0..1_000).map(open).collect();
        for (number, client) in clients.iter().enumerate() {
            let body = Bytes::from(number.to_string());
            assert_eq!(client.call(MIRROR, body.clone()).unwrap(), body);
        }
        // This includes the threads of the other tests.
        let threads = std::fs::read_dir("/proc/self/task").unwrap().count();
        assert!(threads < clients.len(), "{threads} threads");
    });
}

/// The transport's threads block all signals, and a handler's child process would inherit that.
#[cfg(target_os = "linux")]
#[test]
fn handlers_and_callbacks_have_the_signal_mask_of_the_application() {
    fn blocked_signals() -> Bytes {
        let status = std::fs::read_to_string("/proc/thread-self/status").unwrap();
        let line = status.lines().find(|line| line.starts_with("SigBlk"));
        line.unwrap().to_owned().into()
    }

    with_watchdog(|| {
        let handler = |_: &CallCx, _| Ok(blocked_signals());
        let server = RpcServer::new(Hello::default(), ServerConfig::default(), handler);
        let listener = Listener::bind(LOOPBACK).unwrap();
        let stream = Stream::connect(listener.local_addr().unwrap()).unwrap();
        server.serve_stream(listener.accept().unwrap().0).unwrap();
        let client = RpcClient::over(stream, Hello::default(), ClientConfig::default()).unwrap();
        let (report, masks) = mpsc::channel();
        let done = move |result| report.send((result, blocked_signals())).unwrap();
        client.call_then(1, Bytes::new(), &CallOptions::default(), done);
        let own = blocked_signals();
        assert_eq!(masks.recv().unwrap(), (Ok(own.clone()), own));
    });
}
