//! The options of a [`Socket`].

use std::io;
use std::time::Duration;

use aqueduct_proto::config::Config;
#[cfg(doc)]
use aqueduct_proto::config::Keepalive;

use super::Socket;
use crate::error::invalid;

/// The range of buffer sizes that [`Config`] accepts, in bytes.
const BUFFER_MIN: u32 = 2_400;
const BUFFER_MAX: u32 = 1 << 30;
/// The bits of the TOS byte that congestion control sets.
const ECN_BITS: u32 = 0b11;

impl Socket {
    /// Replaces the whole configuration, as for secure mode. Call it before the other setters.
    ///
    /// # Errors
    /// `InvalidInput` if a value is out of range.
    pub fn set_config(&self, config: &Config) -> io::Result<()> {
        config.validate().map_err(invalid)?;
        self.configure(|_| config.clone())
    }

    /// Enables keep-alive probes with the times of [`Keepalive::default`], or disables them.
    ///
    /// # Errors
    /// Never fails.
    pub fn set_keepalive(&self, keepalive: bool) -> io::Result<()> {
        self.configure(|config| {
            let times = config.keepalive().unwrap_or_default();
            config.with_keepalive(keepalive.then_some(times))
        })
    }

    /// Returns the value set by [`Socket::set_keepalive`].
    ///
    /// # Errors
    /// Never fails.
    pub fn keepalive(&self) -> io::Result<bool> {
        Ok(self.state().config.keepalive().is_some())
    }

    /// Sends every write at once if `nodelay` is true. See [`crate::Stream::set_nodelay`].
    ///
    /// # Errors
    /// Never fails.
    pub fn set_nodelay(&self, nodelay: bool) -> io::Result<()> {
        self.configure(|config| config.with_nodelay(nodelay))
    }

    /// Returns the value set by [`Socket::set_nodelay`].
    ///
    /// # Errors
    /// Never fails.
    pub fn nodelay(&self) -> io::Result<bool> {
        Ok(self.state().config.nodelay())
    }

    /// Fixes the size of each stream's send buffer, in bytes. See [`Config::with_send_buffer`].
    ///
    /// As with TCP, the size is clamped to the valid range, and doubled on Linux.
    ///
    /// # Errors
    /// Never fails.
    pub fn set_send_buffer_size(&self, size: u32) -> io::Result<()> {
        let bytes = granted(size) as usize;
        self.configure(|config| config.with_send_buffer(bytes).with_send_buffer_max(bytes))
    }

    /// Returns the initial size of each stream's send buffer, in bytes.
    ///
    /// # Errors
    /// Never fails.
    pub fn send_buffer_size(&self) -> io::Result<u32> {
        Ok(u32::try_from(self.state().config.send_buffer()).unwrap_or(u32::MAX))
    }

    /// Fixes each stream's receive window, in bytes. See [`Config::with_receive_window`].
    ///
    /// As with TCP, the size is clamped to the valid range, and doubled on Linux.
    ///
    /// # Errors
    /// Never fails.
    pub fn set_recv_buffer_size(&self, size: u32) -> io::Result<()> {
        let bytes = granted(size);
        self.configure(|it| it.with_receive_window(bytes).with_receive_window_max(bytes))
    }

    /// Returns each stream's initial receive window, in bytes.
    ///
    /// # Errors
    /// Never fails.
    pub fn recv_buffer_size(&self) -> io::Result<u32> {
        Ok(self.state().config.receive_window())
    }

    /// Limits how long delivery continues after a drop. See [`crate::Stream::set_linger`].
    ///
    /// # Errors
    /// Never fails.
    pub fn set_linger(&self, linger: Option<Duration>) -> io::Result<()> {
        self.state().linger = linger;
        Ok(())
    }

    /// Makes dropping a stream reset the connection.
    ///
    /// # Errors
    /// Never fails.
    pub fn set_zero_linger(&self) -> io::Result<()> {
        self.set_linger(Some(Duration::ZERO))
    }

    /// Returns the value set by [`Socket::set_linger`].
    ///
    /// # Errors
    /// Never fails.
    pub fn linger(&self) -> io::Result<Option<Duration>> {
        Ok(self.state().linger)
    }

    /// Only stores the value, so that programs written for TCP can call this method.
    ///
    /// TIME_WAIT holds no port, and a dropped listener's address can always be bound again.
    /// `SO_REUSEADDR` is not set, because for UDP it would let another socket take the packets.
    ///
    /// # Errors
    /// Never fails.
    pub fn set_reuseaddr(&self, reuseaddr: bool) -> io::Result<()> {
        self.state().reuseaddr = reuseaddr;
        Ok(())
    }

    /// Returns the value set by [`Socket::set_reuseaddr`].
    ///
    /// # Errors
    /// Never fails.
    pub fn reuseaddr(&self) -> io::Result<bool> {
        Ok(self.state().reuseaddr)
    }

    /// Lets several listeners bind one port. Call it before [`Socket::bind`].
    ///
    /// Linux assigns packets by a hash of their addresses. Unlike with TCP, **connections may be
    /// reset whenever a listener joins or leaves**. To use several cores, prefer
    /// [`EndpointBuilder::shards`](crate::EndpointBuilder::shards).
    ///
    /// # Errors
    /// Never fails.
    #[cfg(all(unix, not(any(target_os = "solaris", target_os = "illumos"))))]
    pub fn set_reuseport(&self, reuseport: bool) -> io::Result<()> {
        self.state().reuseport = reuseport;
        Ok(())
    }

    /// Returns the value set by [`Socket::set_reuseport`].
    ///
    /// # Errors
    /// Never fails.
    #[cfg(all(unix, not(any(target_os = "solaris", target_os = "illumos"))))]
    pub fn reuseport(&self) -> io::Result<bool> {
        Ok(self.state().reuseport)
    }

    /// Sets the IPv4 TOS byte, except for its two ECN bits.
    ///
    /// Only Linux keeps it. Elsewhere, the ECN marking of each packet overwrites the byte.
    ///
    /// # Errors
    /// If the system rejects the value.
    #[cfg(not(any(target_os = "fuchsia", target_os = "solaris", target_os = "illumos")))]
    pub fn set_tos_v4(&self, tos: u32) -> io::Result<()> {
        self.udp.set_tos_v4(tos & !ECN_BITS)?;
        self.state().has_ip_options = true;
        Ok(())
    }

    /// Returns the value set by [`Socket::set_tos_v4`].
    ///
    /// # Errors
    /// If the system cannot read the option.
    #[cfg(not(any(target_os = "fuchsia", target_os = "solaris", target_os = "illumos")))]
    pub fn tos_v4(&self) -> io::Result<u32> {
        self.udp.tos_v4()
    }

    /// Sets the IPv6 traffic class, as [`Socket::set_tos_v4`] does for IPv4.
    ///
    /// # Errors
    /// If the system rejects the value.
    #[cfg(any(
        target_os = "android",
        target_os = "freebsd",
        target_os = "linux",
        target_os = "macos",
        target_os = "netbsd",
        target_os = "openbsd"
    ))]
    pub fn set_tclass_v6(&self, tclass: u32) -> io::Result<()> {
        self.udp.set_tclass_v6(tclass & !ECN_BITS)?;
        self.state().has_ip_options = true;
        Ok(())
    }

    /// Returns the value set by [`Socket::set_tclass_v6`].
    ///
    /// # Errors
    /// If the system cannot read the option.
    #[cfg(any(
        target_os = "android",
        target_os = "freebsd",
        target_os = "linux",
        target_os = "macos",
        target_os = "netbsd",
        target_os = "openbsd"
    ))]
    pub fn tclass_v6(&self) -> io::Result<u32> {
        self.udp.tclass_v6()
    }

    /// Restricts the socket to one interface (`SO_BINDTODEVICE`), or lifts that with `None`.
    ///
    /// # Errors
    /// If the interface does not exist, or the process lacks the permission.
    #[cfg(any(target_os = "android", target_os = "linux"))]
    pub fn bind_device(&self, interface: Option<&[u8]>) -> io::Result<()> {
        self.udp.bind_device(interface)?;
        self.state().has_ip_options |= interface.is_some();
        Ok(())
    }

    /// Returns the interface set by [`Socket::bind_device`].
    ///
    /// # Errors
    /// If the system cannot read the option.
    #[cfg(any(target_os = "android", target_os = "linux"))]
    pub fn device(&self) -> io::Result<Option<Vec<u8>>> {
        self.udp.device()
    }

    /// Returns and clears the pending error, like `SO_ERROR`.
    ///
    /// # Errors
    /// If the system cannot read the option.
    pub fn take_error(&self) -> io::Result<Option<io::Error>> {
        self.udp.take_error()
    }

    /// Applies [`Socket::set_reuseport`] to the UDP socket.
    pub(super) fn share_port(&self, reuseport: bool) -> io::Result<()> {
        match reuseport {
            #[cfg(all(unix, not(any(target_os = "solaris", target_os = "illumos"))))]
            true => self.udp.set_reuse_port(true),
            _ => Ok(()),
        }
    }

    fn configure(&self, change: impl FnOnce(Config) -> Config) -> io::Result<()> {
        let mut state = self.state();
        state.config = change(state.config.clone());
        Ok(())
    }
}

/// Returns the buffer size that results from requesting `size` bytes: clamped to the valid range,
/// and doubled on Linux.
fn granted(size: u32) -> u32 {
    let is_doubled = cfg!(any(target_os = "android", target_os = "linux"));
    let size = size.saturating_mul(if is_doubled { 2 } else { 1 });
    size.clamp(BUFFER_MIN, BUFFER_MAX)
}
