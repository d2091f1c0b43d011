//! Request-response workloads: on many connections at once, at a fixed rate, or with a new
//! connection per request.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use aqueduct_benchkit::now;
use aqueduct_benchkit::pattern::Pattern;
use aqueduct_transports::stream::{Buffer, Peer, Stream};
use axum::Router;
use axum::routing::get;
use bytes::Bytes;

use super::usage::{Meter, Usage};
use super::{Figures, figures, pause, request, wrong};

/// The read size for short messages. It exceeds each of them, so a read never fills the buffer.
/// tokio's TCP then knows that the socket is empty, and saves a system call.
pub(super) const READ_MAX: usize = 1_024;
/// The size of a request in the paced and connection-per-request scenarios.
const SHORT_MESSAGE: usize = 64;
const HTTP_REQUEST: &[u8] = b"GET / HTTP/1.1\r\nhost: bench\r\n\r\n";
const HTTP_BODY: &str = "Hello from the other namespace.";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Echo { len: usize },
    Http,
}

impl Protocol {
    pub(super) const SHORT_ECHO: Protocol = Protocol::Echo { len: 256 };
    pub(super) const LONG_ECHO: Protocol = Protocol::Echo { len: 16 << 10 };
}

pub(super) fn router() -> Router {
    Router::new().route("/", get(|| async { HTTP_BODY }))
}

pub(super) async fn echo(mut stream: impl Stream, buffer: &mut Buffer) -> io::Result<()> {
    let most = buffer.space.len();
    loop {
        let part = Bytes::copy_from_slice(stream.read(buffer, most).await?);
        if part.is_empty() {
            return Ok(());
        }
        stream.write(part).await?;
    }
}

/// A connection that makes one request at a time.
struct Client<S> {
    stream: S,
    buffer: Buffer,
    response: Vec<u8>,
}

impl<S: Stream> Client<S> {
    fn new(stream: S) -> Self {
        Client {
            stream,
            buffer: Buffer::new(READ_MAX),
            response: Vec::new(),
        }
    }

    async fn read_more(&mut self) -> io::Result<()> {
        let most = self.buffer.space.len();
        let part = self.stream.read(&mut self.buffer, most).await?;
        if part.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.response.extend_from_slice(part);
        Ok(())
    }

    async fn expect(&mut self, expected: &[u8]) -> io::Result<()> {
        self.response.clear();
        while self.response.len() < expected.len() {
            self.read_more().await?;
        }
        if self.response != expected {
            return Err(wrong("the response differs from the request"));
        }
        Ok(())
    }

    /// Selects the echo service and makes the first request, in one write.
    async fn begin_echo(&mut self, message: &[u8]) -> io::Result<()> {
        let first = [&[request::ECHO], message].concat();
        self.stream.write(first.into()).await?;
        self.expect(message).await
    }

    async fn echo(&mut self, message: Bytes) -> io::Result<()> {
        self.stream.write(message.clone()).await?;
        self.expect(&message).await
    }

    async fn get(&mut self) -> io::Result<()> {
        self.stream.write(Bytes::from_static(HTTP_REQUEST)).await?;
        self.response.clear();
        while !self.response.ends_with(HTTP_BODY.as_bytes()) {
            self.read_more().await?;
        }
        if !self.response.starts_with(b"HTTP/1.1 200 ") {
            return Err(wrong("the HTTP status is not 200"));
        }
        Ok(())
    }
}

/// Opens a connection for each request.
pub(super) async fn reconnect<P: Peer>(
    peer: Arc<P>,
    server: SocketAddr,
    time: Duration,
) -> io::Result<Figures> {
    let pattern = Pattern::new();
    let (begin, mut count) = (now(), 0);
    while begin.elapsed() < time {
        let mut client = Client::new(peer.connect(server).await?);
        let message = pattern.slice(count, 0, SHORT_MESSAGE);
        client.begin_echo(message).await?;
        count += 1;
    }
    let micros = begin.elapsed().as_secs_f64() * 1e6;
    Ok(figures([("us per request", micros / count as f64)]))
}

/// Makes `rate` requests per second on one connection.
pub(super) async fn pace<P: Peer>(
    peer: Arc<P>,
    server: SocketAddr,
    rate: u32,
    time: Duration,
) -> io::Result<Figures> {
    let pattern = Pattern::new();
    let mut meter = Meter::connect(&*peer, server).await?;
    let mut client = Client::new(peer.connect(server).await?);
    client.begin_echo(b"first").await?;
    let before = meter.read().await?;
    let (begin, mut count) = (now(), 0);
    while begin.elapsed() < time {
        let due = Duration::from_secs(1) * count / rate;
        pause(peer.tasks(), due.saturating_sub(begin.elapsed())).await;
        let message = pattern.bytes(count.into(), 0, SHORT_MESSAGE);
        client.echo(message).await?;
        count += 1;
    }
    let used = meter.read().await?.since(before);
    Ok(figures([("CPU us", used.micros() / f64::from(count))]))
}

/// Keeps one request outstanding on each of `connections`.
pub(super) fn saturate<P: Peer>(
    peer: &Arc<P>,
    server: SocketAddr,
    protocol: Protocol,
    connections: u64,
    time: Duration,
) -> io::Result<Figures> {
    let (failed, failures) = mpsc::channel();
    let own = peer.clone();
    let measured = peer.tasks().run(async move {
        let mut meter = match protocol {
            Protocol::Echo { .. } => Some(Meter::connect(&*own, server).await?),
            Protocol::Http => None,
        };
        let idle = read_meter(&mut meter).await?;
        let mut clients = Vec::new();
        for _ in 0..connections {
            let mut client = Client::new(own.connect(server).await?);
            if let Protocol::Echo { len } = protocol {
                client.buffer = Buffer::new(READ_MAX.max(2 * len));
                client.begin_echo(b"first").await?;
            }
            clients.push(client);
        }
        let (pattern, done) = (Arc::new(Pattern::new()), Arc::new(AtomicU64::new(0)));
        // The tasks are not joined. They end when the process exits.
        for client in clients {
            let (pattern, done, failed) = (pattern.clone(), done.clone(), failed.clone());
            own.tasks().start(async move {
                let Err(error) = repeat(client, protocol, &pattern, &done).await;
                failed.send(error).is_ok()
            })?;
        }
        pause(own.tasks(), time / 2).await;
        let before = read_meter(&mut meter).await?;
        let (begin, first) = (now(), done.load(Ordering::Relaxed));
        pause(own.tasks(), time).await;
        let after = read_meter(&mut meter).await?;
        let count = (done.load(Ordering::Relaxed) - first) as f64;
        let used = after.since(before);
        let memory = after.since(idle).server_bytes / connections as f64;
        Ok(figures([
            ("a second", count / begin.elapsed().as_secs_f64()),
            ("server CPU us", used.server_micros / count),
            ("client CPU us", used.client_micros / count),
            ("server KiB", memory / 1_024.0),
        ]))
    });
    failures.try_recv().map_or(measured, Err)
}

/// Returns the CPU and memory usage that `meter` reports, or [`Usage::UNKNOWN`] without a meter.
async fn read_meter(meter: &mut Option<Meter<impl Stream>>) -> io::Result<Usage> {
    match meter {
        Some(meter) => meter.read().await,
        None => Ok(Usage::UNKNOWN),
    }
}

async fn repeat(
    mut client: Client<impl Stream>,
    protocol: Protocol,
    pattern: &Pattern,
    done: &AtomicU64,
) -> io::Result<Infallible> {
    loop {
        let number = done.fetch_add(1, Ordering::Relaxed);
        match protocol {
            Protocol::Echo { len } => client.echo(pattern.bytes(number, 0, len)).await?,
            Protocol::Http => client.get().await?,
        }
    }
}
