//! The command line.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Arg, ArgAction, ArgGroup, CommandFactory, FromArgMatches, Parser};

use crate::error::{EXIT_CODES, Error, log};
#[cfg(feature = "stores")]
use crate::{chain, kv};
use crate::{files, perf, plot, ssh, trace, tunnel};

const EXAMPLES: &str = "\
Examples:
  aqueduct ssh user@example.org
  aqueduct keygen server.key client.key
  aqueduct tunnel serve 0.0.0.0:4000 --to 127.0.0.1:22 --key server.key \\
      --allow client.key.pub
  aqueduct tunnel connect example.org:4000 --listen 127.0.0.1:2222 \\
      --key client.key --peer server.key.pub
  aqueduct send photos example.org:9000 --key client.key --peer server.key.pub
  aqueduct perf connect example.org:5000 --insecure";

/// Tunnel TCP programs, send files and diagnose paths, over UDP that copes with bad links
#[derive(Parser)]
#[command(name = "aqueduct", version, after_help = format!("{EXAMPLES}\n\n{EXIT_CODES}"))]
pub(crate) enum Command {
    /// Run ssh so that it stays fast on a lossy link, and survives sleep and address changes
    ///
    /// Keystrokes echo sooner and copies run faster when packets are lost. Your keys, configuration
    /// and forwardings work as with ssh. If the tunnel cannot be used, the command says why and
    /// continues as plain ssh.
    Ssh(ssh::Options),
    /// Write a new private key to FILE, and its public key to FILE.pub
    ///
    /// It prints the key's fingerprint, as a server's log and the header of --proxy-protocol have it.
    #[command(after_help = "Example:\n  aqueduct keygen server.key")]
    Keygen {
        /// One or more files, none of which may exist
        #[arg(value_name = "FILE", required = true)]
        files: Vec<PathBuf>,
    },
    /// Carry the TCP connections of unmodified programs
    #[command(subcommand)]
    Tunnel(tunnel::Command),
    /// Send files and directories, and verify their SHA-256 digests
    ///
    /// A directory arrives under its own name, also as `photos/` or `.`. An entry that fails on
    /// either side is named, and the rest is sent. The exit code is that of the first failure at
    /// the receiver, or else 3. Of the files that exist already, three are named and the others are
    /// counted. Special files are skipped with exit code 3.
    ///
    /// A file that changes or grows while it is read is tried twice more, and then reported. The
    /// receiver keeps its earlier copy. To detect every change, the sender reads a file twice if it
    /// was modified in the last minute. A file whose writer pauses for the whole read looks
    /// finished, so write it under a name that --exclude matches, and then rename it.
    ///
    /// Standard input arrives as a private file, and cannot be resumed. The sender cannot tell
    /// whether the program that fed it has failed, so use the shell's pipefail.
    ///
    /// After 5 s without a response, the progress bar says so in place of the rate and the time
    /// left. If the network holds a transfer below 1 MiB/s for 8 s, the command suggests
    /// `aqueduct perf`, which shows whether UDP is throttled. An outage restarts that measurement.
    Send(files::SendOptions),
    /// Receive files and directories
    ///
    /// A file gets its name only when its SHA-256 is verified and it is on the disk. Until then it
    /// is a `*.file_transfer-v1.part` file, which is removed if the disk fails to store it. The
    /// receiver creates nothing outside --into, and follows no symbolic link below it. A job can
    /// wait for finished files with `inotifywait -m -e moved_to --exclude '\.part$' DIR`. On a file
    /// system without RENAME_NOREPLACE, such as NFS, a new file raises `create` instead.
    ///
    /// A copy gets its source's mode, less the receiver's umask, and is always writable for its
    /// owner. An existing directory or identical file that is more readable than its source is
    /// restricted. If such a file has other hard links, it is copied first, so that they stay as
    /// they are. Owners, groups, ACLs and set-ID bits are not copied.
    ///
    /// If the file system treats two names as one, by letter case or Unicode normalization, the
    /// second is refused, even with --force. A file system that rewrites names, such as HFS+, can
    /// report a false conflict. If a directory is moved away during a transfer, its remaining
    /// entries fail. A partial file that is already open moves with it, and may still grow.
    ///
    /// Up to 64 senders can be connected. Once one has been silent for 5 s, another may take over
    /// its unfinished files, or its place if all are taken. SIGINT and SIGTERM end the receiver
    /// with exit code 130, even if it is idle. So does SIGHUP, except under nohup.
    Receive(files::ReceiveOptions),
    /// Measure a path, compare it with TCP, and find what limits it
    #[command(subcommand)]
    Perf(perf::Command),
    /// Run or use a replicated key-value store on Raft
    ///
    /// Each record, warning and error is printed as one line. Backslashes, control characters and
    /// invalid UTF-8 are escaped, as in `\\`, `\n`, `\u{1b}` and `\xff`. `list` prints
    /// `KEY = VALUE`, and `watch` prints `REVISION KEY = VALUE` or `REVISION KEY is deleted`. A
    /// space in such a key is `\x20`, so the key ends at the next space. `list --keys` keeps
    /// spaces.
    ///
    /// An error shows at most 200 bytes of a value, and omits the middle of a message over 2,000
    /// bytes. Usage errors (exit code 2) are the exception: they take several lines, and echo your
    /// own arguments.
    ///
    /// For the exact data, use --json or `get --raw`. In JSON, a key or value that is not UTF-8
    /// appears as `key_hex` or `value_hex`.
    #[command(
        after_help = "Examples:\n  aqueduct kv demo\n  aqueduct kv put color red --nodes 127.0.0.1:7001 --insecure"
    )]
    #[cfg(feature = "stores")]
    Kv(kv::Arguments),
    /// Run or use a key-value store on chain replication
    ///
    /// Its output is escaped in the same way as that of `aqueduct kv`.
    #[command(
        after_help = "Examples:\n  aqueduct chain demo\n  aqueduct chain get color --control 127.0.0.1:7001 --insecure"
    )]
    #[cfg(feature = "stores")]
    Chain(chain::Arguments),
    /// Plot a connection's qlog trace as an SVG
    #[command(after_help = "Example:\n  aqueduct plot trace.sqlog -o trace.svg")]
    Plot(plot::Options),
    /// Print a shell completion script
    #[command(after_help = "Example:\n  source <(aqueduct completions bash)")]
    Completions { shell: clap_complete::Shell },
    /// Write the man pages to a directory
    #[command(after_help = "Example:\n  aqueduct man ~/.local/share/man/man1")]
    Man {
        /// The directory, which is created if it is missing
        #[arg(value_name = "DIR")]
        directory: PathBuf,
    },
    /// Print the Wireshark dissector
    ///
    /// It recognizes packets on any port, even one that belongs to another protocol. It also splits
    /// the batches that an end host captures as one datagram.
    #[command(
        after_help = "Example:\n  aqueduct dissector > aqueduct.lua\n  tshark -X lua_script:aqueduct.lua -r capture.pcap"
    )]
    Dissector,
}

/// Returns the subcommands and their flags.
pub fn definition() -> clap::Command {
    add_network_flags(Command::command())
}

/// Makes every command that has `--key` require either it or `--insecure`, and adds `--trace`.
fn add_network_flags(command: clap::Command) -> clap::Command {
    let command = command.mut_subcommands(add_network_flags);
    let key = command
        .get_arguments()
        .find(|it| it.get_long() == Some("key"));
    let Some(key) = key.map(|it| it.get_id().clone()) else {
        return command;
    };
    let is_for_keys =
        |it: &&Arg| matches!(it.get_long(), Some("peer" | "allow" | "node-key" | "owner"));
    let others = Vec::from_iter(
        command
            .get_arguments()
            .filter(is_for_keys)
            .map(|it| it.get_id().clone()),
    );
    let insecure = Arg::new("insecure")
        .long("insecure")
        .action(ArgAction::SetTrue)
        .conflicts_with_all(others);
    command
        .arg(trace::flag())
        .arg(insecure.help("Use no keys: nothing is encrypted, and the peer is not authenticated"))
        .group(
            ArgGroup::new("security")
                .args([key, "insecure".into()])
                .required(true),
        )
}

/// Returns the command, or the exit code after a usage error.
pub(crate) fn parse() -> Result<Command, ExitCode> {
    let usage = |error: clap::Error| {
        if !error.use_stderr() {
            error.exit();
        }
        // Print through `log`, which escapes control characters. The usage error may quote an
        // untrusted file name that was mistaken for an option.
        error.to_string().lines().for_each(log);
        ExitCode::from(2)
    };
    let matches = definition().try_get_matches().map_err(usage)?;
    trace::start(&matches).map_err(Error::report)?;
    Command::from_arg_matches(&matches).map_err(usage)
}
