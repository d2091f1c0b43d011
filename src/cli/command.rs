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
  aqueduct tunnel serve 0.0.0.0:4000 --to 127.0.0.1:22 --key server.key --allow client.key.pub
  aqueduct tunnel connect example.org:4000 --listen 127.0.0.1:2222 --key client.key --peer server.key.pub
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
    Send(files::SendOptions),
    /// Receive files and directories
    Receive(files::ReceiveOptions),
    /// Measure a path, compare it with TCP, and find what limits it
    #[command(subcommand)]
    Perf(perf::Command),
    /// Run or use a replicated key-value store on Raft
    #[command(
        after_help = "Examples:\n  aqueduct kv demo\n  aqueduct kv put color red --nodes 127.0.0.1:7001 --insecure"
    )]
    #[cfg(feature = "stores")]
    Kv(kv::Arguments),
    /// Run or use a key-value store on chain replication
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
    #[command(
        after_help = "Example:\n  aqueduct dissector > aqueduct.lua && tshark -X lua_script:aqueduct.lua -r capture.pcap"
    )]
    Dissector,
}

pub(crate) fn definition() -> clap::Command {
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

#[cfg(test)]
mod tests {
    #[test]
    fn the_examples_in_the_help_parse() {
        fn examples(command: &clap::Command) -> String {
            let own = command
                .get_after_help()
                .map(ToString::to_string)
                .unwrap_or_default();
            command
                .get_subcommands()
                .fold(own, |all, it| all + "\n" + &examples(it))
        }
        let all = examples(&super::definition());
        let lines = Vec::from_iter(
            all.lines()
                .filter(|it| it.starts_with("  aqueduct ") && !it.contains('>')),
        );
        assert!(lines.len() > 15, "{all}");
        for line in lines {
            let parsed = super::definition().try_get_matches_from(line.split_whitespace());
            assert!(parsed.is_ok(), "{line}: {parsed:?}");
        }
    }
}
