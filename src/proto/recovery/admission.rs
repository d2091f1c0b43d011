//! Decides whether the congestion window and the pacer allow a packet, and sets the pacing rate.

use super::{Admission, Recovery};
use crate::congestion::{Controller, LOCAL_RTT};
use crate::limits::BURST_SEGMENTS;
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

impl Recovery {
    /// Returns whether a packet of `size` bytes may be sent now, or what it must wait for.
    ///
    /// `waiting` is the bytes queued for sending, including this packet's. If they are less than the
    /// pacer's quantum, it waits only for enough credit to send them.
    #[inline(always)]
    pub(crate) fn admission(&self, now: Time, size: u16, waiting: u64) -> Admission {
        // With nothing in flight no ACK will arrive, so send even if the window is too small.
        if self.bytes_in_flight > 0 && u64::from(size) > self.burst_room() {
            return Admission::AwaitAck;
        }
        if let Some(at) = self.shared_pacer_wait() {
            return Admission::At(at);
        }
        if self.pacer.has_credit(size) || self.controller.awaits_first_flight() {
            return Admission::Send;
        }
        if waiting.saturating_add(self.bytes_in_flight) <= SHORT_TRANSFER_BYTES
            && self.is_in_first_flights()
        {
            return Admission::Send;
        }
        match self
            .pacer
            .ready_at(now, size, self.burst_room().min(waiting))
        {
            Some(at) => Admission::At(at),
            None => Admission::Send,
        }
    }

    /// Sets whether the current path is a low-RTT path, whatever the RTT samples show. Such a path
    /// is not paced, unless the configuration limits the burst size.
    pub(crate) fn set_low_rtt(&mut self, now: Time, is_low_rtt: bool) {
        if std::mem::replace(&mut self.is_low_rtt, is_low_rtt) != is_low_rtt {
            self.update_pacing(now);
        }
    }

    /// Stops marking packets until [`Recovery::start_ecn`], because TCP carries no marks.
    pub(crate) fn stop_ecn(&mut self) {
        self.is_counting_marks = false;
        self.ecn.stop();
    }

    pub(crate) fn is_low_rtt(&self) -> bool {
        self.is_low_rtt
    }

    /// Returns whether the path has delivered fewer than `FIRST_FLIGHTS` bytes, has lost none, and
    /// has no configured burst limit. The BBR of `Auto` ends them with its first measurement.
    fn is_in_first_flights(&self) -> bool {
        self.delivery.delivered() < FIRST_FLIGHTS
            && (!self.has_chosen_bbr() || self.controller.awaits_first_flight())
            && self.delivery.lost() == 0
            && self.setup.max_burst_segments >= BURST_SEGMENTS
    }

    #[inline(always)]
    pub(super) fn update_pacing(&mut self, now: Time) {
        let is_paced = self.rtt.smoothed_nanos() >= Some(LOCAL_RTT);
        let is_exempt = self.is_low_rtt && self.setup.max_burst_segments >= BURST_SEGMENTS;
        let spreading = self.rtt.spreading().filter(|_| is_paced && !is_exempt);
        let rate = match spreading {
            None => 0,
            Some(rtt) => match self.controller.pacing_rate(rtt) {
                rate if self.is_in_first_flights() => rate.saturating_mul(FIRST_GAIN),
                rate if self.is_sharing_pacer() => rate.max(self.shared_rate_min(rtt)),
                rate => rate,
            },
        };
        self.pacer.set_rate(now, rate);
        self.pacer.set_quantum(self.controller.send_quantum());
        self.pacer
            .set_avoids_bursts(self.controller.avoids_bursts());
    }
}
