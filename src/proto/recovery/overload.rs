//! Backs off further than congestion control can, when many connections overload one path.
//!
//! BBR keeps four packets in flight, and each probe timeout sends two more. A slow link cannot hold
//! that for a hundred connections, so most packets would be dropped. An overloaded connection
//! therefore behaves like TCP after a retransmission timeout (RFC 5681 s3.1): its window starts
//! again from one packet, and its timer waits at least 200 ms.
//!
//! One connection cannot tell overload from heavy random loss, where backing off only costs
//! throughput. So nothing changes unless several connections to the same peer report trouble.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::time::Time;

/// The share of lost packets, out of `u16::MAX`, above which a connection reports trouble.
const LOSS_HIGH: u16 = u16::MAX / 10 * 4;
/// Each packet moves the share of lost packets by one part in this many.
const LOSS_MEMORY: u16 = 16;
/// With more packets in flight than this, congestion control still has room to back off.
const FLIGHT_MAX: u16 = 16;
/// The window grows in steps of one packet divided by this.
const STEPS: u8 = 8;
/// The window at which the limit ends, in steps.
const WINDOW_MAX: u8 = 24 * STEPS;
/// A connection reports at most once per second, and each report adds this to [`PeerLoad`]. The
/// load therefore rises only while more than eight connections report.
const REPORT_WEIGHT: Duration = Duration::from_millis(125);
/// The load at which the path counts as overloaded.
const LOAD_HIGH: Duration = Duration::from_secs(1);
/// The highest load, which bounds how long an overload outlasts its reports.
const LOAD_MAX: Duration = Duration::from_secs(4);
/// Added to the probe timeout. It is Linux's minimum retransmission timeout.
const PROBE_DELAY: Duration = Duration::from_millis(200);

/// A leaky bucket of the reports of all connections to one peer. Holds the time, in nanoseconds, at
/// which it will be empty.
#[derive(Clone, Debug, Default)]
pub(crate) struct PeerLoad(Arc<AtomicU64>);

impl PeerLoad {
    /// Adds `weight`, and returns the load.
    fn add(&self, now: Time, weight: Duration) -> Duration {
        let empty_at = Time::from_nanos(self.0.load(Relaxed)).max(now);
        let empty_at = (empty_at + weight).min(now + LOAD_MAX);
        // A race between two threads loses one report, which is harmless.
        self.0.store(empty_at.as_nanos(), Relaxed);
        empty_at - now
    }
}

/// One connection's view of the overload.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Overload {
    #[serde(skip)]
    pub(super) peer: Option<PeerLoad>,
    /// The second of the last report, counted from 1.
    reported_in: u32,
    /// The moving average of the share of lost packets.
    loss: u16,
    /// The limit on the packets in flight, in steps, or 0 for none.
    window: u8,
}

impl Overload {
    /// Returns whether this connection has backed off and still loses many packets.
    pub(super) fn is_active(&self) -> bool {
        self.window > 0 && self.loss > LOSS_HIGH
    }

    /// Returns the limit on the bytes in flight.
    #[inline]
    pub(super) fn window(&self, mtu: u16) -> u64 {
        match self.window {
            0 => u64::MAX,
            steps => u64::from(steps / STEPS) * u64::from(mtu),
        }
    }

    /// Returns the time to add to the probe timeout after `count` timeouts.
    pub(super) fn probe_delay(&self, count: u32) -> Duration {
        match self.is_active() {
            true => PROBE_DELAY * (1 << count.min(4)),
            false => Duration::ZERO,
        }
    }

    /// Grows the window slowly while the loss is high, and as in slow start afterwards.
    #[inline]
    pub(super) fn on_acked(&mut self) {
        self.loss -= self.loss / LOSS_MEMORY;
        if self.window > 0 {
            let window = self.window + if self.is_active() { 1 } else { STEPS };
            self.window = if window < WINDOW_MAX { window } else { 0 };
        }
    }

    /// Handles the loss of a packet that was sent with `flight` bytes in flight.
    pub(super) fn on_lost(&mut self, now: Time, flight: u64, mtu: u16) {
        if flight > u64::from(FLIGHT_MAX) * u64::from(mtu) {
            self.loss = 0;
            return;
        }
        self.loss += (u16::MAX - self.loss) / LOSS_MEMORY;
        if self.loss > LOSS_HIGH {
            self.window = if self.report(now) { STEPS } else { 0 };
        }
    }

    /// Handles the `count`th probe timeout in a row, and returns whether one probe must do.
    pub(super) fn on_probe_timeout(&mut self, now: Time, count: u32) -> bool {
        (count > 1 || self.is_active()) && self.report(now)
    }

    /// Forgets the loss of the previous path.
    pub(super) fn on_new_path(&mut self) {
        (self.loss, self.window) = (0, 0);
    }

    /// Reports trouble, and returns whether many connections to the peer do so.
    fn report(&mut self, now: Time) -> bool {
        let second = u32::try_from((now - Time::ZERO).as_secs() + 1).unwrap_or(u32::MAX);
        let is_new = std::mem::replace(&mut self.reported_in, second) != second;
        let weight = REPORT_WEIGHT * u32::from(is_new);
        let peer = self.peer.as_ref();
        peer.is_some_and(|it| it.add(now, weight) > LOAD_HIGH)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns `count` connections to one peer that have each lost many packets for ten seconds.
    fn after_heavy_loss(count: usize) -> Vec<Overload> {
        let peer = PeerLoad::default();
        let mut all = Vec::from_iter((0..count).map(|_| Overload {
            peer: Some(peer.clone()),
            ..Overload::default()
        }));
        for millis in (0..10_000).step_by(50) {
            for one in &mut all {
                one.on_lost(Time::from_millis(millis), 4_800, 1_200);
            }
        }
        all
    }

    #[test]
    fn only_many_lossy_connections_back_off() {
        assert!(after_heavy_loss(4).iter().all(|it| !it.is_active()));
        let many = after_heavy_loss(12);
        assert!(many.iter().all(|it| it.window(1_200) == 1_200));
    }

    #[test]
    fn limit_ends_once_packets_arrive() {
        let mut one = after_heavy_loss(12).remove(0);
        (0..45).for_each(|_| one.on_acked());
        assert_eq!(one.window(1_200), u64::MAX);
        assert_eq!(one.probe_delay(3), Duration::ZERO);
    }
}
