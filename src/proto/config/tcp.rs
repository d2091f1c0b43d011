//! The setting for carrying packets over TCP.

/// Whether a connection's packets may travel over TCP, for networks that block or throttle UDP.
///
/// The packets are the same, so streams, datagrams and secure mode work as over UDP. A listener
/// with `Fallback` or `Only` accepts both transports, on the same port number, and leaves the
/// choice to each client. [`Info::transport`](crate::Info::transport) names the one in use.
///
/// * `bind` fails with `AddrInUse` if either port is taken.
/// * A stream over TCP holds one more descriptor at each end, until its close is complete, and a
///   client another during an outage. Only a thread in its network namespace can open them.
/// * Dropping the listener closes the TCP port, so that a health check fails and a new process can
///   bind it. Open streams keep the TCP connections that they have, but cannot open new ones until
///   their own process listens again.
/// * A connection takes longer to start than plain TCP does, because it has its own handshake.
/// * `datagram_len_max` is about 4,000 bytes over TCP, and falls on a return to UDP.
/// * A TCP connection takes the device, mark, DSCP and TTL that the UDP socket had when it, or the
///   listener, was opened. It goes to the server's address in use, not to others of its name.
/// * On Linux it asks for BBR, or for the controller named by `Config::with_congestion`. If
///   `net.ipv4.tcp_allowed_congestion_control` lacks that one, the system's default applies.
/// * RPC pools and the clients of the store and the chain take the setting in their stream
///   `Config`. Raft, store and chain nodes take it from their `Endpoint`, and a chain node also in
///   `control_transport`.
///
/// ```
/// # use aqueduct_proto as aqueduct;
/// use aqueduct::{Config, TcpMode};
///
/// let config = Config::new().with_tcp(TcpMode::Fallback);
/// assert_eq!(config.tcp(), TcpMode::Fallback);
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub enum TcpMode {
    /// Uses only UDP, and opens no TCP port.
    #[default]
    Off,
    /// Prefers UDP. A stream moves to TCP while UDP fails, and returns when it works again.
    Fallback,
    /// Connects only over TCP.
    Only,
}
