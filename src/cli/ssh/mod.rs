//! `aqueduct ssh`: carries an ssh connection through a tunnel that ssh itself has started.
//!
//! ```text
//! ssh --socket-- carrier ======== aqueduct ======== server --TCP-- sshd
//!                   '---- the first login starts it ---'
//! ```
//!
//! `client` decides whether a tunnel may be used. `session` then opens it, and starts the user's ssh
//! only if it works. Where ssh runs first, as with `--stdio`, `proxy` takes the carrier's place.

mod arguments;
mod client;
mod flags;
mod launch;
#[cfg(unix)]
mod linger;
mod login;
#[cfg(unix)]
mod master;
mod offer;
mod open;
mod plain;
mod plan;
mod proxy;
mod server;
#[cfg(unix)]
mod session;
mod settings;
#[cfg(unix)]
mod terminal;

use std::env;
use std::ffi::OsString;

use self::flags::Flags;
use self::plan::Plan;
use crate::error::Error;

#[derive(clap::Args)]
#[command(
    override_usage = "aqueduct ssh [OPTIONS] [SSH OPTIONS] [USER@]HOST [COMMAND]...
       aqueduct ssh --stdio [OPTIONS] [SSH OPTIONS] [USER@]HOST"
)]
#[command(
    after_help = "The host needs this command, and must allow the UDP ports. ssh logs in twice, so it asks for a \
password twice. ssh's -v traces both logins, and its -q also silences this command.

Examples:
  aqueduct ssh user@example.org
  aqueduct ssh --ports 4000-4010 -p 2222 example.org uptime
  rsync -a -e 'aqueduct ssh' photos example.org:
  GIT_SSH_COMMAND='aqueduct ssh' git clone example.org:project

For scp, sftp and editors, add this line to a host in ~/.ssh/config, with this command's path:
  ProxyCommand ~/.cargo/bin/aqueduct ssh --stdio -o HostName=%h -p %p %r@%n"
)]
pub(crate) struct Options {
    #[command(flatten)]
    flags: Flags,
    /// Be one of the processes of a session
    #[cfg(unix)]
    #[arg(long, hide = true, group = "role")]
    helper: Option<session::Helper>,
    /// Be the proxy of `aqueduct ssh`
    #[arg(long, hide = true, group = "role")]
    inherit: bool,
    /// Be the server for the client with this public key
    #[arg(long, hide = true, group = "role")]
    serve: Option<String>,
    /// ssh's options, the host and the command. They follow this command's own options
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    #[arg(value_name = "ARGUMENT", required_unless_present = "role")]
    words: Vec<OsString>,
}

pub(crate) fn run(mut options: Options) -> Result<(), Error> {
    // clap removes a leading `--`, which keeps ssh from taking a host name for an option.
    let before = env::args_os().rev().nth(options.words.len());
    options.words.splice(..0, before.filter(|it| it == "--"));
    #[cfg(unix)]
    if let Some(helper) = options.helper {
        return helper.run(&options.words);
    }
    if let Some(key) = &options.serve {
        block_on(server::run(key, &options.flags))
    } else if options.inherit {
        block_on(proxy::run(&Plan::inherit()?))
    } else if options.flags.stdio {
        client::run_as_proxy(options.flags, options.words)
    } else {
        client::run(options.flags, options.words)
    }
}

fn block_on(work: impl Future<Output = Result<(), Error>>) -> Result<(), Error> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().build().map_err(Error::other)?;
    let result = runtime.block_on(work);
    // Dropping the runtime would wait for a lookup that hangs.
    runtime.shutdown_background();
    result
}

#[cfg(fuzzing)]
pub(super) fn check_parsers(bytes: &[u8]) {
    session::check_parsers(bytes);
    let text = String::from_utf8_lossy(bytes);
    if let Some(offer) = offer::Offer::parse(&text) {
        assert_eq!(offer::Offer::parse(&offer.to_string()), Some(offer));
    }
    let words = Vec::from_iter(text.split(' ').map(Into::into));
    if let Some(parsed) = arguments::Arguments::parse(&words) {
        let host = vec!["--".into(), parsed.destination.clone()];
        let words = [parsed.options(|_| true), host, parsed.command.clone()].concat();
        assert_eq!(arguments::Arguments::parse(&words), Some(parsed));
    }
}
