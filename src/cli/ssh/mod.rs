//! `aqueduct ssh`: carries an ssh connection through a tunnel that ssh itself has started.
//!
//! ```text
//! ssh --stdio-- proxy ======== aqueduct ======== server --TCP-- sshd
//!                 '---- a second ssh starts it ----'
//! ```
//!
//! The command becomes the user's `ssh`, with `proxy` as its `ProxyCommand`. So the terminal, the
//! signals and the exit code need no code here.

mod arguments;
mod flags;
mod launch;
mod offer;
mod plain;
mod proxy;
mod server;
mod settings;

use std::env;
use std::ffi::OsString;
use std::process::Command;

use self::arguments::Arguments;
use self::flags::Flags;
use self::settings::Settings;
use crate::error::{Code, Error, log};

/// The variables that pass this program's path and its arguments to the proxy. No shell parses them.
const PROGRAM: &str = "AQUEDUCT_SSH_PROGRAM";
const INHERITED: &str = "AQUEDUCT_SSH_ARGUMENTS";
/// The settings of ssh that choose a route which the tunnel would not take.
const UNSUPPORTED: [&str; 3] = ["BindAddress", "BindInterface", "ProxyUseFdpass"];

#[derive(clap::Args)]
#[command(override_usage = "aqueduct ssh [OPTIONS] [SSH OPTIONS] [USER@]HOST [COMMAND]...")]
#[command(
    after_help = "The host must allow the UDP ports. ssh logs in twice, so it asks for a password twice.

Examples:
  aqueduct ssh user@example.org
  aqueduct ssh --ports 4000-4010 -p 2222 example.org uptime
  rsync -a -e 'aqueduct ssh' photos example.org:
  GIT_SSH_COMMAND='aqueduct ssh' git clone example.org:project

For scp, sftp and editors, add this line to a host in ~/.ssh/config:
  ProxyCommand aqueduct ssh --stdio -p %p %r@%n"
)]
pub(crate) struct Options {
    #[command(flatten)]
    flags: Flags,
    /// Carry standard input and output to the host's sshd, as ssh's ProxyCommand
    #[arg(long)]
    stdio: bool,
    /// Be the proxy of `aqueduct ssh`
    #[arg(long, hide = true)]
    inherit: bool,
    /// Be the server for the client with this public key
    #[arg(long, hide = true)]
    serve: Option<String>,
    /// ssh's options, the host and the command. They follow this command's own options
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    #[arg(value_name = "ARGUMENT", required_unless_present_any = ["inherit", "serve"])]
    words: Vec<OsString>,
}

pub(crate) fn run(mut options: Options) -> Result<(), Error> {
    // clap removes a leading `--`, which keeps ssh from taking a host name for an option.
    let before = env::args_os().rev().nth(options.words.len());
    options.words.splice(..0, before.filter(|it| it == "--"));
    let usage = |text| Error::new(Code::Usage, text);
    if let Some(key) = &options.serve {
        block_on(server::run(key, &options.flags))
    } else if options.inherit {
        let inherited = serde_json::from_str(&env::var(INHERITED).unwrap_or_default());
        let (flags, settings) = inherited.map_err(|_| usage("--inherit is for internal use"))?;
        block_on(proxy::run(&flags, &settings))
    } else if options.stdio {
        let arguments = Arguments::parse(&options.words).filter(|it| it.command.is_empty());
        let arguments = arguments.ok_or_else(|| usage("--stdio takes a host, and no command"))?;
        // The host's ProxyCommand is this process.
        let settings = Settings::query(&arguments)?.without_proxy_command();
        block_on(proxy::run(&options.flags, &settings))
    } else {
        Err(plain::become_program(ssh(&options)?))
    }
}

/// Returns the user's ssh, with this program as its proxy.
fn ssh(Options { flags, words, .. }: &Options) -> Result<Command, Error> {
    let mut ssh = Command::new("ssh");
    let is_misplaced = |it: &&OsString| it.len() > 2 && it.as_encoded_bytes().starts_with(b"--");
    let Some(arguments) = Arguments::parse(words) else {
        if let Some(flag) = words.iter().find(is_misplaced) {
            let text = format!(
                "{} is unknown, or must come before ssh's arguments",
                flag.display()
            );
            return Err(Error::new(Code::Usage, text));
        }
        // Without a host, ssh prints its version or its usage.
        ssh.args(words);
        return Ok(ssh);
    };
    let settings = Settings::query(&arguments)?;
    let is_set = |name: &&str| {
        settings
            .get(&name.to_lowercase())
            .is_some_and(|it| it != "no")
    };
    if let Some(name) = UNSUPPORTED.into_iter().find(is_set) {
        log(flags.fall_back(format!(
            "the tunnel cannot follow {name}; remove that setting"
        ))?);
        ssh.args(words);
        return Ok(ssh);
    }
    let program = env::current_exe().map_err(Error::other)?;
    let path = match cfg!(windows) {
        // ssh for Windows uses no shell, and a path there has no quotes.
        true => program.display().to_string().replace('%', "%%"),
        false => format!("${PROGRAM}"),
    };
    let inherited = serde_json::to_string(&(flags, settings)).map_err(Error::other)?;
    ssh.env(PROGRAM, program).env(INHERITED, inherited);
    ssh.args(["-o", &format!("ProxyCommand=\"{path}\" ssh --inherit")]);
    // The timeout applies to the first login. Here it would include that login and its prompts.
    ssh.arg("-oConnectTimeout=0");
    // ssh rejects a jump host beside a ProxyCommand. The proxy uses it instead.
    ssh.args(arguments.options(|letter| letter != b'J'));
    ssh.arg("--")
        .arg(arguments.destination)
        .args(arguments.command);
    Ok(ssh)
}

fn block_on(work: impl Future<Output = Result<(), Error>>) -> Result<(), Error> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder
        .enable_all()
        .build()
        .map_err(Error::other)?
        .block_on(work)
}
