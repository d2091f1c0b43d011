//! Assigns the two processes of a measurement to CPUs and network namespaces.

use std::ffi::OsStr;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::thread;

use aqueduct_benchkit::placement::Placement;

/// The role of a process in a measurement.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Side {
    Client,
    Server,
}

/// Threads that keep all CPUs but one busy, until this is dropped.
pub(crate) struct Load(Arc<()>);

impl Load {
    pub(crate) fn start() -> io::Result<Load> {
        let load = Load(Arc::default());
        for _ in 1..thread::available_parallelism()?.get() {
            let owner = Arc::downgrade(&load.0);
            thread::Builder::new().spawn(move || while owner.strong_count() > 0 {})?;
        }
        Ok(load)
    }
}

/// Two network namespaces joined by a veth pair. They are removed on drop.
pub(crate) struct Veth {
    names: [String; 2],
}

const SERVER: Ipv4Addr = Ipv4Addr::new(10, 89, 0, 1);
const CLIENT: Ipv4Addr = Ipv4Addr::new(10, 89, 0, 2);
const MTU: &str = "1500";

impl Veth {
    /// Creates the namespaces. This needs root and the `ip` command.
    ///
    /// # Errors
    ///
    /// Fails with the error message of `ip`.
    pub(crate) fn new() -> io::Result<Veth> {
        let own = std::process::id();
        let veth = Veth {
            names: ["server", "client"].map(|side| format!("peers-{own}-{side}")),
        };
        let [server, client] = &veth.names;
        ip(&["netns", "add", server])?;
        ip(&["netns", "add", client])?;
        ip(&[
            "-n", server, "link", "add", "veth0", "mtu", MTU, "type", "veth", "peer", "name",
            "veth0", "mtu", MTU, "netns", client,
        ])?;
        for (name, address) in [(server, SERVER), (client, CLIENT)] {
            let address = format!("{address}/24");
            ip(&["-n", name, "address", "add", &address, "dev", "veth0"])?;
            ip(&["-n", name, "link", "set", "lo", "up"])?;
            ip(&["-n", name, "link", "set", "veth0", "up"])?;
        }
        Ok(veth)
    }

    fn words(&self, side: Side) -> Vec<String> {
        let [server, client] = &self.names;
        let name = if side == Side::Server { server } else { client };
        ["ip", "netns", "exec", name].map(str::to_owned).into()
    }
}

impl Drop for Veth {
    fn drop(&mut self) {
        for name in &self.names {
            // Ignore errors, because the namespace may never have been created.
            let _ = ip(&["netns", "delete", name]);
        }
    }
}

fn ip(arguments: &[&str]) -> io::Result<()> {
    let output = Command::new("ip").args(arguments).output()?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!(
        "ip {}: {stderr}",
        arguments[..2].join(" ")
    )))
}

/// Returns the address that the server should listen on.
pub(crate) fn listen_at(veth: Option<&Veth>) -> SocketAddr {
    let address = veth.map_or(Ipv4Addr::LOCALHOST, |_| SERVER);
    (address, 0).into()
}

/// Returns a command that runs `program` on the CPU and in the namespace of `side`.
pub(crate) fn command(
    placement: Placement,
    veth: Option<&Veth>,
    side: Side,
    program: &Path,
) -> Command {
    let mut words = veth.map(|veth| veth.words(side)).unwrap_or_default();
    if let Some(processor) = placement.processor(side == Side::Server) {
        words.extend(["taskset", "-c", processor].map(str::to_owned));
    }
    let mut words = words.iter().map(OsStr::new).chain([program.as_os_str()]);
    let mut command = Command::new(words.next().unwrap_or(program.as_os_str()));
    command
        .args(words)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    command
}
