//! Connection setup and shutdown for file transfers and the examples.
//!
//! Callers use `Listener` and `Stream` like `std::net::TcpListener` and `TcpStream`, with the same
//! methods and errors. This module holds the calls that are specific to aqueduct.

use std::io;
use std::net::SocketAddr;
use std::sync::OnceLock;
use std::time::Duration;

use aqueduct::config::{Config, Keepalive, TcpMode};

pub use aqueduct::{Listener, Stream};

pub use crate::explain::reason;

/// Detects an unreachable peer after `idle + count * interval`, which is 22 s.
const KEEPALIVE: Keepalive = Keepalive {
    idle: Duration::from_secs(2),
    interval: Duration::from_secs(4),
    count: 5,
};

/// How long written data may go unacknowledged.
const USER_TIMEOUT: Duration = Duration::from_secs(60);

/// The retransmission counters of a stream.
#[derive(Clone, Copy, Default)]
pub struct Repairs {
    /// The number of packets that carried retransmitted data.
    pub packets: u64,
    /// The number of bytes retransmitted.
    pub bytes: u64,
}

/// The code with which a client resets a stream to another kind of server.
pub const WRONG_SERVER: u16 = 264;

/// The kinds of server. Each announces its kind in the handshake, as its role (`docs/spec/TUNNEL.md`).
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Server {
    Tunnel = 2,
    Receive = 64,
    Perf = 65,
}

impl Server {
    pub fn announce(self, config: Config) -> Config {
        config.with_role(self as u8)
    }

    /// Fails if the peer has announced another kind. A server that uses the library announces none.
    pub fn check(self, stream: &Stream) -> io::Result<()> {
        let (found, name) = match stream.peer_role() {
            Some(2 | 3) => (Server::Tunnel, "tunnel serve"),
            Some(64) => (Server::Receive, "receive"),
            Some(65) => (Server::Perf, "perf serve"),
            _ => return Ok(()),
        };
        if found == self {
            return Ok(());
        }
        stream.abort(WRONG_SERVER);
        let text = format!("the server at that port is `aqueduct {name}`; check the port");
        // Scripts rely on these exit codes: 8 for `perf serve`, and 11 for the others.
        let kind = match found {
            Server::Perf => io::ErrorKind::ConnectionAborted,
            Server::Tunnel | Server::Receive => io::ErrorKind::InvalidData,
        };
        Err(io::Error::new(kind, text))
    }
}

static CONFIG: OnceLock<Config> = OnceLock::new();

/// Sets the configuration of all connections. Has no effect after the first `listen` or `connect`.
pub fn configure(config: Config) {
    if CONFIG.get_or_init(|| config).tcp() != TcpMode::Off {
        crate::logging::show_events();
    }
}

/// Binds a listener, and prints a warning if other hosts can connect without a key.
pub fn listen(address: SocketAddr) -> io::Result<Listener> {
    let config = CONFIG.get_or_init(Config::new);
    let listener = Listener::bind_with(address, config)?;
    if config.is_secure() {
        crate::logging::show_events();
    } else if !address.ip().to_canonical().is_loopback() {
        eprintln!(
            "warning: without --key, anyone who can reach {address} can connect, and nothing is encrypted"
        );
    }
    Ok(listener)
}

/// Connects to the first of `addresses` that responds, and sets the stream's user timeout and
/// keep-alive with [`watch`].
pub fn connect(addresses: &[SocketAddr]) -> io::Result<Stream> {
    let config = CONFIG.get_or_init(Config::new);
    let stream = Stream::connect_with(addresses, config);
    let stream = stream.map_err(|error| crate::explain::connect(config, error))?;
    watch(&stream)?;
    Ok(stream)
}

/// Returns whether the configuration has its own timeouts, which the command takes from `--outage`.
pub(crate) fn has_own_timeouts() -> bool {
    CONFIG.get().is_some_and(|it| it.keepalive().is_some())
}

/// Sets the user timeout and keep-alive, so that even an idle stream fails if its peer disappears.
/// Does nothing if the configuration has its own keep-alive.
pub fn watch(stream: &Stream) -> io::Result<()> {
    if has_own_timeouts() {
        return Ok(());
    }
    stream.set_user_timeout(Some(USER_TIMEOUT))?;
    stream.set_keepalive(Some(KEEPALIVE))
}

/// Returns the retransmission counters of `stream`.
pub fn repairs(stream: &Stream) -> Repairs {
    let info = stream.info();
    Repairs {
        packets: info.packets_retransmitted,
        bytes: info.bytes_retransmitted,
    }
}

/// Closes `stream`, and waits up to `timeout` for the peer to acknowledge all data.
pub fn close(stream: Stream, timeout: Duration) {
    // Ignore errors: callers that need confirmation have already received it from the peer.
    let _ = stream.close(timeout);
}

/// Waits up to `timeout` for written data to be acknowledged. Call it before exiting, because,
/// unlike with TCP, the kernel does not send the remaining data afterwards.
pub fn drain(timeout: Duration) {
    if !aqueduct::drain(timeout) {
        eprintln!("the peer did not acknowledge the last bytes within {timeout:?}");
        skip_exit_drain();
    }
}

/// Lets the process exit without waiting for unacknowledged data.
pub fn skip_exit_drain() {
    aqueduct::set_exit_drain(Duration::ZERO);
}
