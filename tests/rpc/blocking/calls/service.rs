//! The service and the helpers that the blocking RPC tests share.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use aqueduct::msg::{
    BodyReader, CallCx, ClientConfig, Codec, CodecError, Hello, Postcard, Reply, RpcClient,
    RpcError, RpcServer, ServerConfig, Service, Status, code,
};
use aqueduct::{Listener, Stream};
use bytes::Bytes;

pub(super) const ECHO: u16 = 1;
pub(super) const SUM: u16 = 2;
pub(super) const WAIT: u16 = 3;
pub(super) const STREAM: u16 = 4;
pub(super) const PANIC: u16 = 5;
/// A service with methods that echo, sum, stream, panic, or wait until released or cancelled.
struct TestService {
    release: Mutex<Receiver<()>>,
    cancelled: Arc<AtomicUsize>,
    notified: Sender<Bytes>,
}

impl Service for TestService {
    fn call(&self, cx: &CallCx, body: BodyReader) -> Result<Reply, Status> {
        let whole = |body: BodyReader| {
            body.read_whole(1 << 20)
                .map_err(|error| Status::refused(code::TOO_LARGE, error.to_string()))
        };
        match cx.method {
            ECHO => Ok(Reply::Whole(whole(body)?)),
            SUM => {
                let numbers = Postcard.decode(&whole(body)?);
                let numbers: Vec<u64> = numbers.map_err(CodecError::refuse)?;
                Ok(Reply::Whole(Postcard.encode(&numbers.iter().sum::<u64>())?))
            }
            WAIT => {
                while !cx.is_cancelled() {
                    let release = self
                        .release
                        .lock()
                        .expect("no panic")
                        .recv_timeout(Duration::from_millis(5));
                    if release.is_ok() {
                        return Ok(Reply::Whole("late".into()));
                    }
                }
                self.cancelled.fetch_add(1, Ordering::SeqCst);
                Err(Status::new(400, "cancelled"))
            }
            STREAM => Ok(Reply::Stream(Box::new(body))),
            PANIC => panic!("this handler is meant to panic"),
            method => Err(Status::refused(
                code::UNKNOWN_METHOD,
                format!("no method {method}"),
            )),
        }
    }

    fn notify(&self, _: &CallCx, body: Bytes) {
        let _ = self.notified.send(body);
    }
}

pub(super) struct TestServer {
    pub(super) server: Arc<RpcServer>,
    pub(super) addr: SocketAddr,
    pub(super) release: Sender<()>,
    pub(super) cancelled: Arc<AtomicUsize>,
    pub(super) notified: Receiver<Bytes>,
}

impl TestServer {
    pub(super) fn start(addr: SocketAddr) -> Self {
        TestServer::with(
            addr,
            Hello {
                node: "b".into(),
                ..Hello::default()
            },
        )
    }

    pub(super) fn with(addr: SocketAddr, hello: Hello) -> Self {
        let ((release, released), (notify_tx, notified)) = (mpsc::channel(), mpsc::channel());
        let cancelled = Arc::new(AtomicUsize::new(0));
        let service = TestService {
            release: Mutex::new(released),
            cancelled: cancelled.clone(),
            notified: notify_tx,
        };
        let server = Arc::new(RpcServer::with_service(
            hello,
            ServerConfig::default(),
            service,
        ));
        let addr = serve(addr, &server);
        TestServer {
            server,
            addr,
            release,
            cancelled,
            notified,
        }
    }

    pub(super) fn client(&self) -> RpcClient {
        connect(self.addr, Hello::default()).expect("the handshake succeeds")
    }
}

/// Accepts connections on a new thread for as long as `server` lives. Returns the bound address.
pub(crate) fn serve(addr: SocketAddr, server: &Arc<RpcServer>) -> SocketAddr {
    let listener = Listener::bind(addr).expect("a free port");
    let addr = listener.local_addr().expect("bound");
    let theirs = Arc::downgrade(server);
    thread::spawn(move || {
        for stream in listener.incoming() {
            let Some(server) = theirs.upgrade() else {
                return;
            };
            // This fails, and closes the stream, if the server is at its connection limit.
            let _ = server.serve_stream(stream.expect("a connection"));
        }
    });
    addr
}

/// Connects an RPC client over a new stream.
pub(crate) fn connect(addr: SocketAddr, hello: Hello) -> Result<RpcClient, RpcError> {
    let stream = Stream::connect(addr).expect("a listener");
    RpcClient::over(stream, hello, ClientConfig::default())
}
