//! Runs a server under connection churn, packet loss and killed clients, and fails on a wrong byte
//! or on growth of its memory, descriptors or threads.
//!
//! `cargo bench --bench soak -- [MINUTES]` takes 20 minutes by default and needs Linux. This
//! process serves with a thread per connection on one port and with tokio on another.

use std::io::{self, ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::process::{Command, exit};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use std::{env, thread};

use aqueduct::{Endpoint, EndpointConfig, Stream};
use aqueduct_benchkit::pattern::{Pattern, SLICE_MAX};
use aqueduct_benchkit::{now, peer::Running};
use aqueduct_testkit::memory::{ResourceUsage, resource_usage};
use aqueduct_testkit::random::Random;
use aqueduct_testkit::relay::{Cuts, Impairments, Relay};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const CLIENT_PROCESSES: usize = 4;
const THREADS_PER_CLIENT: u64 = 4;
/// The interval at which the oldest client process is killed. A client lives for four intervals.
const KILL_INTERVAL: Duration = Duration::from_millis(500);
/// The connections that each client thread makes. This bounds the number of sockets that the
/// client's relay opens.
const CONNECTIONS_PER_THREAD: usize = 100;
/// The default `net.core.rmem_max`. The uploads overflow a socket buffer of this size.
const STOCK_BUFFER: usize = 212_992;
/// A timeout longer than the server needs to detect a killed client and finish closing.
const DRAIN: Duration = Duration::from_secs(120);

static PATTERN: LazyLock<Pattern> = LazyLock::new(Pattern::new);
static CONNECTIONS: AtomicU64 = AtomicU64::new(0);
static BYTES: AtomicU64 = AtomicU64::new(0);

fn main() -> io::Result<()> {
    let args: Vec<String> = env::args().skip(1).filter(|it| it != "--bench").collect();
    match &args[..] {
        [] => server(20),
        [minutes] => server(parse(minutes)?),
        [seed, address] => client(parse(seed)?, parse(address)?),
        _ => Err(io::Error::other("usage: soak [MINUTES]")),
    }
}

fn parse<T: std::str::FromStr>(text: &str) -> io::Result<T> {
    let invalid = |_| io::Error::other(format!("invalid argument {text:?}"));
    text.parse().map_err(invalid)
}

/// Exits the process unless `data` is the expected content of this message.
fn verify(message: u64, data: &[u8]) {
    if data.len() > SLICE_MAX || !PATTERN.matches(message, 0, data) {
        eprintln!("error: message {message} of {} bytes is wrong", data.len());
        exit(1);
    }
    BYTES.fetch_add(data.len() as u64, Relaxed);
}

/// Returns the payload length that a message's 8-byte header implies.
fn length_of(message: u64) -> usize {
    let bits = message % 21;
    usize::try_from((message >> 8) % (1 << bits)).unwrap_or(0)
}

fn serve_thread(mut stream: Stream) -> io::Result<()> {
    loop {
        let mut header = [0; 8];
        stream.read_exact(&mut header)?;
        let message = u64::from_be_bytes(header);
        let mut data = vec![0; length_of(message)];
        stream.read_exact(&mut data)?;
        verify(message, &data);
        stream.write_all(&data)?;
    }
}

async fn serve_task(mut stream: aqueduct::tokio::Stream) -> io::Result<()> {
    loop {
        let message = stream.read_u64().await?;
        let mut data = vec![0; length_of(message)];
        stream.read_exact(&mut data).await?;
        verify(message, &data);
        stream.write_all(&data).await?;
    }
}

/// Starts the blocking and the tokio server. A connection ends with an error when its client exits.
fn listen(runtime: &tokio::runtime::Runtime) -> io::Result<[SocketAddr; 2]> {
    let stock = EndpointConfig::new().with_socket_buffer(STOCK_BUFFER);
    let builder = Endpoint::builder().endpoint_config(stock.clone());
    let threads = builder.bind("127.0.0.1:0")?.listen()?;
    let builder = aqueduct::tokio::Endpoint::builder().endpoint_config(stock);
    let tasks = runtime.block_on(builder.bind("127.0.0.1:0"))?.listen()?;
    let addresses = [threads.local_addr()?, tasks.local_addr()?];
    thread::spawn(move || {
        loop {
            let (stream, _) = threads.accept().expect("the listener works");
            CONNECTIONS.fetch_add(1, Relaxed);
            thread::spawn(|| serve_thread(stream));
        }
    });
    runtime.spawn(async move {
        loop {
            let (stream, _) = tasks.accept().await.expect("the listener works");
            CONNECTIONS.fetch_add(1, Relaxed);
            tokio::spawn(serve_task(stream));
        }
    });
    Ok(addresses)
}

fn sample() -> io::Result<ResourceUsage> {
    resource_usage().ok_or_else(|| io::Error::other("cannot read /proc"))
}

#[expect(clippy::disallowed_methods, reason = "the test runs in real time")]
fn server(minutes: u32) -> io::Result<()> {
    let runtime = tokio::runtime::Runtime::new()?;
    let addresses = listen(&runtime)?;
    let at_rest = sample()?;
    let (begin, quarter) = (now(), Duration::from_secs(15) * minutes);
    let (mut clients, mut seed) = (Vec::<Running>::new(), 0);
    let mut peaks = [[0; 3]; 4];
    for (number, peak) in (1..).zip(&mut peaks) {
        while begin.elapsed() < quarter * number {
            if clients.len() == CLIENT_PROCESSES && clients.remove(0).0.try_wait()?.is_some() {
                let seed = seed - CLIENT_PROCESSES;
                return Err(io::Error::other(format!(
                    "the client with seed {seed} failed"
                )));
            }
            let mut command = Command::new(env::current_exe()?);
            command.args([seed.to_string(), addresses[seed % 2].to_string()]);
            clients.push(Running(command.spawn()?));
            seed += 1;
            thread::sleep(KILL_INTERVAL);
            let usage = sample()?;
            let counts = [
                usage.resident_kib,
                usage.descriptors as u64,
                usage.threads as u64,
            ];
            *peak = [0, 1, 2].map(|index| peak[index].max(counts[index]));
        }
        println!("quarter {number}: peak KiB, descriptors and threads: {peak:?}");
    }
    drop(clients);
    let (connections, mib) = (CONNECTIONS.load(Relaxed), BYTES.load(Relaxed) >> 20);
    println!("{seed} clients killed, {connections} connections, {mib} MiB verified each way");
    // Compare the peak resource usage in the last quarter of the test with that in the second
    // quarter. During the first quarter, the tables of closed connections are still filling up.
    if (0..3).any(|index| peaks[3][index] > peaks[1][index] * 5 / 4) {
        return Err(io::Error::other("the server grew by more than a quarter"));
    }
    let end = now() + DRAIN;
    while now() < end {
        let usage = sample()?;
        if usage.threads <= at_rest.threads && usage.descriptors <= at_rest.descriptors {
            println!("no wrong byte, and no growth; at rest again: {usage:?}");
            return Ok(());
        }
        thread::sleep(KILL_INTERVAL);
    }
    let left = sample()?;
    Err(io::Error::other(format!("{left:?} remain of {at_rest:?}")))
}

/// Makes requests, half of them over a lossy path, until the process is killed.
#[expect(clippy::disallowed_methods, reason = "the test runs in real time")]
fn client(seed: u64, server: SocketAddr) -> io::Result<()> {
    let lossy = Impairments {
        loss: 0.02,
        reorder: 0.01,
        duplicate: 0.01,
        corrupt: 0.001,
        seed,
        ..Impairments::default()
    };
    let relay = Relay::spawn(server, lossy, Cuts::default())?;
    for number in 0..THREADS_PER_CLIENT {
        let mut random = Random::stream(seed, number);
        let address = [server, relay.local_addr()][usize::from(number % 2 == 1)];
        thread::spawn(move || {
            for _ in 0..CONNECTIONS_PER_THREAD {
                if let Err(error) = converse(address, &mut random) {
                    eprintln!("error: a request failed: {error}");
                    exit(1);
                }
            }
        });
    }
    thread::sleep(DRAIN);
    Err(ErrorKind::TimedOut.into())
}

fn converse(server: SocketAddr, random: &mut Random) -> io::Result<()> {
    let mut stream = Stream::connect(server)?;
    for _ in 0..=random.below(8) {
        let message = random.next();
        let data = PATTERN.slice(message, 0, length_of(message));
        stream.write_all(&message.to_be_bytes())?;
        // Vary the write size, to cover both coalescing of small writes and splitting of large
        // ones.
        let piece = [100, SLICE_MAX][random.below(2)];
        data.chunks(piece).try_for_each(|it| stream.write_all(it))?;
        let mut response = vec![0; data.len()];
        stream.read_exact(&mut response)?;
        verify(message, &response);
    }
    if random.happens(0.2) {
        stream.abort(300);
    }
    Ok(())
}
