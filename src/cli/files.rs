//! The `send` and `receive` commands.

use std::path::PathBuf;
use std::time::Duration;

use crate::address::{ListenAddress, host_and_port};
use crate::error::{Code, Error, log};
use crate::interrupt::Interrupt;
use crate::keys::{ClientKeys, ServerKeys};
use crate::outage::Outage;
use crate::tcp::{ClientTcp, ServerTcp};
use crate::transfer::failure::Failure;
use crate::transfer::inbox::Inbox;
use crate::transfer::receive::{Receiver, Report};
use crate::transfer::report::{Arrival, Terminal, Total};
use crate::transfer::send::{Sender, resolve};
use crate::transfer::source::Sources;
use crate::transport::{self, Listener};

/// How long the last frames may take to reach the peer when the process ends.
const DRAIN: Duration = Duration::from_secs(2);
/// The time before and between keep-alive probes. It is short, so that a receiver can soon tell a
/// killed sender from an idle one.
const PROBE: Duration = Duration::from_secs(2);

#[derive(clap::Args)]
#[command(
    override_usage = "aqueduct send [OPTIONS] <--key <FILE> --peer <FILE>|--insecure> <PATH>... <HOST:PORT>"
)]
#[command(after_help = "Examples:
  aqueduct send photos notes.txt example.org:9000 --key client.key --peer server.key.pub
  aqueduct send photos example.org:9000 --resume --insecure")]
pub(crate) struct SendOptions {
    /// The files and directories, which keep their names, and then the receiver's HOST:PORT
    #[arg(required = true, value_name = "PATH")]
    arguments: Vec<PathBuf>,
    /// Continue partial files, and accept identical files that the receiver already has
    #[arg(long)]
    resume: bool,
    /// Print the digest and path of each file
    #[arg(short, long)]
    verbose: bool,
    #[command(flatten)]
    outage: Outage,
    #[command(flatten)]
    tcp: ClientTcp,
    #[command(flatten)]
    keys: ClientKeys,
}

#[derive(clap::Args)]
#[command(after_help = "Example:
  aqueduct receive 0.0.0.0:9000 --into inbox --key server.key --allow client.key.pub")]
pub(crate) struct ReceiveOptions {
    /// The UDP address to listen on
    #[arg(value_name = "UDP_ADDR", value_parser = ListenAddress::parse)]
    address: ListenAddress,
    /// The directory to store the files in, which is created if it is missing
    #[arg(long, value_name = "DIR")]
    into: PathBuf,
    /// Overwrite files that exist
    #[arg(long)]
    force: bool,
    /// Exit after the first sender, with the exit code of its transfer
    #[arg(long)]
    once: bool,
    /// Print the digest and path of each file
    #[arg(short, long)]
    verbose: bool,
    #[command(flatten)]
    outage: Outage,
    #[command(flatten)]
    tcp: ServerTcp,
    #[command(flatten)]
    keys: ServerKeys,
}

pub(crate) fn send(options: &SendOptions) -> Result<(), Error> {
    let config = options.tcp.apply(options.keys.config()?);
    transport::configure(options.outage.client(config, PROBE, PROBE));
    // The paths and the address share one list, because clap accepts no flag between a list and a
    // final positional argument.
    let (to, paths) = match options.arguments.split_last() {
        Some((to, paths)) if !paths.is_empty() && host_and_port(&to.to_string_lossy()).is_ok() => {
            (to.to_string_lossy(), paths)
        }
        _ => {
            return Err(Error::new(
                Code::Usage,
                "expected one or more paths, and then HOST:PORT",
            ));
        }
    };
    let (sources, addresses) = (Sources::trees(paths)?, resolve(&to)?);
    for path in &sources.skipped {
        log(format_args!(
            "warning: skipping {}, a symbolic link or special file",
            path.display()
        ));
    }
    let sender = Sender {
        interrupt: interrupt()?,
        terminal: Terminal::default(),
        resume: options.resume,
        may_exist: options.resume,
    };
    let mut total = Total::start();
    let result = sender.send(&sources, (&to, &addresses), &mut |arrival, _| {
        total.add(arrival);
        if options.verbose {
            list(&sender.terminal, arrival);
        }
    });
    if result.is_ok() || total.files > 0 {
        log(format_args!("sent and verified {total}"));
    }
    if result.as_ref().is_err_and(Failure::may_resume) {
        log("to continue, repeat the command with --resume");
    } else if !options.resume && result.as_ref().is_err_and(Failure::is_existing_file) {
        log(
            "with --resume, files that the receiver already has are accepted if they are identical",
        );
    }
    transport::drain(DRAIN);
    result?;
    match sources.skipped.len() {
        0 => Ok(()),
        count => Err(Error::new(
            Code::Skipped,
            format!("skipped {count} of the directory entries"),
        )),
    }
}

pub(crate) fn receive(options: ReceiveOptions) -> Result<(), Error> {
    let terminal = Terminal::default();
    let logger = terminal.clone();
    let (config, clients) = options.keys.load(move |line| logger.problem(line))?;
    let config = options
        .outage
        .server(options.tcp.apply(config), PROBE, PROBE);
    transport::configure(config.clone());
    let path = options.into.clone();
    if !path.exists() {
        std::fs::create_dir_all(&path).map_err(|source| Failure::Directory { path, source })?;
    }
    let receiver = Receiver {
        inbox: Inbox::open(options.into, options.force)?,
        interrupt: interrupt()?,
        terminal,
    };
    let bind = |address| Listener::bind_with(address, &config);
    let bound = options.address.bind_blocking(bind, Listener::local_addr)?;
    bound.iter().for_each(|it| options.keys.announce(it.1));
    let listeners = bound.into_iter().map(|it| it.0).collect();
    let report = Report {
        file: match options.verbose {
            true => |terminal, _, arrival| list(terminal, arrival),
            false => |_, _, _| {},
        },
        sender: |terminal, peer, total| {
            if total.files > 0 {
                terminal.problem(&format!("{peer}: received and verified {total}"));
            }
        },
    };
    let result = receiver.serve(listeners, &clients, options.once, report);
    transport::drain(DRAIN);
    Ok(result?)
}

/// Prints a line in the format of `sha256sum`.
fn list(terminal: &Terminal, arrival: &Arrival) {
    terminal.line(&format!("{}  {}", arrival.digest, arrival.name));
}

fn interrupt() -> Result<Interrupt, Error> {
    Interrupt::install()
        .map_err(|error| Error::new(Code::Other, format!("cannot handle Ctrl-C: {error}")))
}
