//! How ssh reaches a host, as `ssh -G` reports it.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::net::{SocketAddr, ToSocketAddrs};
use std::process::{Command, Stdio};

use serde::{Deserialize, Serialize};

use crate::threads;

#[derive(PartialEq, Serialize, Deserialize)]
pub(super) struct Settings(BTreeMap<String, Vec<String>>);

impl Settings {
    pub(super) fn query(words: &[OsString]) -> io::Result<Settings> {
        Settings::query_with(Command::new("ssh"), words)
    }

    pub(super) fn query_with(mut ssh: Command, words: &[OsString]) -> io::Result<Settings> {
        let output = ssh.arg("-G").args(words).stdin(Stdio::null()).output()?;
        if !output.status.success() {
            let text = String::from_utf8_lossy(&output.stderr);
            let why = text.lines().next().unwrap_or("ssh -G has failed");
            return Err(io::Error::other(why));
        }
        let mut values = BTreeMap::<_, Vec<_>>::new();
        let text = String::from_utf8_lossy(&output.stdout);
        for (key, value) in text.lines().filter_map(|it| it.split_once(' ')) {
            values.entry(key.into()).or_default().push(value.into());
        }
        Ok(Settings(values))
    }

    /// Returns every value of a setting. There is none if this version of ssh lacks it.
    pub(super) fn all(&self, name: &str) -> &[String] {
        self.0.get(&name.to_lowercase()).map_or(&[], Vec::as_slice)
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        let value = self.all(name).first()?;
        (value != "none").then_some(value)
    }

    pub(super) fn is_on(&self, name: &str) -> bool {
        !matches!(self.get(name), None | Some("no" | "false"))
    }

    pub(super) fn host(&self) -> &str {
        self.get("HostName").unwrap_or_default()
    }

    pub(super) fn is_quiet(&self) -> bool {
        matches!(self.get("LogLevel"), Some("QUIET" | "SILENT"))
    }

    pub(super) fn is_verbose(&self) -> bool {
        self.get("LogLevel")
            .is_some_and(|it| it.starts_with("DEBUG"))
    }

    /// Returns whether ssh will request a terminal on the host.
    pub(super) fn requests_terminal(&self, has_command: bool) -> bool {
        match self.get("RequestTTY") {
            Some("force") => true,
            Some("no" | "false") => false,
            Some("auto") if has_command || self.is_on("RemoteCommand") => false,
            _ => io::stdin().is_terminal(),
        }
    }

    /// Returns the host's addresses in the families that ssh may use.
    pub(super) async fn resolve(&self, port: u16) -> io::Result<Vec<SocketAddr>> {
        let name = (self.host().to_owned(), port);
        let found = threads::background(move || name.to_socket_addrs())?.await?;
        let is_allowed = |address: &SocketAddr| match self.get("AddressFamily") {
            Some("inet") => address.is_ipv4(),
            Some("inet6") => address.is_ipv6(),
            _ => true,
        };
        Ok(found.filter(is_allowed).collect())
    }
}
