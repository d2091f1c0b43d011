//! The setting for carrying packets over TCP.

/// Whether a connection's packets may travel over TCP, for networks that block or throttle UDP.
///
/// The packets are the same, so streams, datagrams and secure mode work as over UDP. A listener
/// with `Fallback` or `Only` accepts both transports, on the same port number, and leaves the
/// choice to each client. [`Info::transport`](crate::Info::transport) names the one in use.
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
