//! Settings for one UDP socket.

use std::time::Duration;

use super::error::Value;
use super::{BUFFER_MAX, BUFFER_MIN, ConfigError, check};

/// The smallest memory budget, 1 MiB, which still fits several connections with minimum windows.
const MEMORY_MIN: usize = 1 << 20;

/// The largest number of shards. Few machines have more cores than this.
const SHARDS_MAX: usize = 64;

/// Settings for a UDP socket and the resources that its connections share.
///
/// Pass it to `EndpointBuilder::endpoint_config`. Streams from `Stream::connect` use the defaults
/// and share one memory budget.
///
/// ```
/// # use aqueduct_proto as aqueduct;
/// use aqueduct::config::EndpointConfig;
/// use std::time::Duration;
///
/// let config = EndpointConfig::new().with_backlog(128).with_time_wait(Duration::from_secs(10));
/// assert_eq!(config.backlog(), 128);
/// assert_eq!(config.validate(), Ok(()));
/// ```
#[derive(Clone, Debug)]
pub struct EndpointConfig {
    pub(crate) backlog: usize,
    pub(crate) time_wait: Duration,
    pub(crate) socket_buffer: usize,
    pub(crate) memory: usize,
    pub(crate) allow_reflector_ports: bool,
    pub(crate) shards: usize,
}

impl Default for EndpointConfig {
    fn default() -> Self {
        EndpointConfig {
            backlog: 1_024,
            time_wait: Duration::from_secs(60),
            socket_buffer: 8 << 20,
            memory: 1 << 30,
            allow_reflector_ports: true,
            shards: 1,
        }
    }
}

impl EndpointConfig {
    /// Returns the default settings.
    pub fn new() -> Self {
        Self::default()
    }

    /// Checks that every value is in range.
    ///
    /// # Errors
    /// Returns an error for the first value that is out of range.
    pub fn validate(&self) -> Result<(), ConfigError> {
        check(
            (1..=1 << 20).contains(&self.backlog),
            "backlog",
            Value::Number(self.backlog),
            "1..=1048576 connections",
        )?;
        check(
            self.time_wait <= Duration::from_secs(3_600),
            "time_wait",
            Value::Time(self.time_wait),
            "0 ..= 1 hour",
        )?;
        check(
            (BUFFER_MIN..=BUFFER_MAX).contains(&self.socket_buffer),
            "socket_buffer",
            Value::Number(self.socket_buffer),
            "2400 bytes ..= 1 GiB",
        )?;
        check(
            (1..=SHARDS_MAX).contains(&self.shards),
            "shards",
            Value::Number(self.shards),
            "1..=64",
        )?;
        let least = MEMORY_MIN * self.shards;
        check(
            self.memory >= least,
            "memory",
            Value::Number(self.memory),
            "1 MiB or more for each shard",
        )
    }

    /// Sets the number of event loops, for servers that need more than one core.
    ///
    /// Each shard has a thread or task, its own socket on the same address, and its own
    /// connections. The default is 1 and the maximum is 64. More than one needs Linux.
    #[must_use]
    pub fn with_shards(mut self, count: usize) -> Self {
        self.shards = count;
        self
    }

    /// See [`EndpointConfig::with_shards`].
    pub fn shards(&self) -> usize {
        self.shards
    }

    /// Sets how many connections may wait for `accept`. Further SYNs are dropped, and clients
    /// retry.
    ///
    /// The default is 1,024, and the range is 1 to 1,048,576.
    #[must_use]
    pub fn with_backlog(mut self, connections: usize) -> Self {
        self.backlog = connections;
        self
    }

    /// See [`EndpointConfig::with_backlog`].
    pub fn backlog(&self) -> usize {
        self.backlog
    }

    /// Sets the duration of TIME_WAIT (RFC 9293 s3.6.1), which reserves no port.
    ///
    /// It lasts at least three probe timeouts. The default is 60 s, and the maximum is one hour.
    #[must_use]
    pub fn with_time_wait(mut self, time: Duration) -> Self {
        self.time_wait = time;
        self
    }

    /// See [`EndpointConfig::with_time_wait`].
    pub fn time_wait(&self) -> Duration {
        self.time_wait
    }

    /// Sets the kernel socket buffer size to request, in bytes. The kernel may grant less.
    ///
    /// On Linux, a listener with many connections and a small buffer opens up to 16 such sockets.
    ///
    /// The send buffer is capped at 512 KiB to limit queuing delay. The default is 8 MiB, and the
    /// range is 2,400 bytes to 1 GiB.
    ///
    /// Linux caps the receive buffer at `net.core.rmem_max`, and the library logs one warning if it
    /// gets less than half. A process with `CAP_NET_ADMIN` exceeds that cap, but only up to an
    /// eighth of `net.ipv4.udp_mem`, which all UDP sockets of the host share. It thus gets less
    /// than 8 MiB on a host with under about 1.4 GiB. A socket from `from_socket` or from a restart
    /// keeps its buffer if that is larger.
    #[must_use]
    pub fn with_socket_buffer(mut self, bytes: usize) -> Self {
        self.socket_buffer = bytes;
        self
    }

    /// See [`EndpointConfig::with_socket_buffer`].
    pub fn socket_buffer(&self) -> usize {
        self.socket_buffer
    }

    /// Sets the memory budget in bytes for the unread and unacknowledged data of all connections.
    ///
    /// Receive windows shrink once three quarters of the budget are in use. Near the limit, new
    /// connections wait and stalled ones are reset; see `docs/LIMITS.md`. Shards get equal parts of
    /// the budget. The default is 1 GiB, and the minimum is 1 MiB per shard.
    #[must_use]
    pub fn with_memory(mut self, bytes: usize) -> Self {
        self.memory = bytes;
        self
    }

    /// See [`EndpointConfig::with_memory`].
    pub fn memory(&self) -> usize {
        self.memory
    }

    /// Sets whether `connect` accepts ports used in reflection attacks, such as those of DNS and
    /// NTP (RFC 9000 s21.5). The default is `true`. Disable it if untrusted input chooses the port.
    ///
    /// Unsolicited packets from these ports are never answered, whatever this setting is.
    #[must_use]
    pub fn with_allow_reflector_ports(mut self, allow: bool) -> Self {
        self.allow_reflector_ports = allow;
        self
    }

    /// See [`EndpointConfig::with_allow_reflector_ports`].
    pub fn allow_reflector_ports(&self) -> bool {
        self.allow_reflector_ports
    }
}
