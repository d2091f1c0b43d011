//! Tells the buffers what they need to know of the path to size themselves, and evicts a connection
//! whose data has stalled.

use std::sync::Arc;

use super::mtu::Mtu;
use super::{Budget, Buffers, Connection, Inflow, Phase};
use crate::config::Config;
use crate::error::ResetCode;
use crate::handshake::Handshake;
use crate::reach::Reach;
use crate::recovery::Recovery;
use crate::stream::{ReceiveConditions, SendConditions, Truncation};
use crate::time::{LOCAL_RTT, Nanos, Time};
use crate::wire::len_u64;

/// The kernel's initial congestion window in bytes (RFC 6928).
const TCP_CWND_MIN: u64 = 14_600;

/// What an eviction may discard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Eviction {
    /// Any buffered data, except for a received stream whose FIN was acknowledged. The peer regards
    /// such a stream as delivered.
    Unconfirmed,
    /// Any buffered data, including a stream whose FIN was acknowledged.
    LastResort,
}

impl Connection {
    /// Attaches a new connection to its endpoint's memory budget.
    pub(crate) fn set_budget(&mut self, budget: Arc<Budget>) {
        self.buffers.set_budget(budget);
        if self.handshake_is(Handshake::is_syn_sent) {
            self.buffers
                .limit_first_window(self.config.receive_window());
        }
    }

    /// Schedules another check of a stalled connection, after some data was read or acknowledged.
    #[inline(always)]
    pub(super) fn recheck_stall(&mut self, now: Time) {
        if self.buffers.has_reported_stall() {
            self.arm_housekeeping(now);
        }
    }

    /// Resets the connection to free its memory, if it is still stalled. Returns whether it did.
    ///
    /// Every later read fails, unless the incoming stream is complete and none of its unread data
    /// is discarded.
    pub fn evict(&mut self, eviction: Eviction) -> bool {
        if self.phase == Phase::Opening && self.has_tls_handshake() {
            self.abort(ResetCode::RESOURCES);
            return true;
        }
        if !self.buffers.is_stalled() || self.phase != Phase::Open {
            return false;
        }
        let unread = len_u64(self.buffers.receiver.unread());
        let keeps_received = self.buffers.receiver.is_complete()
            && (eviction == Eviction::Unconfirmed || unread == 0);
        // Evict anyway if the unacknowledged data exceeds the unread data. Otherwise a peer could
        // keep a large response in memory by leaving one unread byte before its FIN.
        let unacked = self
            .buffers
            .sender
            .end()
            .since(self.buffers.sender.snd_una());
        if keeps_received && unacked <= unread {
            return false;
        }
        self.ending.queue_reset(ResetCode::RESOURCES);
        self.fail(Truncation::Evicted.reason());
        if !keeps_received {
            let wake = self.buffers.receiver.truncate(Truncation::Evicted);
            self.pending.wake(wake);
        }
        self.buffers.trim();
        true
    }

    /// Returns whether the peer is on loopback, or has a similarly low RTT.
    pub(super) fn is_local(&self) -> bool {
        is_local(&self.recovery, &self.reach)
    }

    /// Returns whether the peer's RTT is as low as on loopback: the minimum RTT is below 250 µs, or a
    /// nearby peer is short of buffer space.
    pub(crate) fn is_near(&self) -> bool {
        is_near(&self.recovery)
    }

    /// Sets the size of the receive buffer of this connection's socket, as granted by the system.
    ///
    /// While the minimum RTT is below 1 ms, the window grows to at most half of this size, because
    /// all data in flight must fit into that buffer.
    pub fn set_socket_buffer(&mut self, bytes: usize) {
        self.buffers
            .receiver
            .set_socket_buffer(u64::try_from(bytes).unwrap_or(u64::MAX));
    }

    /// Tunes the receive window once per RTT, and updates its lead.
    #[inline]
    pub(super) fn tune_receive(&mut self, now: Time) {
        if self.buffers.receiver.is_tuning_due(now) {
            self.end_receive_round(now);
        }
        self.buffers.keep_ahead();
    }

    #[inline(never)]
    fn end_receive_round(&mut self, now: Time) {
        let rtt = self.recovery.rtt();
        let path = ReceiveConditions {
            rtt: rtt.smoothed_nanos().map(|_| rtt.expected_nanos()),
            min_rtt: rtt.min_nanos(),
            is_loopback: self.reach.routing.is_loopback(),
            is_far: !self.is_local() && rtt.min_nanos() >= Some(Nanos::of(Inflow::NEAR_RTT)),
            packets: self.acks.packets(),
            mss: self.mss(),
        };
        if self.buffers.tune_receiver(now, path) {
            self.reach.request_probe();
        }
    }

    /// Returns the buffers, and a function that describes the path for the sender.
    #[inline]
    pub(super) fn sending(&mut self) -> (&mut Buffers, impl Fn() -> SendConditions) {
        let path = || send_conditions(&self.config, &self.recovery, &self.reach, &self.mtu);
        (&mut self.buffers, path)
    }

    #[inline]
    pub(super) fn send_conditions(&self) -> SendConditions {
        send_conditions(&self.config, &self.recovery, &self.reach, &self.mtu)
    }
}

#[inline(always)]
fn send_conditions(
    config: &Config,
    recovery: &Recovery,
    reach: &Reach,
    mtu: &Mtu,
) -> SendConditions {
    let (is_over_tcp, in_flight) = (reach.routing.is_over_tcp(), recovery.bytes_in_flight());
    SendConditions {
        capacity_min: config.send_buffer(),
        capacity_max: config.send_buffer_max(),
        mss: mtu.size().into(),
        // Over TCP, the flight stands in for the kernel's window.
        cwnd: match is_over_tcp {
            true => in_flight.max(TCP_CWND_MIN),
            false => recovery.cwnd(),
        },
        in_flight,
        pacing_rate: recovery.pacing_rate(),
        is_local: is_local(recovery, reach),
        is_over_tcp,
    }
}

#[inline]
fn is_local(recovery: &Recovery, reach: &Reach) -> bool {
    reach.routing.is_loopback() || is_near(recovery)
}

#[inline]
fn is_near(recovery: &Recovery) -> bool {
    let min_rtt = recovery.rtt().min_nanos();
    recovery.is_low_rtt() || min_rtt.is_some_and(|rtt| rtt < LOCAL_RTT)
}
