//! Settings for a connection ([`Config`]) and for a UDP socket ([`EndpointConfig`]).
//!
//! The defaults suit most programs. Each setting has a `with_*` method and a getter. Functions that
//! take a configuration validate it, and fail with `InvalidInput` if a value is out of range.

mod busy_poll;
mod endpoint;
mod error;
mod keepalive;
mod tcp;

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

pub use busy_poll::BusyPoll;
pub use endpoint::EndpointConfig;
pub use error::ConfigError;
use error::{Value, check};
pub use keepalive::Keepalive;
pub use tcp::TcpMode;

use crate::congestion::Congestion;
use crate::crypto::{Guarded, Provider};
use crate::limits::{BURST_SEGMENTS, DATAGRAM_MAX_V4, DATAGRAM_MIN};
#[cfg(feature = "trace")]
use crate::trace::Traces;

/// The shortest timeout that a configuration may have.
#[doc(hidden)]
pub const TIMEOUT_MIN: Duration = Duration::from_millis(1);
/// The longest configurable timeout. One year is short enough that sums of times cannot overflow.
#[doc(hidden)]
pub const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 86_400);
/// The longest idle timeout, which is sent as a 32-bit number of milliseconds.
const IDLE_MAX: Duration = Duration::from_millis(0xffff_ffff);
/// The longest ACK delay, which must be below half a second (RFC 9293 s3.8.6.3, MUST-40).
const ACK_DELAY_MAX: Duration = Duration::from_millis(499);
/// The highest loss rate, in thousandths, that a sender may treat as random.
const LOSS_TOLERANCE_MAX: u16 = 150;
/// The smallest burst limit. Two datagrams let the pacer catch up after a late timer.
const BURST_MIN: u16 = 2;
/// The smallest buffer or window. A connection needs two minimum-size datagrams to make progress.
const BUFFER_MIN: usize = 2 * DATAGRAM_MIN;
/// The largest buffer or window, 1 GiB, which is also the default memory budget of an endpoint.
const BUFFER_MAX: usize = 1 << 30;

fn is_timeout(duration: Duration) -> bool {
    (TIMEOUT_MIN..=TIMEOUT_MAX).contains(&duration)
}

/// Settings for one connection.
///
/// Pass it to `Stream::connect_with` or `Listener::bind_with`, which fail with `InvalidInput` if a value
/// is out of range. The order of the `with_*` calls does not matter.
///
/// ```
/// # use aqueduct_proto as aqueduct;
/// use aqueduct::Config;
/// use std::time::Duration;
///
/// let config = Config::new()
///     .with_connect_timeout(Duration::from_secs(5))
///     .with_peer_timeout(Some(Duration::from_secs(30)));
/// assert_eq!(config.validate(), Ok(()));
///
/// let error = config.with_udp_payload_max(100).validate().unwrap_err();
/// assert_eq!(
///     error.to_string(),
///     "udp_payload_max = 100 is out of range: it must be 1200..=65507 bytes"
/// );
/// ```
///
/// Most programs need only these settings:
///
/// | To | Set | At |
/// |---|---|---|
/// | Authenticate and encrypt | [`with_security`](Config::with_security) | Both ends |
/// | Bound the wait for a dead peer | [`with_peer_timeout`](Config::with_peer_timeout) | Each end that must notice |
/// | Pass networks that block UDP | [`with_tcp`](Config::with_tcp) | Both ends |
/// | Run behind a balancer | [`with_pool`](Config::with_pool) | The servers |
/// | Send fewer bytes on a metered link | [`with_fec`](Config::with_fec) | Either end |
#[derive(Clone, Debug)]
pub struct Config {
    pub(crate) connect_timeout: Duration,
    pub(crate) peer_timeout: Option<Duration>,
    /// `None` stands for the default, which depends on `peer_timeout`.
    user_timeout: Option<Option<Duration>>,
    pub(crate) idle_timeout: Option<Duration>,
    pub(crate) keepalive: Option<Keepalive>,
    pub(crate) idle_probe: Option<Duration>,
    /// `None` stands for the default, which is shorter on loopback and for RPC.
    pub(crate) unreachable_timeout: Option<Duration>,
    // `None` stands for a default. That of each maximum depends on whether its size is set.
    send_buffer: Option<usize>,
    send_buffer_max: Option<usize>,
    receive_window: Option<u32>,
    receive_window_max: Option<u32>,
    pub(crate) max_ack_delay: Duration,
    pub(crate) udp_payload_max: u16,
    pub(crate) datagram_max: u16,
    pub(crate) nodelay: bool,
    pub(crate) abort_on_unread: bool,
    pub(crate) congestion: Congestion,
    pub(crate) loss_tolerance: u16,
    pub(crate) fec: bool,
    pub(crate) fast_paths: bool,
    pub(crate) fast_handshake: bool,
    pub(crate) tcp: TcpMode,
    pub(crate) pool: bool,
    /// Whether `datagram_max` is a [role](Config::with_role).
    pub(crate) has_role: bool,
    pub(crate) max_burst_segments: u16,
    #[cfg(feature = "trace")]
    pub(crate) traces: Option<Traces>,
    pub(crate) busy_poll: BusyPoll,
    /// The security provider, if any. `AssertUnwindSafe` is justified because a provider is never
    /// modified, so a panic cannot leave it inconsistent.
    pub(crate) security: Option<Arc<AssertUnwindSafe<Box<dyn Provider>>>>,
}

pub(crate) const DEFAULT_IDLE_PROBE: Duration = Duration::from_secs(15);
pub(crate) const DEFAULT_SEND_BUFFER: usize = 1 << 20;

impl Default for Config {
    fn default() -> Self {
        Config {
            connect_timeout: Duration::from_secs(20),
            peer_timeout: None,
            user_timeout: None,
            idle_timeout: None,
            keepalive: None,
            idle_probe: Some(DEFAULT_IDLE_PROBE),
            unreachable_timeout: None,
            send_buffer: None,
            send_buffer_max: None,
            receive_window: None,
            receive_window_max: None,
            max_ack_delay: Duration::from_millis(8),
            udp_payload_max: 65_487,
            datagram_max: 65_455,
            nodelay: false,
            abort_on_unread: false,
            congestion: Congestion::default(),
            loss_tolerance: 0,
            fec: true,
            fast_paths: true,
            fast_handshake: true,
            tcp: TcpMode::Off,
            pool: false,
            has_role: false,
            max_burst_segments: BURST_SEGMENTS,
            #[cfg(feature = "trace")]
            traces: None,
            busy_poll: BusyPoll::default(),
            security: None,
        }
    }
}

impl Config {
    /// Returns the default settings.
    pub fn new() -> Self {
        Self::default()
    }

    /// Checks that every value is in range.
    ///
    /// # Errors
    /// Returns an error for the first value that is out of range.
    pub fn validate(&self) -> Result<(), ConfigError> {
        const TIMEOUT: &str = "1 ms ..= 365 days";
        check(
            is_timeout(self.connect_timeout),
            "connect_timeout",
            Value::Time(self.connect_timeout),
            TIMEOUT,
        )?;
        check(
            self.peer_timeout.is_none_or(is_timeout),
            "peer_timeout",
            Value::Time(self.peer_timeout.unwrap_or_default()),
            TIMEOUT,
        )?;
        check(
            self.user_timeout().is_none_or(is_timeout),
            "user_timeout",
            Value::Time(self.user_timeout().unwrap_or_default()),
            TIMEOUT,
        )?;
        check(
            self.idle_timeout
                .is_none_or(|idle| (TIMEOUT_MIN..=IDLE_MAX).contains(&idle)),
            "idle_timeout",
            Value::Time(self.idle_timeout.unwrap_or_default()),
            "1 ms ..= 4294967295 ms",
        )?;
        check(
            self.keepalive.is_none_or(|keepalive| keepalive.is_valid()),
            "keepalive",
            Value::Probes(self.keepalive),
            "idle and interval of 1 ms ..= 365 days, and a count of at least 1",
        )?;
        check(
            self.idle_probe.is_none_or(is_timeout),
            "idle_probe",
            Value::Time(self.idle_probe.unwrap_or_default()),
            TIMEOUT,
        )?;
        check(
            self.unreachable_timeout.is_none_or(is_timeout),
            "unreachable_timeout",
            Value::Time(self.unreachable_timeout()),
            TIMEOUT,
        )?;
        self.validate_sizes()
    }

    fn validate_sizes(&self) -> Result<(), ConfigError> {
        const BUFFER: &str = "2400 bytes ..= 1 GiB";
        let buffer = BUFFER_MIN..=BUFFER_MAX;
        let wide = |window| usize::try_from(window).unwrap_or(usize::MAX);
        let datagram = usize::from(self.udp_payload_max);
        check(
            buffer.contains(&self.send_buffer()),
            "send_buffer",
            Value::Number(self.send_buffer()),
            BUFFER,
        )?;
        check(
            (self.send_buffer()..=BUFFER_MAX).contains(&self.send_buffer_max()),
            "send_buffer_max",
            Value::Number(self.send_buffer_max()),
            "send_buffer ..= 1 GiB",
        )?;
        check(
            buffer.contains(&wide(self.receive_window())),
            "receive_window",
            Value::Number(wide(self.receive_window())),
            BUFFER,
        )?;
        check(
            self.receive_window() <= self.receive_window_max()
                && wide(self.receive_window_max()) <= BUFFER_MAX,
            "receive_window_max",
            Value::Number(wide(self.receive_window_max())),
            "receive_window ..= 1 GiB",
        )?;
        check(
            self.max_ack_delay <= ACK_DELAY_MAX,
            "max_ack_delay",
            Value::Time(self.max_ack_delay),
            "0 ..= 499 ms",
        )?;
        check(
            self.loss_tolerance <= LOSS_TOLERANCE_MAX,
            "loss_tolerance",
            Value::Number(self.loss_tolerance.into()),
            "0..=150 thousandths",
        )?;
        check(
            (BURST_MIN..=BURST_SEGMENTS).contains(&self.max_burst_segments),
            "max_burst_segments",
            Value::Number(self.max_burst_segments.into()),
            "2..=44",
        )?;
        check(
            (DATAGRAM_MIN..=DATAGRAM_MAX_V4).contains(&datagram),
            "udp_payload_max",
            Value::Number(self.udp_payload_max.into()),
            "1200..=65507 bytes",
        )?;
        check(
            usize::from(self.datagram_max) <= DATAGRAM_MAX_V4 - 32,
            "datagram_max",
            Value::Number(self.datagram_max.into()),
            "0..=65475 bytes",
        )
    }

    /// Sets how long `connect` tries before failing with `TimedOut`.
    ///
    /// The default is 20 s, and the range is 1 ms to 365 days.
    #[must_use]
    pub fn with_connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// See [`Config::with_connect_timeout`].
    pub fn connect_timeout(&self) -> Duration {
        self.connect_timeout
    }

    /// Sets how long the peer may be silent before an open connection fails with `TimedOut`, whether or
    /// not this side is sending. This is the only setting that you need to bound the wait for a dead peer.
    ///
    /// A peer that is there is never silent for that long, even if its program does not read, because
    /// this side probes it eight times in the second half of the time. The peer needs no setting. Those
    /// probes take the place of [keep-alive](Config::with_keepalive).
    ///
    /// The default is `None`, with which a connection outlasts any outage while it has nothing to send.
    /// The range is 1 ms to 365 days. Choose at least several RTTs.
    #[must_use]
    pub fn with_peer_timeout(mut self, timeout: Option<Duration>) -> Self {
        self.peer_timeout = timeout;
        self
    }

    /// See [`Config::with_peer_timeout`].
    pub fn peer_timeout(&self) -> Option<Duration> {
        self.peer_timeout
    }

    /// Sets how long data may go unacknowledged before the connection fails with `TimedOut` (RFC
    /// 5482). `None` disables the timeout.
    ///
    /// It also limits how long a dropped stream waits for the peer to read. The default is 15
    /// minutes, about as on Linux, or a longer [peer timeout](Config::with_peer_timeout). The range is
    /// 1 ms to 365 days.
    #[must_use]
    pub fn with_user_timeout(mut self, timeout: Option<Duration>) -> Self {
        self.user_timeout = Some(timeout);
        self
    }

    /// See [`Config::with_user_timeout`].
    pub fn user_timeout(&self) -> Option<Duration> {
        let default = self.peer_timeout.max(Some(Duration::from_mins(15)));
        self.user_timeout.unwrap_or(default)
    }

    /// Ends a connection with `TimedOut` once it has had no traffic for this long, even if the peer is
    /// alive. To notice a dead peer, use [`Config::with_peer_timeout`] instead.
    ///
    /// The lower value of the two sides applies. Responses to keep-alive probes count as traffic.
    /// The default is `None`, and the range is 1 ms to `u32::MAX` ms.
    #[must_use]
    pub fn with_idle_timeout(mut self, timeout: Option<Duration>) -> Self {
        self.idle_timeout = timeout;
        self
    }

    /// See [`Config::with_idle_timeout`].
    pub fn idle_timeout(&self) -> Option<Duration> {
        self.idle_timeout
    }

    /// Enables keep-alive probes (RFC 1122 s4.2.3.6), which are off by default. A
    /// [peer timeout](Config::with_peer_timeout) is simpler, and overrides them.
    ///
    /// Both durations must be 1 ms to 365 days, and the count at least 1.
    #[must_use]
    pub fn with_keepalive(mut self, keepalive: Option<Keepalive>) -> Self {
        self.keepalive = keepalive;
        self
    }

    /// See [`Config::with_keepalive`].
    pub fn keepalive(&self) -> Option<Keepalive> {
        self.keepalive
    }

    /// Sets the interval at which an idle connection is probed. `None` disables the probe, and an
    /// idle connection then causes no packets or wakeups.
    ///
    /// The probe keeps NAT mappings alive and detects a peer whose process has ended. It is sent
    /// sooner while a request awaits its response. It is never sent if an idle timeout is set.
    /// Unlike [keep-alive](Config::with_keepalive), an unanswered probe does not fail the
    /// connection: only an ICMP error or a reset does.
    ///
    /// The default is 15 s, and the range is 1 ms to 365 days. Jitter adds up to 10%.
    ///
    /// A client that rarely gets responses may skip the early probes. If its NAT port changes, a response
    /// then waits for its next write or probe.
    #[must_use]
    pub fn with_idle_probe(mut self, interval: Option<Duration>) -> Self {
        self.idle_probe = interval;
        self
    }

    /// See [`Config::with_idle_probe`].
    pub fn idle_probe(&self) -> Option<Duration> {
        self.idle_probe
    }

    /// Sets how long the peer's host must keep reporting its port as closed before an open
    /// connection fails. Any packet from the peer starts that time anew.
    ///
    /// A firewall that rejects packets sends the same ICMP error as the host of a killed process. A
    /// longer time outlasts longer reloads, and a shorter one notices a killed peer sooner.
    ///
    /// The range is 1 ms to 365 days. The default is 6 s for most clients. It is shorter on loopback and
    /// for RPC, and longer at a server and over TCP; `docs/spec/BEHAVIOR.md` has those times.
    #[must_use]
    pub fn with_unreachable_timeout(mut self, timeout: Duration) -> Self {
        self.unreachable_timeout = Some(timeout);
        self
    }

    /// See [`Config::with_unreachable_timeout`].
    pub fn unreachable_timeout(&self) -> Duration {
        self.unreachable_timeout.unwrap_or(Duration::from_secs(6))
    }

    /// Sets whether a secure handshake may start in the SYN, so that it takes one round trip instead
    /// of two. It is on by default, and is used only if both sides have it on.
    ///
    /// A server then signs and keeps state for a bounded number of clients whose addresses it has not
    /// validated. Spoofed SYNs can thus cost it about two signatures per second, and honest clients the
    /// saved round trip. With `false`, it keeps nothing until it has validated the address.
    #[must_use]
    pub fn with_fast_handshake(mut self, is_enabled: bool) -> Self {
        self.fast_handshake = is_enabled;
        self
    }

    /// See [`Config::with_fast_handshake`].
    pub fn fast_handshake(&self) -> bool {
        self.fast_handshake
    }

    /// Sets whether packets may travel over TCP. The default is [`TcpMode::Off`], because a
    /// listener otherwise opens a TCP port too. Both sides must turn it on.
    #[must_use]
    pub fn with_tcp(mut self, mode: TcpMode) -> Self {
        self.tcp = mode;
        self
    }

    /// See [`Config::with_tcp`].
    pub fn tcp(&self) -> TcpMode {
        self.tcp
    }

    /// Declares that this server is one of several behind a balancer. Set it on each of them. The
    /// default is `false`, and a client's value has no effect.
    ///
    /// The server tells its clients in the handshake. If another process then answers a stream of
    /// `Stream::connect`, that stream searches for its server from new ports. It fails with
    /// `ConnectionReset` if other servers answer and its own does not. Without this setting, an answer
    /// from another process means that the server has restarted.
    #[must_use]
    pub fn with_pool(mut self, is_in_pool: bool) -> Self {
        self.pool = is_in_pool;
        self
    }

    /// See [`Config::with_pool`].
    pub fn pool(&self) -> bool {
        self.pool
    }

    /// Sets the size of the send buffer in bytes, like `SO_SNDBUF`. The size is fixed, unless you also
    /// set [`Config::with_send_buffer_max`].
    ///
    /// The buffer holds unsent and unacknowledged data, so it limits the bytes per RTT. The default
    /// is 1 MiB with auto-tuning, and the range is 2,400 bytes to 1 GiB. With the default, a write on a
    /// slow path blocks sooner, so that little data waits in the buffer.
    #[must_use]
    pub fn with_send_buffer(mut self, bytes: usize) -> Self {
        self.send_buffer = Some(bytes);
        self
    }

    /// Returns the initial send buffer size in bytes.
    pub fn send_buffer(&self) -> usize {
        self.send_buffer.unwrap_or(DEFAULT_SEND_BUFFER)
    }

    /// Sets the size in bytes to which the send buffer may grow.
    ///
    /// The buffer grows as far as the path needs, and only queued data uses memory. The default is 64 MiB,
    /// and the range is [`Config::send_buffer`] to 1 GiB.
    #[must_use]
    pub fn with_send_buffer_max(mut self, bytes: usize) -> Self {
        self.send_buffer_max = Some(bytes);
        self
    }

    /// See [`Config::with_send_buffer_max`].
    pub fn send_buffer_max(&self) -> usize {
        (self.send_buffer_max.or(self.send_buffer)).unwrap_or(64 << 20)
    }

    /// Sets the receive window in bytes, like `SO_RCVBUF`. The size is fixed, unless you also set
    /// [`Config::with_receive_window_max`].
    ///
    /// The default is 256 KiB with auto-tuning, and the range is 2,400 bytes to 1 GiB.
    #[must_use]
    pub fn with_receive_window(mut self, bytes: u32) -> Self {
        self.receive_window = Some(bytes);
        self
    }

    /// Returns the initial receive window in bytes.
    pub fn receive_window(&self) -> u32 {
        self.receive_window.unwrap_or(256 << 10)
    }

    /// Sets the size in bytes to which the receive window may grow while the application keeps up.
    ///
    /// Only received data uses memory. The default is 64 MiB, and the range is
    /// [`Config::receive_window`] to 1 GiB.
    #[must_use]
    pub fn with_receive_window_max(mut self, bytes: u32) -> Self {
        self.receive_window_max = Some(bytes);
        self
    }

    /// See [`Config::with_receive_window_max`].
    pub fn receive_window_max(&self) -> u32 {
        (self.receive_window_max.or(self.receive_window)).unwrap_or(64 << 20)
    }

    /// Sets the longest delay of an acknowledgement, which is announced to the peer.
    ///
    /// The default is 8 ms, and the range is 0 to 499 ms (RFC 9293 s3.8.6.3). With the default, the
    /// middle of a transfer may wait up to 50 ms, unless its sender asks for an acknowledgement.
    #[must_use]
    pub fn with_max_ack_delay(mut self, delay: Duration) -> Self {
        self.max_ack_delay = delay;
        self
    }

    /// See [`Config::with_max_ack_delay`].
    pub fn max_ack_delay(&self) -> Duration {
        self.max_ack_delay
    }

    /// Sets the largest UDP payload in bytes that the peer may send, including aqueduct's headers.
    ///
    /// The default is 65,487, and the range is 1,200 to 65,507.
    #[must_use]
    pub fn with_udp_payload_max(mut self, bytes: u16) -> Self {
        self.udp_payload_max = bytes;
        self
    }

    /// See [`Config::with_udp_payload_max`].
    pub fn udp_payload_max(&self) -> u16 {
        self.udp_payload_max
    }

    /// Sets the largest unreliable datagram in bytes that the peer may send. Zero disables
    /// receiving such datagrams.
    ///
    /// The default is 65,455, and the maximum is 65,475.
    #[must_use]
    pub fn with_datagram_max(mut self, bytes: u16) -> Self {
        (self.datagram_max, self.has_role) = (bytes, false);
        self
    }

    /// Tells the peer which part of the `aqueduct` command this is. The role travels in place of the
    /// datagram limit (`docs/spec/TUNNEL.md`).
    #[doc(hidden)]
    #[must_use]
    pub fn with_role(mut self, role: u8) -> Self {
        (self.datagram_max, self.has_role) = (role.into(), true);
        self
    }

    /// See [`Config::with_datagram_max`].
    pub fn datagram_max(&self) -> u16 {
        self.datagram_max
    }

    /// Sets the initial value of `nodelay`, which is `false` as in `std`.
    ///
    /// While it is `false`, a stream combines a rapid series of small writes for up to 250 µs.
    #[must_use]
    pub fn with_nodelay(mut self, nodelay: bool) -> Self {
        self.nodelay = nodelay;
        self
    }

    /// See [`Config::with_nodelay`].
    pub fn nodelay(&self) -> bool {
        self.nodelay
    }

    /// Sets whether dropping a stream with unread data resets it immediately, as TCP does.
    ///
    /// By default the reset waits until all written data is acknowledged.
    #[must_use]
    pub fn with_abort_on_unread(mut self, abort: bool) -> Self {
        self.abort_on_unread = abort;
        self
    }

    /// See [`Config::with_abort_on_unread`].
    pub fn abort_on_unread(&self) -> bool {
        self.abort_on_unread
    }

    /// Selects the congestion controller. The default, [`Congestion::Auto`], is BBRv3 on a long path and
    /// CUBIC on a short one.
    #[must_use]
    pub fn with_congestion(mut self, congestion: Congestion) -> Self {
        self.congestion = congestion;
        self
    }

    /// See [`Config::with_congestion`].
    pub fn congestion(&self) -> &Congestion {
        &self.congestion
    }

    /// Sets the loss rate, in thousandths, that BBR treats as random instead of as congestion.
    ///
    /// Use this on lossy paths that other traffic does not share. The default is 0, and the maximum
    /// is 150. BBR also tolerates the random loss that it measures.
    #[must_use]
    pub fn with_loss_tolerance(mut self, thousandths: u16) -> Self {
        self.loss_tolerance = thousandths;
        self
    }

    /// See [`Config::with_loss_tolerance`].
    pub fn loss_tolerance(&self) -> u16 {
        self.loss_tolerance
    }

    /// Sets whether forward error correction (FEC) may be used. The default is `true`.
    ///
    /// FEC applies on a path with recent loss and an RTT of at least 5 ms. When the sender runs out
    /// of data, it uses its unused congestion window for repair packets, so that a loss does not
    /// cost a round trip. Turn FEC off on metered links. If either side turns it off, neither sends
    /// repair packets.
    ///
    /// At 5% loss, it sends this much, including headers:
    ///
    /// | Messages | Bytes, relative to the data packets alone |
    /// |---|---|
    /// | Up to 512 bytes, at least every 20 ms or every quarter of the RTT | About 2 |
    /// | Others that fit in one packet, and handshakes | About 3 |
    /// | 20 kB | About 1.4 |
    /// | 1 MB or more | About 1.15, and less for a transfer of many round trips |
    ///
    /// Repair pauses above 15% loss, or above 45% if ACKs are lost as often as data. Outages do not
    /// count. It also pauses while the path is congested. A new connection starts from the loss that
    /// earlier ones to the same peer have seen, so its handshake and first request are protected too.
    #[must_use]
    pub fn with_fec(mut self, fec: bool) -> Self {
        self.fec = fec;
        self
    }

    /// See [`Config::with_fec`].
    pub fn fec(&self) -> bool {
        self.fec
    }

    /// Limits how many datagrams a paced connection sends back to back, from 2 to 44.
    ///
    /// A value below the default of 44 helps with rate limiters that drop the tail of each burst, but can
    /// cost throughput. It does not apply to probes, or if the RTT is below 250 µs. The default is no
    /// strict limit, and lets the pacer choose.
    ///
    /// ```
    /// # use aqueduct_proto as aqueduct;
    /// use aqueduct::Config;
    ///
    /// let config = Config::new().with_max_burst_segments(4);
    /// assert_eq!(config.max_burst_segments(), 4);
    /// let error = config.with_max_burst_segments(1).validate().unwrap_err();
    /// assert_eq!(error.to_string(), "max_burst_segments = 1 is out of range: it must be 2..=44");
    /// ```
    #[must_use]
    pub fn with_max_burst_segments(mut self, datagrams: u16) -> Self {
        self.max_burst_segments = datagrams;
        self
    }

    /// See [`Config::with_max_burst_segments`].
    pub fn max_burst_segments(&self) -> u16 {
        self.max_burst_segments
    }

    /// Writes a qlog trace of each connection to its own file in `dir`; see `docs/spec/QLOG.md`.
    ///
    /// This is short for [`Config::with_traces`] with [`Traces::in_dir`].
    ///
    /// ```
    /// # use aqueduct_proto as aqueduct;
    /// use aqueduct::Config;
    ///
    /// let config = Config::new().with_trace_dir("traces");
    /// assert!(config.traces().is_some());
    /// ```
    #[cfg(feature = "trace")]
    #[must_use]
    pub fn with_trace_dir(self, dir: impl Into<std::path::PathBuf>) -> Self {
        self.with_traces(Traces::in_dir(dir))
    }

    /// Sets where traces are written. Tracing is off by default.
    #[cfg(feature = "trace")]
    #[must_use]
    pub fn with_traces(mut self, traces: Traces) -> Self {
        self.traces = Some(traces);
        self
    }

    /// See [`Config::with_traces`].
    #[cfg(feature = "trace")]
    pub fn traces(&self) -> Option<&Traces> {
        self.traces.as_ref()
    }

    /// Sets whether a blocked call busy-polls before sleeping. The default is
    /// [`BusyPoll::Adaptive`]. It has an effect only on Linux, and not on async calls or in the simulator.
    #[must_use]
    pub fn with_busy_poll(mut self, busy_poll: BusyPoll) -> Self {
        self.busy_poll = busy_poll;
        self
    }

    /// See [`Config::with_busy_poll`].
    pub fn busy_poll(&self) -> BusyPoll {
        self.busy_poll
    }

    /// Authenticates and encrypts connections, and refuses plaintext peers. Default: plaintext.
    ///
    /// Pass an `aqueduct::secure::Security`, from the `secure` feature.
    #[must_use]
    pub fn with_security(self, security: impl Provider) -> Self {
        self.with_provider(Box::new(security))
    }

    pub(crate) fn with_provider(mut self, provider: Box<dyn Provider>) -> Self {
        let security = Guarded(provider);
        self.security = Some(Arc::new(AssertUnwindSafe(Box::new(security))));
        self
    }

    /// Returns whether [`Config::with_security`] was called.
    pub fn is_secure(&self) -> bool {
        self.security.is_some()
    }
}

#[cfg(test)]
mod tests;
