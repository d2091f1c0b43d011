//! Incast: many client processes start to upload at the same moment.
//!
//! The measuring client starts these processes as copies of itself. All results cover the whole
//! upload, including its first burst.

use std::env;
use std::io::{self, BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::process::{ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aqueduct_benchkit::now;
use aqueduct_benchkit::pattern::Pattern;
use aqueduct_benchkit::peer::Running;
use aqueduct_benchkit::statistics::nanos;
use aqueduct_transports::stream::{Buffer, Peer, READ_MAX, Stream, read_numbers, write_numbers};
use bytes::Bytes;

use super::usage::Meter;
use super::{Amount, Figures, Served, figures, pause, request, wide, wrong};
use crate::system::processor_time;

const WRITE: usize = 64 << 10;

pub(super) fn run<P: Peer>(
    peer: &Arc<P>,
    server: SocketAddr,
    amount: &Amount,
) -> io::Result<Figures> {
    let (own, senders, time) = (peer.clone(), amount.senders, amount.time());
    match amount.sender {
        Some(number) => peer.tasks().run(upload(own, server, number, time)),
        None => peer.tasks().run(measure(own, server, senders, time)),
    }
}

/// A client process.
struct Sender {
    process: Running,
    output: BufReader<ChildStdout>,
}

impl Sender {
    /// Starts a client process, and waits until it has connected.
    fn start(number: u64) -> io::Result<Sender> {
        let mut command = Command::new(env::current_exe()?);
        command.args(env::args_os().skip(1));
        command.arg(format!("--sender={number}"));
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Running(child.spawn()?);
        let output = BufReader::new(process.0.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?);
        let mut sender = Sender { process, output };
        sender.line()?;
        Ok(sender)
    }

    fn go(&mut self) -> io::Result<()> {
        let input = self.process.0.stdin.as_mut();
        input.ok_or(io::ErrorKind::BrokenPipe)?.write_all(b"\n")
    }

    fn line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        match self.output.read_line(&mut line)? {
            0 => Err(io::Error::other("a sender has failed")),
            _ => Ok(line),
        }
    }
}

async fn measure<P: Peer>(
    peer: Arc<P>,
    server: SocketAddr,
    count: u64,
    time: Duration,
) -> io::Result<Figures> {
    let mut senders: Vec<_> = (0..count).map(Sender::start).collect::<Result<_, _>>()?;
    let mut meter = Meter::connect(&*peer, server).await?;
    let mut counter = peer.connect(server).await?;
    counter
        .write(Bytes::from_static(&[request::COUNTS]))
        .await?;
    let before = meter.read().await?;
    let (begin, _) = counts(&mut counter, count).await?;
    senders.iter_mut().try_for_each(Sender::go)?;
    pause(peer.tasks(), time / 2).await;
    let (_, halfway) = counts(&mut counter, count).await?;
    let (mut micros, mut retransmitted) = (0.0, 0.0);
    let mut last = None;
    for sender in &mut senders {
        let reported: Figures = serde_json::from_str(&sender.line()?)?;
        let figure = |name| reported.get(name).copied().unwrap_or(f64::NAN);
        micros += figure("CPU us");
        retransmitted += figure("retransmitted");
        if last.is_none() {
            last = Some(counts(&mut counter, count).await?.1);
        }
    }
    let (end, received) = counts(&mut counter, count).await?;
    micros += meter.read().await?.since(before).server_micros;
    let bytes = received.iter().sum::<u64>() as f64;
    // Compute fairness only over the period in which all clients are sending.
    let shares = last.iter().flatten().zip(&halfway);
    let shares: Vec<f64> = shares.map(|(last, first)| (last - first) as f64).collect();
    Ok(figures([
        ("CPU s/GiB", micros / 1e6 / bytes * f64::from(1 << 30)),
        ("MB/s", bytes / (end - begin).as_secs_f64() / 1e6),
        ("retransmitted, %", retransmitted / bytes * 100.0),
        ("Jain", jain(&shares)),
    ]))
}

async fn upload<P: Peer>(
    peer: Arc<P>,
    server: SocketAddr,
    number: u64,
    time: Duration,
) -> io::Result<Figures> {
    let pattern = Pattern::new();
    let mut stream = peer.connect(server).await?;
    stream.write(Bytes::from_static(&[request::UPLOAD])).await?;
    write_numbers(&mut stream, &[number]).await?;
    println!("connected");
    io::stdin().read_line(&mut String::new())?;
    let (begin, before, mut offset) = (now(), processor_time(), 0);
    while begin.elapsed() < time {
        stream.write(pattern.bytes(number, offset, WRITE)).await?;
        offset += wide(WRITE);
    }
    let retransmitted = stream.retransmitted().map_or(f64::NAN, |it| it as f64);
    Ok(figures([
        ("CPU us", (processor_time() - before).as_secs_f64() * 1e6),
        ("retransmitted", retransmitted),
    ]))
}

/// Returns Jain's fairness index, which is 1 if all shares are equal.
fn jain(shares: &[f64]) -> f64 {
    let sum: f64 = shares.iter().sum();
    let squares: f64 = shares.iter().map(|one| one * one).sum();
    sum * sum / (shares.len() as f64 * squares)
}

/// Requests the byte count of each connection. Returns the server's timestamp and the counts.
async fn counts(stream: &mut impl Stream, count: u64) -> io::Result<(Duration, Vec<u64>)> {
    stream.write(Bytes::from_static(&[request::COUNTS])).await?;
    let mut buffer = Buffer::new(8);
    let mut counts = Vec::new();
    for _ in 0..count {
        let [one] = read_numbers(stream, &mut buffer).await?;
        counts.push(one);
    }
    let [at] = read_numbers(stream, &mut buffer).await?;
    Ok((Duration::from_nanos(at), counts))
}

/// Receives, verifies and counts the data of one sender.
pub(super) async fn serve<S: Stream>(
    mut stream: S,
    buffer: &mut Buffer,
    served: &Served<S>,
) -> io::Result<()> {
    let [number] = read_numbers(&mut stream, buffer).await?;
    let index = usize::try_from(number).unwrap_or(usize::MAX);
    let count = served.counts.get(index);
    let count = count.ok_or_else(|| wrong("invalid connection number"))?;
    let mut offset = 0;
    loop {
        let part = stream.read(buffer, READ_MAX).await?;
        if part.is_empty() {
            return Ok(());
        }
        if !served.pattern.matches(number, offset, part) {
            return Err(wrong("the received data differs from what was sent"));
        }
        offset += wide(part.len());
        count.store(offset, Ordering::Relaxed);
    }
}

/// Responds to each request with all byte counts and a timestamp.
pub(super) async fn report<S: Stream>(
    mut stream: S,
    buffer: &mut Buffer,
    served: &Served<S>,
) -> io::Result<()> {
    let begin = now();
    while !stream.read(buffer, 1).await?.is_empty() {
        let counts: Vec<u64> = served
            .counts
            .iter()
            .map(|one| one.load(Ordering::Relaxed))
            .chain([nanos(begin.elapsed())])
            .collect();
        write_numbers(&mut stream, &counts).await?;
    }
    Ok(())
}
