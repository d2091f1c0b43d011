//! The network between all nodes and clients.
//!
//! linkem joins only two namespaces. So all processes run in one, and the other sends each packet
//! back. A packet crosses the link twice, which therefore has half of the delay and of the loss.

use std::path::Path;
use std::time::Duration;

use tokio::process::Command;

const REFLECT: &str = "nft 'table ip reflector { chain back {
    type filter hook prerouting priority raw
    ip daddr 10.88.0.3 ip saddr set 10.88.0.3 ip daddr set 10.88.0.2; }; }' && exec sleep infinity";

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Network {
    Loopback,
    /// An RTT of 40 ms.
    Distant,
    /// The same, with 2% loss in each direction.
    Lossy,
}

impl Network {
    /// Returns the address to listen on, and the address at which others reach it.
    pub(crate) fn addresses(self, port: u64) -> [String; 2] {
        let hosts = match self {
            Network::Loopback => ["127.0.0.1"; 2],
            Network::Distant | Network::Lossy => ["10.88.0.2", "10.88.0.3"],
        };
        hosts.map(|host| format!("{host}:{port}"))
    }

    pub(crate) fn warm_up(self) -> Duration {
        match self {
            Network::Loopback => Duration::from_millis(500),
            Network::Distant | Network::Lossy => Duration::from_secs(2),
        }
    }

    /// Returns a command that runs `program` on this network.
    pub(crate) fn command(self, linkem: &Path, seed: u32, program: &Path) -> Command {
        let loss = match self {
            Network::Loopback => return Command::new(program),
            Network::Distant => "0",
            Network::Lossy => "1%",
        };
        let mut command = Command::new(linkem);
        command
            .args(["--quiet", "--no-hot", "--delay", "10ms", "--loss", loss])
            .args(["--seed", &seed.to_string()])
            .args(["--sysctl", "net.ipv4.tcp_congestion_control=bbr"])
            .args(["--sysctl", "net.ipv4.ip_forward=1"])
            .args(["--", "sh", "-c", REFLECT, "::"])
            .arg(program);
        command
    }
}
