//! The cost of connections that exchange one byte and then stay idle.
//!
//! User memory is the growth of each process's resident set. Kernel memory is the growth of the
//! kernel's socket slabs, divided between the processes by the number of sockets that each opened.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use aqueduct_benchkit::statistics::nanos;
use aqueduct_transports::stream::{
    Buffer, Peer, Stream, read_exact, read_numbers, wait_for_close, write_numbers,
};
use bytes::Bytes;

use super::{Figures, Served, figures, pause, request};
use crate::system;

/// The delay before measuring, so that delayed ACKs and the release of buffers are not counted.
const SETTLE: Duration = Duration::from_millis(1_500);
/// The period over which CPU time and wake-ups are measured.
const WATCH: Duration = Duration::from_secs(2);

/// Opens `count` idle connections, and returns their memory and CPU cost.
pub(super) async fn rest<P: Peer>(
    peer: Arc<P>,
    server: SocketAddr,
    count: u64,
) -> io::Result<Figures> {
    // Make one connection first, so that shared state is allocated before the baseline is taken.
    ask(&*peer, server).await?;
    let kernel = system::socket_memory();
    let before = (Report::own(), ask(&*peer, server).await?);
    let mut held = Vec::new();
    let mut buffer = Buffer::new(1);
    for _ in 0..count {
        let mut stream = peer.connect(server).await?;
        stream.write(Bytes::from_static(&[request::IDLE])).await?;
        read_exact(&mut stream, &mut buffer, &mut [0]).await?;
        held.push(stream);
    }
    pause(peer.tasks(), SETTLE).await;
    let full = (Report::own(), ask(&*peer, server).await?);
    let kernel = kernel.zip(system::socket_memory());
    pause(peer.tasks(), WATCH).await;
    // Read only this process's CPU time. A full `Report` would also count its 10,000 sockets, which
    // itself uses CPU time.
    let own = nanos(system::processor_time()) - full.0.processor;
    let watched = ask(&*peer, server).await?.since(&full.1);
    let count = count as f64;
    let [ours, theirs] = [full.0.since(&before.0), full.1.since(&before.1)];
    let sockets = (ours.sockets + theirs.sockets).max(1) as f64;
    let grown = kernel.map_or(f64::NAN, |(from, to)| to.saturating_sub(from) as f64);
    let processor = own + watched.processor;
    let in_kernel = |side: &Report| grown / sockets * side.sockets as f64 / count;
    Ok(figures([
        (
            "server, B",
            theirs.memory as f64 / count + in_kernel(&theirs),
        ),
        ("server, user B", theirs.memory as f64 / count),
        ("server, kernel B", in_kernel(&theirs)),
        ("client, user B", ours.memory as f64 / count),
        ("client, kernel B", in_kernel(&ours)),
        ("server, wake-ups", watched.sleeps as f64),
        (
            "CPU while idle, %",
            processor as f64 / WATCH.as_nanos() as f64 * 100.0,
        ),
    ]))
}

/// The resource usage of one process.
struct Report {
    /// The resident memory in bytes.
    memory: u64,
    /// The number of open sockets.
    sockets: u64,
    /// The CPU time in nanoseconds.
    processor: u64,
    /// The number of voluntary context switches. Requesting a report adds a few.
    sleeps: u64,
}

impl Report {
    fn own() -> Report {
        Report {
            memory: system::resident_memory(),
            sockets: system::sockets(),
            processor: nanos(system::processor_time()),
            sleeps: system::sleeps(),
        }
    }

    fn since(&self, before: &Report) -> Report {
        Report {
            memory: self.memory.saturating_sub(before.memory),
            sockets: self.sockets.saturating_sub(before.sockets),
            processor: self.processor.saturating_sub(before.processor),
            sleeps: self.sleeps.saturating_sub(before.sleeps),
        }
    }
}

async fn ask(peer: &impl Peer, server: SocketAddr) -> io::Result<Report> {
    let mut stream = peer.connect(server).await?;
    stream.write(Bytes::from_static(&[request::REPORT])).await?;
    let [memory, sockets, processor, sleeps] =
        read_numbers(&mut stream, &mut Buffer::new(8)).await?;
    Ok(Report {
        memory,
        sockets,
        processor,
        sleeps,
    })
}

/// Responds with one byte, and then keeps the connection open.
pub(super) async fn serve<S: Stream>(mut stream: S, served: &Served<S>) -> io::Result<()> {
    stream.write(Bytes::from_static(&[request::IDLE])).await?;
    let mut held = served.held.lock().expect("the lock is not poisoned");
    held.push(stream);
    Ok(())
}

/// Responds with this process's resource usage.
pub(super) async fn report(mut stream: impl Stream, buffer: &mut Buffer) -> io::Result<()> {
    let Report {
        memory,
        sockets,
        processor,
        sleeps,
    } = Report::own();
    write_numbers(&mut stream, &[memory, sockets, processor, sleeps]).await?;
    wait_for_close(&mut stream, buffer).await
}
