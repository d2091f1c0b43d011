//! The options of a stream.

use std::io;
use std::time::Duration;

use aqueduct_proto::config::{Config, Keepalive};
use aqueduct_proto::error::CloseReason;

use super::Stream;
use super::error::{failed, invalid};
use super::stream::zero_timeout;

impl Stream {
    /// Sets the read timeout of this stream and its clones. `None` waits indefinitely.
    ///
    /// As with TCP, a read that times out returns `WouldBlock` on Unix and `TimedOut` on Windows.
    ///
    /// # Errors
    /// `InvalidInput` if the timeout is zero.
    pub fn set_read_timeout(&self, timeout: Option<Duration>) -> io::Result<()> {
        self.conn().lock().options.read_timeout = checked(timeout)?;
        Ok(())
    }

    /// Returns the read timeout.
    ///
    /// # Errors
    /// Never fails.
    pub fn read_timeout(&self) -> io::Result<Option<Duration>> {
        Ok(self.conn().lock().options.read_timeout)
    }

    /// Sets the write timeout of this stream and its clones. `None` waits indefinitely.
    ///
    /// # Errors
    /// `InvalidInput` if the timeout is zero.
    pub fn set_write_timeout(&self, timeout: Option<Duration>) -> io::Result<()> {
        self.conn().lock().options.write_timeout = checked(timeout)?;
        Ok(())
    }

    /// Returns the write timeout.
    ///
    /// # Errors
    /// Never fails.
    pub fn write_timeout(&self) -> io::Result<Option<Duration>> {
        Ok(self.conn().lock().options.write_timeout)
    }

    /// Makes reads and writes return `WouldBlock` instead of waiting.
    ///
    /// # Errors
    /// Never fails.
    pub fn set_nonblocking(&self, nonblocking: bool) -> io::Result<()> {
        self.conn().lock().options.nonblocking = nonblocking;
        Ok(())
    }

    /// Sends every write at once if `nodelay` is true.
    ///
    /// Otherwise, the first four writes of a rapid series are sent at once, and later small writes
    /// are held for up to 250 µs to be combined. A flush or a read sends the held data at once.
    /// Unlike with Nagle's algorithm, nothing waits for an acknowledgement.
    ///
    /// On a local path with 256 KiB in flight, writes are combined even with `nodelay`.
    ///
    /// # Errors
    /// Never fails.
    pub fn set_nodelay(&self, nodelay: bool) -> io::Result<()> {
        let mut state = self.conn().lock();
        state.options.nodelay = nodelay;
        self.conn().send_held(state);
        Ok(())
    }

    /// Returns the value of `nodelay`.
    ///
    /// # Errors
    /// Never fails.
    pub fn nodelay(&self) -> io::Result<bool> {
        Ok(self.conn().lock().options.nodelay)
    }

    /// Limits how long delivery continues after the stream is dropped. Dropping never blocks.
    ///
    /// The connection is reset when the time expires, or immediately if it is zero. With `None`,
    /// only the user timeout applies.
    ///
    /// # Errors
    /// Never fails.
    pub fn set_linger(&self, linger: Option<Duration>) -> io::Result<()> {
        self.conn().lock().options.linger = linger;
        Ok(())
    }

    /// Returns the value set by [`Stream::set_linger`].
    ///
    /// # Errors
    /// Never fails.
    pub fn linger(&self) -> io::Result<Option<Duration>> {
        Ok(self.conn().lock().options.linger)
    }

    /// Sets the IP time-to-live (IPv6 hop limit) for all streams that share the UDP socket.
    ///
    /// # Errors
    /// If the system rejects the value.
    pub fn set_ttl(&self, ttl: u32) -> io::Result<()> {
        self.conn().udp().set_ttl(ttl)
    }

    /// Returns the IP time-to-live (IPv6 hop limit).
    ///
    /// # Errors
    /// If the system cannot read the option.
    pub fn ttl(&self) -> io::Result<u32> {
        self.conn().udp().ttl()
    }

    /// Returns and clears the pending error, like `SO_ERROR`.
    ///
    /// # Errors
    /// Never fails.
    pub fn take_error(&self) -> io::Result<Option<io::Error>> {
        let conn = self.conn();
        let reason = conn.inspect(|state| state.connection().take_error());
        Ok(reason.map(|reason| failed(conn, reason)))
    }

    /// Returns why the connection failed, if it has. The next read or write still reports the
    /// error.
    pub fn failure(&self) -> Option<CloseReason> {
        self.conn().lock().failure()
    }

    /// Enables keep-alive probes, or disables them with `None`. This has no effect on a stream with a
    /// [peer timeout](aqueduct_proto::Config::with_peer_timeout), which has its own probes.
    ///
    /// # Errors
    /// `InvalidInput` unless both durations are 1 ms to 365 days and the count is at least 1.
    pub fn set_keepalive(&self, keepalive: Option<Keepalive>) -> io::Result<()> {
        let config = Config::default().with_keepalive(keepalive);
        config.validate().map_err(invalid)?;
        self.conn()
            .with(|state, now| state.connection().set_keepalive(now, keepalive));
        Ok(())
    }

    /// Returns the keep-alive probes in force, which are those of the peer timeout if one is set.
    ///
    /// # Errors
    /// Never fails.
    pub fn keepalive(&self) -> io::Result<Option<Keepalive>> {
        Ok(self.conn().inspect(|state| state.connection().keepalive()))
    }

    /// Sets how long data may go unacknowledged before the connection fails (RFC 5482). `None`
    /// disables the timeout.
    ///
    /// # Errors
    /// `InvalidInput` unless it is 1 ms to 365 days.
    pub fn set_user_timeout(&self, timeout: Option<Duration>) -> io::Result<()> {
        let config = Config::default().with_user_timeout(timeout);
        config.validate().map_err(invalid)?;
        self.conn()
            .with(|state, now| state.connection().set_user_timeout(now, timeout));
        Ok(())
    }

    /// Makes the connection fail within four RTTs once the peer's port is closed, unless its
    /// configuration sets an unreachable timeout. For layers that fail over to another peer.
    #[doc(hidden)]
    pub fn prefer_fast_failure(&self) {
        self.conn()
            .inspect(|state| state.connection().prefer_fast_failure());
    }

    /// Returns the user timeout.
    ///
    /// # Errors
    /// Never fails.
    pub fn user_timeout(&self) -> io::Result<Option<Duration>> {
        Ok(self
            .conn()
            .inspect(|state| state.connection().user_timeout()))
    }
}

fn checked(timeout: Option<Duration>) -> io::Result<Option<Duration>> {
    match timeout {
        Some(timeout) if timeout.is_zero() => Err(zero_timeout()),
        timeout => Ok(timeout),
    }
}
