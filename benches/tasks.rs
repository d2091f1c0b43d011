//! Compares aqueduct's tokio API with its blocking API and with kernel TCP on tokio.
//!
//! `cargo bench --bench tasks` prints each transport's best and median throughput with 64 KiB
//! writes, and its median round-trip time for 64 bytes. Both ends run in one process, each on its
//! own thread. An async end has its own runtime, which is single-threaded unless `--workers` is
//! set. Rounds are interleaved, so that other load on the machine affects all transports equally.
//!
//! `-- --check` fails unless the tokio API reaches 80% of the blocking API's throughput, and its
//! round-trip time is at most kernel TCP's.

use std::io::{self, Read, Write};
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use clap::Parser;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::runtime::{Builder, Runtime};

use aqueduct_benchkit::placement::Placement;
use aqueduct_testkit::statistics::percentile;

/// The size in bytes of each read and write in a bulk transfer.
const PIECE: usize = 64 << 10;
/// The size in bytes of a ping-pong message.
const MESSAGE: usize = 64;

#[derive(Parser)]
struct Arguments {
    /// Number of runs of each workload
    #[arg(long, default_value_t = 9)]
    rounds: usize,
    /// Size of a bulk transfer in MiB
    #[arg(long, default_value_t = 256)]
    mib: usize,
    /// Number of round trips per ping-pong run
    #[arg(long, default_value_t = 5_000)]
    messages: usize,
    /// Worker threads per runtime; 0 selects the current-thread runtime
    #[arg(long, default_value_t = 0)]
    workers: usize,
    /// Which CPUs the two ends run on. This dominates the round-trip time
    #[arg(long, value_enum, default_value_t)]
    place: Placement,
    /// Fail unless the goals are met
    #[arg(long)]
    check: bool,
    /// Run one short round
    #[arg(long)]
    quick: bool,
    /// Same as --quick, for `cargo test --benches`
    #[arg(long)]
    test: bool,
    /// Passed by `cargo bench`
    #[arg(long, hide = true)]
    bench: bool,
}

/// The worker threads and CPU placement of the two ends.
#[derive(Clone, Copy)]
struct Layout {
    workers: usize,
    place: Placement,
}

/// A transport and API under test.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Carrier {
    Blocking,
    Tasks,
    KernelTasks,
}

const CARRIERS: [(Carrier, &str); 3] = [
    (Carrier::Blocking, "aqueduct, blocking"),
    (Carrier::Tasks, "aqueduct, tokio"),
    (Carrier::KernelTasks, "kernel TCP, tokio"),
];

fn main() -> ExitCode {
    let mut arguments = Arguments::parse();
    if arguments.quick || arguments.test || !arguments.bench {
        (arguments.rounds, arguments.mib, arguments.messages) = (1, 16, 200);
    }
    match measure(&arguments) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

/// Runs all rounds and prints the results. Returns false if `--check` is set and a goal is missed.
fn measure(arguments: &Arguments) -> io::Result<bool> {
    let layout = Layout {
        workers: arguments.workers,
        place: arguments.place,
    };
    let mut rates = vec![Vec::new(); CARRIERS.len()];
    let mut trips = vec![Vec::new(); CARRIERS.len()];
    for _ in 0..arguments.rounds {
        for (at, (carrier, _)) in CARRIERS.into_iter().enumerate() {
            let took = bulk(carrier, layout, arguments.mib << 20)?;
            rates[at].push((arguments.mib << 20) as f64 / took.as_secs_f64() / 1e6);
            let trip = ping_pong(carrier, layout, arguments.messages)?;
            trips[at].push(trip.as_secs_f64() * 1e6);
        }
    }
    println!(
        "{:20} {:>10} {:>10} {:>12}",
        "", "MB/s best", "median", "64 B, us p50"
    );
    for (at, (_, name)) in CARRIERS.into_iter().enumerate() {
        rates[at].sort_by(f64::total_cmp);
        trips[at].sort_by(f64::total_cmp);
        let best = rates[at].last().copied().unwrap_or_default();
        println!(
            "{name:20} {best:10.0} {:10.0} {:12.1}",
            median(&rates[at]),
            median(&trips[at])
        );
    }
    let bulk = median(&rates[1]) / median(&rates[0]);
    let trip = median(&trips[1]) / median(&trips[2]);
    println!("tokio face: bulk {bulk:.2} of the blocking face, round trip {trip:.2} of kernel TCP");
    Ok(!arguments.check || (bulk >= 0.8 && trip <= 1.0))
}

fn median(sorted: &[f64]) -> f64 {
    percentile(sorted, 50)
}

/// Builds a runtime with `workers` threads, or a current-thread runtime for 0.
fn runtime(workers: usize) -> io::Result<Runtime> {
    match workers {
        0 => Builder::new_current_thread().enable_all().build(),
        _ => Builder::new_multi_thread()
            .worker_threads(workers)
            .enable_all()
            .build(),
    }
}

/// Runs both ends of a loopback connection, each as a task in its own runtime.
macro_rules! in_two_runtimes {
    ($layout:expr, $listener:ty, $stream:ty, $serve:expr, $call:expr) => {{
        let Layout { workers, place } = $layout;
        place.enter_thread(true)?;
        let theirs = runtime(workers)?;
        place.enter_thread(false)?;
        let ours = runtime(workers)?;
        let listener = theirs.block_on(<$listener>::bind("127.0.0.1:0"))?;
        let addr = listener.local_addr()?;
        let server = thread::spawn(move || {
            place.enter_thread(true)?;
            let served = theirs.spawn(async move {
                let (stream, _) = listener.accept().await?;
                stream.set_nodelay(true)?;
                $serve(stream).await
            });
            theirs.block_on(served).expect("the server does not panic")
        });
        let called = ours.spawn(async move {
            let stream = <$stream>::connect(addr).await?;
            stream.set_nodelay(true)?;
            $call(stream).await
        });
        let took = ours.block_on(called).expect("the client does not panic")?;
        server.join().expect("the server does not panic")?;
        Ok(took)
    }};
}

fn bulk(carrier: Carrier, layout: Layout, len: usize) -> io::Result<Duration> {
    let send = move |stream| send_all(stream, len);
    match carrier {
        Carrier::Blocking => bulk_blocking(layout.place, len),
        Carrier::Tasks => in_two_runtimes!(
            layout,
            aqueduct::tokio::Listener,
            aqueduct::tokio::Stream,
            receive_all,
            send
        ),
        Carrier::KernelTasks => {
            let send = move |stream| send_all(stream, len);
            in_two_runtimes!(
                layout,
                tokio::net::TcpListener,
                tokio::net::TcpStream,
                receive_all,
                send
            )
        }
    }
}

fn bulk_blocking(place: Placement, len: usize) -> io::Result<Duration> {
    let listener = aqueduct::Listener::bind("127.0.0.1:0")?;
    let addr = listener.local_addr()?;
    place.enter_thread(false)?;
    let server = thread::spawn(move || -> io::Result<()> {
        place.enter_thread(true)?;
        let (mut stream, _) = listener.accept()?;
        let mut buf = vec![0; PIECE];
        while stream.read(&mut buf)? > 0 {}
        stream.write_all(&[1])
    });
    let mut stream = aqueduct::Stream::connect(addr)?;
    let piece = vec![7; PIECE];
    let begin = now();
    for _ in 0..len / PIECE {
        stream.write_all(&piece)?;
    }
    stream.shutdown(std::net::Shutdown::Write)?;
    stream.read_exact(&mut [0])?;
    let took = begin.elapsed();
    server.join().expect("the server does not panic")?;
    Ok(took)
}

async fn send_all(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    len: usize,
) -> io::Result<Duration> {
    let piece = vec![7; PIECE];
    let begin = now();
    for _ in 0..len / PIECE {
        stream.write_all(&piece).await?;
    }
    stream.shutdown().await?;
    stream.read_exact(&mut [0]).await?;
    Ok(begin.elapsed())
}

async fn receive_all(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
    let mut buf = vec![0; PIECE];
    while stream.read(&mut buf).await? > 0 {}
    stream.write_all(&[1]).await
}

/// Runs a ping-pong, and returns the median round-trip time.
fn ping_pong(carrier: Carrier, layout: Layout, messages: usize) -> io::Result<Duration> {
    match carrier {
        Carrier::Blocking => ping_pong_blocking(layout.place, messages),
        Carrier::Tasks => in_two_runtimes!(
            layout,
            aqueduct::tokio::Listener,
            aqueduct::tokio::Stream,
            move |stream| answer(stream, messages),
            move |stream| ask(stream, messages)
        ),
        Carrier::KernelTasks => in_two_runtimes!(
            layout,
            tokio::net::TcpListener,
            tokio::net::TcpStream,
            move |stream| answer(stream, messages),
            move |stream| ask(stream, messages)
        ),
    }
}

fn ping_pong_blocking(place: Placement, messages: usize) -> io::Result<Duration> {
    let listener = aqueduct::Listener::bind("127.0.0.1:0")?;
    let addr = listener.local_addr()?;
    place.enter_thread(false)?;
    let server = thread::spawn(move || -> io::Result<()> {
        place.enter_thread(true)?;
        let (mut stream, _) = listener.accept()?;
        let mut buf = [0; MESSAGE];
        for _ in 0..messages {
            stream.read_exact(&mut buf)?;
            stream.write_all(&buf)?;
        }
        Ok(())
    });
    let mut stream = aqueduct::Stream::connect(addr)?;
    let mut trips = Vec::with_capacity(messages);
    let mut buf = [7; MESSAGE];
    for _ in 0..messages {
        let begin = now();
        stream.write_all(&buf)?;
        stream.read_exact(&mut buf)?;
        trips.push(begin.elapsed());
    }
    server.join().expect("the server does not panic")?;
    Ok(middle(trips))
}

async fn answer(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    messages: usize,
) -> io::Result<()> {
    let mut buf = [0; MESSAGE];
    for _ in 0..messages {
        stream.read_exact(&mut buf).await?;
        stream.write_all(&buf).await?;
    }
    Ok(())
}

async fn ask(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    messages: usize,
) -> io::Result<Duration> {
    let mut trips = Vec::with_capacity(messages);
    let mut buf = [7; MESSAGE];
    for _ in 0..messages {
        let begin = now();
        stream.write_all(&buf).await?;
        stream.read_exact(&mut buf).await?;
        trips.push(begin.elapsed());
    }
    Ok(middle(trips))
}

#[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
fn now() -> Instant {
    Instant::now()
}

fn middle(mut times: Vec<Duration>) -> Duration {
    times.sort();
    percentile(&times, 50)
}
