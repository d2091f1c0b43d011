//! Lets a long silence confirm a single ICMP error.
//!
//! Linux sends one error per second to an address. If many processes share that address, none gets
//! the run of errors that a suspicion needs. So one error suffices, if the peer was already silent
//! for longer than a firewall's reload, and stays silent for that long again.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::reach::context::{Context, Situation};
use crate::time::{Time, Timer};

/// The shortest silence that confirms an error. It outlasts an idle client's next probe, and the
/// pause of a radio link.
const SILENCE_MIN: Duration = Duration::from_secs(30);
/// How many probes end the wait, so that random loss does not make a peer look silent that has just
/// returned. They are only a probe timeout apart, to leave the host's errors to other processes.
const PROBES: u8 = 4;
/// The least time for an answer to the last of them.
const ANSWER_WAIT_MIN: Duration = Duration::from_secs(1);

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct LastProbes {
    /// The time of the next probe, or of the verdict.
    due: Time,
    sent: u8,
}

impl LastProbes {
    /// Schedules the probes for an error that has just arrived, unless the silence is too young.
    pub(super) fn after_error(silent_since: Time, is: &Situation) -> Option<Self> {
        let reload = is.unreachable_timeout;
        (is.now >= silent_since + reload).then(|| LastProbes {
            due: (is.now + reload).max(silent_since + SILENCE_MIN),
            sent: 0,
        })
    }

    pub(super) fn due(&self) -> Time {
        self.due
    }

    /// Handles the time that was due. Returns true for a probe, and false if the peer is gone.
    pub(super) fn on_due(&mut self, cx: &mut Context<'_>) -> bool {
        if self.sent == PROBES {
            return false;
        }
        self.sent += 1;
        let wait = match self.sent {
            PROBES => ANSWER_WAIT_MIN.max(cx.is.pto * 4),
            _ => cx.is.pto,
        };
        self.due = cx.is.now + wait;
        cx.timers.set(Timer::Liveness, self.due);
        true
    }
}
