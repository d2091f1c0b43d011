//! Lets a driver offer less than the receive window, so that connections can share a socket buffer.
//!
//! The limit may move the advertised right edge back. The peer is free to ignore that, so data up
//! to the edge of the real window is still accepted.

use std::time::Duration;

use super::{Connection, Phase};
use crate::wire::Offset;

/// The state of the incoming stream, in stream offsets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Inflow {
    /// The end of the highest data received.
    pub received: u64,
    /// How far the receive window would let the peer send.
    pub window_end: u64,
    /// Whether the peer had more data queued beyond the offset `received`.
    pub has_more: bool,
    /// The shortest RTT measured, if any. It is zero for a loopback address.
    pub min_rtt: Option<Duration>,
}

impl Inflow {
    /// Below this RTT, data in flight is mostly in the receiver's socket buffer.
    pub const NEAR_RTT: Duration = Duration::from_millis(2);
}

impl Connection {
    /// Adapts pacing when the peer begins or ceases to report a shortage of buffer space.
    pub(super) fn pace_for_short_peer(&mut self, is_short: bool) {
        // A nearby peer that is short of buffer space needs no pacing. Its receive limit already
        // bounds bursts, and on a busy machine the RTT is mostly scheduling delay.
        let is_near = self
            .min_rtt_or_loopback()
            .is_some_and(|rtt| rtt < Inflow::NEAR_RTT);
        self.recovery.set_low_rtt(self.latest, is_short && is_near);
    }

    fn min_rtt_or_loopback(&self) -> Option<Duration> {
        match self.reach.routing.is_loopback() {
            true => Some(Duration::ZERO),
            false => self.recovery.rtt().min_rtt(),
        }
    }

    /// Returns whether the peer is short of buffer space, and so probably serves many senders.
    pub fn is_peer_overloaded(&self) -> bool {
        self.sender.is_peer_short()
    }

    /// Describes the incoming stream. Returns `None` if it has ended.
    pub fn inflow(&self) -> Option<Inflow> {
        let is_open = self.phase == Phase::Open
            && !self.ending.is_failed()
            && self.receiver.half().final_size().is_none();
        is_open.then(|| Inflow {
            received: self.receiver.highest().get(),
            window_end: self.receiver.window_end(&self.account).get(),
            has_more: self.reach.peer_has_more(self.receiver.highest()),
            min_rtt: self.min_rtt_or_loopback(),
        })
    }

    /// Asks the peer to send no new data from stream offset `limit` on. `None` lifts the limit.
    pub fn limit_inflow(&mut self, limit: Option<u64>) {
        self.receiver
            .set_limit(limit.map(|limit| Offset::ZERO.plus(limit)));
    }
}
