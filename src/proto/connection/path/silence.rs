//! Probes the peer when incoming data stops unexpectedly (docs/WIRE.md, "Address changes").
//!
//! A receiver with nothing to acknowledge sends nothing, so the peer would never learn that the
//! receiver's NAT port or address has changed. After one RTT without expected data, the receiver
//! therefore sends a PROBE. The PROBE is padded, because the peer may send a new address only three
//! times the bytes that it has received from there.
//!
//! Data is expected if the stream has a gap, or if the highest data received lacks PSH and the
//! window is open. So an idle stream, a paused writer or a reader that does not read cause neither
//! probes nor wakeups.
//!
//! Invariant: each interruption causes one probe. That probe requires either [`PACKETS_MIN`] data
//! packets since the previous probe, or a pause of [`SILENCE_LONG`]. If the probe is lost, the
//! probe timeout repeats it.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::connection::Connection;
use crate::limits::DATAGRAM_FLOOR;
use crate::time::{Time, Timer};
use crate::wire::{Data, Flags};
use crate::wire::{Offset, len_u64};

/// The minimum pause in the incoming data before the receiver sends a PROBE. Shorter pauses are
/// normal on a busy machine.
const SILENCE_MIN: Duration = Duration::from_millis(10);
/// How many data packets must have arrived, since the last PROBE if there was one, before a short
/// pause in the data triggers a PROBE. A sender with a window of two packets pauses in every round
/// trip, and must not be probed each time.
const PACKETS_MIN: u32 = 16;
/// After this long without data, or three PTOs if that is longer, the receiver sends a PROBE even
/// if fewer than [`PACKETS_MIN`] packets have arrived. By then the peer would have sent several
/// probes of its own.
const SILENCE_LONG: Duration = Duration::from_millis(1_500);
/// The padded size of the probe. The peer may send three times this size to an unvalidated address,
/// which is enough for one full datagram. More padding would lengthen the interruption on a slow
/// link.
pub(in crate::connection) const PADDED_PROBE_BYTES: usize = DATAGRAM_FLOOR;

/// The state for detecting an interruption of the incoming data.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(in crate::connection) struct Silence {
    /// When data last arrived, or the window reopened.
    since: Time,
    /// The end of the highest data that had the PSH or FIN flag.
    pushed: Offset,
    /// The number of data packets since the last probe.
    packets: u32,
    /// A probe was requested, and no data has arrived since.
    is_probing: bool,
}

impl Silence {
    /// Creates the state of a connection that has received no data.
    pub(in crate::connection) fn new(now: Time) -> Self {
        Silence {
            since: now,
            pushed: Offset::ZERO,
            packets: 0,
            is_probing: false,
        }
    }

    /// Returns whether the next PROBE must be padded, so that the anti-amplification limit lets the
    /// peer respond with data.
    pub(in crate::connection) fn is_probing(&self) -> bool {
        self.is_probing
    }
}

impl Connection {
    /// Records a new DATA packet, and whether it ends the data that the peer had queued.
    #[inline(always)]
    pub(in crate::connection) fn on_data_packet(
        &mut self,
        now: Time,
        data: &Data<'_>,
        flags: Flags,
    ) {
        if flags.push || flags.fin {
            let end = data.offset.plus(len_u64(data.payload.len()));
            self.silence.pushed = self.silence.pushed.max(end);
        }
        self.on_data_packets(now, 1);
        if flags.push && self.failover.is_enabled() {
            self.idle_probe.on_push(now);
        }
    }

    /// Records the arrival of `count` new DATA packets.
    #[inline(always)]
    pub(in crate::connection) fn on_data_packets(&mut self, now: Time, count: u32) {
        self.idle.used_at = now;
        self.idle_probe.on_data_received(now);
        let before = self.silence.packets;
        self.silence.packets = before.saturating_add(count);
        self.silence.is_probing = false;
        if before < PACKETS_MIN && self.silence.packets >= PACKETS_MIN {
            // The timer may still be set for `SILENCE_LONG`.
            self.timers.stop(Timer::Silence);
        }
        self.expect_data(now);
    }

    /// Restarts the wait for more data, or stops it if the peer has none that it may send.
    #[inline(always)]
    pub(in crate::connection) fn expect_data(&mut self, now: Time) {
        self.silence.since = now;
        if !self.is_data_due() {
            self.timers.stop(Timer::Silence);
        } else if !self.timers.is_set(Timer::Silence) {
            self.timers.set(Timer::Silence, now + self.silence_max());
        }
    }

    /// Handles the timer. Requests a probe if no data has arrived for long enough, and otherwise
    /// sets the timer again.
    pub(in crate::connection) fn fire_silence(&mut self, now: Time) {
        if !self.is_data_due() {
            return;
        }
        let is_flow = self.silence.packets >= PACKETS_MIN;
        let max = if is_flow {
            self.silence_max()
        } else {
            SILENCE_LONG.max(self.recovery.pto() * 3)
        };
        let due = self.silence.since + max;
        if now < due {
            return self.timers.set(Timer::Silence, due);
        }
        if self.silence.packets > 0 {
            self.silence.packets = 0;
            self.silence.is_probing = true;
            self.wants.liveness = true;
        }
    }

    /// Returns the longest normal pause in a transfer. This is one RTT: the time for an ACK to
    /// reach the peer, and for the peer's next data to arrive.
    fn silence_max(&self) -> Duration {
        let rtt = self.recovery.rtt().srtt();
        rtt.unwrap_or(self.recovery.pto()).max(SILENCE_MIN)
    }

    /// Returns whether the peer has data that it may send.
    fn is_data_due(&self) -> bool {
        let (highest, next) = (self.assembler.highest(), self.assembler.rcv_nxt());
        let has_more = self.peer_has_more() && !self.is_peer_window_blocked();
        !self.recv_half.is_complete() && (next < highest || has_more)
    }

    /// Returns whether the peer had more data queued after the highest data received.
    pub(in crate::connection) fn peer_has_more(&self) -> bool {
        self.assembler.highest() > self.silence.pushed
    }

    /// Returns whether the receive window may be blocking the peer, which is assumed if less than a
    /// quarter of it is open. A sender does not use a small window (RFC 9293 s3.8.6.2), but waits
    /// for the update that follows the application's next read.
    pub(in crate::connection) fn is_peer_window_blocked(&self) -> bool {
        let edge = self.receive_limit.offered_or(self.recv_credit.edge());
        let room = edge.since(self.assembler.highest());
        room < self.recv_credit.window() / 4
    }
}

#[cfg(test)]
mod tests;
