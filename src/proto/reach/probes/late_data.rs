//! Probes the peer when incoming data stops unexpectedly.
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

use crate::limits::DATAGRAM_FLOOR;
use crate::reach::context::{Context, Inbound};
use crate::time::{Time, Timer};
use crate::timers::Timers;
use crate::wire::Offset;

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
pub(crate) const SILENCE_LONG: Duration = Duration::from_millis(1_500);
/// The padded size of the probe. The peer may send three times this size to an unvalidated address,
/// which is enough for one full datagram. More padding would lengthen the interruption on a slow
/// link.
pub(crate) const PADDED_PROBE_BYTES: usize = DATAGRAM_FLOOR;

/// The state for detecting an interruption of the incoming data.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(in crate::reach) struct LateData {
    /// When data last arrived, or the window reopened.
    since: Time,
    /// The end of the highest data that had the PSH or FIN flag.
    pushed: Offset,
    /// The number of data packets since the last probe.
    packets: u32,
    /// A probe was requested, and no data has arrived since.
    is_probing: bool,
}

impl LateData {
    /// Creates the state of a connection that has received no data.
    pub(in crate::reach) fn new(now: Time) -> Self {
        LateData {
            since: now,
            pushed: Offset::ZERO,
            packets: 0,
            is_probing: false,
        }
    }

    /// Returns whether the next PROBE must be padded, so that the anti-amplification limit lets the
    /// peer respond with data.
    pub(in crate::reach) fn is_probing(&self) -> bool {
        self.is_probing
    }

    /// Returns whether the peer had more data queued after `highest`.
    pub(in crate::reach) fn peer_has_more(&self, highest: Offset) -> bool {
        highest > self.pushed
    }

    #[inline]
    pub(in crate::reach) fn on_data(
        &mut self,
        packets: u32,
        pushed: Option<Offset>,
        timers: &mut Timers,
    ) {
        if let Some(end) = pushed {
            self.pushed = self.pushed.max(end);
        }
        let before = self.packets;
        self.packets = before.saturating_add(packets);
        self.is_probing = false;
        if before < PACKETS_MIN && self.packets >= PACKETS_MIN {
            // The timer may still be set for `SILENCE_LONG`.
            timers.stop(Timer::Silence);
        }
    }

    /// Restarts the wait for more data. The longest normal pause in a transfer is one `rtt`: the
    /// time for an ACK to reach the peer, and for the peer's next data to arrive.
    #[inline(always)]
    pub(in crate::reach) fn expect(
        &mut self,
        now: Time,
        inbound: Inbound,
        rtt: impl FnOnce() -> Duration,
        timers: &mut Timers,
    ) {
        self.since = now;
        if !self.is_data_due(inbound) {
            timers.stop(Timer::Silence);
        } else if !timers.is_set(Timer::Silence) {
            timers.set(Timer::Silence, now + rtt().max(SILENCE_MIN));
        }
    }

    /// Handles the timer. Returns true if no data has arrived for long enough to send a probe.
    pub(in crate::reach) fn on_timer(&mut self, cx: &mut Context<'_>) -> bool {
        let is = &cx.is;
        if !self.is_data_due(is.inbound) {
            return false;
        }
        let wait = match self.packets >= PACKETS_MIN {
            true => is
                .srtt
                .unwrap_or(is.pto)
                .max(SILENCE_MIN)
                .max(is.data_pause_max),
            false => SILENCE_LONG.max(is.pto * 3),
        };
        if is.now < self.since + wait {
            cx.timers.set(Timer::Silence, self.since + wait);
            return false;
        }
        let is_new = std::mem::take(&mut self.packets) > 0;
        self.is_probing |= is_new;
        is_new
    }

    /// Returns whether the peer has data that it may send.
    #[inline]
    fn is_data_due(&self, inbound: Inbound) -> bool {
        let has_more = self.peer_has_more(inbound.highest) && !inbound.is_blocked;
        !inbound.is_complete && (inbound.rcv_nxt < inbound.highest || has_more)
    }
}
