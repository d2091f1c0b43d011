//! Packet pacing (RFC 9002 s7.7).
//!
//! A token bucket fills at the pacing rate. It releases one quantum, which is one offload batch,
//! and then makes the sender wait for the next whole quantum, because a packet costs much more CPU
//! time on its own than in a batch. Credit is counted in billionths of a byte, so that bytes per
//! second times nanoseconds needs no rounding.

use std::num::NonZeroU64;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::congestion::initial_window;
use crate::limits::{BATCH_BYTES_MAX, BURST_SEGMENTS};
use crate::time::Time;

/// The token bucket holds the bytes sent in this time at the pacing rate, so a sender that wakes up
/// this late loses no sending credit.
const BURST_MILLIS: u64 = 2;
/// The largest token bucket size, unless a quantum (the bytes released at a time) plus one datagram
/// is larger.
const BURST_BYTES_MAX: u64 = 256 << 10;
/// From this rate on (1 Gbit/s), the bucket and the quantum have their largest sizes.
const CAPPED_RATE: u64 = BURST_BYTES_MAX * 1_000 / BURST_MILLIS;
/// While data waits only for the pacer, sending credit keeps accruing for this long after the next
/// batch (quantum) is due.
///
/// Timers can fire this late with a coarse clock (15.6 ms) or on a busy machine. With only the 2 ms
/// bucket, a wakeup that is 8 ms late would lose three quarters of the rate. A rate-based
/// controller would mistake the reduced rate for the path's, and lower its estimate repeatedly.
const LATE_MILLIS: u64 = 16;
/// The pacer releases this much time's worth of bytes at once (one quantum), which is half of the
/// token bucket.
const QUANTUM_MILLIS: u64 = 1;
/// Below this rate (100 Mbit/s), the pacer releases only a few datagrams at a time, because
/// rate-limiting routers drop the tail of a longer burst.
const FAST_RATE: u64 = 12_500_000;
/// The most datagrams that the pacer releases at a time below [`FAST_RATE`].
const SLOW_QUANTUM_DATAGRAMS: u16 = 8;
/// The bytes that an unpaced sender may send between two ACKs, or half the congestion window if
/// that is larger. The value equals a peer's initial receive window.
///
/// If the limit were one offload batch (64 KiB), a window of two batches would never fill, and so
/// never grow. The peers would alternate one batch and one ACK, each sleeping half the time (1.1
/// GB/s on loopback).
const UNPACED_BURST: u64 = 256 << 10;
/// The fewest datagrams that the pacer releases at a time (one quantum) on a slow path. The token
/// bucket holds one datagram more than a quantum, because every wakeup is slightly late and would
/// otherwise lose credit.
const DATAGRAMS_MIN: u64 = 2;
/// The sending credit for one byte. Credit is counted in billionths of a byte.
const BYTE: i64 = 1_000_000_000;

/// A token bucket pacer. With a rate of 0, it never delays a packet.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Pacer {
    /// The pacing rate in bytes per second, or 0 for no pacing.
    rate: u64,
    /// The maximum datagram size in bytes.
    mtu: u16,
    /// The most datagrams that may be sent back to back.
    burst_max: u16,
    /// The bucket size in bytes.
    capacity: u64,
    /// The bytes released at a time.
    quantum: u64,
    /// How many bytes the congestion controller wants released at a time, if it has a preference.
    wanted: Option<NonZeroU64>,
    /// Whether the bucket holds only one quantum and a datagram.
    avoids_bursts: bool,
    /// The sending credit in billionths of a byte. Packets that bypass the pacer can make it
    /// negative.
    credit: i64,
    /// Without pacing, the bytes that may still be sent before the next ACK.
    burst: u64,
    /// When `credit` was last updated.
    updated: Time,
    /// Whether the last released batch of bytes (quantum) is used up, so that the sender must wait
    /// for credit for a whole new one.
    exhausted: bool,
    /// Whether data is waiting only for the pacer, so that any further delay is a late wakeup.
    has_backlog: bool,
}

impl Pacer {
    /// Creates a pacer for datagrams of up to `mtu` bytes, with no rate and with credit for a first
    /// burst.
    pub(crate) fn new(mtu: u16) -> Self {
        let mut pacer = Pacer {
            rate: 0,
            mtu: mtu.max(1),
            burst_max: BURST_SEGMENTS,
            capacity: 0,
            quantum: 0,
            wanted: None,
            avoids_bursts: false,
            burst: UNPACED_BURST,
            credit: 0,
            updated: Time::ZERO,
            exhausted: false,
            has_backlog: false,
        };
        pacer.resize();
        pacer.restart(Time::ZERO);
        pacer
    }

    /// Limits bursts to `datagrams` packets. Only values below the default of 44, a whole offload
    /// batch, have an effect. The limit applies to the quantum, the bucket and the first burst,
    /// even if late wakeups then lose credit.
    #[must_use]
    pub(crate) fn with_burst_max(mut self, datagrams: u16) -> Self {
        self.burst_max = datagrams.max(1);
        self.resize();
        self.restart(Time::ZERO);
        self
    }

    /// Sets the pacing rate in bytes per second. A rate of 0 disables pacing.
    #[inline]
    pub(crate) fn set_rate(&mut self, now: Time, rate: u64) {
        if rate == self.rate {
            return;
        }
        self.credit = self.credit_at(now);
        self.updated = self.updated.max(now);
        let paced_before = self.rate > 0;
        let is_capped = self.rate.min(rate) >= CAPPED_RATE && self.burst_max >= BURST_SEGMENTS;
        self.rate = rate;
        if !is_capped {
            self.resize();
        }
        if paced_before {
            self.credit = self.credit.min(to_credit(self.bucket_size()));
        }
    }

    /// Sets the preferred quantum in bytes. `None` means one millisecond at the pacing rate.
    #[inline]
    pub(crate) fn set_quantum(&mut self, bytes: Option<u64>) {
        let bytes = bytes.map(|it| NonZeroU64::new(it).unwrap_or(NonZeroU64::MIN));
        if bytes != self.wanted {
            self.wanted = bytes;
            self.resize();
        }
    }

    /// Sets whether a pause earns only one quantum of credit. A late wakeup still earns more.
    #[inline]
    pub(super) fn set_avoids_bursts(&mut self, avoids_bursts: bool) {
        if avoids_bursts != self.avoids_bursts {
            self.avoids_bursts = avoids_bursts;
            self.resize();
        }
    }

    /// Sets the maximum datagram size in bytes.
    pub(crate) fn set_mtu(&mut self, mtu: u16) {
        self.mtu = mtu.max(1);
        self.resize();
    }

    /// Returns the pacing rate in bytes per second, or 0 if pacing is off.
    pub(crate) fn rate(&self) -> u64 {
        self.rate
    }

    /// Returns the bytes released at a time.
    #[cfg(test)]
    pub(crate) fn quantum(&self) -> u64 {
        self.quantum
    }

    /// Returns the bucket size, which is the largest burst in bytes after a pause.
    #[cfg(test)]
    pub(crate) fn capacity(&self) -> u64 {
        self.capacity
    }

    /// Allows another unpaced burst. Call it after an ACK or a loss, or when nothing is in flight.
    pub(crate) fn renew_burst(&mut self, cwnd: u64) {
        self.burst = UNPACED_BURST.max(cwnd / 2);
    }

    /// Returns the bytes that may be sent before the next [`Pacer::renew_burst`]. This is unlimited
    /// while pacing, because the rate applies instead.
    pub(crate) fn burst_room(&self) -> u64 {
        if self.rate == 0 { self.burst } else { u64::MAX }
    }

    /// Resets the credit to an initial window, for a new path or after a long idle period.
    pub(crate) fn restart(&mut self, now: Time) {
        let window = initial_window(self.mtu);
        let burst_max = self.mtu().saturating_mul(self.burst_max.into());
        self.credit = to_credit(window.min(burst_max));
        self.updated = now;
        self.exhausted = false;
        self.has_backlog = false;
    }

    /// Records that everything allowed has been sent. `has_backlog` is true if more data is waiting
    /// only for the pacer.
    pub(crate) fn on_drained(&mut self, has_backlog: bool) {
        if self.has_backlog && !has_backlog {
            // Discard the extra credit of a late wakeup, so that it cannot enlarge a later burst.
            self.credit = self.credit.min(to_credit(self.capacity));
        }
        self.has_backlog = has_backlog;
    }

    /// Returns when `size` bytes may be sent, or `None` if they may be sent now. `room` is the most
    /// that can be sent before the next ACK. If it is less than a quantum, the sender waits only
    /// for that much credit.
    #[inline]
    pub(crate) fn ready_at(&self, now: Time, size: u16, room: u64) -> Option<Time> {
        match self.has_credit(size) {
            true => None,
            false => self.credited_at(now, size.into(), room),
        }
    }

    /// Returns true if `size` bytes may be sent without any credit that has accrued since the last
    /// update.
    #[inline]
    pub(super) fn has_credit(&self, size: u16) -> bool {
        self.rate == 0 || (!self.exhausted && self.credit >= to_credit(size.into()))
    }

    #[inline(never)]
    fn credited_at(&self, now: Time, size: u64, room: u64) -> Option<Time> {
        let bytes = if self.exhausted {
            self.quantum.min(room).max(size)
        } else {
            size
        };
        // A packet larger than the bucket is sent as soon as the bucket is full.
        let needed = to_credit(bytes.min(self.capacity));
        let missing = needed.saturating_sub(self.credit_at(now));
        match u64::try_from(missing) {
            Ok(missing) if missing > 0 => {
                Some(now + Duration::from_nanos(missing.div_ceil(self.rate)))
            }
            _ => None,
        }
    }

    /// Returns how many full-sized datagrams of `size` bytes may be sent now.
    pub(crate) fn room_for_more(&self, now: Time, size: u64) -> u64 {
        if self.rate == 0 {
            return u64::MAX;
        }
        let credit = if self.exhausted {
            0
        } else {
            self.credit_at(now)
        };
        let credit = u64::try_from(credit).unwrap_or(0);
        let each = u64::try_from(to_credit(size)).unwrap_or(u64::MAX);
        credit.checked_div(each).unwrap_or(0)
    }

    /// Charges a sent packet of `size` bytes, even if it bypassed the pacer. `last` is true if
    /// nothing more is queued.
    #[inline]
    pub(crate) fn on_sent(&mut self, now: Time, size: u16, last: bool) {
        self.burst = self.burst.saturating_sub(u64::from(size));
        // Without pacing, packets use up the first burst's credit but incur no debt.
        let paced = self.rate > 0;
        let (credit, debt_max) = match paced {
            true => (self.credit_at(now), to_credit(self.capacity)),
            false => (self.credit, 0),
        };
        self.credit = credit.saturating_sub(to_credit(size.into())).max(-debt_max);
        self.updated = now;
        self.exhausted = paced && !last && self.credit < to_credit(self.mtu());
    }

    /// Returns the credit at `now`. Credit accrues only up to the bucket size, but the initial
    /// credit for the first burst is kept even if it is larger.
    #[inline]
    fn credit_at(&self, now: Time) -> i64 {
        let full = to_credit(self.bucket_size());
        if self.credit >= full {
            return self.credit;
        }
        let elapsed = now.as_nanos().saturating_sub(self.updated.as_nanos());
        let earned = self.rate.saturating_mul(elapsed);
        let earned = i64::try_from(earned).unwrap_or(i64::MAX);
        self.credit.saturating_add(earned).min(full)
    }

    /// Returns the current bucket size in bytes. It is enlarged while data waits for the pacer,
    /// unless a burst limit is configured.
    fn bucket_size(&self) -> u64 {
        if !self.has_backlog || self.burst_max < BURST_SEGMENTS {
            return self.capacity;
        }
        let late = self
            .quantum
            .saturating_add(bytes_in(self.rate, LATE_MILLIS));
        late.min(BURST_BYTES_MAX).max(self.capacity)
    }

    fn mtu(&self) -> u64 {
        self.mtu.into()
    }

    /// Recomputes the token bucket size and the quantum (the bytes released at a time) for the
    /// current rate. A quantum is a whole number of datagrams that fit in one offload batch.
    fn resize(&mut self) {
        let batch = u64::try_from(BATCH_BYTES_MAX).unwrap_or(u64::MAX);
        let is_short = self.burst_max < BURST_SEGMENTS;
        // The bucket holds a quantum plus one datagram, which must stay within the burst limit.
        let mut datagrams = u16::MAX;
        if is_short {
            datagrams = self.burst_max.saturating_sub(1).max(1);
        }
        if self.rate < FAST_RATE {
            datagrams = datagrams.min(SLOW_QUANTUM_DATAGRAMS);
        }
        let most = self.mtu() * u64::from(datagrams);
        let (wanted, least) = match self.wanted {
            Some(wanted) => (wanted.get(), 1),
            None => (bytes_in(self.rate, QUANTUM_MILLIS), DATAGRAMS_MIN),
        };
        let least = self.mtu().saturating_mul(least).min(most);
        self.quantum = (wanted.min(most).min(batch) / self.mtu() * self.mtu()).max(least);
        let most = if self.avoids_bursts {
            0
        } else if is_short {
            self.mtu() * u64::from(self.burst_max)
        } else {
            BURST_BYTES_MAX
        };
        let burst = bytes_in(self.rate, BURST_MILLIS).min(most);
        self.capacity = burst.max(self.quantum.saturating_add(self.mtu()));
    }
}

/// Returns the bytes sent in `millis` milliseconds at `rate`. It saturates far above any bucket size.
fn bytes_in(rate: u64, millis: u64) -> u64 {
    rate.saturating_mul(millis) / 1_000
}

/// Converts bytes to credit. The limit of 4 GiB is far above any bucket size.
fn to_credit(bytes: u64) -> i64 {
    i64::from(u32::try_from(bytes).unwrap_or(u32::MAX)) * BYTE
}

#[cfg(test)]
mod tests;
