//! Congestion controllers, and the trait for writing your own.
//!
//! A [`Controller`] is notified of sent, acknowledged and lost packets, and supplies a window and a
//! pacing rate. The connection owns the packet records and timers. Sizes are in bytes including
//! headers, and rates in bytes per second.
//!
//! ```text
//!   packets sent, acknowledged, lost      AckSample, LostPacket, Congested
//!   recovery  ---------------------------------------------->  Controller
//!             <----------------------------------------------
//!                  cwnd, pacing_rate, send_quantum
//! ```

mod algorithm;
mod auto;
mod bbr;
mod choice;
mod cube_root;
mod cubic;
mod hystart;
mod new_reno;
mod window;

use std::fmt;
use std::time::Duration;

use crate::time::Time;
pub(crate) use crate::time::{HOST_DELAY, LOCAL_RTT};
use crate::wire::{Clock, PacketNumber};

pub use algorithm::Algorithm;
pub use auto::Auto;
pub use bbr::Bbr;
pub(crate) use bbr::SavedWindow;
pub(crate) use bbr::arithmetic::{float, whole};
pub use choice::{Congestion, Custom, Setup};
pub use cubic::Cubic;
pub use new_reno::NewReno;

/// The initial window in bytes, unless two datagrams are larger. It fits thirteen 1,200-byte
/// datagrams and the PROBE packet that opens a connection. Even if each datagram includes a cookie,
/// the thirteen carry as much data as ten TCP segments (RFC 6928 s2).
const INITIAL_BYTES: u64 = 16_000;
/// The minimum window in datagrams (RFC 9002 s7.2).
const MIN_DATAGRAMS: u64 = 2;
/// Below this RTT, a path lies within a data center.
pub(crate) const DATA_CENTER_RTT: Duration = Duration::from_millis(2);
/// Nanoseconds in a second.
const SECOND: u128 = 1_000_000_000;

/// A packet that was just sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Sent {
    /// When the packet was sent.
    pub now: Time,
    /// The datagram size in bytes.
    pub size: u64,
    /// Bytes in flight before this packet.
    pub inflight: u64,
    /// Whether the application has no more data to send while the window still has room.
    pub app_limited: bool,
    /// The time since the last acknowledgement if nothing was in flight, and otherwise `None`.
    pub idle: Option<Duration>,
}

/// The information that one acknowledgement gives a controller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct AckSample {
    /// When the acknowledgement arrived.
    pub now: Time,
    /// Bytes newly acknowledged.
    pub newly_acked: u64,
    /// The part of `newly_acked` that may grow the window. It counts packets that were sent after
    /// the last reduction and were in flight while the window was full (RFC 9002 s7.3.2, s7.8).
    pub growth: u64,
    /// Bytes declared lost because of this acknowledgement.
    pub newly_lost: u64,
    /// Packets newly reported with a congestion mark (ECN CE).
    pub newly_marked: u64,
    /// Bytes in flight before this acknowledgement.
    pub inflight_before: u64,
    /// Bytes in flight after this acknowledgement.
    pub inflight: u64,
    /// Total bytes acknowledged, including `newly_acked`.
    pub delivered: u64,
    /// Total bytes declared lost, including `newly_lost`.
    pub lost: u64,
    /// The RTT sample, if this acknowledgement produced one.
    pub rtt: Option<Duration>,
    /// The smoothed RTT.
    pub srtt: Duration,
    /// The minimum RTT.
    pub min_rtt: Duration,
    /// The delivery rate sample of the newest acknowledged packet. It is `None` if the only newly
    /// acknowledged packets had already been declared lost.
    pub rate: Option<RateSample>,
    /// Whether the window was full at any time since the newest acknowledged packet was sent.
    pub cwnd_limited: bool,
}

/// What an acknowledgement says about its time at the peer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PeerTiming {
    /// The peer's clock at the arrival of the newest acknowledged packet.
    pub(crate) arrival: Option<Clock>,
    /// How long the peer then held the acknowledgement.
    pub(crate) delay: Duration,
}

/// A delivery rate sample, measured between sending a packet and receiving its acknowledgement
/// (draft-ietf-ccwg-bbr, "Delivery Rate Samples").
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct RateSample {
    /// Total bytes delivered when the packet was sent.
    pub prior_delivered: u64,
    /// Bytes delivered since the packet was sent.
    pub delivered: u64,
    /// The sampling interval, which is the longer of the send and acknowledgement intervals.
    pub interval: Duration,
    /// `delivered` divided by `interval`, in bytes per second. It is `None` if the interval is
    /// shorter than the minimum RTT, which makes the sample invalid.
    pub rate: Option<u64>,
    /// Bytes in flight just after the packet was sent, including the packet itself.
    pub tx_in_flight: u64,
    /// Bytes declared lost since the packet was sent.
    pub lost: u64,
    /// Whether the sender was application-limited at any time during the interval.
    pub app_limited: bool,
}

/// A packet that was declared lost. Lost path MTU probes are not reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LostPacket {
    /// When the packet was declared lost.
    pub now: Time,
    /// The packet number. Losses with consecutive numbers form one range.
    pub number: PacketNumber,
    /// The datagram size in bytes.
    pub size: u64,
    /// When the packet was sent.
    pub sent_at: Time,
    /// Total bytes delivered when the packet was sent.
    pub prior_delivered: u64,
    /// Bytes in flight just after the packet was sent, including the packet itself.
    pub tx_in_flight: u64,
    /// Bytes declared lost since the packet was sent, including the packet itself.
    pub lost: u64,
    /// Whether the packet was sent while the sender was application-limited.
    pub app_limited: bool,
}

/// The cause of a congestion event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// Packet loss, reported at most once per round trip (RFC 9002 s7.3.2).
    Loss,
    /// ECN CE marks, reported at most once per round trip (RFC 3168 s6.1.2).
    Mark,
    /// Persistent congestion: all packets sent over a long period were lost (RFC 9002 s7.6).
    Persistent,
}

/// A congestion event, which starts a recovery period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Congested {
    /// When the congestion was detected.
    pub now: Time,
    /// The signal that indicated congestion.
    pub cause: Cause,
    /// Bytes in flight before the lost packets were subtracted.
    pub inflight: u64,
}

/// A congestion controller, which receives transport events and supplies a congestion window.
///
/// Implement this trait for a custom controller, and install it with [`Congestion::custom`]. Only
/// `on_ack`, `on_congestion` and `cwnd` are required.
pub trait Controller: fmt::Debug + Send {
    /// Handles an acknowledgement.
    ///
    /// It is called once per acknowledgement, after [`Controller::on_lost`] and
    /// [`Controller::on_congestion`] for any losses that the acknowledgement revealed.
    fn on_ack(&mut self, sample: &AckSample);
    /// Handles a congestion event.
    ///
    /// It is called once per recovery period. [`Controller::on_undo`] follows if the losses turn
    /// out to be spurious.
    fn on_congestion(&mut self, event: &Congested);
    /// Returns the congestion window in bytes. One packet may always be in flight, however small
    /// the window is.
    fn cwnd(&self) -> u64;

    /// Handles a change of the maximum datagram size to `mtu` bytes. The window should keep its
    /// size in bytes, but hold at least two datagrams.
    fn on_mtu(&mut self, mtu: u16) {
        let _ = mtu;
    }
    /// Returns the pacing rate in bytes per second for the smoothed RTT `srtt`.
    ///
    /// The default sends one window in four fifths of an RTT, so that pacing does not limit
    /// throughput (RFC 9002 s7.7).
    fn pacing_rate(&self, srtt: Duration) -> u64 {
        window::pacing_rate(self.cwnd(), false, srtt)
    }
    /// Handles a sent packet.
    fn on_sent(&mut self, sent: &Sent) {
        let _ = sent;
    }
    /// Handles a lost packet. It is called for every loss, including during recovery.
    fn on_lost(&mut self, lost: &LostPacket) {
        let _ = lost;
    }
    /// Reverts the changes made by [`Controller::on_congestion`], because every loss in this
    /// recovery period was spurious (RFC 4015, RFC 9438 s4.9).
    fn on_undo(&mut self, now: Time) {
        let _ = now;
    }
    /// Handles a restart after an idle period long enough to invalidate the window (RFC 5681 s4.1).
    ///
    /// `delivered` is the number of bytes delivered in the last round trip before the idle period.
    fn on_restart_from_idle(&mut self, now: Time, delivered: u64) {
        let _ = (now, delivered);
    }
    /// Returns the slow-start threshold in bytes, or `u64::MAX` if it is not yet known.
    fn ssthresh(&self) -> u64 {
        u64::MAX
    }
    /// Returns the number of bytes to send in one burst, or `None` for one millisecond's worth.
    fn send_quantum(&self) -> Option<u64> {
        None
    }
    /// Returns whether to spread a window reduction over a round trip with proportional rate
    /// reduction (RFC 9937).
    fn uses_prr(&self) -> bool {
        true
    }
    /// Returns whether the controller responds to [`Cause::Mark`] as it does to loss. Packets are
    /// sent as ECN-capable only if it does (RFC 3168 s5).
    fn responds_to_ecn(&self) -> bool {
        false
    }
    /// Returns a human-readable state, such as "slow start" or "congestion avoidance".
    fn state(&self) -> &'static str {
        ""
    }
}

/// Returns the initial window in bytes.
///
/// It carries as much stream data as TCP's initial window (RFC 6928 s2) regardless of the datagram
/// size, and is never below the minimum window.
pub fn initial_window(mtu: u16) -> u64 {
    INITIAL_BYTES.max(minimum_window(mtu))
}

/// Returns the minimum window in bytes, which is two datagrams (RFC 9002 s7.2).
pub fn minimum_window(mtu: u16) -> u64 {
    MIN_DATAGRAMS * u64::from(mtu)
}
