//! The `--tcp` and `--tcp-only` flags.

use aqueduct::{Config, TcpMode};

#[derive(clap::Args, Clone, Copy)]
pub(crate) struct ServerTcp {
    /// Also listen on the TCP port with the same number, for clients whose network blocks UDP
    ///
    /// Over TCP, a client can take 30 s longer to notice a killed server, because a firewall sends
    /// the same resets. If UDP is blocked and every new TCP connection is reset, a connection
    /// therefore fails after 30 s, whatever --outage says.
    #[arg(long)]
    tcp: bool,
}

impl ServerTcp {
    pub(crate) fn apply(self, config: Config) -> Config {
        config.with_tcp(match self.tcp {
            true => TcpMode::Fallback,
            false => TcpMode::Off,
        })
    }
}

#[derive(clap::Args, Clone, Copy)]
pub(crate) struct ClientTcp {
    /// Use TCP even if UDP works, for networks that throttle UDP. The server needs --tcp
    #[arg(long)]
    tcp_only: bool,
}

impl ClientTcp {
    pub(crate) fn apply(self, config: Config) -> Config {
        config.with_tcp(match self.tcp_only {
            true => TcpMode::Only,
            false => TcpMode::Fallback,
        })
    }
}
