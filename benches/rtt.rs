//! Measures the round-trip time between two processes over loopback, for aqueduct and kernel TCP.
//!
//! The server is a second copy of this program. Results depend heavily on whether the two share a
//! CPU, which `taskset -c 0 cargo bench --bench rtt` ensures.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};

use aqueduct::{Listener, Stream};
use aqueduct_benchkit::pattern::Pattern;
use aqueduct_benchkit::peer::{Peer, announce};
use aqueduct_benchkit::placement::Placement;
use criterion::{BenchmarkId, Criterion, SamplingMode};

const MESSAGE_MAX: usize = 1 << 10;
const MESSAGES: [(&str, usize); 2] = [("64 B", 64), ("1 KiB", MESSAGE_MAX)];

fn main() -> io::Result<()> {
    match Peer::role().as_deref() {
        Some("kernel TCP") => {
            let listener = TcpListener::bind("127.0.0.1:0")?;
            announce(listener.local_addr()?)?;
            let (stream, _) = listener.accept()?;
            stream.set_nodelay(true)?;
            echo(stream)
        }
        Some(_) => {
            let listener = Listener::bind("127.0.0.1:0")?;
            announce(listener.local_addr()?)?;
            let (stream, _) = listener.accept()?;
            stream.set_nodelay(true)?;
            echo(stream)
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
    let mut group = criterion.benchmark_group("rtt");
    group.sampling_mode(SamplingMode::Flat);
    for (name, size) in MESSAGES {
        let (mut response, mut number) = (vec![0; size], 0);
        group.bench_function(BenchmarkId::new(transport, name), |bencher| {
            bencher.iter(|| {
                number += 1;
                let request = pattern.slice(number, 0, size);
                stream.write_all(request).expect("the server is running");
                stream
                    .read_exact(&mut response)
                    .expect("the server responds");
                assert!(response == request, "wrong data");
            });
        });
    }
    group.finish();
    Ok(())
}

fn echo(mut stream: impl Read + Write) -> io::Result<()> {
    let mut buffer = [0; MESSAGE_MAX];
    while let length @ 1.. = stream.read(&mut buffer)? {
        stream.write_all(&buffer[..length])?;
    }
    Ok(())
}
