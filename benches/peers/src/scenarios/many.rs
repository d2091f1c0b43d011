//! Total throughput and fairness of a thousand connections that send concurrently.
//!
//! The server counts the bytes of each connection. A separate connection requests all counts twice
//! during the run, and the result is their difference. This excludes startup and shutdown.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use aqueduct_transports::stream::{Buffer, Peer, READ_MAX, Stream, read_numbers, write_numbers};
use bytes::Bytes;

use super::{Figures, Served, figures, pause, request, wide, wrong};
use crate::pattern::Pattern;
use crate::system::{nanos, now};

pub(super) const WRITE: usize = 64 << 10;
/// The delay before any connection sends. Starting the remaining threads while others are already
/// sending would take a minute.
const START_DELAY: Duration = Duration::from_secs(2);
/// The measurement period is divided by this number to give the warm-up time.
const WARM_UP: u32 = 2;
/// The factor by which this scenario runs longer than the configured duration, because a thousand
/// flows take longer to converge.
const TIMES: u32 = 3;

/// Starts `count` senders, and returns their total throughput and fairness.
pub(super) fn send<P: Peer>(
    peer: &Arc<P>,
    server: SocketAddr,
    count: u64,
    time: Duration,
) -> io::Result<Figures> {
    let time = time * TIMES;
    let pattern = Arc::new(Pattern::new());
    let begin = now() + START_DELAY;
    let (failed, failures) = mpsc::channel();
    // The senders are not joined. They end when the process exits.
    for number in 0..count {
        let (own, pattern, failed) = (peer.clone(), pattern.clone(), failed.clone());
        peer.tasks().start(async move {
            let Err(error) = push(&*own, server, number, &pattern, begin).await;
            failed.send(error).is_ok()
        })?;
    }
    let own = peer.clone();
    let figures = peer
        .tasks()
        .run(async move { watch(&*own, server, count, time).await });
    failures.try_recv().map_or(figures, Err)
}

/// Connects, waits until `begin`, and then sends until an error occurs.
async fn push(
    peer: &impl Peer,
    server: SocketAddr,
    number: u64,
    pattern: &Pattern,
    begin: Instant,
) -> io::Result<Infallible> {
    let mut stream = peer.connect(server).await?;
    stream.write(Bytes::from_static(&[request::MANY])).await?;
    write_numbers(&mut stream, &[number]).await?;
    pause(peer.tasks(), begin - now()).await;
    let mut offset = 0;
    loop {
        stream.write(pattern.bytes(number, offset, WRITE)).await?;
        offset += wide(WRITE);
    }
}

async fn watch(
    peer: &impl Peer,
    server: SocketAddr,
    count: u64,
    time: Duration,
) -> io::Result<Figures> {
    let mut stream = peer.connect(server).await?;
    stream.write(Bytes::from_static(&[request::COUNTS])).await?;
    pause(peer.tasks(), START_DELAY + time / WARM_UP).await;
    let (begin, before) = counts(&mut stream, count).await?;
    pause(peer.tasks(), time).await;
    let (end, after) = counts(&mut stream, count).await?;
    let seconds = (end - begin).as_secs_f64();
    let moved: Vec<f64> = before
        .iter()
        .zip(&after)
        .map(|(before, after)| (after - before) as f64)
        .collect();
    let sum: f64 = moved.iter().sum();
    Ok(figures([
        ("MB/s", sum / seconds / 1e6),
        ("Jain", jain(&moved)),
    ]))
}

/// Returns Jain's fairness index, which is 1 if all shares are equal.
pub(super) fn jain(shares: &[f64]) -> f64 {
    let sum: f64 = shares.iter().sum();
    let squares: f64 = shares.iter().map(|one| one * one).sum();
    sum * sum / (shares.len() as f64 * squares)
}

/// Requests the byte count of each connection. Returns the server's timestamp and the counts.
pub(super) async fn counts(
    stream: &mut impl Stream,
    count: u64,
) -> io::Result<(Duration, Vec<u64>)> {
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
