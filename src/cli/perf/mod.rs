//! Measures goodput, latency and loss of a path, and names what limits it.

mod chart;
mod client;
mod diagnosis;
mod evidence;
mod flow;
mod protocol;
mod report;
mod server;
#[cfg(test)]
mod tests;

use std::fmt::Display;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aqueduct::monitor::Monitor;
use aqueduct::{Config, Endpoint, EndpointBuilder, EndpointConfig};

use self::report::Report;
use crate::address::{ListenAddress, host_and_port};
use crate::error::{Code, Error, log};
use crate::keys::{ClientKeys, ServerKeys};
use crate::units::{parse_duration, parse_size};

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// Answer measurements on a UDP port, and on the TCP port of the same number
    ///
    /// The TCP traffic is unencrypted zeros, and is served only to a client that is also connected
    /// with its key. The server accepts 64 connections per transport, and a new TCP connection
    /// replaces one that has sent no request.
    #[command(after_help = "Example:
  aqueduct perf serve 0.0.0.0:5000 --key server.key --allow client.key.pub")]
    Serve {
        /// The address to listen on
        #[arg(value_parser = ListenAddress::parse)]
        address: ListenAddress,
        #[command(flatten)]
        buffers: Buffers,
        #[command(flatten)]
        keys: ServerKeys,
    },
    /// Measure the path to a perf server
    ///
    /// The command loads each direction in turn, and times round trips on a second connection. The
    /// comparison uses the same port number over TCP, with the kernel's default congestion control.
    /// The diagnosis, which is `limit` in the JSON, is the first of these that applies:
    ///
    /// `udp_blocked`: The port accepts TCP, but UDP gets no response. The exit code is 7.
    ///
    /// `outage`: No packet arrived for 0.75 s, four round trips and the time of four packets.
    ///
    /// `socket_buffers`: The receiver's kernel caused at least half of the losses. The message
    /// names the sysctl.
    ///
    /// `receive_window`: The window blocked the sender for over a fifth of the time, and was below
    /// three times the bandwidth-delay product.
    ///
    /// `application`: A larger window filled because the receiver fell behind, or the sender had no
    /// data for over half of the time.
    ///
    /// `mtu`: The path carries UDP payloads of less than 1,200 bytes.
    ///
    /// `loss`: At least 3% of the packets were lost.
    ///
    /// `link`: None of these.
    ///
    /// Two more values replace a doubtful diagnosis. A full window, `loss` and `link` become
    /// `unknown` if the test had under 100 packets or 20 round trips, or if its rate varied by 30%.
    /// Otherwise, `loss` and `link` become `udp_throttled` if TCP is twice as fast as a steady flow
    /// below 200 Mbit/s, or else `unknown` if TCP is 1.3 times as fast. `loss` also becomes
    /// `unknown` if too few packets show that the loss exceeds 3%.
    #[command(after_help = "Examples:
  aqueduct perf connect example.org:5000 --key client.key \\
      --peer server.key.pub
  aqueduct perf connect example.org:5000 --direction down --time 30s --json \\
      --svg path.svg --insecure")]
    Connect(Options),
}

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The perf server
    #[arg(value_name = "HOST:PORT", value_parser = host_and_port)]
    server: String,
    /// Measure only uploads or downloads [default: both]
    #[arg(long)]
    direction: Option<protocol::Direction>,
    /// The duration of each measurement, such as 30 or 2m. Its first quarter is a warm-up and is
    /// not counted
    ///
    /// If the flow stalls in the warm-up, the goodput counts from that stall, because the data that
    /// a loss has held back would otherwise raise it above the link's rate.
    #[arg(long, default_value = "8s", value_parser = time)]
    time: Duration,
    /// Let the sending application write at most this many Mbit/s, or bit/s with K, M or G
    #[arg(long, value_name = "MBITS", value_parser = rate)]
    rate: Option<f64>,
    /// Leave out the comparison with kernel TCP
    #[arg(long)]
    no_tcp: bool,
    /// Print the results as one JSON object
    ///
    /// It has `version` (1), `tests`, `diagnoses` and `udp`. After a failure it has the finished
    /// measurements, and the message in `error`.
    #[arg(long)]
    json: bool,
    /// Plot goodput and latency over time
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
    #[command(flatten)]
    buffers: Buffers,
    #[command(flatten)]
    keys: ClientKeys,
}

/// This side's buffers for aqueduct.
#[derive(clap::Args)]
pub(crate) struct Buffers {
    /// A fixed window for the data that this side receives, such as 64KiB [default: grows to 64MiB]
    #[arg(long, value_name = "SIZE", value_parser = buffer)]
    window: Option<u32>,
    /// The UDP socket buffer to request [default: 8MiB]
    #[arg(long, value_name = "SIZE", value_parser = buffer)]
    socket_buffer: Option<u32>,
}

impl Buffers {
    fn builder(&self, mut config: Config) -> EndpointBuilder {
        let mut endpoint = EndpointConfig::default();
        if let Some(bytes) = self.window {
            config = config.with_receive_window(bytes);
        }
        if let Some(bytes) = self.socket_buffer {
            endpoint = endpoint.with_socket_buffer(bytes as usize);
        }
        let config = config
            .with_nodelay(true)
            .with_connect_timeout(protocol::CONNECT_TIMEOUT);
        Endpoint::builder().endpoint_config(endpoint).config(config)
    }
}

fn time(text: &str) -> Result<Duration, String> {
    let time = parse_duration(&format!("{text}s")).ok();
    let time = time.filter(|_| text.parse::<f64>().is_ok());
    let time = time.map_or_else(|| parse_duration(text), Ok)?;
    protocol::TIMES
        .contains(&time)
        .then_some(time)
        .ok_or("expected 1s to 3600s".into())
}

fn rate(text: &str) -> Result<f64, &'static str> {
    let units = [(['k', 'K'], 1e-3), (['m', 'M'], 1.0), (['g', 'G'], 1e3)];
    let (number, unit) = (units.iter())
        .find_map(|(suffix, unit)| Some((text.strip_suffix(suffix)?, *unit)))
        .unwrap_or((text, 1.0));
    let rate = number.parse().ok().map(|it: f64| it * unit);
    rate.filter(|rate| protocol::RATES.contains(rate))
        .ok_or("expected 0.01 to 1000000 Mbit/s, such as 10, 500K or 1.5G")
}

fn buffer(text: &str) -> Result<u32, String> {
    let bytes = u32::try_from(parse_size(text)?).ok();
    bytes
        .filter(|it| (4 << 10..=1 << 30).contains(it))
        .ok_or("expected 4KiB to 1GiB".into())
}

pub(crate) fn run(command: Command) -> Result<(), Error> {
    match command {
        Command::Serve {
            address,
            buffers,
            keys,
        } => {
            let (config, clients) = keys.load(|line| log(line))?;
            let config = crate::transport::Server::Perf.announce(config);
            server::run(&address, &buffers.builder(config), &keys, &clients)
        }
        Command::Connect(options) => connect(&options),
    }
}

/// Prints the finished measurements even after a failure.
fn connect(options: &Options) -> Result<(), Error> {
    let mut report = Report::new(&options.server);
    let result = measure(options, &mut report);
    report.error = result.as_ref().err().map(Error::to_string);
    let text = match options.json {
        true => {
            serde_json::to_string(&report).map_err(|error| Error::new(Code::Other, error))? + "\n"
        }
        false => report.to_string(),
    };
    result.and(crate::error::print(text.as_bytes()))
}

fn measure(options: &Options, report: &mut Report) -> Result<(), Error> {
    if let Some(path) = &options.svg {
        check_writable(path).map_err(|error| cannot_write(path, error))?;
    }
    let plan = client::Plan {
        server: &options.server,
        direction: options.direction,
        time: options.time,
        rate: options.rate,
        with_tcp: !options.no_tcp,
    };
    let builder = options
        .buffers
        .builder(options.keys.config(&options.server)?);
    let measured = client::measure(&plan, builder, report);
    report.udp = Monitor::process().totals().udp;
    report.diagnoses.extend(diagnosis::of(&report.tests));
    measured?;
    let Some(path) = &options.svg else {
        return Ok(());
    };
    let written = chart::draw(report).and_then(|svg| Ok(std::fs::write(path, svg)?));
    written.map_err(|error| cannot_write(path, error))
}

/// Checks that `path` is writable without changing it, so that a bad path fails before measuring.
fn check_writable(path: &Path) -> io::Result<()> {
    match File::create_new(path) {
        Ok(_) => std::fs::remove_file(path),
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        Err(_) if path.is_file() || path.is_dir() => {
            File::options().write(true).open(path).map(drop)
        }
        // Do not test other file types: opening and closing a FIFO would give its reader an EOF.
        Err(_) => Ok(()),
    }
}

fn cannot_write(path: &Path, error: impl Display) -> Error {
    Error::new(
        Code::Other,
        format!("cannot write {}: {error}", path.display()),
    )
}

#[cfg(fuzzing)]
pub(super) fn check_parsers(bytes: &[u8]) {
    let message = [&(bytes.len() as u16).to_be_bytes(), bytes].concat();
    if let Ok(request) =
        protocol::Request::read(&mut &[&protocol::PREFACE, &message[..]].concat()[..])
    {
        assert!(
            request
                .load
                .is_none_or(|it| protocol::TIMES.contains(&it.time))
        );
    }
    let _ = protocol::read::<protocol::Greeting>(&mut &message[..]);
    let _ = protocol::read::<protocol::Received>(&mut &message[..]);
    let _ = protocol::read::<protocol::Sent>(&mut &message[..]).map(|it| it.loss());
}
