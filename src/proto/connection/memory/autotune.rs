//! Tells the two directions of the stream what they need to know of the path to size their buffers.

use crate::connection::{Connection, Inflow};
use crate::stream::ReceiveConditions;
use crate::time::{LOCAL_RTT, Nanos, Time};

/// The largest send buffer on a local path. A bulk writer keeps the buffer full, so in a larger
/// buffer the data would leave the CPU cache before it is sent. That costs more than blocking the
/// writer. Measured on loopback, 1 GiB takes 1.69 CPU seconds without a limit, and 1.45 with a
/// limit of 1 MiB.
const LOCAL_SEND_MAX: usize = 1 << 20;
/// The send buffer size while senders are scheduled round-robin: one send quantum (256 KiB), plus a
/// margin larger than a short message. Without the margin, the buffer would empty and be
/// reallocated after every quantum.
const SCHEDULED_SEND_MAX: usize = (256 + 8) << 10;
/// The send buffer size under memory pressure, in bytes.
const SMALL_SEND_BUFFER: usize = 64 << 10;

impl Connection {
    /// Returns whether the peer is on loopback, or has a similarly low RTT.
    pub(in crate::connection) fn is_local(&self) -> bool {
        self.reach.routing.is_loopback() || self.is_near()
    }

    /// Returns whether the peer's RTT is as low as on loopback: the minimum RTT is below 250 µs, or
    /// [`Connection::set_near`] has marked it so.
    pub fn is_near(&self) -> bool {
        let min_rtt = self.recovery.rtt().min_nanos();
        self.recovery.is_low_rtt() || min_rtt.is_some_and(|rtt| rtt < LOCAL_RTT)
    }

    /// Sets the size of the receive buffer of this connection's socket, as granted by the system.
    ///
    /// While the minimum RTT is below 1 ms, the window grows to at most half of this size, because
    /// all data in flight must fit into that buffer.
    pub fn set_socket_buffer(&mut self, bytes: usize) {
        self.receiver
            .set_socket_buffer(u64::try_from(bytes).unwrap_or(u64::MAX));
    }

    /// Tunes the receive window, at most once per RTT.
    #[inline]
    pub(in crate::connection) fn tune_receive(&mut self, now: Time) {
        if self.receiver.is_tuning_due(now) {
            self.end_receive_round(now);
        }
    }

    #[inline(never)]
    fn end_receive_round(&mut self, now: Time) {
        let rtt = self.recovery.rtt();
        let path = ReceiveConditions {
            rtt: rtt.smoothed_nanos().map(|_| rtt.expected_nanos()),
            min_rtt: rtt.min_nanos(),
            is_loopback: self.reach.routing.is_loopback(),
            is_far: rtt.min_nanos() >= Some(Nanos::of(Inflow::NEAR_RTT)) && !self.is_local(),
            packets: self.acks.packets(),
            mss: self.mss(),
        };
        if self.receiver.tune(now, path, &self.account) {
            self.reach.request_probe();
        }
    }

    /// Resizes the send buffer after the congestion window may have changed.
    #[inline(always)]
    pub(in crate::connection) fn tune_send(&mut self) {
        if self.account.is_tight() {
            return self.reduce_send_capacity();
        }
        let is_tuned = || self.config.send_buffer() < self.config.send_buffer_max();
        if self.is_crowded || (self.is_peer_short && is_tuned()) {
            return self
                .send
                .set_capacity(self.config.send_buffer().min(SCHEDULED_SEND_MAX));
        }
        let cwnd = usize::try_from(self.effective_cwnd()).unwrap_or(usize::MAX);
        // Data that was acknowledged behind a gap still occupies the buffer.
        let sent = self.send.snd_nxt().since(self.send.snd_una());
        let held = sent.saturating_sub(self.recovery.bytes_in_flight());
        let held = usize::try_from(held).unwrap_or(usize::MAX);
        let wanted = cwnd.saturating_mul(2).saturating_add(held);
        let wanted = wanted.max(self.config.send_buffer());
        if wanted > self.send.capacity() {
            self.grow_send_buffer(wanted);
        }
    }

    #[inline(never)]
    fn grow_send_buffer(&mut self, wanted: usize) {
        let mut most = self.config.send_buffer_max();
        if self.is_local() {
            most = most.min(LOCAL_SEND_MAX).max(self.config.send_buffer());
        }
        let capacity = wanted.min(most).max(self.send.capacity());
        self.send.set_capacity(capacity);
    }

    /// Reduces the send buffer's capacity under memory pressure.
    pub(in crate::connection) fn reduce_send_capacity(&mut self) {
        let small = self.config.send_buffer().min(SMALL_SEND_BUFFER);
        self.send.set_capacity(small);
    }

    /// Returns the window and the send buffer of an idle connection to their initial sizes. Credit
    /// that was already advertised stays valid.
    pub(in crate::connection) fn reset_windows(&mut self) {
        self.receiver.on_idle();
        if self.send.snd_una() == self.send.end() {
            self.send.set_capacity(self.config.send_buffer());
        }
    }
}
