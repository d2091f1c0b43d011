//! Decides whether a packet may be sent, and records those that were.

use std::time::Duration;

use super::pto::AckTiming;
use super::{Admission, EcnState, Limit, Recovery, SentPacket};
use crate::congestion::Sent;
use crate::time::{Nanos, Time};

/// The congestion window is stale after an idle period that is longer than both this duration and
/// the probe timeout (PTO).
const IDLE_MIN: Nanos = Nanos::of(Duration::from_secs(1));

impl Recovery {
    /// Returns whether a packet of `size` bytes may be sent now, or what it must wait for.
    /// `waiting` is the bytes queued for sending, including this packet's.
    #[inline(always)]
    pub(crate) fn admission(&self, now: Time, size: u16, waiting: u64) -> Admission {
        let inflight = self.in_flight.bytes();
        // With nothing in flight no ACK will arrive, so send even if the window is too small.
        if inflight > 0 && u64::from(size) > self.control.burst_room(inflight) {
            return Admission::AwaitAck;
        }
        if let Some(at) = self.sharing.pacer_wait(inflight) {
            return Admission::At(at);
        }
        match self.control.pacer_wait(now, size, waiting, inflight) {
            Some(at) => Admission::At(at),
            None => Admission::Send,
        }
    }

    /// Records a sent packet. `last` is true if nothing more is queued behind it.
    ///
    /// # Panics
    /// If the packet's number is not `next_number()`.
    #[inline(always)]
    pub(crate) fn on_sent(&mut self, now: Time, packet: SentPacket, last: bool) {
        self.checkpoint_batch();
        let idle = self.end_idle(now);
        let inflight = self.in_flight.bytes();
        let (snapshot, is_full) = self.control.on_sent(now, &packet, inflight, last);
        self.in_flight.push(&packet, &snapshot);
        if packet.contents.marked {
            self.ecn.on_marked_sent();
        }
        // The trials of an outage must not delay its retransmissions.
        if !packet.contents.path_probe || self.pto_count() == 0 {
            let timing = match (packet.imm, last) {
                (true, _) => AckTiming::Immediate,
                (false, true) => AckTiming::Delayed,
                (false, false) => AckTiming::WithMore,
            };
            self.timing.on_sent(now, timing);
        }
        let event = Sent {
            now,
            size: packet.size.into(),
            inflight,
            app_limited: last && !is_full,
            idle,
        };
        self.queue_sent_event(event, packet.imm, last);
    }

    /// Ends the idle period, if any, before a packet is sent, and returns the period's length.
    /// After a long idle period the window is stale, so the controller and the pacer restart.
    #[inline(always)]
    fn end_idle(&mut self, now: Time) -> Option<Duration> {
        let since = self.in_flight.end_idle()?;
        let idle = now.since(since);
        if idle > IDLE_MIN && idle > self.timing.pto() {
            if self.is_new_idle_period(since) {
                self.control.restart_from_idle(now);
            }
            self.update_pacing(now);
            self.control.restart_pacer(now);
        }
        Some(idle.duration())
    }

    /// Returns how many datagrams of `size` bytes may follow the last one sent, so that the window
    /// and the pacer are checked once for the whole run. Returns 0 during ECN testing, where each
    /// packet must be checked separately.
    pub(crate) fn room_for_more(&self, now: Time, size: u16) -> u64 {
        match self.ecn.state() {
            EcnState::Testing => 0,
            _ => self
                .control
                .room_for_more(now, size, self.in_flight.bytes()),
        }
    }

    /// Records `count` consecutive packets starting with `first`, like repeated calls to
    /// [`Recovery::on_sent`]. All have the same size and the same length of stream data.
    /// [`Recovery::room_for_more`] must have allowed them, and more data must be queued.
    pub(crate) fn on_more_sent(&mut self, now: Time, first: &SentPacket, count: u64) {
        let (size, inflight) = (u64::from(first.size), self.in_flight.bytes());
        let mut snapshot = self.control.on_more_sent(now, first, inflight, count);
        let mut packet = first.clone();
        for _ in 0..count {
            let event = Sent {
                now,
                size,
                inflight: self.in_flight.bytes(),
                app_limited: false,
                idle: None,
            };
            self.in_flight.push(&packet, &snapshot);
            self.queue_sent_event(event, false, false);
            snapshot.tx_in_flight += size;
            if packet.contents.marked {
                self.ecn.on_marked_sent();
            }
            packet = packet.next();
        }
        self.timing.on_sent(now, AckTiming::WithMore);
    }

    /// Records that the connection has sent all that it currently may, and that the socket has
    /// accepted those packets. `limit` is what prevents sending more.
    #[inline(always)]
    pub(crate) fn on_drained(&mut self, now: Time, limit: Limit) {
        self.control.on_drained(now, limit, self.in_flight.bytes());
        // A packet number is sometimes skipped to detect forged ACKs. Do that only between batches,
        // because the packet numbers of a batch must be consecutive.
        self.in_flight.skip_number_if_due();
    }
}
