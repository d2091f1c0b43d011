//! The ssh process of the first login.

use std::ffi::OsString;
use std::io;
#[cfg(unix)]
use std::io::IsTerminal;
use std::process::Stdio;

use aqueduct_secure::PeerKey;
#[cfg(unix)]
use nix::sys::signal::{Signal, kill};
#[cfg(unix)]
use nix::unistd::Pid;
use tokio::io::AsyncRead;
use tokio::process::{Child, Command};

use super::arguments::quoted;
use super::flags::REMOTE_PATH;
use super::plan::Plan;
use super::settings::Settings;
use crate::error::log;

/// The function of ssh that logs the method of authentication. Its lines have this tag.
pub(super) const METHOD_TAG: &str = ":ssh_userauth2():";
/// The settings that a login for one command must override, if this version of ssh has them.
const OVERRIDES: [(&str, &str); 6] = [
    ("ClearAllForwardings", "yes"),
    ("ForkAfterAuthentication", "no"),
    ("RemoteCommand", "none"),
    ("ServerAliveInterval", "0"),
    ("SessionType", "default"),
    ("Tunnel", "no"),
];
/// The settings that both logins must share. `Match command` and `Match sessiontype` can give them
/// different ones, and the tunnel would then lead to another host.
const SHARED: [&str; 14] = [
    "HostName",
    "Port",
    "User",
    "AddressFamily",
    "BindAddress",
    "BindInterface",
    "ProxyCommand",
    "ProxyJump",
    "CertificateFile",
    "IdentityAgent",
    "IdentityFile",
    "HostKeyAlias",
    "StrictHostKeyChecking",
    "UserKnownHostsFile",
];

/// The most processes that are searched for children, in case a helper keeps starting new ones.
#[cfg(unix)]
const HELPERS_MAX: usize = 64;

/// An ssh that runs the server, and is ended when this is dropped. It has output as soon as it has
/// logged in, and none before.
pub(super) struct Login {
    pub(super) ssh: Child,
}

/// The standard error of a [`Login`].
pub(super) type Errors = Box<dyn AsyncRead + Unpin>;

impl Login {
    pub(super) fn start(plan: &Plan, key: &PeerKey) -> io::Result<(Login, Errors)> {
        let (mut words, command) = (options(plan), remote_command(plan, key));
        if plan.settings.is_verbose() && plan.logs_to_stderr {
            log(format_args!("aqueduct: logging in to run: {command}"));
        }
        words.push(command.into());
        let own = Settings::query(&words)?;
        if let Some(name) = SHARED
            .iter()
            .find(|it| own.all(it) != plan.settings.all(it))
        {
            return Err(io::Error::other(format!(
                "{name} would differ between the two logins"
            )));
        }
        #[cfg(unix)]
        if io::stderr().is_terminal()
            && let Ok((errors, stderr)) = super::terminal::open()
        {
            return Ok((Login::spawn(&words, stderr.into())?, Box::new(errors)));
        }
        let mut login = Login::spawn(&words, Stdio::piped())?;
        let errors = login.ssh.stderr.take().expect("it is piped");
        Ok((login, Box::new(errors)))
    }

    fn spawn(words: &[OsString], stderr: Stdio) -> io::Result<Login> {
        let mut ssh = Command::new("ssh");
        ssh.args(words).kill_on_drop(true);
        ssh.stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(stderr);
        // ssh needs the terminal for its prompts, but must outlive it. The drop ends it instead.
        #[cfg(unix)]
        let signals = [Signal::SIGHUP, Signal::SIGINT].into_iter().collect();
        #[cfg(unix)]
        let spawned = crate::nohup::with_blocked(signals, || ssh.spawn());
        #[cfg(not(unix))]
        let spawned = ssh.spawn();
        Ok(Login { ssh: spawned? })
    }
}

/// Gives ssh a second to end by itself, so that a password prompt restores the terminal.
#[cfg(unix)]
impl Drop for Login {
    fn drop(&mut self) {
        let Some(id) = self.ssh.id() else { return };
        // Its helpers, such as an `SSH_ASKPASS` dialog, have inherited the blocked signals.
        for process in with_descendants(Pid::from_raw(id.cast_signed())) {
            let _ = kill(process, Signal::SIGTERM);
        }
        for _ in 0..200 {
            let Ok(None) = self.ssh.try_wait() else {
                return;
            };
            std::thread::sleep(std::time::Duration::from_millis(5));
        }
    }
}

/// Returns `root` and the processes below it, each before its children.
#[cfg(unix)]
fn with_descendants(root: Pid) -> Vec<Pid> {
    let (mut found, mut visited) = (vec![root], 0);
    while let Some(id) = found.get(visited).filter(|_| visited < HELPERS_MAX) {
        let children = std::fs::read(format!("/proc/{id}/task/{id}/children")).or_else(|_| {
            let mut pgrep = std::process::Command::new("pgrep");
            pgrep
                .args(["-P", &id.to_string()])
                .output()
                .map(|it| it.stdout)
        });
        let children = String::from_utf8(children.unwrap_or_default()).unwrap_or_default();
        found.extend(
            children
                .split_whitespace()
                .flat_map(str::parse)
                .map(Pid::from_raw),
        );
        visited += 1;
    }
    found
}

fn options(plan: &Plan) -> Vec<OsString> {
    let is_known = |name| !plan.settings.all(name).is_empty();
    let known = OVERRIDES.iter().filter(|it| is_known(it.0));
    let mut words = Vec::from_iter(known.map(|(name, value)| format!("-o{name}={value}").into()));
    if is_known("LogVerbose") && plan.logs_to_stderr {
        words.push(format!("-oLogVerbose=*{METHOD_TAG}*").into());
    }
    let fixed = [
        "-Tax",
        "-oControlPath=none",
        "-oPermitLocalCommand=yes",
        "-oLocalCommand=echo",
    ];
    words.extend(fixed.map(OsString::from));
    words.extend_from_slice(&plan.login);
    words
}

fn remote_command(Plan { flags, outage, .. }: &Plan, key: &PeerKey) -> String {
    let (first, last, outage) = (flags.ports.start(), flags.ports.end(), outage.flag());
    let serve = format!("ssh --serve={key} --ports={first}-{last} {outage}");
    match (&flags.remote_path, flags.remote_path.strip_prefix("~/")) {
        // Cargo's directory is often only on the PATH of interactive shells. The plain command comes
        // first, because a restricted shell and Windows have no sh. fish would skip a `||`.
        (path, _) if path == REMOTE_PATH => format!(
            "{path} {serve} ; sh -c 'test -z \"$(command -v {path})\" && \
             exec \"${{CARGO_HOME:-$HOME/.cargo}}/bin/{path}\" {serve}'"
        ),
        (_, Some(rest)) => format!("~/{} {serve}", quoted(rest)),
        (path, None) => format!("{} {serve}", quoted(path)),
    }
}
