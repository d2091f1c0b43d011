//! Checks whether UDP works again, while a link carries the connection.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::time::Time;

/// The limits of the time on TCP before the first check.
const HOLD_MIN: Duration = Duration::from_secs(10);
const HOLD_MAX: Duration = Duration::from_mins(10);
/// If UDP fails this soon after a return, the time before the first check doubles.
const RELAPSE_SPAN: Duration = Duration::from_secs(60);
/// The time after an unanswered check, and the least time after an answered one.
const INTERVAL: Duration = Duration::from_secs(5);
const REPEAT_MIN: Duration = Duration::from_millis(500);
/// The number of consecutive checks that the server must answer.
const ANSWERS_NEEDED: u8 = 3;

/// How the application has been using the connection.
#[derive(Clone, Copy, Debug)]
pub(in crate::reach) struct Activity {
    /// When it last exchanged data.
    pub at: Time,
    /// An idle connection must send nothing.
    pub is_silent: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct UdpCheck {
    at: Time,
    /// When the last check was sent, unless it has been answered.
    sent_at: Option<Time>,
    answers: u8,
    hold: Duration,
    returned_at: Option<Time>,
}

impl UdpCheck {
    /// Starts the checks, because the connection has left UDP.
    pub(super) fn start(&mut self, now: Time) {
        self.hold = match self.returned_at.take() {
            Some(at) if now < at + RELAPSE_SPAN => (self.hold * 2).min(HOLD_MAX),
            _ => HOLD_MIN,
        };
        (self.at, self.sent_at, self.answers) = (now + self.hold, None, 0);
    }

    /// After an unanswered check, an idle stream waits for as long as it had been idle.
    pub(super) fn deadline(&self, activity: Activity) -> Option<Time> {
        let backoff = (self.sent_at).map(|at| at + (at - activity.at).min(HOLD_MAX));
        let is_quiet = activity.is_silent && activity.at + INTERVAL < self.at;
        (!is_quiet).then(|| self.at.max(backoff.unwrap_or_default()))
    }

    pub(super) fn on_sent(&mut self, now: Time) {
        if self.sent_at.replace(now).is_some() {
            self.answers = 0;
        }
        self.at = now + INTERVAL;
    }

    /// Handles a challenge over UDP. Returns true if UDP is now proven.
    pub(super) fn on_answer(&mut self, now: Time, pto: Duration) -> bool {
        if self.sent_at.take().is_none() {
            return false;
        }
        self.answers = self.answers.saturating_add(1);
        self.at = now + REPEAT_MIN.max(pto * 3);
        self.returned_at = (self.answers >= ANSWERS_NEEDED).then_some(now);
        self.returned_at.is_some()
    }
}
