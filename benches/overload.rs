//! An echo server with many busy connections and a share of a CPU, compared with the same on TCP.
//!
//! Each client sends its next request as soon as it has a response. The benchmark needs Linux, two
//! CPUs, 4,096 descriptors, and a `net.core.rmem_max` of 4 MiB for its column with a large buffer.

use std::io;
use std::net::SocketAddr;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use aqueduct::EndpointConfig;
use aqueduct::tokio::{Endpoint, Stream};
use aqueduct_benchkit::now;
use aqueduct_benchkit::peer::{Peer, announce};
use aqueduct_benchkit::placement::Placement;
use aqueduct_benchkit::records::Output;
use aqueduct_benchkit::statistics::{per_second, percentile};
use aqueduct_benchkit::summary::summary;
use clap::{Parser, ValueEnum};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

const MESSAGE: usize = 256;
const RUN: Duration = Duration::from_secs(5);
/// The clients start one by one within this time.
const RAMP: Duration = Duration::from_secs(1);
const PERIOD: Duration = Duration::from_millis(100);
const USUAL_BUFFER: usize = 212_992;
const LARGE_BUFFER: usize = 4 << 20;
/// The connections, and the percentage of each period for which the server runs.
const LOADS: [(u32, u32); 4] = [(250, 10), (500, 10), (2_000, 10), (2_000, 100)];
const SERVERS: [(&str, Server); 3] = [
    ("Usual buffer", Server::Usual),
    ("4 MiB", Server::Large),
    ("TCP", Server::Tcp),
];

#[derive(Parser)]
struct Arguments {
    /// The number of interleaved rounds
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    #[command(flatten)]
    output: Output,
    #[arg(long, hide = true, ignore_case = true)]
    peer: Option<Server>,
    /// Passed by `cargo bench`
    #[arg(long, hide = true)]
    bench: bool,
}

/// aqueduct with either socket buffer, or TCP.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum Server {
    Usual,
    Large,
    Tcp,
}

fn main() -> io::Result<()> {
    let arguments = Arguments::parse();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    if let Some(server) = arguments.peer {
        return runtime.block_on(serve(server));
    }
    let limit = std::fs::read_to_string("/proc/sys/net/core/rmem_max")?;
    if limit.trim().parse().ok() < Some(LARGE_BUFFER) {
        return Err(io::Error::other("net.core.rmem_max is below 4 MiB"));
    }
    Placement::Two.enter()?;
    let mut records = arguments.output.create()?;
    for (connections, percent) in LOADS {
        let case = format!("{connections} connections, {percent}% of a CPU");
        for round in 1..=arguments.rounds {
            for (name, server) in SERVERS {
                let calls = runtime.block_on(measure(server, connections, percent))?;
                let mut times = Vec::from_iter(calls.iter().map(|it| it.slowest.as_millis()));
                times.sort_unstable();
                let rate = per_second(calls.iter().map(|it| it.count).sum(), RUN);
                let metrics = [
                    ("Slowest request, ms", percentile(&times, 99) as f64),
                    ("Requests/s", rate as f64),
                ];
                records.add(&case, name, round.into(), metrics)?;
            }
        }
    }
    println!("{}", summary(&records));
    Ok(())
}

async fn serve(server: Server) -> io::Result<()> {
    let address = SocketAddr::from(([127, 0, 0, 1], 0));
    let buffer = match server {
        Server::Usual => USUAL_BUFFER,
        Server::Large => LARGE_BUFFER,
        Server::Tcp => {
            let listener = TcpListener::bind(address).await?;
            announce(listener.local_addr()?)?;
            loop {
                tokio::spawn(echo(listener.accept().await?.0));
            }
        }
    };
    let builder =
        Endpoint::builder().endpoint_config(EndpointConfig::new().with_socket_buffer(buffer));
    let endpoint = Endpoint::bind_with(address, builder).await?;
    let listener = endpoint.listen()?;
    announce(listener.local_addr()?)?;
    loop {
        tokio::spawn(echo(listener.accept().await?.0));
    }
}

async fn echo(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
    let mut message = [0; MESSAGE];
    loop {
        stream.read_exact(&mut message).await?;
        stream.write_all(&message).await?;
    }
}

/// What one client has seen.
#[derive(Default)]
struct Calls {
    count: u64,
    slowest: Duration,
}

async fn measure(server: Server, connections: u32, percent: u32) -> io::Result<Vec<Calls>> {
    let peer = Peer::start(Placement::Two, &format!("{server:?}"))?;
    let calls = match server {
        Server::Tcp => load(peer, TcpStream::connect, connections, percent).await,
        Server::Usual | Server::Large => load(peer, Stream::connect, connections, percent).await,
    };
    // The closes of this run must not overlap the next.
    tokio::time::sleep(RAMP).await;
    calls
}

async fn load<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    peer: Peer,
    connect: impl AsyncFn(SocketAddr) -> io::Result<S>,
    connections: u32,
    percent: u32,
) -> io::Result<Vec<Calls>> {
    let mut streams = Vec::new();
    for _ in 0..connections {
        let mut stream = connect(peer.address()).await?;
        call(&mut stream, 0).await?;
        streams.push(stream);
    }
    let (start, mut clients, (running, ended)) = (now(), JoinSet::new(), mpsc::channel());
    let throttler = thread::spawn(move || throttle(&peer, PERIOD * percent / 100, &ended));
    for (stream, index) in streams.into_iter().zip(0..) {
        clients.spawn(keep_calling(
            stream,
            start + RAMP * index / connections,
            start + RUN,
        ));
    }
    let results = clients.join_all().await;
    drop(running);
    throttler.join().expect("the throttler does not panic")?;
    results.into_iter().map(|it| Ok(it?.0)).collect()
}

/// Returns the stream too, because closing it would add to the load of the other clients.
async fn keep_calling<S: AsyncRead + AsyncWrite + Unpin>(
    mut stream: S,
    start: Instant,
    end: Instant,
) -> io::Result<(Calls, S)> {
    tokio::time::sleep_until(start.into()).await;
    let mut calls = Calls::default();
    while let Some(began) = Some(now()).filter(|it| *it < end) {
        calls.count += 1;
        call(&mut stream, calls.count as u8).await?;
        calls.slowest = calls.slowest.max(now() - began);
    }
    Ok((calls, stream))
}

async fn call(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), byte: u8) -> io::Result<()> {
    let mut response = [0; MESSAGE];
    stream.write_all(&[byte; MESSAGE]).await?;
    stream.read_exact(&mut response).await?;
    assert_eq!(response, [byte; MESSAGE]);
    Ok(())
}

/// Lets the server run for `slice` of each period, as a container's CPU quota does.
fn throttle(peer: &Peer, slice: Duration, ended: &mpsc::Receiver<()>) -> io::Result<()> {
    while ended.recv_timeout(slice) == Err(RecvTimeoutError::Timeout) {
        if slice < PERIOD {
            peer.suspend_during(|| _ = ended.recv_timeout(PERIOD - slice))?;
        }
    }
    Ok(())
}
