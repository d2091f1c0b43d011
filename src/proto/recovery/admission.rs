//! May a packet leave now? The window's say and the pacer's, and at which rate that one runs, if at all.

use std::time::Duration;

use super::{Admission, Recovery, SendClass};
use crate::congestion::Controller;
use crate::limits::BURST_SEGMENTS;
use crate::time::Time;

/// Below this round trip nothing is paced: a timer would cost more than it spreads.
const PACED_RTT_MIN: Duration = Duration::from_micros(250);
/// Until a path has delivered so many bytes its first flights leave faster than the controller says: no rate is known yet,
/// and a short transfer is nothing but first flights. Spread over half the round trip each would be as late as that.
const FIRST_FLIGHTS: u64 = 64 << 10;
/// So many times as fast: what bounds them is the window and the answers to the flight before.
const FIRST_GAIN: u64 = 2;
/// If no more than so much is left to send or in flight then, nothing is spread, as in a kernel without pacing: the answers to one flight
/// set the pace of the next, and no later one has to bear the queue.
const SHORT: u64 = 128 << 10;

impl Recovery {
    /// Whether a packet of `size` bytes may leave now.
    pub fn admission(&self, now: Time, size: u16, class: SendClass) -> Admission {
        let SendClass::Data { waiting } = class else {
            return Admission::Send;
        };
        let room = self.burst_room();
        // A window smaller than the packet must not wait for an acknowledgement that nobody owes.
        if u64::from(size) > room && self.bytes_in_flight > 0 {
            return Admission::AwaitAck;
        }
        if waiting.saturating_add(self.bytes_in_flight) <= SHORT && self.is_beginning() {
            return Admission::Send;
        }
        match self.pacer.ready_at(now, size, room.min(waiting)) {
            Some(at) => Admission::At(at),
            None => Admission::Send,
        }
    }

    /// Whether the present path is short, whatever its round trips take: nothing is paced then, unless bursts are to be short.
    pub(crate) fn set_near(&mut self, now: Time, is_near: bool) {
        if std::mem::replace(&mut self.is_near, is_near) != is_near {
            self.repace(now);
        }
    }

    pub(crate) fn is_near(&self) -> bool {
        self.is_near
    }

    /// Whether the path gets its first flights, and has lost nothing.
    fn is_beginning(&self) -> bool {
        self.delivery.delivered() < FIRST_FLIGHTS
            && self.delivery.lost() == 0
            && self.setup.max_burst_segments >= BURST_SEGMENTS
    }

    pub(super) fn repace(&mut self, now: Time) {
        let is_paced = self.rtt.srtt().is_some_and(|srtt| srtt >= PACED_RTT_MIN);
        let is_spared = self.is_near && self.setup.max_burst_segments >= BURST_SEGMENTS;
        let spreading = self.rtt.spreading().filter(|_| is_paced && !is_spared);
        let gain = if self.is_beginning() { FIRST_GAIN } else { 1 };
        let rate = spreading.map_or(0, |rtt| {
            self.controller.pacing_rate(rtt).saturating_mul(gain)
        });
        self.pacer.set_rate(now, rate);
        self.pacer.set_quantum(self.controller.send_quantum());
    }
}
