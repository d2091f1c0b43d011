//! The default mode: transfers a random file between a sender and a receiver in this process, over
//! real sockets.

use std::fs::{self, File};
use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use aqueduct_testkit::random::Random;
use aqueduct_testkit::relay::{Counts, Cuts, Impairments, Relay};
use clap::Args;

use crate::interrupt::Interrupt;
use crate::transfer::digest::Hasher;
use crate::transfer::failure::Failure;
use crate::transfer::inbox::Inbox;
use crate::transfer::receive::{Destination, Receiver};
use crate::transfer::report::{Arrival, Stopwatch, Terminal};
use crate::transfer::send::Sender;
use crate::transfer::source::Sources;
use crate::transport::{self, Listener, Repairs};
use crate::units;

const NAME: &str = "random.bin";

/// The file, and the network between the two sides.
#[derive(Args)]
pub(crate) struct Options {
    /// Size of the random file
    #[arg(long, default_value = "256MiB", value_parser = units::parse_size)]
    size: u64,
    /// Probability that a datagram is lost
    #[arg(long, default_value = "0", value_parser = probability)]
    loss: f64,
    /// Delay added in each direction, such as 20ms
    #[arg(long, default_value = "0ms", value_parser = units::parse_duration)]
    delay: Duration,
    /// Probability that a datagram is reordered
    #[arg(long, default_value = "0", value_parser = probability)]
    reorder: f64,
    /// Probability that a datagram arrives twice
    #[arg(long, default_value = "0", value_parser = probability)]
    duplicate: f64,
    /// Probability that one bit of a datagram flips
    #[arg(long, default_value = "0", value_parser = probability)]
    corrupt: f64,
    /// Seed of the file's content and of all faults
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

fn probability(text: &str) -> Result<f64, String> {
    match text.parse() {
        Ok(value) if (0.0..=1.0).contains(&value) => Ok(value),
        _ => Err(format!("`{text}` is not a probability from 0 to 1")),
    }
}

impl Options {
    fn impairments(&self) -> Option<Impairments> {
        let probabilities = [self.loss, self.reorder, self.duplicate, self.corrupt];
        let any = probabilities.iter().any(|probability| *probability > 0.0);
        (any || self.delay > Duration::ZERO).then_some(Impairments {
            loss: self.loss,
            delay: self.delay,
            reorder: self.reorder,
            duplicate: self.duplicate,
            corrupt: self.corrupt,
            rate: 0,
            seed: self.seed,
        })
    }
}

/// Transfers a random file within this process, and prints the statistics.
///
/// # Errors
///
/// Returns the failure that ended the setup or the transfer.
pub(crate) fn run(options: &Options, interrupt: &Interrupt) -> Result<(), Failure> {
    let setup = |source| Failure::Other {
        doing: "cannot set up the transfer",
        source,
    };
    let terminal = Terminal::default();
    let directory = tempfile::tempdir().map_err(setup)?;
    let file = directory.path().join(NAME);
    let watch = Stopwatch::start();
    make_random_file(&file, options, interrupt).map_err(setup)?;
    terminal.line(&format!(
        "made {} of random bytes (seed {}) in {:.2} s",
        units::size(options.size),
        options.seed,
        watch.elapsed().as_secs_f64()
    ));
    let into = directory.path().join("received");
    fs::create_dir(&into).map_err(setup)?;
    let listener = transport::listen((Ipv4Addr::LOCALHOST, 0).into()).map_err(setup)?;
    let address = listener.local_addr().map_err(setup)?;
    let relay = options
        .impairments()
        .map(|impairments| Relay::spawn(address, impairments, Cuts::default()));
    let relay = relay.transpose().map_err(setup)?;
    let receiver = Receiver {
        destination: Destination::Inbox(Inbox::open(into, false)?),
        interrupt: interrupt.clone(),
        terminal: terminal.clone(),
    };
    let way = relay.as_ref().map_or(address, Relay::local_addr);
    terminal.line(&match relay {
        Some(_) => format!("sending it to {address} through a relay on {way}"),
        None => format!("sending it to {address}"),
    });
    let watch = Stopwatch::start();
    let (arrival, repairs) = transfer(receiver, listener, &file, way)?;
    let elapsed = watch.elapsed();
    terminal.line(&arrival.sentence("sent and received", "over the loopback interface"));
    terminal.line(&format!(
        "retransmitted: {} packets, {}",
        repairs.packets,
        units::size(repairs.bytes)
    ));
    if let Some(relay) = relay {
        terminal.line(&describe(&relay.stop()));
    }
    if let Some(note) = hashing_note(options.size, elapsed) {
        terminal.line(&note);
    }
    terminal.line(&arrival.verified(Some(repairs)));
    Ok(())
}

/// Returns a note if hashing `size` bytes takes over half of the time that their transfer took.
fn hashing_note(size: u64, elapsed: Duration) -> Option<String> {
    const SAMPLE: u64 = 4 << 20;
    let (mut hasher, watch) = (Hasher::default(), Stopwatch::start());
    hasher.update_from(&mut io::repeat(1), SAMPLE).ok()?;
    std::hint::black_box(hasher);
    let sample = watch.elapsed();
    (sample.mul_f64(size as f64 / SAMPLE as f64) > elapsed / 2).then(|| {
        let rate = units::rate(SAMPLE, sample);
        format!("note: hashing was the main cost; this CPU computes SHA-256 at {rate}")
    })
}

/// Runs the sender and the receiver until both have confirmed the transfer.
fn transfer(
    receiver: Receiver,
    listener: Listener,
    file: &Path,
    way: SocketAddr,
) -> Result<(Arrival, Repairs), Failure> {
    let sender = Sender {
        interrupt: receiver.interrupt.clone(),
        terminal: Terminal::quiet(),
    };
    let (done, received) = mpsc::channel();
    thread::spawn(move || {
        let mut arrivals = Vec::new();
        let accepted = listener.accept();
        let accepted = accepted.map_err(|error| Failure::stream("the handshake", &error));
        let result = accepted.and_then(|(stream, _)| {
            receiver.session(stream, None, &mut |arrival| arrivals.push(arrival.clone()))
        });
        // The channel is closed if the sender has already failed.
        let _ = done.send(result.map(|()| arrivals.pop()));
    });
    let mut repairs = Repairs::default();
    let sources = Sources::files(&[file.to_owned()], false)?;
    sender.send(&sources, (&way.to_string(), &[way]), &mut |_, total| {
        repairs = total
    })?;
    // The receiver has confirmed the file to the sender, so its thread is about to finish.
    let arrival = received.recv().ok().transpose()?.flatten();
    arrival
        .map(|arrival| (arrival, repairs))
        .ok_or_else(|| Failure::stream("the end", &io::ErrorKind::UnexpectedEof.into()))
}

fn make_random_file(path: &Path, options: &Options, interrupt: &Interrupt) -> io::Result<()> {
    let mut dice = Random::stream(options.seed, u64::MAX);
    let mut file = File::create(path)?;
    let mut buffer = vec![0; 1 << 20];
    let mut left = options.size;
    while left > 0 {
        if interrupt.is_requested() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        let length = usize::try_from(left)
            .unwrap_or(usize::MAX)
            .min(buffer.len());
        dice.fill(&mut buffer[..length]);
        file.write_all(&buffer[..length])?;
        left -= u64::try_from(length).unwrap_or(left);
    }
    Ok(())
}

fn describe(counts: &Counts) -> String {
    format!(
        "relay: {} datagrams received, {} passed, {} lost, {} reordered, {} duplicated, \
         {} corrupted, {} dropped by full queues",
        counts.received,
        counts.passed,
        counts.lost,
        counts.reordered,
        counts.duplicated,
        counts.corrupted,
        counts.overflowed
    )
}
