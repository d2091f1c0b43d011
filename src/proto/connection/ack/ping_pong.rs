//! Detects request-response traffic, and delays ACKs so that responses carry them.
//!
//! In such traffic an ACK waits for nearly the maximum ACK delay, and nearly always goes with the
//! response. A 1 ms timer would instead wake the event loop a thousand times a second, or send a
//! separate ACK just before the response. Linux calls this "pingpong" mode.
//!
//! A message of several packets still gets an ACK of its own. Letting the response carry that one
//! would save some CPU time, but make the exchange slower on a host with idle cores.

use serde::{Deserialize, Serialize};

use crate::time::{Nanos, Time};

/// ACKs are delayed for longer, so that responses can carry them, once this side has responded to
/// received data in time this many times in a row. The number is high, so that a peer that
/// sometimes waits for an ACK is rarely delayed.
const RESPONSES_MIN: u8 = 16;

/// The state of the request-response detection.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct PingPong {
    /// When data last arrived, or `None` if this side has sent data since.
    last_received_at: Option<Time>,
    /// How many times in a row this side has responded to received data before the ACK was due.
    ///
    /// The count wraps around, which periodically restores the short ACK delay and so corrects
    /// false positives. For example, a peer that waits for each ACK seems to be sending requests if
    /// unrelated data carries those ACKs. Only a faster ACK reveals that mistake.
    responses: u8,
}

impl PingPong {
    /// Records received data, and returns whether a response is expected. Receiving twice without a
    /// response in between resets the detection.
    pub(super) fn on_received(&mut self, now: Time) -> bool {
        if self.last_received_at.replace(now).is_some() {
            self.responses = 0;
        }
        self.responses >= RESPONSES_MIN
    }

    /// Records sent data, which counts as a response if it follows received data within `timeout`.
    pub(super) fn on_sent(&mut self, now: Time, timeout: Nanos) {
        match self.last_received_at.take() {
            Some(at) if now.since(at) < timeout => self.responses = self.responses.wrapping_add(1),
            Some(_) => self.responses = 0,
            None => {}
        }
    }
}
