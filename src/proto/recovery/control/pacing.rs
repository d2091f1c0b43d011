//! Decides when the next packet may leave, and sets the pacing rate.

use std::time::Duration;

use super::Control;
use crate::congestion::{Controller, LOCAL_RTT, float, minimum_window, whole};
use crate::limits::BURST_SEGMENTS;
use crate::recovery::rtt::RttEstimator;
use crate::time::Time;

/// A path's first flights last until it has delivered this many bytes. They are paced faster than
/// the controller asks, because no rate is known yet and a short transfer consists only of these
/// flights. Spreading each flight over half an RTT would delay it by that much.
const FIRST_FLIGHTS: u64 = 64 << 10;
/// The pacing rate multiplier until a path has delivered `FIRST_FLIGHTS` bytes. The congestion
/// window and the ACK clock still limit sending.
const FIRST_GAIN: u64 = 2;
/// A path's first `FIRST_FLIGHTS` bytes are not paced at all if at most this many bytes are queued
/// or in flight. As in a kernel without pacing, the ACKs of one flight clock out the next. The
/// bursts may build a queue, but such a short transfer has no later flight for the queue to delay.
const SHORT_TRANSFER_BYTES: u64 = 128 << 10;

impl Control {
    /// Returns when the pacer allows a packet of `size` bytes, or `None` if it may be sent now.
    ///
    /// `waiting` is the bytes queued for sending, including this packet's. If they are less than the
    /// pacer's quantum, it waits only for enough credit to send them.
    #[inline(always)]
    pub(in crate::recovery) fn pacer_wait(
        &self,
        now: Time,
        size: u16,
        waiting: u64,
        inflight: u64,
    ) -> Option<Time> {
        if self.pacer.has_credit(size) || self.controller.awaits_first_flight() {
            return None;
        }
        if waiting.saturating_add(inflight) <= SHORT_TRANSFER_BYTES && self.is_in_first_flights() {
            return None;
        }
        self.pacer
            .ready_at(now, size, self.burst_room(inflight).min(waiting))
    }

    /// Returns when the pacer allows a full datagram, or `None` if the window does not.
    #[inline(always)]
    pub(super) fn open_at(&self, now: Time, inflight: u64) -> Option<Time> {
        let room = self.cwnd_room(inflight);
        (room >= self.mtu.into()).then(|| self.pacer.ready_at(now, self.mtu, room).unwrap_or(now))
    }

    /// Returns how many datagrams of `size` bytes may follow the last one sent, while leaving room
    /// in the window for two more. Returns 0 during proportional rate reduction, where each packet
    /// must be checked separately.
    pub(in crate::recovery) fn room_for_more(&self, now: Time, size: u16, inflight: u64) -> u64 {
        if self.is_reducing() {
            return 0;
        }
        let size = u64::from(size.max(self.mtu));
        let room = self.burst_room(inflight).saturating_sub(2 * size) / size;
        room.min(self.pacer.room_for_more(now, size))
    }

    pub(in crate::recovery) fn is_low_rtt(&self) -> bool {
        self.is_low_rtt
    }

    /// Sets whether the path has a low RTT, for the next [`Control::update_pacing`].
    pub(in crate::recovery) fn set_low_rtt(&mut self, is_low_rtt: bool) {
        self.is_low_rtt = is_low_rtt;
    }

    /// Allows another burst on a path without pacing.
    #[inline(always)]
    pub(in crate::recovery) fn renew_burst(&mut self) {
        self.pacer.renew_burst(self.controller.cwnd());
    }

    /// Restarts the pacer after a long idle period.
    pub(in crate::recovery) fn restart_pacer(&mut self, now: Time) {
        self.pacer.restart(now);
    }

    /// Returns whether the path has delivered fewer than `FIRST_FLIGHTS` bytes, has lost none, and
    /// has no configured burst limit. BBR ends them with its first measurement.
    fn is_in_first_flights(&self) -> bool {
        self.delivery.delivered() < FIRST_FLIGHTS
            && (!self.uses_bbr() || self.controller.awaits_first_flight())
            && self.delivery.lost() == 0
            && self.setup.max_burst_segments >= BURST_SEGMENTS
    }

    /// Returns the least pacing rate while the shared pacer is on, which is the minimum window per
    /// `rtt`. BBR can take a wait for a ticket for a slow path, and would then leave its turns unused.
    fn shared_rate_min(&self, rtt: Duration) -> u64 {
        match self.uses_bbr() {
            true => whole(float(minimum_window(self.mtu)) / rtt.as_secs_f64()),
            false => 0,
        }
    }

    /// Sets the pacer from the controller. `is_shared` says whether the pacer that the connections to
    /// the peer share is on too.
    #[inline(always)]
    pub(in crate::recovery) fn update_pacing(
        &mut self,
        now: Time,
        rtt: &RttEstimator,
        is_shared: bool,
    ) {
        let is_paced = rtt.smoothed_nanos() >= Some(LOCAL_RTT);
        let is_exempt = self.is_low_rtt && self.setup.max_burst_segments >= BURST_SEGMENTS;
        let spreading = rtt.spreading().filter(|_| is_paced && !is_exempt);
        let rate = match spreading {
            None => 0,
            Some(rtt) => match self.controller.pacing_rate(rtt) {
                rate if self.is_in_first_flights() => rate.saturating_mul(FIRST_GAIN),
                rate if is_shared => rate.max(self.shared_rate_min(rtt)),
                rate => rate,
            },
        };
        self.pacer.set_rate(now, rate);
        self.pacer.set_quantum(self.controller.send_quantum());
        self.pacer
            .set_avoids_bursts(self.controller.avoids_bursts());
    }
}
