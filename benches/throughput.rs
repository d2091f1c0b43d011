//! Measures bulk throughput between two processes over loopback, for aqueduct and kernel TCP.
//!
//! The server is a second copy of this program, and checks every byte.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};

use aqueduct::{Listener, Stream};
use aqueduct_benchkit::pattern::{Pattern, SLICE_MAX};
use aqueduct_benchkit::peer::{Peer, announce};
use aqueduct_benchkit::placement::Placement;
use criterion::{BenchmarkId, Criterion, SamplingMode, Throughput};

/// The bytes of one iteration, whose end the server confirms with one byte.
const TRANSFER: usize = 16 << 20;
const WRITES: [(&str, usize); 3] = [("1 KiB", 1 << 10), ("64 KiB", 64 << 10), ("1 MiB", 1 << 20)];

fn main() -> io::Result<()> {
    match Peer::role().as_deref() {
        Some("kernel TCP") => {
            let listener = TcpListener::bind("127.0.0.1:0")?;
            announce(listener.local_addr()?)?;
            receive(listener.accept()?.0)
        }
        Some(_) => {
            let listener = Listener::bind("127.0.0.1:0")?;
            announce(listener.local_addr()?)?;
            receive(listener.accept()?.0)
        }
        None => {
            let mut criterion = Criterion::default().sample_size(20).configure_from_args();
            measure(&mut criterion, "kernel TCP", |server| {
                let stream = TcpStream::connect(server)?;
                stream.set_nodelay(true).map(|()| stream)
            })?;
            measure(&mut criterion, "aqueduct", |server| {
                let stream = Stream::connect(server)?;
                stream.set_nodelay(true).map(|()| stream)
            })?;
            criterion.final_summary();
            Ok(())
        }
    }
}

fn measure<S: Read + Write>(
    criterion: &mut Criterion,
    transport: &str,
    connect: fn(SocketAddr) -> io::Result<S>,
) -> io::Result<()> {
    let server = Peer::start(Placement::Free, transport)?;
    let (mut stream, pattern) = (connect(server.address())?, Pattern::new());
    let mut group = criterion.benchmark_group("throughput");
    group.sampling_mode(SamplingMode::Flat);
    group.throughput(Throughput::Bytes(TRANSFER as u64));
    for (name, write) in WRITES {
        group.bench_function(BenchmarkId::new(transport, name), |bencher| {
            bencher.iter(|| send(&mut stream, &pattern, write).expect("the transfer succeeds"));
        });
    }
    group.finish();
    Ok(())
}

fn send(mut stream: impl Read + Write, pattern: &Pattern, write: usize) -> io::Result<()> {
    for offset in (0..TRANSFER).step_by(write) {
        stream.write_all(pattern.slice(0, offset as u64, write))?;
    }
    stream.read_exact(&mut [0])
}

fn receive(mut stream: impl Read + Write) -> io::Result<()> {
    let (pattern, mut buffer, mut offset) = (Pattern::new(), vec![0; SLICE_MAX], 0);
    while let length @ 1.. = stream.read(&mut buffer)? {
        assert!(
            pattern.matches(0, offset as u64, &buffer[..length]),
            "wrong data"
        );
        offset = (offset + length) % TRANSFER;
        if offset == 0 {
            stream.write_all(&[0])?;
        }
    }
    Ok(())
}
