//! Tests of the blocking RPC API over real sockets (docs/cluster/RPC.md).

pub(super) mod service;

use std::io::{Read, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use aqueduct::msg::{
    BodyReader, CallCx, CallOptions, Class, ClientConfig, Ext, Hello, Json, Mismatch, Pool,
    Postcard, Reply, Role, RpcClient, RpcError, RpcServer, ServerConfig, Service, Session, Status,
    code,
};
use aqueduct::protocol::time::Time;
use aqueduct::{Endpoint, Listener, Stream};
use aqueduct_testkit::wait::{assert_bytes, bytes, each_ip, eventually};
use bytes::Bytes;

use service::{ECHO, PANIC, STREAM, SUM, TestServer, WAIT, connect, serve};

const LONG: Duration = Duration::from_secs(30);

#[test]
fn rpc_calls_round_trip_raw_bytes_and_serialized_values() {
    each_ip(|addr| {
        let fixture = TestServer::start(addr);
        let client = fixture.client();
        assert_eq!(client.peer().node, "b");
        for len in [0, 1, 1_000, 65_536, 65_537, 1 << 20] {
            let body = Bytes::from(bytes(3, len));
            assert_eq!(
                client.call(ECHO, body.clone()).expect("a response"),
                body,
                "{len} bytes"
            );
        }
        let sum: u64 = client
            .call_value(&Postcard, SUM, &vec![1_u64, 20, 300])
            .expect("a response");
        assert_eq!(sum, 321);
        let value: (String, i32) = client
            .call_value(&Json, ECHO, &("seven".to_owned(), -7))
            .expect("a response");
        assert_eq!(value, ("seven".to_owned(), -7));
        let error = client
            .call_value::<_, u64>(&Json, SUM, &"no numbers".to_owned())
            .expect_err("malformed");
        assert!(!error.maybe_executed(), "{error}");
        client.notify(9, "by the way".into()).expect("open");
        assert_eq!(
            fixture.notified.recv_timeout(LONG).expect("it has arrived"),
            "by the way"
        );
        let error = client.call(99, Bytes::new()).expect_err("no such method");
        assert!(
            matches!(&error, RpcError::Remote(status) if status.code == code::UNKNOWN_METHOD && !error.maybe_executed())
        );
    });
}

#[test]
fn concurrent_calls_each_invoke_their_callback() {
    each_ip(|addr| {
        let fixture = TestServer::start(addr);
        let client = fixture.client();
        let (tx, responses) = mpsc::channel();
        for number in 0..200_u32 {
            let tx = tx.clone();
            let body = Bytes::copy_from_slice(&number.to_be_bytes());
            client.call_then(
                ECHO,
                body.clone(),
                &CallOptions::default(),
                move |response| {
                    tx.send((body, response)).expect("the test waits");
                },
            );
        }
        for _ in 0..200 {
            let (sent, response) = responses
                .recv_timeout(LONG)
                .expect("each call gets a response");
            assert_eq!(response.expect("no error"), sent);
        }
    });
}

#[test]
fn large_bodies_stream_in_both_directions() {
    each_ip(|addr| {
        let fixture = TestServer::start(addr);
        let client = fixture.client();
        let (mut request, mut response) = client
            .call_streaming(STREAM, &CallOptions::default())
            .expect("open");
        let len = 20 << 20;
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
    });
}

#[test]
fn stalled_bulk_call_does_not_block_small_calls() {
    each_ip(|addr| {
        let fixture = TestServer::start(addr);
        let endpoint = Endpoint::bind(addr).expect("a free port");
        let to = fixture.addr;
        let pool = Pool::new(
            move |_| endpoint.connect(to),
            Hello::default(),
            ClientConfig::default(),
            1,
        );
        // The handler does not read, so this request body fills its window and stalls.
        let bulk = pool.client(Class::BULK).expect("open");
        let (mut request, _response) = bulk
            .call_streaming(WAIT, &CallOptions::default())
            .expect("open");
        request
            .write_all(&bytes(1, 1 << 20))
            .expect("the body fits the window");
        for _ in 0..100 {
            let response = pool.call(
                Class::CONTROL,
                ECHO,
                "quick".into(),
                &CallOptions::default(),
            );
            assert_eq!(response.expect("a response"), "quick");
        }
        // Each body has its own flow-control window, so calls on the same connection proceed too.
        assert_eq!(
            bulk.call(ECHO, "quick".into()).expect("a response"),
            "quick"
        );
        assert_eq!(pool.connections(), 2);
        fixture.release.send(()).expect("the handler waits");
    });
}

#[test]
fn abandoned_call_cancels_its_handler() {
    each_ip(|addr| {
        let fixture = TestServer::start(addr);
        let client = fixture.client();
        let (request, response) = client
            .call_streaming(WAIT, &CallOptions::default())
            .expect("open");
        request.finish();
        assert_eq!(client.calls(), 1);
        // Requests are sent in order, so this response proves that the earlier call was sent.
        assert_eq!(client.call(ECHO, "x".into()).expect("a response"), "x");
        drop(response);
        eventually("the handler is cancelled", || {
            fixture.cancelled.load(Ordering::SeqCst) == 1
        });

        // A call is also cancelled when its deadline expires, and when its connection closes.
        let maybe_executed = true;
        let sent_and_late = RpcError::Deadline { maybe_executed };
        let mut timeout = Duration::from_secs(1);
        loop {
            let options = CallOptions::default().with_timeout(timeout);
            let late = client.call_with(WAIT, Bytes::new(), &options);
            let error = late.expect_err("the call times out");
            if error.maybe_executed() {
                assert_eq!(error, sent_and_late);
                break;
            }
            // The machine is so busy that the deadline expired before the request was sent.
            timeout *= 2;
        }
        eventually("the handler is cancelled", || {
            fixture.cancelled.load(Ordering::SeqCst) == 2
        });
        let (tx, response) = mpsc::channel();
        client.call_then(WAIT, Bytes::new(), &CallOptions::default(), move |it| {
            drop(tx.send(it))
        });
        assert_eq!(
            client
                .call(ECHO, "x".into())
                .expect("the call before has arrived"),
            "x"
        );
        drop(client);
        let error = response
            .recv_timeout(LONG)
            .expect("the callback runs")
            .expect_err("closed");
        assert!(error.maybe_executed(), "{error}");
        eventually("the handler is cancelled", || {
            fixture.cancelled.load(Ordering::SeqCst) == 3
        });
    });
}

#[test]
fn server_keeps_serving_after_a_handler_panics() {
    each_ip(|addr| {
        let fixture = TestServer::start(addr);
        let client = fixture.client();
        let error = client.call(PANIC, Bytes::new()).expect_err("it panicked");
        assert!(matches!(&error, RpcError::Remote(status) if status.code == code::PANICKED));
        assert!(error.maybe_executed());
        assert_eq!(client.call(ECHO, "on".into()).expect("a response"), "on");
    });
}

#[test]
fn wrong_node_cluster_or_version_is_rejected() {
    each_ip(|addr| {
        let hello = Hello {
            cluster: 7,
            node: "b".into(),
            wire: 2,
            ..Hello::default()
        };
        let fixture = TestServer::with(addr, hello.clone());
        let connect = |hello: Hello| connect(fixture.addr, hello);
        let right = Hello {
            node: "a".into(),
            expect_node: "b".into(),
            ..hello
        };
        assert_eq!(
            connect(right.clone())
                .expect("the right one")
                .call(ECHO, "x".into())
                .expect("a response"),
            "x"
        );
        let error = connect(Hello {
            expect_node: "c".into(),
            ..right.clone()
        })
        .expect_err("another node");
        assert!(
            matches!(error, RpcError::WrongPeer(Mismatch::Node { .. })),
            "{error}"
        );
        let error = connect(Hello {
            cluster: 8,
            ..right.clone()
        })
        .expect_err("another cluster");
        assert!(
            matches!(error, RpcError::WrongPeer(Mismatch::Cluster { .. })),
            "{error}"
        );
        let error = connect(Hello { wire: 3, ..right }).expect_err("another version");
        assert!(
            matches!(error, RpcError::WrongPeer(Mismatch::Wire { .. })),
            "{error}"
        );
    });
}

#[test]
fn client_that_sends_no_hello_is_disconnected() {
    each_ip(|addr| {
        let config = ServerConfig::default().with_hello_timeout(Duration::from_millis(50));
        let server = RpcServer::new(Hello::default(), config, |_: &CallCx, body: Bytes| Ok(body));
        let listener = Listener::bind(addr).expect("a free port");
        let mut silent =
            Stream::connect(listener.local_addr().expect("bound")).expect("it listens");
        server
            .serve_stream(listener.accept().expect("it has arrived").0)
            .expect("threads");
        let mut received = Vec::new();
        // The server sends its HELLO, times out waiting for ours, and closes the connection.
        let _ = silent.read_to_end(&mut received);
        assert!(received.len() > 16);
        assert_eq!(server.connections(), 0);
    });
}

#[test]
fn go_away_finishes_running_calls_and_rejects_new_ones() {
    each_ip(|addr| {
        let fixture = TestServer::start(addr);
        let client = fixture.client();
        let (tx, response) = mpsc::channel();
        client.call_then(WAIT, Bytes::new(), &CallOptions::default(), move |it| {
            drop(tx.send(it))
        });
        assert_eq!(
            client
                .call(ECHO, "x".into())
                .expect("the call before has arrived"),
            "x"
        );
        fixture.server.go_away("maintenance");
        eventually("the client sees the shutdown", || {
            client
                .call(ECHO, Bytes::new())
                .is_err_and(|error| !error.maybe_executed())
        });
        fixture.release.send(()).expect("the handler waits");
        assert_eq!(
            response
                .recv_timeout(LONG)
                .expect("the callback runs")
                .expect("a response"),
            "late"
        );
    });
}

/// Neither a stalled request body nor an unread response may hold the server's only thread.
#[test]
fn stalled_body_releases_the_handler_thread() {
    each_ip(|addr| {
        let config = ServerConfig::default()
            .with_threads(1)
            .with_body_timeout(Duration::from_millis(50));
        let server = Arc::new(RpcServer::with_service(
            Hello::default(),
            config,
            StreamingService,
        ));
        let addr = serve(addr, &server);
        let client = connect(addr, Hello::default()).expect("open");
        let streaming = || client.call_streaming(STREAM, &CallOptions::default());
        let (mut silent, unread_response) = streaming().expect("open");
        silent.write_all(b"once upon").expect("buffer space");
        assert_eq!(client.call(ECHO, "x".into()).expect("a response"), "x");
        drop((silent, unread_response));

        // This response exceeds its window, and the client never reads it.
        let (request, unread) = client
            .call_streaming(ENDLESS, &CallOptions::default())
            .expect("open");
        request.finish();
        assert_eq!(client.call(ECHO, "x".into()).expect("a response"), "x");
        drop(unread);
    });
}

const ENDLESS: u16 = 6;

/// A service that echoes the request body, or streams zeros forever.
struct StreamingService;

impl Service for StreamingService {
    fn call(&self, cx: &CallCx, body: BodyReader) -> Result<Reply, Status> {
        match cx.method {
            ENDLESS => Ok(Reply::Stream(Box::new(std::io::repeat(0)))),
            STREAM => Ok(Reply::Stream(Box::new(body))),
            _ => body
                .read_whole(1 << 20)
                .map(Reply::Whole)
                .map_err(|error| Status::new(400, error.to_string())),
        }
    }
}

#[test]
fn connection_over_the_limit_is_closed() {
    each_ip(|addr| {
        let config = ServerConfig::default().with_connections(1);
        let echo = |_: &CallCx, body: Bytes| Ok(body);
        let server = Arc::new(RpcServer::new(Hello::default(), config, echo));
        let addr = serve(addr, &server);
        let connect = || connect(addr, Hello::default());
        let first = connect().expect("below the connection limit");
        let error = connect().expect_err("one too many");
        assert!(!error.maybe_executed(), "{error}");
        assert_eq!(first.call(ECHO, "x".into()).expect("a response"), "x");
        drop(first);
        eventually("capacity is available again", || connect().is_ok());
    });
}

#[test]
fn oversized_requests_and_responses_are_rejected() {
    each_ip(|addr| {
        let config = ServerConfig::default().with_request_max(100_000);
        let echo = |_: &CallCx, body: Bytes| Ok([body.clone(), body].concat().into());
        let server = Arc::new(RpcServer::new(Hello::default(), config, echo));
        let addr = serve(addr, &server);
        let config = ClientConfig::default().with_response_max(150_000);
        let stream = Stream::connect(addr).expect("a listener");
        let client = RpcClient::over(stream, Hello::default(), config).expect("open");
        let call = |len: usize| client.call(ECHO, bytes(5, len).into());
        assert_eq!(call(75_000).expect("both fit").len(), 150_000);
        let error = call(100_001).expect_err("the request");
        assert!(
            matches!(&error, RpcError::Remote(status) if status.code == code::TOO_LARGE),
            "{error}"
        );
        assert!(!error.maybe_executed());
        let error = call(75_001).expect_err("the response");
        assert!(
            matches!(error, RpcError::TooLarge { max: 150_000, .. }),
            "{error}"
        );
        assert!(error.maybe_executed());
    });
}

/// The client goes silent after its request and sends no CANCEL, so the server must detect the
/// deadline by itself.
#[test]
fn server_cancels_handler_at_deadline_even_if_client_is_silent() {
    each_ip(|addr| {
        let fixture = TestServer::start(addr);
        let mut stream = Stream::connect(fixture.addr).expect("a listener");
        let mut session = Session::new(Role::Connector, Hello::default());
        let mut buffer = [0; 4_096];
        while !session.is_open() {
            flush_session(&mut session, &mut stream);
            let len = stream.read(&mut buffer).expect("their HELLO");
            session.handle_bytes(Time::ZERO, &buffer[..len]);
        }
        // The handler must start in this time even on a busy host, or the server skips the call.
        let timeout = Some(Duration::from_secs(1));
        session
            .call(Time::ZERO, WAIT, Ext::default(), Bytes::new(), timeout)
            .expect("open");
        flush_session(&mut session, &mut stream);
        eventually("the handler is cancelled", || {
            fixture.cancelled.load(Ordering::SeqCst) == 1
        });
    });
}

fn flush_session(session: &mut Session, stream: &mut Stream) {
    while let Some(frame) = session.poll_output() {
        stream.write_all(&frame).expect("open");
    }
}
