//! Detects request-response traffic, and delays ACKs so that responses carry them.
//!
//! In such traffic an ACK waits for nearly the maximum ACK delay, and almost always leaves with the
//! response. A 1 ms timer would instead wake the event loop a thousand times a second, or send a
//! separate ACK just before the response. Linux calls this "pingpong" mode.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::time::Time;

/// The consecutive timely responses that enable the longer ACK delay. The number is high, so that a
/// peer that sometimes waits for an ACK is rarely delayed.
const ANSWERS: u8 = 16;

/// The state of the request-response detection.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Dialogue {
    /// When data last arrived, or `None` if this side has sent data since.
    heard_at: Option<Time>,
    /// The count of consecutive timely responses. It wraps, so that the detection restarts
    /// periodically: a peer that waits for each ACK, and gets it with unrelated data, looks like a
    /// requester until it is acknowledged sooner.
    answers: u8,
}

impl Dialogue {
    /// Records received data, and returns whether a response is expected. Receiving twice without a
    /// response in between resets the detection.
    pub(super) fn on_heard(&mut self, now: Time) -> bool {
        if self.heard_at.replace(now).is_some() {
            self.answers = 0;
        }
        self.answers >= ANSWERS
    }

    /// Records sent data, which counts as a response if it follows received data within `timeout`.
    pub(super) fn on_said(&mut self, now: Time, patience: Duration) {
        match self.heard_at.take() {
            Some(at) if now - at < patience => self.answers = self.answers.wrapping_add(1),
            Some(_) => self.answers = 0,
            None => {}
        }
    }
}
