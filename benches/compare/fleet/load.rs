//! The echo server, the requests of its clients, and the CPU quota of the server.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::Child;
use std::time::{Duration, Instant};
use std::{io, thread};

use aqueduct_benchkit::peer::announce;
use aqueduct_benchkit::statistics::{per_second, percentile};
use aqueduct_transports::stream::{Io, TokioPeer};
use nix::sys::signal::{Signal, kill};
use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::{sleep_until, timeout};

/// The server's address. In the namespace of a run, all of 10.0.0.0/8 is local.
pub(crate) const SERVER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, 0, 2)), 7000);
/// The size in bytes of a request and of its response.
const MESSAGE: usize = 256;
const RUN: Duration = Duration::from_secs(8);
/// The clients start one by one within this time.
const RAMP: Duration = Duration::from_secs(1);
/// A client has failed if it has not finished by then.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The server gets one of this many parts of a CPU in each period.
const PARTS: u32 = 10;
const PERIOD: Duration = Duration::from_millis(100);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Figures {
    /// The 99th percentile of each client's slowest request. A failure counts as [`TIMEOUT`].
    pub(crate) slowest_millis: u64,
    /// The responses that arrived within [`RUN`], at the clients that did not fail.
    pub(crate) requests_per_second: u64,
    pub(crate) failed_clients: u64,
}

/// Echoes the requests of all clients. Returns only on an error.
pub(crate) fn serve<P: TokioPeer>(peer: &P) -> io::Result<()> {
    let (listener, address) = peer.listen(SERVER)?;
    announce(address)?;
    peer.tasks().block_on(async {
        loop {
            tokio::spawn(echo(P::into_io(peer.accept(&listener).await?)));
        }
    })
}

async fn echo(mut stream: impl Io) -> io::Result<()> {
    let mut message = [0; MESSAGE];
    loop {
        stream.read_exact(&mut message).await?;
        stream.write_all(&message).await?;
        stream.flush().await?;
    }
}

/// Opens `count` connections, and then keeps them busy while the server is throttled.
pub(crate) async fn measure<P: TokioPeer>(
    peer: &P,
    count: u16,
    server: &Child,
) -> io::Result<Figures> {
    let (began, mut streams) = (Instant::now(), Vec::new());
    for index in 0..count {
        // Each client has a /24 network of its own.
        let [high, low] = index.to_be_bytes();
        let local = SocketAddr::from(([10, high, low, 1], 0));
        let stream = P::into_io(peer.connect_from(local, SERVER).await?);
        // The stream stays open, because its close would add to the load of the other clients.
        let stream = Box::leak(Box::new(stream));
        request(stream, 0).await?;
        streams.push(stream);
    }
    eprintln!("  {count} clients connected in {:.1?}", began.elapsed());
    let server = Pid::from_raw(server.id().try_into().map_err(io::Error::other)?);
    let throttler = thread::spawn(move || throttle(server));
    let (start, mut clients) = (Instant::now(), JoinSet::new());
    for (stream, index) in streams.into_iter().zip(0..) {
        let first = start + RAMP * index / u32::from(count);
        clients
            .spawn(async move { timeout(TIMEOUT, keep_busy(stream, first, start + RUN)).await? });
    }
    let (mut times, mut responses, mut errors) = (Vec::new(), 0, Vec::new());
    for result in clients.join_all().await {
        let (count, slowest) = result.unwrap_or_else(|error| {
            errors.push(error);
            (0, TIMEOUT)
        });
        responses += count;
        times.push(slowest.as_millis() as u64);
    }
    if throttler.is_finished() {
        throttler.join().expect("the throttler does not panic")?;
    }
    if let Some(error) = errors.first() {
        eprintln!("  the first failure: {error}");
    }
    times.sort_unstable();
    Ok(Figures {
        slowest_millis: percentile(&times, 99),
        requests_per_second: per_second(responses, RUN),
        failed_clients: errors.len() as u64,
    })
}

/// Returns the number of responses before `end`, and the time of the slowest request.
async fn keep_busy(
    stream: &mut impl Io,
    mut due: Instant,
    end: Instant,
) -> io::Result<(u64, Duration)> {
    sleep_until(due.into()).await;
    let (mut count, mut slowest) = (0, Duration::ZERO);
    while due < end {
        request(stream, count as u8).await?;
        slowest = slowest.max(due.elapsed());
        due = Instant::now();
        count += u64::from(due < end);
    }
    Ok((count, slowest))
}

async fn request(stream: &mut impl Io, byte: u8) -> io::Result<()> {
    let mut response = [0; MESSAGE];
    stream.write_all(&[byte; MESSAGE]).await?;
    stream.flush().await?;
    stream.read_exact(&mut response).await?;
    assert_eq!(response, [byte; MESSAGE]);
    Ok(())
}

/// Stops the server whenever it has used its CPU time, as a container's quota does. If this thread
/// is late, the stop is longer, so the share stays the same. Returns only on an error.
fn throttle(server: Pid) -> io::Result<()> {
    let clock = clock_getcpuclockid(server)?;
    let cpu_time = || clock.now().map(Duration::from);
    loop {
        let (start, before) = (Instant::now(), cpu_time()?);
        while cpu_time()? - before < PERIOD / PARTS && start.elapsed() < PERIOD {
            thread::sleep(PERIOD / 100);
        }
        if let Some(pause) = ((cpu_time()? - before) * PARTS).checked_sub(start.elapsed()) {
            kill(server, Signal::SIGSTOP)?;
            thread::sleep(pause);
            kill(server, Signal::SIGCONT)?;
        }
    }
}
