//! Recognizes a *feed*: writes that keep arriving from the server without a request.
//!
//! The client of a feed has nothing in flight, and the server cannot fail over. So only a probe
//! tells the client whether the feed has paused or its flow is blocked.
//!
//! Invariant: on a path without loss, a feed runs for at least 15 s between two such probes. It
//! therefore causes no more probes than an idle connection does by default.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::time::Time;

/// The longest pause within a feed. It allows for one write per second, and leaves time to fail
/// over within 3 s.
pub(super) const PAUSE_MAX: Duration = Duration::from_millis(1_250);
/// Time is counted in ticks of 2²⁸ ns, or 268 ms. All writes in one tick count as one.
const TICK_BITS: u32 = 28;
/// [`PAUSE_MAX`], rounded up.
const PAUSE_MAX_TICKS: u16 = 5;
/// A feed is steady from this score on.
const SCORE_STEADY: i8 = 3;
/// The margin above [`SCORE_STEADY`] lets a feed stay steady through occasional requests.
const SCORE_MAX: i8 = 6;
/// After a probe, writes must arrive in this many ticks before the next. That takes at least 15 s.
const TICKS_BETWEEN_PROBES: i8 = 57;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Feed {
    /// The tick of the latest write or response. It wraps.
    tick: u16,
    /// Rises with each tick in which a write arrives unrequested, and falls with each request.
    score: i8,
}

fn tick(now: Time) -> u16 {
    let [.., high, low] = (now.as_nanos() >> TICK_BITS).to_be_bytes();
    u16::from_be_bytes([high, low])
}

impl Feed {
    pub(super) fn is_steady(&self) -> bool {
        self.score >= SCORE_STEADY
    }

    /// Records the end of a write by the peer. Returns true if that may change
    /// [`Feed::is_steady`].
    pub(super) fn on_push(&mut self, now: Time) -> bool {
        let before = std::mem::replace(&mut self.tick, tick(now));
        self.score = match self.tick.wrapping_sub(before) {
            0 => return false,
            1..=PAUSE_MAX_TICKS => (self.score + 1).min(SCORE_MAX),
            _ => self.score.min(1),
        };
        true
    }

    pub(super) fn on_request(&mut self) {
        self.score -= i8::from(self.score > 0);
    }

    pub(super) fn on_response(&mut self, now: Time) {
        self.tick = tick(now);
    }

    pub(super) fn on_probe(&mut self) {
        if self.is_steady() {
            self.score = SCORE_STEADY - TICKS_BETWEEN_PROBES;
        }
    }

    /// Lifts the limit on probes after a probe timeout, because the path may be failing.
    pub(super) fn on_outage(&mut self) {
        self.score = self.score.max(0);
    }
}
