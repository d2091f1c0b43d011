//! The `send` and `receive` commands.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aqueduct::tokio::resolvable;
use glob::MatchOptions;

use crate::address::{ListenAddress, host_and_port};
use crate::error::{Code, Error, log};
use crate::keys::{ClientKeys, ServerKeys};
use crate::metrics::Metrics;
use crate::outage::Outage;
use crate::pattern::{Glob, any_of};
use crate::pool::Pool;
use crate::signals;
use crate::tcp::{ClientTcp, ServerTcp};
use crate::transfer::failure::Failure;
use crate::transfer::inbox::Inbox;
use crate::transfer::receive::{Destination, Receiver, Report};
use crate::transfer::report::{Terminal, Total};
use crate::transfer::send::{Sender, resolve};
use crate::transfer::source::{Options, STDIN, Sources};
use crate::transport::{self, Listener, Server};

/// How long the last frames may take to reach the peer when the process ends.
const DRAIN: Duration = Duration::from_secs(2);
/// The last line of a transfer that a signal ends.
const INTERRUPTED: &str = "error: interrupted";
/// The time before and between keep-alive probes. It is short, so that a receiver can soon tell a
/// killed sender from an idle one.
const PROBE: Duration = Duration::from_secs(2);

#[derive(clap::Args)]
#[command(
    override_usage = "aqueduct send [OPTIONS] <--key <FILE> --peer <FILE>|--insecure> <PATH>... <HOST:PORT>"
)]
#[command(after_help = "Examples:
  aqueduct send photos notes.txt example.org:9000 --key client.key \\
      --peer server.key.pub
  aqueduct send photos example.org:9000 --resume --insecure
  pg_dump shop | aqueduct send - example.org:9000 --name shop.sql --insecure")]
pub(crate) struct SendOptions {
    /// The files and directories, which keep their names, or - for standard input, and then the
    /// receiver's HOST:PORT
    #[arg(required = true, value_name = "PATH")]
    arguments: Vec<PathBuf>,
    /// Continue partial files, and accept identical files that the receiver already has
    ///
    /// Each file that differs is named. Checking a file costs about 120 bytes, or less for small
    /// files in an unchanged directory. The receiver reveals the digest of a file that has the
    /// offered name and size. On Linux, it compares a partial file as it is on the disk, not in the
    /// page cache.
    #[arg(long)]
    resume: bool,
    /// Keep modes, modification times, symbolic links, hard links and holes
    ///
    /// Symbolic links are kept whatever they point to. Without this flag, those inside a directory
    /// are skipped with exit code 3.
    #[arg(short, long)]
    archive: bool,
    /// Leave out entries that match, such as '*.tmp', 'target/' or 'photos/raw/**'; repeatable
    ///
    /// An entry matches if its path at the receiver ends with the pattern. A leading `/` matches
    /// the whole path, as in `/photos/raw`, and a trailing `/` only directories. That path begins
    /// with the source's name, so `*/*.log` also matches `app.log` in the source `shop/`.
    ///
    /// Among ASCII names, a pattern leaves out all that it does in rsync, or is refused. It has
    /// `*`, `?`, `[a-z]`, `[!a]` or `[^a]`, and `**` as a whole component. Named classes like
    /// `[[:digit:]]`, backward ranges, a backslash beside a wildcard, and filter rules like
    /// `+ NAME` are refused. Write `[*]` for a literal `*`. Unlike in rsync, `?` and a class stand
    /// for a character instead of a byte, and `a/**/b` also matches `a/b`.
    ///
    /// A pattern that spells out the path of a source also matches the local path, as in
    /// `--exclude /srv/site/cache /srv/site`. No other pattern sees the directories above a source,
    /// so `srv` and `/srv/*` do not empty `/srv/site`. A source that a pattern matches is left out
    /// with a warning, which does not change the exit code.
    ///
    /// A pattern never matches the sources `.` or `..` by the directory's name. In `shop/`, the
    /// patterns `shop` and `/shop/*` with the source `.` apply only to a `shop` inside it. As in
    /// rsync, `/.env` leaves out the `.env` of the source `.` or `shop/`. Its path at the receiver,
    /// `/shop/.env`, works with these sources and with `shop`.
    #[arg(long, value_name = "GLOB", value_parser = Glob::parse)]
    exclude: Vec<Glob>,
    /// Send a prefix of matching files that grow meanwhile, such as '*.log'; it matches
    /// as --exclude does; repeatable
    ///
    /// Such a file is sent with as many bytes as it had when it was opened, and causes a warning.
    /// Use this for logs, but not for archives or databases, whose prefix may be unreadable. A
    /// directory stands for all files below it. A later, longer copy needs `receive --force`.
    #[arg(long, value_name = "GLOB", value_parser = Glob::parse)]
    growing: Vec<Glob>,
    /// The file name for standard input [default: stdin]
    #[arg(long)]
    name: Option<OsString>,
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
  aqueduct receive 0.0.0.0:9000 --into inbox --key server.key \\
      --allow client.key.pub")]
pub(crate) struct ReceiveOptions {
    /// The UDP address to listen on
    #[arg(value_name = "UDP_ADDR", value_parser = ListenAddress::parse)]
    address: ListenAddress,
    /// The directory to store the files in, which is created at the start if it is missing
    #[arg(long, value_name = "DIR", required_unless_present = "stdout")]
    into: Option<PathBuf>,
    /// Write one file or stream to standard output, and exit
    ///
    /// The digest is verified only at the end, so check the exit code. Such a transfer cannot be
    /// resumed.
    #[arg(long, conflicts_with_all = ["into", "force", "verbose"])]
    stdout: bool,
    /// Overwrite files that exist
    ///
    /// Only this flag replaces a file or widens its mode. A directory never replaces an entry, and
    /// is never replaced.
    #[arg(long)]
    force: bool,
    /// Exit after the first sender, with the exit code of its transfer
    ///
    /// A killed sender can start again with the same key, or without keys from the same IP address.
    /// One sender at a time can wait for that, and the exit code is then that of the new transfer.
    /// Ctrl-C in the sender closes the connection, which can end the receiver before the restart.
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
    pool: Pool,
    #[command(flatten)]
    metrics: Metrics,
    #[command(flatten)]
    keys: ServerKeys,
}

pub(crate) fn send(options: &SendOptions) -> Result<(), Error> {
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
    let config = options.tcp.apply(options.keys.config(&to)?);
    transport::configure(options.outage.client(config, PROBE, PROBE));
    let has_stdin = paths.iter().any(|it| it.as_os_str() == STDIN);
    if options.name.is_some() && !has_stdin {
        return Err(Error::new(Code::Usage, "--name applies only to the path -"));
    }
    let paths = match cfg!(windows) {
        true => paths.iter().flat_map(|it| expand(it)).collect(),
        false => paths.to_vec(),
    };
    let sources = Sources::trees(
        &paths,
        options.name.as_deref().unwrap_or("stdin".as_ref()),
        Options {
            resume: options.resume,
            may_exist: options.resume,
            archive: options.archive,
        },
        any_of(&options.exclude, &paths),
    )
    .with_growing(any_of(&options.growing, &paths));
    for path in sources.excluded().map(Path::display) {
        log(format_args!(
            "warning: {path} is not sent, because --exclude matches it"
        ));
    }
    let addresses = resolve(&resolvable(&to))?;
    let sender = Sender {
        interrupt: signals::interrupt(INTERRUPTED)?,
        terminal: Terminal::default(),
    };
    crate::slow::watch(sender.terminal.clone()).map_err(Error::other)?;
    let mut total = Total::start();
    let result = sender.send(&sources, (&to, &addresses), &mut |arrival, _| {
        total.add(arrival);
        if options.verbose {
            sender.terminal.list(arrival);
        }
    });
    if result.is_ok() || total.files > 0 {
        log(format_args!("sent and verified {total}"));
    }
    // Standard input cannot be resumed.
    let failure = result.as_ref().err().filter(|_| !has_stdin);
    if failure.is_some_and(Failure::may_resume) {
        // The protocol does not tell a sender where its files go.
        log("to continue, repeat the command with --resume, unless the receiver uses --stdout");
    } else if !options.resume && failure.is_some_and(Failure::is_existing_file) {
        log(
            "with --resume, files that the receiver already has are accepted if they are identical",
        );
    }
    if !sender.interrupt.is_requested() {
        transport::drain(DRAIN);
    }
    Ok(result?)
}

/// Expands `*` and `?`, which the shells of Windows leave to the program. A pattern that matches
/// nothing and a directory that cannot be read are kept, so that they are reported.
fn expand(argument: &Path) -> Vec<PathBuf> {
    let options = MatchOptions {
        case_sensitive: false,
        ..MatchOptions::new()
    };
    let pattern = argument.to_str().filter(|it| it.contains(['*', '?']));
    let found = pattern.and_then(|it| glob::glob_with(&it.replace('[', "[[]"), options).ok());
    let found = found.into_iter().flatten();
    let mut paths = Vec::from_iter(found.map(|it| it.unwrap_or_else(|it| it.path().into())));
    paths.extend(paths.is_empty().then(|| argument.into()));
    paths
}

pub(crate) fn receive(options: ReceiveOptions) -> Result<(), Error> {
    let terminal = Terminal::default();
    let logger = terminal.clone();
    let (config, clients) = options.keys.load(move |line| logger.problem(line))?;
    let config = options
        .outage
        .server(options.pool.apply(options.tcp.apply(config)), PROBE, PROBE);
    let config = Server::Receive.announce(config);
    transport::configure(config.clone());
    let once = options.once || options.stdout;
    let receiver = Receiver {
        destination: match options.into {
            Some(path) => Destination::Inbox(Inbox::create(path, options.force)?),
            None => Destination::stdout(),
        },
        interrupt: signals::interrupt(if once { INTERRUPTED } else { "stopped" })?,
        terminal,
    };
    let _metrics = options.metrics.start()?;
    if !once {
        let logger = receiver.terminal.clone();
        crate::silence::watch(move |line| logger.problem(line))?;
    }
    let bind = |address| Listener::bind_with(address, &config);
    let bound = options.address.bind_blocking(bind, Listener::local_addr)?;
    bound.iter().for_each(|it| options.keys.announce(it.1));
    let listeners = bound.into_iter().map(|it| it.0).collect();
    let report = Report {
        file: match options.verbose {
            true => |terminal, _, arrival| terminal.list(arrival),
            false => |_, _, _| {},
        },
        sender: |terminal, peer, total| {
            if total.files > 0 {
                terminal.problem(&format!("{peer}: received and verified {total}"));
            }
        },
    };
    let result = receiver.serve(listeners, &clients, once, report);
    match result {
        // A signal is the normal end of a server. Each transfer that it cut short has its own line.
        Err(Failure::Interrupted) if !once => {
            log("stopped");
            Err(Error::new(Code::Interrupted, ""))
        }
        Err(Failure::Interrupted) => Err(Failure::Interrupted.into()),
        result => {
            transport::drain(DRAIN);
            Ok(result?)
        }
    }
}
