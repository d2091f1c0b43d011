//! Measures the overhead of RPC: a large request body compared with a plain stream, and the rate of
//! small calls.
//!
//! `cargo bench --bench calls` runs both ends in one two-thread runtime, with interleaved rounds.

use std::error::Error;
use std::time::{Duration, Instant};

use aqueduct::msg::tokio::{BodyReader, CallCx, Reply, RpcClient, RpcServer, Service};
use aqueduct::msg::{CallOptions, ClientConfig, Hello, ServerConfig, Status};
use aqueduct::tokio::{Listener, Stream};
use aqueduct_testkit::statistics::percentile;
use bytes::Bytes;
use clap::Parser;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// The size in bytes of one stream write, and of one chunk of a body.
const PIECE: usize = 128 << 10;
/// The size in bytes of a small request and of its response.
const SMALL: usize = 64;
const COUNT: u16 = 1;
const ECHO: u16 = 2;

#[derive(Parser)]
struct Arguments {
    /// Number of runs of each workload
    #[arg(long, default_value_t = 9)]
    rounds: usize,
    /// Size of the large body in MiB
    #[arg(long, default_value_t = 256)]
    mib: usize,
    /// Number of small calls per run
    #[arg(long, default_value_t = 20_000)]
    calls: usize,
    /// Run briefly, for `cargo test --benches`
    #[arg(long)]
    test: bool,
    /// Passed by `cargo bench`
    #[arg(long, hide = true)]
    bench: bool,
}

#[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
fn now() -> Instant {
    Instant::now()
}

/// Echoes `ECHO` requests, and responds to all others with the length of their body.
struct Server;

impl Service for Server {
    async fn call(&self, cx: CallCx, mut body: BodyReader) -> Result<Reply, Status> {
        if cx.method == ECHO {
            let body = body.read_whole(SMALL).await;
            return body
                .map(Reply::from)
                .map_err(|_| Status::refused(1, "too long"));
        }
        let mut count = 0_usize;
        while let Ok(Some(piece)) = body.next_chunk().await {
            count += piece.len();
        }
        Ok(Bytes::from(count.to_string()).into())
    }
}

/// Times a transfer over a plain stream, until the receiver confirms its end with one byte.
async fn stream(bytes: usize) -> Outcome<Duration> {
    let listener = Listener::bind("127.0.0.1:0").await?;
    let to = listener.local_addr()?;
    let reading = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await?;
        let mut held = vec![0; PIECE];
        while stream.read(&mut held).await? > 0 {}
        stream.write_all(b"!").await?;
        stream.shutdown().await
    });
    let mut stream = Stream::connect(to).await?;
    let piece = vec![7; PIECE];
    let begin = now();
    for _ in 0..bytes / PIECE {
        stream.write_all(&piece).await?;
    }
    stream.shutdown().await?;
    stream.read_exact(&mut [0]).await?;
    let took = begin.elapsed();
    reading.await??;
    Ok(took)
}

/// Times a transfer of `bytes` bytes as the body of one call.
async fn body(client: &RpcClient, bytes: usize) -> Outcome<Duration> {
    let piece = Bytes::from(vec![7; PIECE]);
    let begin = now();
    let (mut writer, reader) = client.call_streaming(COUNT, &CallOptions::default())?;
    for _ in 0..bytes / PIECE {
        writer.send(piece.clone()).await?;
    }
    writer.finish();
    let counted = reader.read_whole(100).await?;
    let took = begin.elapsed();
    let sent = bytes / PIECE * PIECE;
    match counted == sent.to_string() {
        true => Ok(took),
        false => Err(format!("{sent} bytes were sent, {counted:?} came").into()),
    }
}

/// Times `calls` small calls, divided among `tasks` concurrent tasks.
async fn small(client: &RpcClient, calls: usize, tasks: usize) -> Outcome<Duration> {
    let begin = now();
    let mut callers = JoinSet::new();
    for _ in 0..tasks {
        let client = client.clone();
        callers.spawn(async move {
            for _ in 0..calls / tasks {
                client.call(ECHO, Bytes::from_static(&[7; SMALL])).await?;
            }
            Ok::<_, aqueduct::msg::RpcError>(())
        });
    }
    while let Some(caller) = callers.join_next().await {
        caller??;
    }
    Ok(begin.elapsed())
}

/// Prints the median and the best rate.
fn show(name: &str, amount: f64, unit: &str, mut times: Vec<Duration>) {
    times.sort_unstable();
    let rate = |took: Duration| amount / took.as_secs_f64();
    let (median, best) = (rate(percentile(&times, 50)), rate(times[0]));
    println!("{name:28} {median:>9.0} {best:>9.0} {unit}");
}

#[tokio::main(worker_threads = 2)]
async fn main() -> Outcome<()> {
    let mut arguments = Arguments::parse();
    if arguments.test || !arguments.bench {
        (arguments.rounds, arguments.mib, arguments.calls) = (1, 4, 200);
    }
    let server = RpcServer::with_service(Hello::default(), ServerConfig::default(), Server);
    let listener = Listener::bind("127.0.0.1:0").await?;
    let to = listener.local_addr()?;
    tokio::spawn(async move { server.serve(&listener).await });
    let client = RpcClient::connect(to, Hello::default(), ClientConfig::default()).await?;

    let bytes = arguments.mib << 20;
    let (mut streams, mut bodies, mut one, mut many) = (vec![], vec![], vec![], vec![]);
    for _ in 0..arguments.rounds {
        streams.push(stream(bytes).await?);
        bodies.push(body(&client, bytes).await?);
        one.push(small(&client, arguments.calls, 1).await?);
        many.push(small(&client, arguments.calls, 64).await?);
    }
    let (megabytes, calls) = (bytes as f64 / 1e6, arguments.calls as f64);
    println!("{:28} {:>9} {:>9}", "", "median", "best");
    show("bare stream", megabytes, "MB/s", streams);
    show("body of a call", megabytes, "MB/s", bodies);
    show("calls, one after the other", calls, "a second", one);
    show("calls, 64 at once", calls, "a second", many);
    Ok(())
}
