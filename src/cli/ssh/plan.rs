//! What the user has asked for, in the form that this command's processes share.

use std::env;
use std::ffi::OsString;
use std::fmt::Display;
use std::io::{self, IsTerminal};
use std::process::Command;

use serde::{Deserialize, Serialize};

use super::arguments::Arguments;
use super::flags::Flags;
use super::settings::Settings;
use crate::error::{Code, Error};
use crate::outage::Outage;

/// The variables that pass this program's path and the plan to a helper. No shell parses them.
const PROGRAM: &str = "AQUEDUCT_SSH_PROGRAM";
const INHERITED: &str = "AQUEDUCT_SSH_ARGUMENTS";
/// The options that decide where and how ssh logs in, and what it logs. The others concern the
/// user's session.
const FOR_LOGIN: &[u8] = b"46BbcEFIiJKklmoPpqvy";
/// The settings that choose a route which the tunnel would bypass, with their descriptions and the
/// exit codes of `--no-fallback`.
const ROUTES: [(&str, &str, Code); 5] = [
    ("BindAddress", "BindAddress", Code::Connect),
    ("BindInterface", "BindInterface", Code::Connect),
    ("ProxyUseFdpass", "ProxyUseFdpass", Code::Connect),
    ("ProxyJump", "the jump host", Code::Ssh),
    ("ProxyCommand", "the proxy or jump host", Code::Ssh),
];

#[derive(Serialize, Deserialize)]
pub(super) struct Plan {
    pub(super) flags: Flags,
    pub(super) settings: Settings,
    pub(super) outage: Outage,
    /// The options for the first login, and the destination.
    pub(super) login: Vec<OsString>,
    /// The `-F` option, which also applies to jump hosts.
    pub(super) config_file: Vec<OsString>,
    pub(super) logs_to_stderr: bool,
}

impl Plan {
    pub(super) fn new(flags: Flags, arguments: &Arguments, settings: Settings) -> Plan {
        // A proxy cannot see ssh's session, and a master may get others later.
        let may_get_terminal = flags.stdio || settings.is_on("ControlMaster");
        let has_terminal = settings.requests_terminal(!arguments.command.is_empty())
            || may_get_terminal && runs_in_terminal();
        let mut login = arguments.options(|it| FOR_LOGIN.contains(&it));
        login.extend(["--".into(), arguments.destination.clone()]);
        let default = if has_terminal {
            Outage::DAY
        } else {
            Outage::HOUR
        };
        Plan {
            outage: flags.outage.unwrap_or(default),
            flags,
            settings,
            login,
            config_file: arguments.options(|it| it == b'F'),
            logs_to_stderr: !arguments.has_any(b"Ey"),
        }
    }

    pub(super) fn pass_to(&self, command: &mut Command) -> io::Result<()> {
        command.env(INHERITED, serde_json::to_string(self)?);
        Ok(())
    }

    pub(super) fn inherit() -> Result<Plan, Error> {
        serde_json::from_str(&env::var(INHERITED).unwrap_or_default())
            .map_err(|_| Error::new(Code::Usage, "this flag is for internal use"))
    }

    /// Describes the route that the user has chosen, if any.
    pub(super) fn own_route(&self) -> Option<(Code, String)> {
        let (_, route, code) = ROUTES.iter().find(|it| self.settings.is_on(it.0))?;
        Some((*code, format!("the tunnel would bypass {route}")))
    }

    /// Announces plain ssh, or returns an error with `code` if that is not allowed.
    pub(super) fn fall_back(&self, code: Code, why: impl Display) -> Result<(), Error> {
        self.flags.fall_back(self.settings.is_quiet(), code, why)
    }

    /// Adds the user's arguments to `ssh`, with this command and `flag` as the `ProxyCommand`.
    pub(super) fn add_proxy(
        &self,
        ssh: &mut Command,
        flag: &str,
        arguments: &Arguments,
    ) -> io::Result<()> {
        let program = env::current_exe()?;
        let path = match cfg!(windows) {
            // ssh for Windows uses no shell, and a path there has no quotes.
            true => program.display().to_string().replace('%', "%%"),
            false => format!("${PROGRAM}"),
        };
        ssh.env(PROGRAM, program);
        ssh.args(["-o", &format!("ProxyCommand=\"{path}\" ssh {flag}")]);
        // `yes` applies only to a connection without a proxy.
        if self.settings.is_on("CanonicalizeHostname") {
            ssh.arg("-oCanonicalizeHostname=always");
        }
        // ssh rejects even `-J none` beside a ProxyCommand.
        ssh.args(arguments.options(|letter| letter != b'J'));
        ssh.arg("--")
            .arg(&arguments.destination)
            .args(&arguments.command);
        Ok(())
    }
}

fn runs_in_terminal() -> bool {
    io::stderr().is_terminal() || cfg!(unix) && std::fs::File::open("/dev/tty").is_ok()
}
