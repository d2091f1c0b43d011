//! How ssh reaches a host, as `ssh -G` reports it.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::process::{Command, Stdio};

use serde::{Deserialize, Serialize};

use super::arguments::Arguments;
use crate::error::{Code, Error};
use crate::threads;

/// The options that decide where and how ssh logs in. The others concern the user's session.
const FOR_LOGIN: &[u8] = b"46BbcFIiJKklmoPp";
/// The settings that a login for one command must override, if this version of ssh has them.
const OVERRIDES: [(&str, &str); 7] = [
    ("clearallforwardings", "yes"),
    ("controlpath", "none"),
    ("forkafterauthentication", "no"),
    ("remotecommand", "none"),
    ("serveraliveinterval", "0"),
    ("sessiontype", "default"),
    ("tunnel", "no"),
];

#[derive(Serialize, Deserialize)]
pub(super) struct Settings {
    values: BTreeMap<String, String>,
    /// The options for the login, and the destination.
    login: Vec<OsString>,
    /// The `-F` option, which also applies to jump hosts.
    pub(super) config_file: Vec<OsString>,
}

impl Settings {
    pub(super) fn query(arguments: &Arguments) -> Result<Settings, Error> {
        let mut login = arguments.options(|it| FOR_LOGIN.contains(&it));
        login.extend(["--".into(), arguments.destination.clone()]);
        let output = Command::new("ssh")
            .arg("-TG")
            .args(&login)
            .stdin(Stdio::null())
            .output();
        let output = output.map_err(|error| Error::other(format!("cannot run ssh: {error}")))?;
        if !output.status.success() {
            let text = String::from_utf8_lossy(&output.stderr);
            let why = text.lines().next().unwrap_or("ssh -G has failed");
            return Err(Error::new(Code::Ssh, why));
        }
        let text = String::from_utf8_lossy(&output.stdout);
        let values = text.lines().filter_map(|it| it.split_once(' '));
        let settings = Settings {
            values: values
                .map(|(key, value)| (key.into(), value.into()))
                .collect(),
            login,
            config_file: arguments.options(|it| it == b'F'),
        };
        let is_this_command = |it: &str| it.contains("aqueduct") && it.contains(" ssh --");
        Ok(
            match settings.get("proxycommand").is_some_and(is_this_command) {
                true => settings.without_proxy_command(),
                false => settings,
            },
        )
    }

    pub(super) fn without_proxy_command(mut self) -> Settings {
        if self.values.remove("proxycommand").is_some() {
            self.login.insert(0, "-oProxyCommand=none".into());
        }
        self
    }

    pub(super) fn get(&self, key: &str) -> Option<&str> {
        self.values
            .get(key)
            .map(String::as_str)
            .filter(|it| *it != "none")
    }

    pub(super) fn host(&self) -> &str {
        self.get("hostname").unwrap_or_default()
    }

    pub(super) fn has_proxy(&self) -> bool {
        self.get("proxyjump").or(self.get("proxycommand")).is_some()
    }

    /// Returns an ssh that logs in, and lacks only the remote command. It has output only if the
    /// login succeeds.
    pub(super) fn login(&self) -> Command {
        let mut ssh = Command::new("ssh");
        let known = OVERRIDES.iter().filter(|it| self.values.contains_key(it.0));
        ssh.args(known.map(|(key, value)| format!("-o{key}={value}")));
        ssh.args(["-oPermitLocalCommand=yes", "-oLocalCommand=echo"]);
        ssh.arg("-Tax").args(&self.login);
        ssh
    }

    /// Returns the host's addresses in the families that ssh may use.
    pub(super) async fn resolve(&self, port: u16) -> io::Result<Vec<SocketAddr>> {
        let name = (self.host().to_owned(), port);
        let found = threads::background(move || name.to_socket_addrs())?.await?;
        let is_allowed = |address: &SocketAddr| match self.get("addressfamily") {
            Some("inet") => address.is_ipv4(),
            Some("inet6") => address.is_ipv6(),
            _ => true,
        };
        Ok(found.filter(is_allowed).collect())
    }
}
