//! Monotonic time in nanoseconds, as the state machines use it.
//!
//! Every input carries `now`, so the same code runs in real and virtual time.

use std::fmt;
use std::ops::{Add, AddAssign, Div, Mul, Sub};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Below this RTT, a path counts as local. Data reaches the receiver's socket as soon as it is
/// sent, a pacing timer costs more than it gains, and even a small window gives a high rate.
pub(crate) const LOCAL_RTT: Nanos = Nanos::of(Duration::from_micros(250));
/// A shorter delay may come from the scheduling of the hosts, and says nothing about the path.
pub(crate) const HOST_DELAY: Duration = Duration::from_millis(1);

/// Nanoseconds in a millisecond.
const MILLISECOND: u64 = 1_000_000;

/// An instant: nanoseconds since an origin that the driver chose.
///
/// All arithmetic saturates: an instant never wraps, and no instant lies before the origin.
///
/// ```
/// # mod aqueduct { pub use {aqueduct_proto::*, aqueduct_proto as protocol}; }
/// use aqueduct::protocol::time::Time;
/// use std::time::Duration;
///
/// let start = Time::from_nanos(5);
/// let later = start + Duration::from_nanos(10);
/// assert_eq!(later - start, Duration::from_nanos(10));
/// assert_eq!(start - later, Duration::ZERO);
/// ```
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Time(u64);

impl Time {
    /// The origin of the clock.
    pub const ZERO: Time = Time(0);
    /// The latest representable instant, about 584 years after the origin.
    pub const MAX: Time = Time(u64::MAX);

    /// Returns the instant `nanos` nanoseconds after the origin.
    pub const fn from_nanos(nanos: u64) -> Self {
        Time(nanos)
    }

    /// Returns the instant `micros` microseconds after the origin.
    pub const fn from_micros(micros: u64) -> Self {
        Time(micros.saturating_mul(1_000))
    }

    /// Returns the instant `millis` milliseconds after the origin.
    pub const fn from_millis(millis: u64) -> Self {
        Time(millis.saturating_mul(MILLISECOND))
    }

    /// Returns the nanoseconds since the origin.
    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    /// Rounds up to a whole millisecond.
    #[inline]
    pub const fn next_millisecond(self) -> Time {
        match self.0.checked_add(MILLISECOND - 1) {
            Some(nanos) => Time(nanos / MILLISECOND * MILLISECOND),
            None => Time::MAX,
        }
    }

    /// Returns the whole microseconds since the origin.
    pub const fn as_micros(self) -> u64 {
        self.0 / 1_000
    }

    pub(crate) const fn plus(self, span: Nanos) -> Time {
        Time(self.0.saturating_add(span.0))
    }

    pub(crate) const fn minus(self, span: Nanos) -> Time {
        Time(self.0.saturating_sub(span.0))
    }

    pub(crate) const fn since(self, earlier: Time) -> Nanos {
        Nanos(self.0.saturating_sub(earlier.0))
    }
}

/// A duration in nanoseconds, for code that runs for every packet. Its arithmetic saturates, and
/// takes a fraction of the instructions that the two fields of a `Duration` need.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Nanos(pub(crate) u64);

impl Nanos {
    pub(crate) const ZERO: Nanos = Nanos(0);

    #[inline]
    #[expect(clippy::as_conversions, reason = "`u64::from` is not const")]
    pub(crate) const fn of(duration: Duration) -> Self {
        let whole = duration.as_secs().saturating_mul(1_000 * MILLISECOND);
        Nanos(whole.saturating_add(duration.subsec_nanos() as u64))
    }

    pub(crate) const fn duration(self) -> Duration {
        Duration::from_nanos(self.0)
    }
}

impl Add for Nanos {
    type Output = Nanos;
    fn add(self, rhs: Nanos) -> Nanos {
        Nanos(self.0.saturating_add(rhs.0))
    }
}

impl Sub for Nanos {
    type Output = Nanos;
    fn sub(self, rhs: Nanos) -> Nanos {
        Nanos(self.0.saturating_sub(rhs.0))
    }
}

impl Mul<u64> for Nanos {
    type Output = Nanos;
    fn mul(self, rhs: u64) -> Nanos {
        Nanos(self.0.saturating_mul(rhs))
    }
}

impl Div<u64> for Nanos {
    type Output = Nanos;
    fn div(self, rhs: u64) -> Nanos {
        Nanos(self.0 / rhs)
    }
}

impl Add<Duration> for Time {
    type Output = Time;
    #[inline]
    fn add(self, rhs: Duration) -> Time {
        self.plus(Nanos::of(rhs))
    }
}

impl AddAssign<Duration> for Time {
    fn add_assign(&mut self, rhs: Duration) {
        *self = *self + rhs;
    }
}

impl Sub<Duration> for Time {
    type Output = Time;
    #[inline]
    fn sub(self, rhs: Duration) -> Time {
        self.minus(Nanos::of(rhs))
    }
}

impl Sub<Time> for Time {
    type Output = Duration;
    #[inline]
    fn sub(self, rhs: Time) -> Duration {
        self.since(rhs).duration()
    }
}

impl fmt::Debug for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.6}s", Duration::from_nanos(self.0).as_secs_f64())
    }
}

/// The expiry time of a timer, and which timer it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deadline {
    /// The instant at which the timeout is due.
    pub at: Time,
    /// The timer that expires.
    pub why: Timer,
}

impl Deadline {
    /// Returns the earlier of two optional deadlines, or `a` on a tie.
    #[inline]
    pub fn earlier(a: Option<Deadline>, b: Option<Deadline>) -> Option<Deadline> {
        match b {
            Some(b) if a.is_none_or(|a| b.at < a.at) => Some(b),
            _ => a,
        }
    }
}

/// The timers of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Timer {
    /// The SYN must be retransmitted (RFC 6298 s2.1).
    Syn,
    /// The connect timeout.
    Connect,
    /// A packet is old enough to count as lost (RFC 9002 s6.1.2).
    Loss,
    /// The probe timeout: nothing was acknowledged for too long (RFC 9002 s6.2).
    Probe,
    /// The pacer allows the next packet.
    Pacing,
    /// A delayed acknowledgement is due.
    AckDelay,
    /// The peer's window must be probed, because it is closed or too small to use (RFC 9293
    /// s3.8.6.1).
    ZeroWindow,
    /// Keep-alive (RFC 1122 s4.2.3.6).
    KeepAlive,
    /// The negotiated idle timeout.
    Idle,
    /// The peer left data unacknowledged for too long (RFC 5482).
    User,
    /// A path challenge has received no response.
    Path,
    /// A liveness probe after an ICMP error was not answered.
    Liveness,
    /// The application dropped the stream, and its data was not delivered within the linger time.
    Linger,
    /// The FIN_WAIT_2 timeout of a connection that the application has dropped.
    FinWait2,
    /// Incoming data stopped mid-transfer. A probe checks that the peer still has this side's
    /// current address.
    Silence,
    /// The connection has been idle for a while, and releases its unused memory.
    Rest,
}

impl Timer {
    /// Returns whether a packet from the peer could cancel this timer. If so, the driver must
    /// process pending packets before it fires the timer.
    pub fn awaits_peer(self) -> bool {
        !matches!(self, Timer::Pacing | Timer::AckDelay | Timer::Rest)
    }
}
