//! Opens the tunnel, and then runs the user's ssh through it.
//!
//! A session is repeated as plain ssh only if ssh has accepted the host key (`key_exchange`) and has
//! not come as far as its `LocalCommand` (`directory`), which it runs before it sends any command.

mod carrier;
mod child;
mod directory;
mod key_exchange;
mod output;

use std::convert::Infallible;
use std::ffi::OsString;
use std::net::TcpListener;
use std::os::fd::RawFd;
use std::path::Path;
use std::process::Command;
use std::{env, fs, io};

use rustix::fs::{Access, access};

use self::carrier::{Carrier, Report};
use self::child::{End, Forwarder};
pub(super) use self::directory::Directory;
use super::arguments::{Arguments, quoted};
use super::block_on;
use super::launch::{Failure, repeat};
use super::master::{self, Master};
use super::plan::Plan;
use super::settings::Settings;
use crate::error::{Code, Error, log};

const STANDARD_SHELL: &str = "/bin/sh";

/// The processes that a session starts from this program.
#[derive(Clone, Copy, clap::ValueEnum)]
pub(super) enum Helper {
    Carrier,
    Attach,
    Child,
}

impl Helper {
    pub(super) fn run(self, words: &[OsString]) -> Result<(), Error> {
        match self {
            Helper::Carrier => block_on(carrier::run(&Plan::inherit()?)),
            Helper::Attach => directory::attach().map_err(Error::other),
            Helper::Child => Err(child::become_ssh(words)),
        }
    }
}

/// Returns whether the user's shell runs commands, as it must for any proxy.
pub(super) fn has_shell() -> bool {
    let mut shell = Command::new(env::var_os("SHELL").unwrap_or(STANDARD_SHELL.into()));
    shell
        .args(["-c", "exec true"])
        .output()
        .is_ok_and(|it| it.status.success())
}

/// Closes all descriptors but the standard three, as ssh does, so that the session holds none of the
/// caller's locks and pipes. This process must have no open file or other thread of its own yet.
pub(super) fn close_inherited() {
    // Its handler of signals has both, and its caller is outside the container.
    if crate::signals::is_first_process() {
        return;
    }
    let entries = fs::read_dir("/dev/fd").into_iter().flatten();
    let numbers = entries.filter_map(|it| it.ok()?.file_name().to_str()?.parse::<RawFd>().ok());
    for descriptor in Vec::from_iter(numbers.filter(|it| *it > 2)) {
        // One of them was the listing's own, and is closed already.
        let _ = nix::unistd::close(descriptor);
    }
}

/// Exits as ssh does. Returns only if the session has not begun, with the reason.
pub(super) fn run(
    plan: &Plan,
    arguments: &Arguments,
    directory: Directory,
) -> Result<String, Error> {
    let Err(failure) = attempt(plan, arguments, directory);
    match failure {
        Failure::Tunnel(why) => Ok(why),
        Failure::Login(messages) => {
            messages.lines().for_each(repeat);
            Err(Error::new(Code::Ssh, ""))
        }
    }
}

fn attempt(
    plan: &Plan,
    arguments: &Arguments,
    mut directory: Directory,
) -> Result<Infallible, Failure> {
    let shell = choose_shell(&plan.settings, arguments, &mut directory)?;
    let local_command = local_command(&plan.settings)?;
    let helper = |role| {
        let mut command = Command::new(env::current_exe()?);
        command.args(["ssh", "--helper", role]).env("SHELL", &shell);
        directory.pass_to(&mut command);
        io::Result::Ok(command)
    };
    let forwarder = Forwarder::start()?;
    let (mut carrier, used_key) =
        Carrier::start(helper("carrier")?, plan, directory.listener()?, &forwarder)?;
    // One may have appeared during the first login.
    if master::find(&plan.settings) == Some(Master::Plain) {
        return Err(Failure::Tunnel(master::PLAIN.into()));
    }
    let mut ssh = helper("child")?;
    ssh.args(["-oProxyUseFdpass=yes", "-oPermitLocalCommand=yes"]);
    ssh.arg(format!("-oLocalCommand={local_command}"));
    // If the key is refused this time, plain ssh is better than a prompt that the user never had.
    if used_key && !plan.flags.no_fallback {
        ssh.args([
            "-oPasswordAuthentication=no",
            "-oKbdInteractiveAuthentication=no",
        ]);
    }
    plan.add_proxy(&mut ssh, "--helper attach", arguments)?;
    let ssh = ssh.spawn()?.id();
    let (end, has_output) = output::release_during(&directory, || forwarder.wait_for(ssh));
    let has_failed = end == End::Code(Code::Ssh as i32);
    let may_repeat = has_failed
        && has_output
        && directory.is_unmarked()
        && !lacks_port(&plan.settings)
        && !lacks_control_directory(&plan.settings);
    for report in carrier.reports() {
        match report {
            Report::HostKeyAccepted if may_repeat => {
                let host = plan.settings.host();
                return Err(Failure::Tunnel(match used_key {
                    true => format!(
                        "{host} accepted the key, but the second login, from its own address, failed"
                    ),
                    false => "the second login failed".into(),
                }));
            }
            Report::Lost(why) if has_failed && !plan.settings.is_quiet() => {
                log(format_args!("aqueduct: {why}"));
            }
            _ => {}
        }
    }
    drop(directory);
    end.imitate()
}

/// Returns whether ssh needs a local port that it cannot have. That also ends it before its
/// `LocalCommand`, and would end plain ssh too.
fn lacks_port(settings: &Settings) -> bool {
    let fails = |forwarding: &String| {
        let listen = forwarding.split(' ').next()?.trim_start_matches('[');
        let (host, port) = listen.rsplit_once("]:").unwrap_or(("localhost", listen));
        let host = if matches!(host, "" | "*") {
            "0.0.0.0"
        } else {
            host
        };
        TcpListener::bind((host, port.parse().ok()?)).err()
    };
    let mut forwardings = settings
        .all("LocalForward")
        .iter()
        .chain(settings.all("DynamicForward"));
    settings.is_on("ExitOnForwardFailure") && forwardings.any(|it| fails(it).is_some())
}

/// Returns whether ssh must create a control socket where it cannot, which ends it in the same way.
fn lacks_control_directory(settings: &Settings) -> bool {
    let path = settings
        .get("ControlPath")
        .filter(|_| settings.is_on("ControlMaster"));
    let directory = path.and_then(|it| Path::new(it).parent());
    directory.is_some_and(|it| access(Path::new(".").join(it), Access::WRITE_OK).is_err())
}

/// Returns the shell with which ssh is to run the helpers. That is `$SHELL` unless it cannot run
/// commands, like the `nologin` of a service's account.
fn choose_shell(
    settings: &Settings,
    arguments: &Arguments,
    directory: &mut Directory,
) -> io::Result<OsString> {
    let own = env::var_os("SHELL").unwrap_or(STANDARD_SHELL.into());
    if directory.can_be_marked_by(&own) {
        return Ok(own);
    }
    // Another shell must not change what the user's own `Match exec` and `LocalCommand` do.
    let mut ssh = Command::new("ssh");
    ssh.env("SHELL", STANDARD_SHELL);
    let is_equivalent = users_local_command(settings).is_none()
        && Settings::query_with(ssh, &arguments.words())? == *settings;
    match is_equivalent && directory.can_be_marked_by(STANDARD_SHELL.as_ref()) {
        true => Ok(STANDARD_SHELL.into()),
        false => Err(io::Error::other(format!(
            "{} cannot run ssh's proxy; set SHELL",
            own.display()
        ))),
    }
}

/// Returns the command that marks the login, and then runs the user's. That one is quoted, because
/// after a syntax error in it the shell would run neither.
fn local_command(settings: &Settings) -> io::Result<String> {
    let Some(own) = users_local_command(settings) else {
        return Ok(directory::MARK.into());
    };
    // ssh replaces tokens such as `%r` within the quotes.
    let names = ["Host", "HostName", "HostKeyAlias", "User"].map(|it| settings.all(it).concat());
    let account = ["HOME", "USER"].map(|it| env::var(it).unwrap_or_default());
    if own.contains('%')
        && names
            .iter()
            .chain(&account)
            .any(|it| it.contains(['\'', '\\', '!']))
    {
        return Err(io::Error::other(
            "the tokens of LocalCommand cannot be quoted",
        ));
    }
    Ok(format!("{}; eval {}", directory::MARK, quoted(own)))
}

fn users_local_command(settings: &Settings) -> Option<&str> {
    settings
        .get("LocalCommand")
        .filter(|_| settings.is_on("PermitLocalCommand"))
}

#[cfg(fuzzing)]
pub(super) fn check_parsers(bytes: &[u8]) {
    let [mut whole, mut pieces] = [key_exchange::KeyExchange::default(); 2];
    let ends = bytes.chunks(3).filter(|it| pieces.ends_in(it)).count();
    assert_eq!(ends, usize::from(whole.ends_in(bytes)));
}
