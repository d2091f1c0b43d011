//! Do the two sides speak in turn? Then an acknowledgement waits for the next word nearly as long as the peer was told it may.
//!
//! It nearly always rides on that word. A timer of one millisecond for it would wake the loop a thousand times a second for
//! nothing, or send a packet just before the one that would have carried it. (Linux calls this "pingpong".)

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::time::Time;

/// Answers in a row that make a dialogue. So many that who waits for an acknowledgement now and then loses little by it.
const ANSWERS: u8 = 16;

/// What is known of the turns.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Dialogue {
    /// When data came last, unless this side has answered it.
    heard_at: Option<Time>,
    /// Answers in time, in a row. It wraps, so that a dialogue has to prove itself again: a peer that waits for each acknowledgement, and
    /// gets it with words that answer nothing, looks the same until it is acknowledged sooner.
    answers: u8,
}

impl Dialogue {
    /// Data came. Whether an answer is to be expected: not once the peer speaks twice in a row.
    pub(super) fn on_heard(&mut self, now: Time) -> bool {
        if self.heard_at.replace(now).is_some() {
            self.answers = 0;
        }
        self.answers >= ANSWERS
    }

    /// Data left; it is an answer if that took less than `patience`.
    pub(super) fn on_said(&mut self, now: Time, patience: Duration) {
        match self.heard_at.take() {
            Some(at) if now - at < patience => self.answers = self.answers.wrapping_add(1),
            Some(_) => self.answers = 0,
            None => {}
        }
    }
}
