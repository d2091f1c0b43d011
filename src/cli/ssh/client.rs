//! Chooses between the tunnel and plain ssh.

use std::ffi::OsString;
use std::io::{self, ErrorKind};
#[cfg(unix)]
use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::process::Command;

use super::arguments::Arguments;
use super::flags::Flags;
#[cfg(unix)]
use super::master::{self, Master};
use super::plain::become_program;
use super::plan::Plan;
#[cfg(unix)]
use super::session;
use super::settings::Settings;
use super::{block_on, proxy};
use crate::error::{Code, Error};

/// The options with which ssh opens no connection.
const OFFLINE: &[u8] = b"GOQVZ";

/// Runs `aqueduct ssh`.
pub(super) fn run(flags: Flags, mut words: Vec<OsString>) -> Result<(), Error> {
    let Some(mut arguments) = Arguments::parse(&words) else {
        let is_long = |it: &&OsString| it.len() > 2 && it.as_encoded_bytes().starts_with(b"--");
        if let Some(flag) = words.iter().find(is_long).map(|it| it.display()) {
            let text = format!("{flag} is unknown, or must come before ssh's arguments");
            return Err(Error::new(Code::Usage, text));
        }
        // Without a host, ssh prints its version or its usage.
        return plain(&words);
    };
    if arguments.has_any(OFFLINE) {
        return plain(&words);
    }
    // Even a query of the settings would use up such a file.
    let config = arguments.options(|it| it == b'F').pop();
    if let Some(why) = config.and_then(|it| single_use(it.as_ref())) {
        flags.fall_back(arguments.has_any(b"q"), Code::Ssh, why)?;
        return plain(&words);
    }
    let settings = match query(&mut words, &mut arguments, is_manuals_line) {
        Ok(settings) => settings,
        Err(error) if flags.no_fallback => return Err(query_error(error)),
        // ssh says itself what is wrong.
        Err(_) => return plain(&words),
    };
    let plan = Plan::new(flags, &arguments, settings);
    let obstacle = plan.own_route().or_else(|| single_use_key(&plan.settings));
    #[cfg(unix)]
    let obstacle = match master::find(&plan.settings) {
        // ssh runs its proxy only if the master refuses the session, as it does at `MaxSessions`.
        Some(Master::Tunnel) if obstacle.is_none() && session::has_shell() => {
            return with_proxy(&plan, &arguments);
        }
        Some(Master::Tunnel) => return plain(&words),
        Some(Master::Plain) => obstacle.or(Some((Code::Ssh, master::PLAIN.into()))),
        None => obstacle,
    };
    let (code, why) = match obstacle {
        Some(obstacle) => obstacle,
        None => (Code::Ssh, through_tunnel(&plan, &arguments)?),
    };
    plan.fall_back(code, why)?;
    plain(&words)
}

/// Runs `aqueduct ssh --stdio`.
pub(super) fn run_as_proxy(flags: Flags, mut words: Vec<OsString>) -> Result<(), Error> {
    let usage = || Error::new(Code::Usage, "--stdio takes a host, and no command");
    let arguments = Arguments::parse(&words).filter(|it| it.command.is_empty());
    let mut arguments = arguments.ok_or_else(usage)?;
    arguments.escape_zone();
    words = arguments.words();
    // The host's ProxyCommand is this process.
    let settings = query(&mut words, &mut arguments, |_| true).map_err(query_error)?;
    block_on(proxy::run(&Plan::new(flags, &arguments, settings)))
}

/// Exits as ssh does. Returns only if the session has not begun, with the reason.
fn through_tunnel(plan: &Plan, arguments: &Arguments) -> Result<String, Error> {
    #[cfg(unix)]
    session::close_inherited();
    #[cfg(unix)]
    if let Ok(directory) = session::Directory::create() {
        return session::run(plan, arguments, directory);
    }
    // ssh can be given an open tunnel only as a Unix socket.
    with_proxy(plan, arguments)
}

/// Becomes an ssh whose proxy opens the tunnel.
fn with_proxy<T>(plan: &Plan, arguments: &Arguments) -> Result<T, Error> {
    let mut ssh = Command::new("ssh");
    // The timeout applies to the first login. Here it would include that login and its prompts.
    ssh.arg("-oConnectTimeout=0");
    plan.pass_to(&mut ssh).map_err(Error::other)?;
    plan.add_proxy(&mut ssh, "--inherit", arguments)
        .map_err(Error::other)?;
    Err(become_program(ssh))
}

/// Describes a file of keys that the two logins cannot both read, if any.
fn single_use_key(settings: &Settings) -> Option<(Code, String)> {
    let names = ["IdentityFile", "CertificateFile", "UserKnownHostsFile"];
    let mut paths = names.iter().flat_map(|it| settings.all(it));
    Some((Code::Ssh, paths.find_map(|it| single_use(it.as_ref()))?))
}

/// Describes `path` if it is the standard input or a pipe.
fn single_use(path: &Path) -> Option<String> {
    let inputs = ["/dev/stdin", "/dev/fd/0", "/proc/self/fd/0"];
    let is_stream = inputs.map(Path::new).contains(&path);
    #[cfg(unix)]
    let is_stream = is_stream || path.metadata().is_ok_and(|it| it.file_type().is_fifo());
    is_stream.then(|| format!("{} can be read only once", path.display()))
}

/// Returns the settings, after turning off a `ProxyCommand` that would start this command again.
fn query(
    words: &mut Vec<OsString>,
    arguments: &mut Arguments,
    is_this_command: fn(&str) -> bool,
) -> io::Result<Settings> {
    let settings = Settings::query(words)?;
    if !settings.get("ProxyCommand").is_some_and(is_this_command) {
        return Ok(settings);
    }
    arguments.set("ProxyCommand=none");
    *words = arguments.words();
    Settings::query(words)
}

fn query_error(error: io::Error) -> Error {
    match error.kind() {
        ErrorKind::Other => Error::new(Code::Ssh, error),
        _ => Error::other(format!("cannot run ssh: {error}")),
    }
}

/// Returns whether a `ProxyCommand` only runs this command for the same host. Any other is a route.
fn is_manuals_line(line: &str) -> bool {
    line.split_once(" ssh --").is_some_and(|(program, rest)| {
        let is_one_word = !program.contains(' ') || program.starts_with(['"', '\'']);
        let words = Vec::from_iter(rest.split_whitespace());
        let keeps_route = |pair: &[&str]| {
            matches!(pair, ["-p", "%p"] | ["-o", "HostName=%h"] | ["-F", _])
                || pair[0].starts_with("--")
                || !pair[0].starts_with('-')
        };
        let is_same_host = matches!(words.last(), Some(&("%r@%n" | "%r@%h" | "%n" | "%h")));
        program.contains("aqueduct")
            && is_one_word
            && is_same_host
            && words.windows(2).all(keeps_route)
    })
}

fn plain(words: &[OsString]) -> Result<(), Error> {
    let mut ssh = Command::new("ssh");
    ssh.args(words);
    Err(become_program(ssh))
}
