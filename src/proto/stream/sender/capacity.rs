//! Sizes the send buffer.

use super::{SendConditions, Sender};
use crate::stream::Wake;
use crate::stream::budget::Account;

/// The largest send buffer on a local path. A bulk writer keeps the buffer full, so in a larger
/// buffer the data would leave the CPU cache before it is sent. That costs more than blocking the
/// writer. Measured on loopback, 1 GiB takes 1.69 CPU seconds without a limit, and 1.45 with a
/// limit of 1 MiB.
const LOCAL_SEND_MAX: usize = 1 << 20;
/// The send buffer size while the peer schedules its senders: one send quantum (256 KiB), plus a
/// margin larger than a short message. Without the margin, the buffer would empty and be
/// reallocated after every quantum.
const SCHEDULED_SEND_MAX: usize = (256 + 8) << 10;
/// The smallest send buffer that memory pressure leaves, in bytes.
const SMALL_SEND_BUFFER: usize = 64 << 10;
/// The send buffer while both sides write and neither reads. It is Linux's largest (`tcp_wmem`).
const BLOCKED_SEND_MAX: usize = 4 << 20;
/// The most unused memory that a buffer keeps while the peer's window is closed.
const UNUSED_MAX: usize = 1 << 20;

/// What the buffer must hold.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Demand {
    Idle,
    /// Enough to keep the congestion window full.
    Flight,
    /// A whole write, because neither program reads.
    Stalemate,
}

impl Sender {
    /// Sets the capacity, and its part beyond the peer's window. Nothing else changes them.
    #[inline]
    fn resize(&mut self, demand: Demand, account: &Account, path: SendConditions) {
        let (min, max) = (path.capacity_min, path.capacity_max);
        let grown_to = |wanted: usize| wanted.min(max).max(min).max(self.buffer.capacity());
        let is_scheduled = self.is_peer_short && min < max;
        let capacity = match demand {
            Demand::Idle => min,
            Demand::Stalemate => grown_to(BLOCKED_SEND_MAX),
            Demand::Flight if is_scheduled => min.min(SCHEDULED_SEND_MAX),
            Demand::Flight if path.is_local => grown_to(self.needed_for(path).min(LOCAL_SEND_MAX)),
            Demand::Flight => grown_to(self.needed_for(path)),
        };
        let within_share = || capacity.min(account.share().max(SMALL_SEND_BUFFER));
        let (capacity, beyond_window) = match demand {
            Demand::Idle => (capacity, min),
            // Data beyond the window cannot be sent yet, so a transfer is as fast without it.
            _ if account.is_tight() => (within_share(), min.min(SMALL_SEND_BUFFER)),
            Demand::Stalemate => (capacity, min.max(BLOCKED_SEND_MAX)),
            Demand::Flight => (capacity, min.max(self.beyond_window)),
        };
        self.buffer.set_capacity(capacity);
        self.beyond_window = beyond_window;
    }

    /// Frees the memory that the peer's window no longer lets the buffer use, because its reader has
    /// stopped or is slow. The margin keeps a varying window from causing a copy each time.
    #[inline]
    pub(super) fn fit_to_window(&mut self) {
        if self.buffer.allocated() > self.beyond_window {
            let window = self.limit().len_since(self.snd_una());
            let usable = window.saturating_add(self.beyond_window);
            let margin = window.saturating_add(self.beyond_window.min(UNUSED_MAX));
            if self.buffer.allocated() > usable.saturating_add(margin) {
                self.buffer.shrink_to(usable);
            }
        }
    }

    /// Resizes the buffer after the congestion window or the free memory may have changed.
    #[inline]
    pub(crate) fn tune(&mut self, account: &Account, path: SendConditions) {
        self.resize(Demand::Flight, account, path);
    }

    /// Handles a closed window while this side has unread data too. Each program may be waiting for
    /// its write to complete, and kernel TCP would have taken more of it.
    pub(crate) fn on_stalemate(&mut self, account: &Account, path: SendConditions) -> Wake {
        if !self.writer_waits || !account.is_half_free() {
            return Wake::default();
        }
        self.resize(Demand::Stalemate, account, path);
        Wake::writer_if(self.is_writable(|| path))
    }

    /// Returns an empty buffer to its initial size.
    pub(crate) fn on_idle(&mut self, account: &Account, path: SendConditions) {
        if self.snd_una() == self.end() {
            self.resize(Demand::Idle, account, path);
        }
    }

    /// Returns twice the congestion window: half for the data in flight, and half for the writer to
    /// fill. Data that was acknowledged behind a gap is added, because it still occupies the buffer.
    #[inline]
    fn needed_for(&self, path: SendConditions) -> usize {
        let sent = self.snd_nxt().since(self.snd_una());
        let held = sent.saturating_sub(path.in_flight);
        usize::try_from(path.cwnd.saturating_mul(2).saturating_add(held)).unwrap_or(usize::MAX)
    }
}
