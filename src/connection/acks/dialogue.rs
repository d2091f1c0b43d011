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
    /// When the first data came that this side has not answered.
    heard_at: Option<Time>,
    /// Answers in time, in a row; at most [`ANSWERS`].
    answers: u8,
}

impl Dialogue {
    /// Data came. Whether an answer is to be expected: not once the peer speaks twice in a row.
    pub(super) fn on_heard(&mut self, now: Time) -> bool {
        let is_first = self.heard_at.is_none();
        self.heard_at.get_or_insert(now);
        is_first && self.answers == ANSWERS
    }

    /// Data left; it is an answer if that took less than `patience`.
    pub(super) fn on_said(&mut self, now: Time, patience: Duration) {
        match self.heard_at.take() {
            Some(at) if now - at < patience => self.answers = ANSWERS.min(self.answers + 1),
            Some(_) => self.answers = 0,
            None => {}
        }
    }
}
