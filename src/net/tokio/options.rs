//! The options and accessors of an async stream, which delegate to the blocking [`crate::Stream`].

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use aqueduct_proto::config::Keepalive;
use aqueduct_proto::connection::Info;
use aqueduct_proto::crypto::{PeerKey, TlsInfo};

use super::Stream;

impl Stream {
    /// Returns the address that the peer had when the stream was opened.
    ///
    /// # Errors
    /// `NotConnected` if the connection has failed.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.blocking().peer_addr()
    }

    /// Returns the local address.
    ///
    /// # Errors
    /// Never fails.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.blocking().local_addr()
    }

    /// Returns and clears the pending error, like `SO_ERROR`.
    ///
    /// # Errors
    /// Never fails.
    pub fn take_error(&self) -> io::Result<Option<io::Error>> {
        self.blocking().take_error()
    }

    /// Sends every write at once if `nodelay` is true. See [`crate::Stream::set_nodelay`].
    ///
    /// # Errors
    /// Never fails.
    pub fn set_nodelay(&self, nodelay: bool) -> io::Result<()> {
        self.blocking().set_nodelay(nodelay)
    }

    /// Returns the value of `nodelay`.
    ///
    /// # Errors
    /// Never fails.
    pub fn nodelay(&self) -> io::Result<bool> {
        self.blocking().nodelay()
    }

    /// Limits how long delivery continues after the stream is dropped. Dropping never blocks.
    ///
    /// The connection is reset when the time expires, or immediately if it is zero. With `None`,
    /// only the user timeout applies.
    ///
    /// # Errors
    /// Never fails.
    pub fn set_linger(&self, linger: Option<Duration>) -> io::Result<()> {
        self.blocking().set_linger(linger)
    }

    /// Makes dropping the stream reset the connection.
    ///
    /// # Errors
    /// Never fails.
    pub fn set_zero_linger(&self) -> io::Result<()> {
        self.set_linger(Some(Duration::ZERO))
    }

    /// Returns the value set by [`Stream::set_linger`].
    ///
    /// # Errors
    /// Never fails.
    pub fn linger(&self) -> io::Result<Option<Duration>> {
        self.blocking().linger()
    }

    /// Sets the IP time-to-live (IPv6 hop limit) for all streams that share the UDP socket.
    ///
    /// # Errors
    /// If the system rejects the value.
    pub fn set_ttl(&self, ttl: u32) -> io::Result<()> {
        self.blocking().set_ttl(ttl)
    }

    /// Returns the IP time-to-live (IPv6 hop limit).
    ///
    /// # Errors
    /// If the system cannot read the option.
    pub fn ttl(&self) -> io::Result<u32> {
        self.blocking().ttl()
    }

    /// Enables keep-alive probes, or disables them with `None`. This has no effect on a stream with a
    /// [peer timeout](aqueduct_proto::Config::with_peer_timeout), which has its own probes.
    ///
    /// # Errors
    /// `InvalidInput` unless both durations are 1 ms to 365 days and the count is at least 1.
    pub fn set_keepalive(&self, keepalive: Option<Keepalive>) -> io::Result<()> {
        self.blocking().set_keepalive(keepalive)
    }

    /// Returns the keep-alive probes in force, which are those of the peer timeout if one is set.
    ///
    /// # Errors
    /// Never fails.
    pub fn keepalive(&self) -> io::Result<Option<Keepalive>> {
        self.blocking().keepalive()
    }

    /// Sets how long data may go unacknowledged before the connection fails (RFC 5482). `None`
    /// disables the timeout.
    ///
    /// # Errors
    /// `InvalidInput` unless it is 1 ms to 365 days.
    pub fn set_user_timeout(&self, timeout: Option<Duration>) -> io::Result<()> {
        self.blocking().set_user_timeout(timeout)
    }

    /// Returns the user timeout.
    ///
    /// # Errors
    /// Never fails.
    pub fn user_timeout(&self) -> io::Result<Option<Duration>> {
        self.blocking().user_timeout()
    }

    /// Returns the key that the peer has authenticated with, in secure mode.
    pub fn peer_key(&self) -> Option<PeerKey> {
        self.blocking().peer_key()
    }

    /// Returns the peer's certificates, the server name and the ALPN name, in secure mode.
    pub fn tls_info(&self) -> Option<TlsInfo> {
        self.blocking().tls_info()
    }

    /// Returns the connection's statistics, like `TCP_INFO`.
    pub fn info(&self) -> Info {
        self.blocking().info()
    }

    /// Resets the connection and discards undelivered data.
    ///
    /// The peer sees `code` in [`Info::reset_code`]. Pass 0, or a code of your own from 256 on.
    /// The codes in between are reserved, and are sent as 0.
    pub fn abort(&self, code: u16) {
        self.blocking().abort(code);
    }
}
