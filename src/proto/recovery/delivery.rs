//! Delivery rate estimation (draft-ietf-ccwg-bbr, "Delivery Rate Samples").
//!
//! Each packet records how many bytes had been delivered when it was sent. Its ACK shows how many
//! more were delivered since. Two intervals measure how long that took. The ACK interval runs from
//! the last ACK before the packet was sent to the packet's own ACK. The send interval runs between
//! the send times of the packets that these two ACKs acknowledged. The longer one is used, because
//! data cannot arrive faster than it was sent.
//!
//! ```text
//!   sent         first ............................ newest          send_elapsed = newest - first
//!   acknowledged         first's .......................... newest's   ack_elapsed
//! ```
//!
//! A gap is a time in which the application had nothing to send. A sample that spans a gap
//! underestimates the path's rate. Packets sent after a gap are therefore marked
//! application-limited until one of them is acknowledged. The draft records the end of the gap in
//! bytes delivered, which must be corrected for every loss. This module uses a packet number, which
//! needs no correction.

use serde::{Deserialize, Serialize};

use crate::congestion::RateSample;
use crate::time::{Nanos, Time};
use crate::wire::PacketNumber;

use super::sent_packets::Snapshot;
use super::types::Limit;

/// The delivery rate sampler of one path.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Delivery {
    /// Total bytes acknowledged.
    delivered: u64,
    /// Total bytes declared lost.
    lost: u64,
    /// When bytes were last acknowledged, or when sending resumed after an idle period.
    delivered_at: Time,
    /// When the newest acknowledged packet was sent.
    first_sent_at: Time,
    /// Since when the congestion window and the pacer have allowed sending while the application
    /// had no data.
    unused_from: Option<Time>,
    /// Whether data is waiting for the pacer.
    is_pacing: bool,
    /// The first packet sent after the application last ran out of data. It is cleared when that
    /// packet or a later one is acknowledged.
    after_gap: Option<PacketNumber>,
    /// The latest rate that was not application-limited, in bytes per second.
    latest: Option<u64>,
}

impl Default for Delivery {
    fn default() -> Self {
        Delivery {
            delivered: 0,
            lost: 0,
            delivered_at: Time::ZERO,
            first_sent_at: Time::ZERO,
            unused_from: Some(Time::ZERO),
            is_pacing: false,
            after_gap: None,
            latest: None,
        }
    }
}

impl Delivery {
    /// Records a sent packet and returns its delivery state. `inflight` excludes the packet.
    pub(super) fn on_sent(
        &mut self,
        now: Time,
        number: PacketNumber,
        size: u64,
        inflight: u64,
    ) -> Snapshot {
        if let Some(from) = self.unused_from.take()
            && (inflight == 0 || from < now)
        {
            self.after_gap = Some(number);
        }
        // Idle time must not count toward the next interval. Waiting for the pacer is not idle
        // time, even if all earlier packets were acknowledged meanwhile.
        if inflight == 0 && !self.is_pacing {
            self.first_sent_at = now;
            self.delivered_at = now;
        }
        Snapshot {
            sent_at: now,
            delivered: self.delivered,
            delivered_at: self.delivered_at,
            first_sent_at: self.first_sent_at,
            lost: self.lost,
            tx_in_flight: inflight + size,
            app_limited: self.after_gap.is_some(),
        }
    }

    /// Returns whether [`Delivery::on_drained`] needs `open_at` for this limit.
    pub(super) fn may_begin_gap(&self, limit: Limit) -> bool {
        limit == Limit::Application && self.unused_from.is_none()
    }

    /// Records that everything allowed has been sent, and that `limit` prevents sending more.
    /// `open_at` is when the pacer would allow the next packet, or `None` if the window is full.
    pub(super) fn on_drained(&mut self, limit: Limit, open_at: Option<Time>) {
        self.is_pacing = limit == Limit::Pacing;
        self.unused_from = match limit {
            Limit::Application => self.unused_from.or(open_at),
            Limit::Window | Limit::Cwnd | Limit::Pacing => None,
        };
    }

    /// Counts `size` bytes as acknowledged.
    pub(super) fn on_delivered(&mut self, now: Time, size: u64) {
        self.delivered += size;
        self.delivered_at = now;
    }

    /// Counts `size` bytes as lost.
    pub(super) fn on_lost(&mut self, size: u64) {
        self.lost += size;
    }

    /// Returns the rate sample for the newest packet of an ACK. Call it after
    /// [`Delivery::on_delivered`] has counted the whole ACK. An interval shorter than `min_rtt` is
    /// invalid and gives no rate.
    #[inline]
    pub(super) fn sample(
        &mut self,
        number: PacketNumber,
        sent: &Snapshot,
        min_rtt: Nanos,
    ) -> RateSample {
        if self.after_gap.is_some_and(|first| number >= first) {
            self.after_gap = None;
        }
        let sending = sent.sent_at.since(sent.first_sent_at);
        let nanos = sending.max(self.delivered_at.since(sent.delivered_at));
        let delivered = self.delivered - sent.delivered;
        let rate = (nanos >= min_rtt)
            .then(|| bytes_per_second(delivered, nanos))
            .flatten();
        self.first_sent_at = self.first_sent_at.max(sent.sent_at);
        if !sent.app_limited {
            self.latest = rate.or(self.latest);
        }
        RateSample {
            prior_delivered: sent.delivered,
            delivered,
            interval: nanos.duration(),
            rate,
            tx_in_flight: sent.tx_in_flight,
            lost: self.lost - sent.lost,
            app_limited: sent.app_limited,
        }
    }

    /// Returns the total bytes acknowledged.
    pub(super) fn delivered(&self) -> u64 {
        self.delivered
    }

    /// Returns the total bytes declared lost.
    pub(super) fn lost(&self) -> u64 {
        self.lost
    }

    /// Returns the latest rate that was not application-limited, in bytes per second.
    pub(super) fn latest_rate(&self) -> Option<u64> {
        self.latest
    }
}

/// Returns the rate of `bytes` over `nanos`, or `None` if that is zero.
fn bytes_per_second(bytes: u64, Nanos(nanos): Nanos) -> Option<u64> {
    // 128-bit division is much slower, and is needed only for samples above 18 GB.
    if let Some(product) = bytes.checked_mul(1_000_000_000) {
        return product.checked_div(nanos);
    }
    let rate = (u128::from(bytes) * 1_000_000_000).checked_div(u128::from(nanos))?;
    Some(u64::try_from(rate).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests;
