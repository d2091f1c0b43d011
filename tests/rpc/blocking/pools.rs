//! Tests of the blocking connection pool with servers that start late, stop, or move.

use std::net::SocketAddr;
use std::sync::mpsc;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use aqueduct::discovery::Resolve;
use aqueduct::msg::{
    CallCx, CallOptions, Class, Hello, Pool, PoolConfig, RpcError, RpcServer, ServerConfig,
};
use aqueduct::{Config, Listener};
use aqueduct_testkit::wait::{each_ip, eventually};
use bytes::Bytes;

const A: Class = Class::NORMAL;

/// A resolver whose addresses the test can change, like a service registry.
#[derive(Clone, Default)]
struct Registry(Arc<Mutex<Vec<SocketAddr>>>);

impl Resolve for Registry {
    fn resolve(&self) -> std::io::Result<Vec<SocketAddr>> {
        Ok(self.0.lock().expect("no panic").clone())
    }
}

/// Starts a server that responds to every call with `name`, until the server is dropped.
fn serve(addr: SocketAddr, name: &'static str) -> (SocketAddr, Arc<RpcServer>) {
    let response = move |_: &CallCx, _: Bytes| Ok(Bytes::from_static(name.as_bytes()));
    let server = RpcServer::new(Hello::default(), ServerConfig::default(), response);
    let server = Arc::new(server);
    let listener = Listener::bind(addr).expect("a free port");
    let addr = listener.local_addr().expect("bound");
    let theirs = Arc::downgrade(&server);
    thread::spawn(move || {
        for stream in listener.incoming() {
            let Some(server) = theirs.upgrade() else {
                return;
            };
            server
                .serve_stream(stream.expect("a connection"))
                .expect("threads");
        }
    });
    (addr, server)
}

fn short_backoff() -> PoolConfig {
    PoolConfig::default()
        .with_backoff(Duration::from_millis(2), Duration::from_millis(10))
        .with_wait(Duration::from_secs(30))
}

fn call(pool: &Pool) -> Result<Bytes, RpcError> {
    pool.call(A, 1, Bytes::new(), &CallOptions::default())
}

#[test]
fn pool_connects_when_server_starts_late_or_changes_address() {
    each_ip(|addr| {
        let registry = Registry::default();
        let pool = Pool::to(
            registry.clone(),
            Config::default(),
            Hello::default(),
            short_backoff(),
        );
        let pool = Arc::new(pool);
        let (results_tx, responses) = mpsc::channel();
        for _ in 0..8 {
            let (pool, results_tx) = (pool.clone(), results_tx.clone());
            thread::spawn(move || results_tx.send(call(&pool)));
        }
        eventually("all callers are waiting or connecting", || {
            let state = pool.state(A);
            state.last_error.is_some() && state.waiting + state.connecting >= 7
        });
        let (first, server) = serve(addr, "first");
        *registry.0.lock().expect("no panic") = vec![first];
        for _ in 0..8 {
            let response = responses.recv().expect("the thread sends its result");
            assert_eq!(response.expect("a response"), "first");
        }
        assert_eq!(pool.connections(), 1);
        let (second, _server) = serve(addr, "second");
        *registry.0.lock().expect("no panic") = vec![second];
        drop(server);
        eventually("its connection is closed", || pool.state(A).open == 0);
        assert_eq!(call(&pool).expect("a response"), "second");
    });
}

#[test]
fn pool_enforces_timeouts_and_peer_identity() {
    each_ip(|addr| {
        let config = short_backoff().with_wait(Duration::from_millis(50));
        let (stream, hello) = (Config::default(), Hello::default());
        let pool = Pool::to(Registry::default(), stream.clone(), hello.clone(), config);
        let error = call(&pool).expect_err("no server");
        assert!(matches!(error, RpcError::NotSent(_)), "{error}");

        let (there, _server) = serve(addr, "there");
        let expect_node = "c".into();
        let wanted = Hello {
            expect_node,
            ..hello.clone()
        };
        let pool = Pool::to(there, stream.clone(), wanted, short_backoff());
        let error = call(&pool).expect_err("another one");
        assert!(matches!(error, RpcError::WrongPeer(_)), "{error}");

        // `sweep` closes a connection that has exceeded the idle timeout.
        let idle_timeout = Some(Duration::from_millis(20));
        let config = short_backoff().with_idle_timeout(idle_timeout);
        let pool = Pool::to(there, stream, hello, config);
        assert_eq!(call(&pool).expect("a response"), "there");
        eventually("the idle connection is closed", || {
            pool.sweep().is_none() && pool.connections() == 0
        });
    });
}

#[test]
fn pool_uses_last_addresses_only_for_a_server_that_identifies_itself() {
    /// Finds its address once.
    struct Deleted(Mutex<Option<SocketAddr>>);

    impl Resolve for Deleted {
        fn resolve(&self) -> std::io::Result<Vec<SocketAddr>> {
            let address = self.0.lock().expect("no panic").take();
            Ok(vec![address.ok_or(std::io::ErrorKind::NotFound)?])
        }
    }

    for cluster in [0, 7] {
        let hello = Hello {
            cluster,
            ..Hello::default()
        };
        let echo = |_: &CallCx, body: Bytes| Ok(body);
        let server = Arc::new(RpcServer::new(hello.clone(), ServerConfig::default(), echo));
        let listener = Listener::bind("127.0.0.1:0").expect("a free port");
        let name = Deleted(Mutex::new(listener.local_addr().ok()));
        let serving = server.clone();
        std::thread::spawn(move || serving.serve(&listener));
        let config = PoolConfig::fail_fast(aqueduct::msg::ClientConfig::default(), 1);
        let pool = Pool::to(name, Config::default(), hello, config);
        let call = |class| pool.call(class, 1, "data".into(), &CallOptions::default());
        assert_eq!(call(A).expect("the name exists"), "data");
        // Another class needs another connection.
        assert_eq!(call(Class::BULK).is_ok(), cluster != 0);
    }
}
