//! A custom congestion controller, used for a transfer over loopback. Its window grows by one
//! datagram per round trip, and shrinks by a quarter on each congestion event.
//!
//!     cargo run --release --example custom_congestion -- --bytes 50000000

use std::io::Write;
use std::thread;
use std::time::Instant;

use aqueduct::protocol::congestion::{AckSample, Congested, Controller};
use aqueduct::{Config, Congestion, Listener, Stream};
use clap::Parser;

/// The approximate size of a datagram, in bytes.
const MTU: u64 = 1_500;

/// A minimal AIMD (additive increase, multiplicative decrease) controller. The field is the
/// congestion window in bytes.
#[derive(Debug)]
struct Aimd(u64);

impl Controller for Aimd {
    fn on_ack(&mut self, sample: &AckSample) {
        self.0 += sample.growth * MTU / self.0;
    }

    fn on_congestion(&mut self, _event: &Congested) {
        self.0 = (self.0 * 3 / 4).max(2 * MTU);
    }

    fn cwnd(&self) -> u64 {
        self.0
    }
}

/// Send data over loopback with a custom congestion controller
#[derive(Parser, Debug)]
struct Options {
    /// Bytes to send.
    #[arg(long, default_value_t = 50_000_000)]
    bytes: u64,
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let options = Options::parse();
    let config = Config::new().with_congestion(Congestion::custom(|_| Box::new(Aimd(10 * MTU))));
    // Congestion control applies only to the sending side, so the listener keeps the default.
    let listener = Listener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    let receiver = thread::spawn(move || -> std::io::Result<u64> {
        let (mut stream, _) = listener.accept()?;
        std::io::copy(&mut stream, &mut std::io::sink())
    });

    #[expect(
        clippy::disallowed_methods,
        reason = "a program may read the clock that the core may not"
    )]
    let begin = Instant::now();
    let mut stream = Stream::connect_with(address, &config)?;
    let chunk = vec![0x5a; 64 << 10];
    let mut left = options.bytes;
    while left > 0 {
        let size = chunk.len().min(usize::try_from(left)?);
        stream.write_all(&chunk[..size])?;
        left -= u64::try_from(size)?;
    }
    stream.shutdown(std::net::Shutdown::Write)?;
    let received = receiver.join().expect("the receiver does not panic")?;
    let took = begin.elapsed();

    assert_eq!(received, options.bytes, "every byte arrived");
    let info = stream.info();
    println!(
        "{received} bytes in {took:.2?}, {:.0} MB/s",
        received as f64 / took.as_secs_f64() / 1e6
    );
    println!(
        "cwnd {} bytes, round trip {:?}, {} packets sent, {} lost",
        info.cwnd, info.srtt, info.packets_sent, info.packets_lost
    );
    println!("{info:#?}");
    Ok(())
}
