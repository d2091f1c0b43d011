//! Tests of how connections of the blocking RPC API close, and of events that must not close them.

use std::io::{self, Read, Write};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use aqueduct::msg::{
    BodyReader, CallCx, CallOptions, Class, ClientConfig, Ext, Hello, Pool, PoolConfig, Reply,
    Role, RpcClient, RpcError, RpcServer, ServerConfig, Service, Session, Status, code,
};
use aqueduct::protocol::time::Time;
use aqueduct::{Listener, Stream};
use aqueduct_testkit::wait::{assert_bytes, bytes, each_ip, eventually};
use bytes::Bytes;

const ECHO: u16 = 1;
const MIRROR: u16 = 2;
const PANIC_IN_BODY: u16 = 3;
const ENDLESS: u16 = 4;
const HOLD: u16 = 5;

/// A service with methods that echo, panic, stream forever, or hold their thread until cancelled.
struct TestService;

struct PanickingBody;

impl Read for PanickingBody {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        panic!("this body is meant to panic")
    }
}

impl Service for TestService {
    fn call(&self, cx: &CallCx, body: BodyReader) -> Result<Reply, Status> {
        match cx.method {
            MIRROR => Ok(Reply::Stream(Box::new(body))),
            PANIC_IN_BODY => Ok(Reply::Stream(Box::new(PanickingBody))),
            ENDLESS => Ok(Reply::Stream(Box::new(io::repeat(0)))),
            HOLD => {
                while !cx.is_cancelled() {
                    thread::yield_now();
                }
                Err(Status::new(300, "nobody waits"))
            }
            _ => body
                .read_whole(1 << 20)
                .map(Reply::Whole)
                .map_err(|error| Status::new(300, error.to_string())),
        }
    }

    fn notify(&self, _: &CallCx, _: Bytes) {
        panic!("this handler is meant to panic")
    }
}

/// A server of the test service, with the listener that clients connect to.
struct Host {
    server: RpcServer,
    listener: Listener,
}

impl Host {
    fn new(addr: std::net::SocketAddr, config: ServerConfig) -> Self {
        Host {
            server: RpcServer::with_service(Hello::default(), config, TestService),
            listener: Listener::bind(addr).expect("a free port"),
        }
    }

    fn stream(&self) -> Stream {
        let addr = self.listener.local_addr().expect("bound");
        let stream = Stream::connect(addr).expect("it listens");
        let (theirs, _) = self.listener.accept().expect("it has arrived");
        self.server.serve_stream(theirs).expect("threads");
        stream
    }

    fn client(&self) -> Result<RpcClient, RpcError> {
        RpcClient::over(self.stream(), Hello::default(), ClientConfig::default())
    }
}

fn one_thread() -> ServerConfig {
    ServerConfig::default().with_threads(1)
}

#[test]
fn panics_kill_neither_worker_nor_connection() {
    each_ip(|addr| {
        let host = Host::new(addr, one_thread());
        let client = host.client().expect("open");
        for _ in 0..3 {
            client.notify(1, Bytes::new()).expect("open");
            let error = client
                .call(PANIC_IN_BODY, Bytes::new())
                .expect_err("it panicked");
            let is_panic = matches!(&error, RpcError::Remote(it) if it.code == code::PANICKED);
            assert!(is_panic && error.maybe_executed(), "{error}");
            let (tx, received) = mpsc::channel();
            client.call_then(ECHO, "x".into(), &CallOptions::default(), move |response| {
                tx.send(response).expect("the test waits");
                panic!("this callback is meant to panic");
            });
            let response = received.recv().expect("called").expect("a response");
            assert_eq!(response, "x");
        }
        assert_eq!(client.call(ECHO, "on".into()).expect("a response"), "on");
    });
}

#[test]
fn one_client_cannot_occupy_all_threads() {
    each_ip(|addr| {
        let config = ServerConfig::default().with_threads(4);
        let host = Host::new(addr, config);
        let greedy = host.client().expect("open");
        for _ in 0..100 {
            greedy.call_then(HOLD, Bytes::new(), &CallOptions::default(), drop);
        }
        let modest = host.client().expect("open");
        assert_eq!(modest.call(ECHO, "x".into()).expect("a response"), "x");
    });
}

/// A client that requests data and never reads it must not hold the server's writer thread and
/// buffers forever.
#[test]
fn client_that_never_reads_is_disconnected() {
    each_ip(|addr| {
        let config = ServerConfig::default().with_body_timeout(Duration::from_millis(50));
        let host = Host::new(addr, config);
        let mut stream = host.stream();
        let mut session = Session::new(Role::Connector, Hello::default());
        let mut buffer = [0; 4_096];
        while !session.is_open() {
            flush_session(&mut session, &mut stream);
            let len = stream.read(&mut buffer).expect("their HELLO");
            session.handle_bytes(Time::ZERO, &buffer[..len]);
        }
        // Sixteen endless responses overflow the client's receive window.
        for _ in 0..16 {
            let call = session.call(Time::ZERO, ENDLESS, Ext::default(), Bytes::new(), None);
            call.expect("open");
        }
        flush_session(&mut session, &mut stream);
        eventually("the server disconnects the client", || {
            stream.failure().is_some() && host.server.connections() == 0
        });
    });
}

fn flush_session(session: &mut Session, stream: &mut Stream) {
    while let Some(frame) = session.poll_output() {
        stream.write_all(&frame).expect("open");
    }
}

#[test]
fn streaming_body_keeps_connection_open_after_client_drop() {
    each_ip(|addr| {
        let host = Host::new(addr, one_thread());
        let client = host.client().expect("open");
        let options = CallOptions::default();
        let (mut request, mut response) = client.call_streaming(MIRROR, &options).expect("open");
        drop(client);
        let len = 4 << 20;
        let writer = thread::spawn(move || {
            request
                .write_all(&bytes(8, len))
                .expect("the handler reads");
            request.finish();
        });
        let mut got = Vec::new();
        response.read_to_end(&mut got).expect("a clean EOF");
        writer.join().expect("no panic");
        assert_eq!(got.len(), len);
        assert_bytes(8, &got);
        drop(response);
        eventually("it is closed", || host.server.connections() == 0);
    });
}

#[test]
fn draining_server_rejects_new_clients_with_its_reason() {
    each_ip(|addr| {
        let host = Host::new(addr, one_thread());
        let before = host.client().expect("open");
        assert!(before.ping().expect("the server responds") < Duration::from_secs(10));
        host.server.go_away("maintenance");
        let error = host.client().expect_err("the server is draining");
        assert_eq!(error, RpcError::Closed("maintenance".into()));
        eventually("the existing client sees the shutdown", || {
            !before.is_open()
        });
        assert!(host.server.wait_idle(Duration::ZERO), "no call is running");
    });
}

#[test]
fn draining_server_becomes_idle_only_after_sending_all_responses() {
    each_ip(|addr| {
        let host = Host::new(addr, one_thread());
        let client = host.client().expect("open");
        let (tx, responses) = mpsc::channel();
        let sent = Bytes::from(bytes(3, 1 << 20));
        for _ in 0..5 {
            let tx = tx.clone();
            client.call_then(
                ECHO,
                sent.clone(),
                &CallOptions::default(),
                move |response| {
                    tx.send(response).expect("the test waits");
                },
            );
        }
        // Requests arrive in order, so this response proves that the earlier calls have arrived.
        assert_eq!(client.call(ECHO, "x".into()).expect("a response"), "x");
        host.server.go_away("it ends");
        assert!(host.server.wait_idle(Duration::from_secs(30)));
        drop(host);
        for _ in 0..5 {
            let response = responses
                .recv()
                .expect("the callback runs")
                .expect("a response");
            assert!(response == sent);
        }
    });
}

/// The server responds and then resets the connection. The client's writes fail before it has read
/// the response. The caller must still receive that response.
#[test]
fn client_still_reads_response_after_its_writes_fail() {
    each_ip(|addr| {
        let listener = Listener::bind(addr).expect("a free port");
        let stream = Stream::connect(listener.local_addr().expect("bound")).expect("it listens");
        let (mut theirs, _) = listener.accept().expect("it has arrived");
        let mut session = Session::new(Role::Acceptor, Hello::default());
        flush_session(&mut session, &mut theirs);
        let client = RpcClient::over(stream, Hello::default(), ClientConfig::default());
        let client = client.expect("open");

        // The callback for the first response blocks the client's reader thread.
        let (open_gate, gate) = mpsc::channel::<()>();
        let (first_tx, first) = mpsc::channel();
        client.call_then(ECHO, "first".into(), &CallOptions::default(), move |_| {
            first_tx.send(()).expect("the test waits");
            let _ = gate.recv();
        });
        let (second_tx, second) = mpsc::channel();
        client.call_then(
            ECHO,
            "second".into(),
            &CallOptions::default(),
            move |response| {
                second_tx.send(response).expect("the test waits");
            },
        );
        let mut buffer = [0; 4_096];
        while session.served() < 2 {
            let len = theirs.read(&mut buffer).expect("their frames");
            session.handle_bytes(Time::ZERO, &buffer[..len]);
        }
        session.respond(1, Ext::default(), Bytes::new());
        flush_session(&mut session, &mut theirs);
        first.recv().expect("called");
        session.respond(3, Ext::default(), "answer".into());
        flush_session(&mut session, &mut theirs);
        eventually("it has arrived", || {
            let info = theirs.info();
            info.bytes_acked == info.bytes_written
        });
        theirs.abort(0);
        eventually("the reset has arrived", || {
            client.evidence().failure.is_some()
        });
        eventually("the client's writer has run into the reset", || {
            matches!(client.notify(9, "x".into()), Err(RpcError::NotSent(_)))
        });
        drop(open_gate);
        let response = second
            .recv()
            .expect("the callback runs")
            .expect("a response");
        assert_eq!(response, "answer");
        eventually("the client sees the close", || !client.is_open());
    });
}

/// The connection attempt hangs, but each call still returns at its deadline.
#[test]
fn call_timeout_includes_the_connect_time() {
    let (release, released) = mpsc::channel::<()>();
    let released = Arc::new(std::sync::Mutex::new(released));
    let hello = Hello::default();
    let hangs = |released: Arc<std::sync::Mutex<mpsc::Receiver<()>>>| {
        move |_| {
            let _ = released.lock().expect("no panic").recv();
            Err(io::ErrorKind::TimedOut.into())
        }
    };
    let pools = [
        Pool::new(
            hangs(released.clone()),
            hello.clone(),
            ClientConfig::default(),
            1,
        ),
        Pool::with(hangs(released), hello, PoolConfig::default()),
    ];
    let options = CallOptions::default().with_timeout(Duration::from_millis(20));
    for pool in &pools {
        let call = pool.call(Class::NORMAL, 1, Bytes::new(), &options);
        assert!(
            !call
                .expect_err("the peer does not respond")
                .maybe_executed()
        );
        assert_eq!(pool.state(Class::NORMAL).connecting, 1);
    }
    drop(release);
}
