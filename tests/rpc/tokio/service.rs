//! The service that the async RPC tests call, and a server that runs it.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use aqueduct::msg::tokio::{BodyReader, CallCx, Reply, RpcServer, Service};
use aqueduct::msg::{Codec, CodecError, Hello, Postcard, ServerConfig, Status, code};
use aqueduct_testkit::wait::bytes;
use bytes::Bytes;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::sync::{Notify, Semaphore, mpsc};

pub(crate) const ECHO: u16 = 1;
pub(crate) const SUM: u16 = 2;
pub(crate) const WAIT: u16 = 3;
pub(crate) const STREAM: u16 = 4;
pub(crate) const PANIC: u16 = 5;
/// A method whose streaming response never produces data.
pub(crate) const SILENT: u16 = 6;
/// A method that responds immediately with [`LONG_BYTES`] bytes.
pub(crate) const LONG: u16 = 7;
pub(crate) const LONG_BYTES: usize = 3 << 20;

/// The state that the service shares with the test.
#[derive(Debug)]
pub(crate) struct Shared {
    /// Gains a permit whenever a handler of [`WAIT`], [`SILENT`] or [`LONG`] starts.
    pub(crate) begun: Semaphore,
    /// Releases a [`WAIT`] handler, which then responds.
    pub(crate) release: Notify,
    /// Gains a permit whenever a [`WAIT`] handler is cancelled.
    pub(crate) cancelled: Semaphore,
    /// The number of running handlers.
    pub(crate) running: AtomicUsize,
    /// The highest number of handlers that have run at the same time.
    pub(crate) running_peak: AtomicUsize,
}

/// A reader that is always pending.
struct PendingReader;

impl AsyncRead for PendingReader {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        _: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        Poll::Pending
    }
}

/// A service with methods that echo, sum, stream, panic, or wait until released or cancelled.
struct TestService {
    shared: Arc<Shared>,
    notified: mpsc::UnboundedSender<Bytes>,
}

impl TestService {
    async fn wait(&self, cx: &CallCx) -> Result<Reply, Status> {
        self.shared.begun.add_permits(1);
        tokio::select! {
            () = self.shared.release.notified() => Ok(Reply::Whole("late".into())),
            () = cx.cancelled() => {
                assert!(cx.is_cancelled());
                self.shared.cancelled.add_permits(1);
                Err(Status::new(400, "cancelled"))
            }
        }
    }

    async fn respond(&self, cx: CallCx, body: BodyReader) -> Result<Reply, Status> {
        let whole = async |body: BodyReader| {
            let body = body.read_whole(4 << 20).await;
            body.map_err(|error| Status::refused(code::TOO_LARGE, error.to_string()))
        };
        match cx.method {
            ECHO => Ok(Reply::Whole(whole(body).await?)),
            SUM => {
                let numbers = Postcard.decode(&whole(body).await?);
                let numbers: Vec<u64> = numbers.map_err(CodecError::refuse)?;
                Ok(Reply::Whole(Postcard.encode(&numbers.iter().sum::<u64>())?))
            }
            WAIT => self.wait(&cx).await,
            STREAM => Ok(Reply::stream(body)),
            PANIC => panic!("this handler is meant to panic"),
            SILENT => {
                self.shared.begun.add_permits(1);
                Ok(Reply::stream(PendingReader))
            }
            LONG => {
                self.shared.begun.add_permits(1);
                Ok(Reply::Whole(bytes(7, LONG_BYTES).into()))
            }
            method => Err(Status::refused(
                code::UNKNOWN_METHOD,
                format!("no method {method}"),
            )),
        }
    }
}

impl Service for TestService {
    async fn call(&self, cx: CallCx, body: BodyReader) -> Result<Reply, Status> {
        let now = self.shared.running.fetch_add(1, Ordering::SeqCst) + 1;
        self.shared.running_peak.fetch_max(now, Ordering::SeqCst);
        let reply = self.respond(cx, body).await;
        self.shared.running.fetch_sub(1, Ordering::SeqCst);
        reply
    }

    async fn notify(&self, _: CallCx, body: Bytes) {
        let _ = self.notified.send(body);
    }
}

/// A server of the test service, with the state that a test observes.
pub(crate) struct TestServer {
    pub(crate) server: Arc<RpcServer>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) notified: mpsc::UnboundedReceiver<Bytes>,
}

impl TestServer {
    pub(crate) fn new() -> Self {
        let node = "b".into();
        TestServer::with(
            Hello {
                node,
                ..Hello::default()
            },
            ServerConfig::default(),
        )
    }

    pub(crate) fn with(hello: Hello, config: ServerConfig) -> Self {
        let shared = Arc::new(Shared {
            begun: Semaphore::new(0),
            release: Notify::new(),
            cancelled: Semaphore::new(0),
            running: AtomicUsize::new(0),
            running_peak: AtomicUsize::new(0),
        });
        let (notify_tx, notified) = mpsc::unbounded_channel();
        let service = TestService {
            shared: shared.clone(),
            notified: notify_tx,
        };
        let server = Arc::new(RpcServer::with_service(hello, config, service));
        TestServer {
            server,
            shared,
            notified,
        }
    }

    /// Waits until `count` more handlers of [`WAIT`], [`SILENT`] or [`LONG`] have started.
    pub(crate) async fn begun(&self, count: u32) {
        let permits = self.shared.begun.acquire_many(count).await;
        permits.unwrap().forget();
    }

    /// Waits until `count` more [`WAIT`] handlers have been cancelled.
    pub(crate) async fn cancelled(&self, count: u32) {
        let permits = self.shared.cancelled.acquire_many(count).await;
        permits.unwrap().forget();
    }
}
