//! Runs kcptun (Debian's package) around a TCP connection.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;

/// No settings of kcptun are the best for both workloads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tuning {
    /// Early retransmissions, and forward error correction.
    Latency,
    Bulk,
}

impl Tuning {
    fn options(self) -> &'static str {
        match self {
            Tuning::Latency => "--mode fast3 --rcvwnd 1024",
            Tuning::Bulk => "--mode fast --datashard 0 --parityshard 0 --mtu 1450 --rcvwnd 2048",
        }
    }
}

/// A kcptun process, which is killed on drop.
pub(crate) struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Returns the UDP address of the tunnel to `server`.
fn tunnel(server: SocketAddr) -> SocketAddr {
    SocketAddr::new(server.ip(), server.port() + 1)
}

fn start(program: &str, tuning: Tuning, addresses: String) -> io::Result<Process> {
    let mut command = Command::new(program);
    command.args(tuning.options().split(' ').chain(addresses.split(' ')));
    command.args(["--sndwnd", "1024", "--nocomp", "--quiet"]);
    let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    let missing = |error| io::Error::other(format!("cannot start {program}: {error}"));
    child.map(Process).map_err(missing)
}

pub(crate) fn serve(server: SocketAddr, tuning: Tuning) -> io::Result<Process> {
    start(
        "kcptun-server",
        tuning,
        format!("--listen {} --target {server}", tunnel(server)),
    )
}

pub(crate) fn client(server: SocketAddr, tuning: Tuning) -> io::Result<Process> {
    start(
        "kcptun-client",
        tuning,
        format!(
            "--localaddr {} --remoteaddr {}",
            entrance(server),
            tunnel(server)
        ),
    )
}

fn entrance(server: SocketAddr) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, server.port()).into()
}

/// Connects through the local kcptun [`client`] process. Retries, because it may still be starting.
pub(crate) fn connect(server: SocketAddr) -> io::Result<TcpStream> {
    for _ in 0..100 {
        if let Ok(stream) = TcpStream::connect(entrance(server)) {
            return Ok(stream);
        }
        thread::sleep(Duration::from_millis(20));
    }
    TcpStream::connect(entrance(server))
}
