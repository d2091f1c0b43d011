//! Reaches sshd as ssh would by itself, when a proxy cannot use the tunnel.

use std::io;
use std::net::{Shutdown, TcpStream};
use std::process::Command;
use std::time::Duration;

use socket2::SockRef;
use tokio::time::timeout;

use super::plan::Plan;
use super::settings::Settings;
use crate::dial::race;
use crate::error::Error;
use crate::tunnel::stdio;

/// Connects over TCP. If the host has a jump host, this process becomes an ssh to that instead.
pub(super) async fn connect(plan: &Plan) -> Result<TcpStream, Error> {
    let settings = &plan.settings;
    let (host, port) = (settings.host(), settings.get("port").unwrap_or_default());
    if let Some(jumps) = settings.get("proxyjump") {
        let mut ssh = Command::new("ssh");
        let last = jumps.rsplit_once(',').map_or(jumps, |(earlier, last)| {
            ssh.args(["-J", earlier]);
            last
        });
        ssh.args(&plan.config_file)
            .args(["-W", &format!("[{host}]:{port}")]);
        ssh.arg(format!(
            "ssh://{}",
            expand(last.trim_start_matches("ssh://"), settings)
        ));
        return Err(become_program(ssh));
    }
    let connect = async {
        let addresses = settings
            .resolve(port.parse().map_err(io::Error::other)?)
            .await?;
        race(&addresses, tokio::net::TcpStream::connect)
            .await?
            .into_std()
    };
    let seconds = settings
        .get("connecttimeout")
        .and_then(|it| it.parse().ok());
    let limit = seconds
        .filter(|it| *it > 0)
        .map_or(Duration::MAX, Duration::from_secs);
    let connected = timeout(limit, connect)
        .await
        .unwrap_or_else(|late| Err(late.into()));
    connected.map_err(|error| Error::connect(&format!("{host}:{port}"), &error))
}

pub(super) async fn carry(stream: TcpStream) -> io::Result<()> {
    stream.set_nonblocking(false)?;
    stream.set_nodelay(true)?;
    SockRef::from(&stream).set_keepalive(true)?;
    stdio::exchange(stream.try_clone()?, stream, |it| {
        it.shutdown(Shutdown::Write)
    })
    .await
}

/// Replaces the tokens that ssh_config(5) defines for a proxy.
fn expand(line: &str, settings: &Settings) -> String {
    let (mut expanded, mut chars) = (String::new(), line.chars());
    while let Some(char) = chars.next() {
        let value = match (char == '%').then(|| chars.next()).flatten() {
            Some('h') => settings.get("hostname"),
            Some('k') => settings.get("hostkeyalias").or(settings.get("host")),
            Some('n') => settings.get("host"),
            Some('p') => settings.get("port"),
            Some('r') => settings.get("user"),
            _ => None,
        };
        match value {
            Some(value) => expanded.push_str(value),
            None => expanded.push(char),
        }
    }
    expanded
}

/// Runs a program in place of this process. Returns only if it cannot start.
pub(super) fn become_program(mut command: Command) -> Error {
    #[cfg(unix)]
    let error = std::os::unix::process::CommandExt::exec(&mut command);
    #[cfg(windows)]
    let error = {
        // Ctrl-C also reaches the child, which decides. Without a handler, it ends both.
        let _ = crate::signals::drain();
        match command.status() {
            Ok(status) => std::process::exit(status.code().unwrap_or(1)),
            Err(error) => error,
        }
    };
    Error::other(format!(
        "cannot run {}: {error}",
        command.get_program().display()
    ))
}
