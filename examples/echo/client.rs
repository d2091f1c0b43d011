//! The echo client. It sends one message at a time, checks the echo and measures the round trip.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use aqueduct::config::Keepalive;
use aqueduct::{Config, Stream};
use aqueduct_testkit::random::Random;
use aqueduct_tools::interrupt::Interrupt;
use aqueduct_tools::units;
use clap::Args;

use crate::round_trips::{RoundTrips, milliseconds};

/// The largest message, in bytes. The client reads only after it has written the whole message, so
/// the message must fit into the send and receive buffers.
const SIZE_MAX: u64 = 64 << 10;

/// Detects an unreachable server after `idle + count * interval`, which is 22 s.
const KEEPALIVE: Keepalive = Keepalive {
    idle: Duration::from_secs(2),
    interval: Duration::from_secs(4),
    count: 5,
};

/// How long a message may go unacknowledged.
const USER_TIMEOUT: Duration = Duration::from_secs(60);

/// What to send.
#[derive(Args)]
pub(crate) struct Options {
    /// The server, such as 127.0.0.1:7000
    #[arg(value_name = "HOST:PORT")]
    server: String,
    /// Number of messages
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    count: u64,
    /// Size of a message, at most 64KiB
    #[arg(long, default_value = "64", value_parser = message_size)]
    size: usize,
    /// Time between two messages, such as 200ms or 0ms
    #[arg(long, default_value = "200ms", value_parser = units::parse_duration)]
    interval: Duration,
}

fn message_size(text: &str) -> Result<usize, String> {
    match units::parse_size(text)? {
        size @ 1..=SIZE_MAX => usize::try_from(size).map_err(|error| error.to_string()),
        _ => Err(format!("the size must be from 1 to {SIZE_MAX} bytes")),
    }
}

/// Sends the messages and prints their round-trip times. Stops early on Ctrl-C.
///
/// # Errors
///
/// Returns a message if the server is unreachable, disconnects, or echoes the wrong data.
pub(crate) fn run(options: &Options, config: &Config, interrupt: &Interrupt) -> Result<(), String> {
    let server = &options.server;
    let addresses: Vec<_> = server
        .to_socket_addrs()
        .map_err(|error| format!("cannot resolve {server}: {error}"))?
        .collect();
    let stream = connect(&addresses, config)
        .map_err(|error| format!("cannot connect to {server}: {error}"))?;
    let mut round_trips = RoundTrips::default();
    let result = converse(&stream, options, interrupt, &mut round_trips);
    print!("{}", round_trips.summary(server));
    match result {
        // Ctrl-C interrupts the current message, but counts as a normal end of the run.
        Err(_) if interrupt.is_requested() => Ok(()),
        Err(error) => Err(format!("{server}: {error}")),
        Ok(()) => {
            // Every echo has arrived, so a failed close loses nothing.
            let _ = stream.close(crate::DRAIN);
            Ok(())
        }
    }
}

/// Connects to the first of `addresses` that responds.
fn connect(addresses: &[SocketAddr], config: &Config) -> io::Result<Stream> {
    let stream = Stream::connect_with(addresses, config)?;
    stream.set_user_timeout(Some(USER_TIMEOUT))?;
    stream.set_keepalive(Some(KEEPALIVE))?;
    Ok(stream)
}

fn converse(
    stream: &Stream,
    options: &Options,
    interrupt: &Interrupt,
    round_trips: &mut RoundTrips,
) -> io::Result<()> {
    let _watched = interrupt.watch(stream)?;
    stream.set_nodelay(true)?;
    let (wake, woken) = mpsc::channel();
    interrupt.subscribe(move || wake.send(()).unwrap_or_default());
    let mut message = vec![0; options.size];
    let mut answer = vec![0; options.size];
    for number in 1..=options.count {
        // Ctrl-C sends on this channel, which ends the wait between two messages.
        if number > 1 && woken.recv_timeout(options.interval).is_ok() {
            return Ok(());
        }
        Random::stream(number, 0).fill(&mut message);
        let time = round_trip(stream, &message, &mut answer)?;
        round_trips.add(time);
        println!(
            "{} bytes from {}: seq={number} time={}",
            options.size,
            options.server,
            milliseconds(time)
        );
    }
    Ok(())
}

/// Sends one message, checks its echo, and returns the round-trip time.
fn round_trip(mut stream: &Stream, message: &[u8], answer: &mut [u8]) -> io::Result<Duration> {
    let begin = now();
    stream.write_all(message)?;
    stream.read_exact(answer)?;
    let time = begin.elapsed();
    if message != answer {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "the response differs from the message",
        ));
    }
    Ok(time)
}

#[expect(
    clippy::disallowed_methods,
    reason = "a program that measures time needs a clock"
)]
fn now() -> Instant {
    Instant::now()
}
