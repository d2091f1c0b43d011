//! Downloads: the server sends on each connection as fast as it can, in writes of 64 KiB.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use aqueduct_benchkit::now;
use aqueduct_benchkit::pattern::Pattern;
use aqueduct_transports::stream::{Buffer, Peer, READ_MAX, Stream, read_numbers, write_numbers};
use bytes::Bytes;

use super::bulk::{WRITE, rates};
use super::usage::Meter;
use super::{Figures, request, wide, wrong};

/// How many bytes a download asks for at a time. It keeps two such requests open.
const BLOCK: u64 = 16 << 20;

/// Downloads on `connections` connections at once, and returns the throughput and CPU cost.
pub(super) fn fetch<P: Peer>(
    peer: &Arc<P>,
    server: SocketAddr,
    connections: u64,
    time: Duration,
) -> io::Result<Figures> {
    let (tasks, pattern) = (peer.tasks(), Arc::new(Pattern::new()));
    let mut meter = tasks.block_on(Meter::connect(&**peer, server))?;
    let connect = |_| tasks.block_on(peer.connect(server));
    let streams: Vec<_> = (0..connections).map(connect).collect::<io::Result<_>>()?;
    let (before, begin) = (tasks.block_on(meter.read())?, now());
    let start = |(id, stream)| tasks.start(download(stream, id, pattern.clone(), begin + time));
    let started: Vec<_> = (0..).zip(streams).map(start).collect::<io::Result<_>>()?;
    let bytes: io::Result<u64> = started.into_iter().map(|task| tasks.join(task)).sum();
    let elapsed = begin.elapsed();
    let used = tasks.block_on(meter.read())?.since(before).micros();
    Ok(rates(bytes?, elapsed, Duration::from_secs_f64(used / 1e6)))
}

/// Asks for blocks until `end`, verifies them all, and returns their length.
async fn download(
    mut stream: impl Stream,
    id: u64,
    pattern: Arc<Pattern>,
    end: Instant,
) -> io::Result<u64> {
    let mut buffer = Buffer::new(READ_MAX);
    stream
        .write(Bytes::from_static(&[request::DOWNLOAD]))
        .await?;
    write_numbers(&mut stream, &[id]).await?;
    let (mut offset, mut wanted) = (0, 0);
    loop {
        while wanted - offset <= BLOCK && (wanted == 0 || now() < end) {
            stream
                .write(Bytes::from_static(&[request::DOWNLOAD]))
                .await?;
            wanted += BLOCK;
        }
        if offset == wanted {
            return Ok(offset);
        }
        let part = stream.read(&mut buffer, READ_MAX).await?;
        if part.is_empty() || !pattern.matches(id, offset, part) {
            return Err(wrong("the received data differs from what was sent"));
        }
        offset += wide(part.len());
    }
}

/// Sends a block for each byte that arrives.
pub(super) async fn serve(
    mut stream: impl Stream,
    buffer: &mut Buffer,
    pattern: &Pattern,
) -> io::Result<()> {
    let [id] = read_numbers(&mut stream, buffer).await?;
    let mut offset = 0;
    while !stream.read(buffer, 1).await?.is_empty() {
        let end = offset + BLOCK;
        while offset < end {
            stream.write(pattern.bytes(id, offset, WRITE)).await?;
            offset += wide(WRITE);
        }
    }
    Ok(())
}
