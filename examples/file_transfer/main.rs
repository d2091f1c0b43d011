//! Transfers files and verifies their SHA-256 digests.
//!
//! To learn how to send a file, start with `examples/delivery_receipt.rs`, which is short and calls
//! the library directly. This program is a complete tool, with three modes:
//!
//! * Without arguments: makes 256 MiB of random bytes, sends them to itself over two real UDP
//!   sockets, and prints what it measured. `--loss 0.05 --delay 20ms --reorder 0.1 --duplicate 0.02
//!   --corrupt 0.01 --seed 7` puts a relay with these impairments between them.
//! * `receive 0.0.0.0:9000 --into DIR` waits for senders.
//! * `send FILE... HOST:9000` sends files there; `--resume` continues an interrupted transfer.
//!
//! The `demo` module implements the mode without arguments. The transfer code is shared with the
//! `aqueduct` command, which also sends directories.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use aqueduct::Config;
use aqueduct_tools::{clients, interrupt, keys, transfer, transport, units};
use clap::{Parser, Subcommand};

use crate::clients::Clients;
use crate::interrupt::Interrupt;
use crate::transfer::failure::Failure;
use crate::transfer::inbox::Inbox;
use crate::transfer::receive::{Destination, Receiver, Report};
use crate::transfer::report::{Terminal, escaped};
use crate::transfer::send::{Sender, resolve};
use crate::transfer::source::Sources;

mod demo;

const EXIT_CODES: &str = "\
Exit codes:
  0    every file arrived and its digest was verified
  1    other system error
  2    invalid arguments
  3    a file to send is missing, cannot be read, or keeps changing
  4    the receiving directory is not writable
  5    the receiving disk is full
  6    the host name does not resolve
  7    cannot connect to the receiver
  8    the connection was lost during a transfer
  9    the digest does not match
  10   the receiver refused the file (it exists, its name is invalid, or it is being received),
       or the peer reported a failure of its own
  11   the peer uses another protocol
  130  Ctrl-C";

/// How long the process waits at exit for buffered data to be delivered.
const DRAIN: Duration = Duration::from_secs(2);

/// Transfer files over aqueduct and verify their SHA-256 digests. Without a command, send a random
/// file between two UDP sockets on the loopback interface.
#[derive(Parser)]
#[command(version, args_conflicts_with_subcommands = true, after_help = EXIT_CODES)]
struct Arguments {
    #[command(flatten)]
    demo: demo::Options,
    #[command(flatten)]
    keys: keys::Keys,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Receive files from concurrent senders into a directory
    Receive {
        /// The UDP address to listen on, such as 0.0.0.0:9000
        address: SocketAddr,
        /// The directory to store the files in
        #[arg(long, value_name = "DIR")]
        into: PathBuf,
        /// Overwrite files that exist
        #[arg(long)]
        force: bool,
        /// Exit after the first sender, with the exit code of its transfer
        #[arg(long)]
        once: bool,
    },
    /// Send files to a receiver
    Send {
        /// The files; their names are kept
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
        /// The receiver
        #[arg(value_name = "HOST:PORT")]
        to: String,
        /// Continue an interrupted transfer if the partial file matches
        #[arg(long)]
        resume: bool,
    },
}

fn main() -> ExitCode {
    let arguments = match Arguments::try_parse() {
        Ok(arguments) => arguments,
        // Escape the usage error before printing it, because it may quote an untrusted file name
        // that was mistaken for an option.
        Err(error) if error.use_stderr() => {
            for line in error.to_string().split_terminator('\n') {
                eprintln!("{}", escaped(line));
            }
            return ExitCode::from(2);
        }
        Err(help) => help.exit(),
    };
    let interrupt = match Interrupt::install() {
        Ok(interrupt) => interrupt,
        Err(error) => {
            eprintln!("error: cannot handle Ctrl-C: {error}");
            return ExitCode::FAILURE;
        }
    };
    match config(&arguments.keys) {
        Ok(config) => transport::configure(config),
        Err(error) => {
            eprintln!("error: {}", escaped(error));
            return ExitCode::from(2);
        }
    }
    let result = match arguments.command {
        None => demo::run(&arguments.demo, &interrupt),
        Some(Command::Receive {
            address,
            into,
            force,
            once,
        }) => receive(address, into, force, once, &interrupt),
        Some(Command::Send { files, to, resume }) => send(&files, &to, resume, &interrupt),
    };
    transport::drain(DRAIN);
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            let failure = if interrupt.is_requested() {
                Failure::Interrupted
            } else {
                failure
            };
            eprintln!("error: {}", escaped(failure.to_string()));
            ExitCode::from(failure.exit_code())
        }
    }
}

fn receive(
    address: SocketAddr,
    into: PathBuf,
    force: bool,
    once: bool,
    interrupt: &Interrupt,
) -> Result<(), Failure> {
    let inbox = Inbox::open(into, force)?;
    let cannot_listen = |source| Failure::Listen { address, source };
    let listener = transport::listen(address).map_err(cannot_listen)?;
    let terminal = Terminal::default();
    let bound = listener.local_addr().map_err(cannot_listen)?;
    terminal.line(&format!("listening on {bound}"));
    let report = Report {
        file: |terminal, peer, arrival| {
            terminal.line(&arrival.sentence("received", &format!("from {peer}")));
            terminal.line(&arrival.verified(None));
        },
        sender: |_, _, _| {},
    };
    Receiver {
        destination: Destination::Inbox(inbox),
        interrupt: interrupt.clone(),
        terminal,
    }
    .serve(
        vec![listener],
        &Clients::new(|key| Some(key.to_string()), |_| {}),
        once,
        report,
    )
}

fn send(files: &[PathBuf], to: &str, resume: bool, interrupt: &Interrupt) -> Result<(), Failure> {
    let sources = Sources::files(files, resume)?;
    let addresses = resolve(to)?;
    let terminal = Terminal::default();
    let sender = Sender {
        interrupt: interrupt.clone(),
        terminal: terminal.clone(),
    };
    let mut rest = "";
    let result = sender.send(&sources, (to, &addresses), &mut |arrival, repairs| {
        rest = " and without the completed files";
        terminal.line(&arrival.sentence("sent", &format!("to {to}")));
        terminal.line(&arrival.verified(Some(repairs)));
    });
    if result.as_ref().is_err_and(Failure::may_resume) {
        let how = format!("to continue, repeat the command with --resume{rest}");
        terminal.problem(&how);
    }
    result
}

fn config(keys: &keys::Keys) -> Result<Config, String> {
    match keys.files() {
        None => Ok(Config::new()),
        #[cfg(feature = "secure")]
        Some((key, peers)) => {
            use aqueduct::secure::{PrivateKey, Security, read_public_keys};
            let key = PrivateKey::load(key).map_err(|error| error.to_string())?;
            let lists: Result<Vec<_>, _> = peers.into_iter().map(read_public_keys).collect();
            let trusted = lists.map_err(|error| error.to_string())?.concat();
            Ok(Config::new().with_security(Security::new(&key, trusted)))
        }
        #[cfg(not(feature = "secure"))]
        Some(_) => Err("--key needs a build with --features secure".to_owned()),
    }
}
