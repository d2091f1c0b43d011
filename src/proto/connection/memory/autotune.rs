//! Tells the two directions of the stream what they need to know of the path to size their buffers.

use crate::config::Config;
use crate::connection::mtu::Mtu;
use crate::connection::{Connection, Inflow};
use crate::reach::Reach;
use crate::recovery::Recovery;
use crate::stream::budget::Account;
use crate::stream::{ReceiveConditions, Receiver, SendConditions, Sender};
use crate::time::{LOCAL_RTT, Nanos, Time};

/// The kernel's initial congestion window in bytes (RFC 6928).
const TCP_CWND_MIN: u64 = 14_600;

impl Connection {
    /// Returns whether the peer is on loopback, or has a similarly low RTT.
    pub(in crate::connection) fn is_local(&self) -> bool {
        is_local(&self.recovery, &self.reach)
    }

    /// Returns whether the peer's RTT is as low as on loopback: the minimum RTT is below 250 µs, or a
    /// nearby peer is short of buffer space.
    pub fn is_near(&self) -> bool {
        is_near(&self.recovery)
    }

    /// Sets the size of the receive buffer of this connection's socket, as granted by the system.
    ///
    /// While the minimum RTT is below 1 ms, the window grows to at most half of this size, because
    /// all data in flight must fit into that buffer.
    pub fn set_socket_buffer(&mut self, bytes: usize) {
        self.receiver
            .set_socket_buffer(u64::try_from(bytes).unwrap_or(u64::MAX));
    }

    /// Tunes the receive window once per RTT, and updates its lead.
    #[inline]
    pub(in crate::connection) fn tune_receive(&mut self, now: Time) {
        if self.receiver.is_tuning_due(now) {
            self.end_receive_round(now);
        }
        self.receiver.keep_ahead(&mut self.account);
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
        if self.receiver.tune(now, path, &self.account) {
            self.reach.request_probe();
        }
    }

    /// Returns the sender, and a function that describes the path for it.
    #[inline(always)]
    pub(in crate::connection) fn sending(&mut self) -> Sending<'_, impl Fn() -> SendConditions> {
        Sending {
            sender: &mut self.sender,
            account: &mut self.account,
            receiver: &self.receiver,
            path: || send_conditions(&self.config, &self.recovery, &self.reach, &self.mtu),
        }
    }

    #[inline(always)]
    pub(in crate::connection) fn send_conditions(&self) -> SendConditions {
        send_conditions(&self.config, &self.recovery, &self.reach, &self.mtu)
    }
}

/// The sender, borrowed together with the arguments of its methods.
pub(in crate::connection) struct Sending<'c, P> {
    pub sender: &'c mut Sender,
    pub account: &'c mut Account,
    pub receiver: &'c Receiver,
    pub path: P,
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

#[inline(always)]
fn is_local(recovery: &Recovery, reach: &Reach) -> bool {
    reach.routing.is_loopback() || is_near(recovery)
}

#[inline(always)]
fn is_near(recovery: &Recovery) -> bool {
    let min_rtt = recovery.rtt().min_nanos();
    recovery.is_low_rtt() || min_rtt.is_some_and(|rtt| rtt < LOCAL_RTT)
}
