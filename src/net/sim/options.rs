//! The options, accessors and datagrams of a simulated stream.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use aqueduct_proto::config::{Config, Keepalive};
use aqueduct_proto::connection::Info;
use aqueduct_proto::crypto::{PeerKey, TlsInfo};
use aqueduct_proto::error::CloseReason;
use aqueduct_sim::Io;

use super::Stream;
use crate::datagrams::{check_max_age, copy};
use crate::error::{ErrorDetails, StreamError, datagram_error, failed, invalid};

impl Stream {
    /// Returns the peer's address. See [`crate::tokio::Stream::peer_addr`].
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        let peer = self.peer();
        match self.with_connection(|it| it.is_failed())? {
            true => Err(StreamError::NotConnected { peer }.into()),
            false => Ok(peer),
        }
    }

    /// Returns the local address. See [`crate::tokio::Stream::local_addr`].
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.local)
    }

    /// Takes the pending error. See [`crate::tokio::Stream::take_error`].
    pub fn take_error(&self) -> io::Result<Option<io::Error>> {
        Ok(self
            .with(|io| io.take_error())?
            .map(|reason| failed(self, reason)))
    }

    /// Has no effect here. See [`crate::tokio::Stream::set_nodelay`].
    pub fn set_nodelay(&self, nodelay: bool) -> io::Result<()> {
        self.options().nodelay = nodelay;
        Ok(())
    }

    /// Returns the value that was set. See [`crate::tokio::Stream::nodelay`].
    pub fn nodelay(&self) -> io::Result<bool> {
        Ok(self.options().nodelay)
    }

    /// Limits delivery after a drop. See [`crate::tokio::Stream::set_linger`].
    pub fn set_linger(&self, linger: Option<Duration>) -> io::Result<()> {
        self.options().linger = linger;
        Ok(())
    }

    /// Makes a drop reset the connection. See [`crate::tokio::Stream::set_zero_linger`].
    pub fn set_zero_linger(&self) -> io::Result<()> {
        self.set_linger(Some(Duration::ZERO))
    }

    /// Returns the value that was set. See [`crate::tokio::Stream::linger`].
    pub fn linger(&self) -> io::Result<Option<Duration>> {
        Ok(self.options().linger)
    }

    /// Sets the keep-alive probes. See [`crate::tokio::Stream::set_keepalive`].
    pub fn set_keepalive(&self, keepalive: Option<Keepalive>) -> io::Result<()> {
        Config::default()
            .with_keepalive(keepalive)
            .validate()
            .map_err(invalid)?;
        self.with(|io| {
            let now = io.now();
            io.connection().set_keepalive(now, keepalive);
        })
    }

    /// Returns the keep-alive probes. See [`crate::tokio::Stream::keepalive`].
    pub fn keepalive(&self) -> io::Result<Option<Keepalive>> {
        self.with_connection(|it| it.keepalive())
    }

    /// Sets the user timeout. See [`crate::tokio::Stream::set_user_timeout`].
    pub fn set_user_timeout(&self, timeout: Option<Duration>) -> io::Result<()> {
        Config::default()
            .with_user_timeout(timeout)
            .validate()
            .map_err(invalid)?;
        self.with(|io| {
            let now = io.now();
            io.connection().set_user_timeout(now, timeout);
        })
    }

    /// Returns the user timeout. See [`crate::tokio::Stream::user_timeout`].
    pub fn user_timeout(&self) -> io::Result<Option<Duration>> {
        self.with_connection(|it| it.user_timeout())
    }

    /// Returns the peer's key. See [`crate::tokio::Stream::peer_key`].
    pub fn peer_key(&self) -> Option<PeerKey> {
        self.inspect(|io| io.connection().peer_key().cloned())
    }

    /// Returns the result of the TLS handshake. See [`crate::tokio::Stream::tls_info`].
    pub fn tls_info(&self) -> Option<TlsInfo> {
        self.inspect(|io| io.connection().tls_info().cloned())
    }

    /// Returns the connection's statistics. See [`crate::tokio::Stream::info`].
    pub fn info(&self) -> Info {
        self.inspect(|io| io.info())
    }

    /// Returns why the connection has failed. See [`crate::tokio::Stream::failure`].
    pub fn failure(&self) -> Option<CloseReason> {
        self.inspect(|io| io.failure())
    }

    /// Resets the connection. See [`crate::tokio::Stream::abort`].
    pub fn abort(&self, code: u16) {
        // These fail only if the host was killed.
        let _ = self.with(|io| io.abort(crate::stream::application_code(code)));
        let _ = self.wake_all();
    }

    /// Sends a datagram. See [`crate::tokio::Stream::send_datagram`].
    pub fn send_datagram(&self, data: &[u8]) -> io::Result<()> {
        self.with(|io| io.send_datagram(data))?
            .map_err(|error| datagram_error(self.peer(), error))
    }

    /// Receives a datagram. See [`crate::tokio::Stream::recv_datagram`].
    ///
    /// # Cancel safety
    /// Cancelling loses no datagram.
    pub async fn recv_datagram(&self, buf: &mut [u8]) -> io::Result<usize> {
        poll_fn(|cx| self.poll(cx, || self.try_recv_datagram(buf))).await
    }

    /// Receives a datagram without waiting. See [`crate::tokio::Stream::try_recv_datagram`].
    pub fn try_recv_datagram(&self, buf: &mut [u8]) -> io::Result<usize> {
        let received = self.with(|io| io.recv_datagram())?;
        Ok(copy(
            &received.map_err(|error| datagram_error(self.peer(), error))?,
            buf,
        ))
    }

    /// Limits the wait of a datagram. See [`crate::tokio::Stream::set_datagram_max_age`].
    pub fn set_datagram_max_age(&self, age: Option<Duration>) -> io::Result<()> {
        check_max_age(age)?;
        self.with_connection(|it| it.set_datagram_max_age(age))
    }

    /// Returns the value that was set. See [`crate::tokio::Stream::datagram_max_age`].
    pub fn datagram_max_age(&self) -> io::Result<Option<Duration>> {
        self.with_connection(|it| it.datagram_max_age())
    }

    /// Returns the size limit of a datagram. See [`crate::tokio::Stream::datagram_len_max`].
    pub fn datagram_len_max(&self) -> Option<usize> {
        self.inspect(|io| io.connection().datagram_len_max())
    }

    #[cfg(any(feature = "axum", feature = "tonic"))]
    pub(super) fn peer_info(&self) -> super::PeerInfo {
        super::PeerInfo::new(self.peer(), self.tls_info())
    }

    fn inspect<T>(&self, read: impl FnOnce(&mut Io<'_>) -> T) -> T {
        self.with(read).unwrap_or_else(|error| panic!("{error}"))
    }
}
