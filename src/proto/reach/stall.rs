//! Detects a UDP path that delivers probes and ACKs, but no data.
//!
//! No outage lasts on such a path, because each probe is acknowledged. Only the sender of the data
//! can see the stall. A client then tries a link, and a server asks its client to with a *stall
//! report*: a small ACK with the flag RETX.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::context::Situation;
use super::progress::Progress;
use crate::time::Time;
use crate::wire::Offset;

/// The stream has stalled if its oldest byte stays unacknowledged for eight PTOs, or at least this.
const STALL_MIN: Duration = Duration::from_secs(2);
/// The time between reactions grows with the age of the stall, within these limits.
const REPEAT_MIN: Duration = Duration::from_millis(500);
const REPEAT_MAX: Duration = Duration::from_secs(15);

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Stall {
    /// The earliest time for the next reaction.
    next: Time,
    /// How much of the stream a client had received at an earlier report, and when that arrived.
    reported: Option<(Offset, Time)>,
}

fn stalls_at(progress: &Progress, is: &Situation) -> Option<Time> {
    let may_stall = is.awaits_stream_ack && is.peer_has_tcp && is.is_open();
    may_stall.then(|| progress.waiting_since + STALL_MIN.max(is.pto * 8))
}

impl Stall {
    /// Returns the state for a route that has just come into use.
    pub(super) fn after_move(now: Time) -> Self {
        Stall {
            next: now + STALL_MIN,
            reported: None,
        }
    }

    pub(super) fn deadline(&self, progress: &Progress, is: &Situation) -> Option<Time> {
        Some(stalls_at(progress, is)?.max(self.next))
    }

    /// Returns whether a reaction is due, and if so schedules the next.
    pub(super) fn take_due(&mut self, progress: &Progress, is: &Situation) -> bool {
        let is_due = self.deadline(progress, is).is_some_and(|at| at <= is.now);
        if is_due {
            let age = is.now - progress.waiting_since;
            self.next = is.now + (age / 8).clamp(REPEAT_MIN, REPEAT_MAX);
        }
        is_due
    }

    /// Records a stall report at a client. Returns true for the first of a stall.
    pub(super) fn on_report(&mut self, is: &Situation) -> bool {
        let first_at = self.reported_at(is);
        self.reported = Some((is.inbound.rcv_nxt, first_at.unwrap_or(is.now)));
        first_at.is_none()
    }

    /// Returns whether data is stalled in either direction, although the peer is heard.
    ///
    /// One report proves nothing, because an outage may just have ended. Nor do several that have
    /// waited in a queue. So the client's response to the first must have had time to work.
    pub(super) fn holds(&self, progress: &Progress, is: &Situation) -> bool {
        let reported = self
            .reported_at(is)
            .map(|at| at + is.pto.max(REPEAT_MIN / 2));
        let mut times = stalls_at(progress, is).into_iter().chain(reported);
        is.now < progress.heard_at + STALL_MIN && times.any(|at| at <= is.now)
    }

    /// Returns the time of the first recent report after which no data has arrived.
    fn reported_at(&self, is: &Situation) -> Option<Time> {
        let (offset, at) = self.reported?;
        (offset == is.inbound.rcv_nxt && is.now <= at + REPEAT_MAX * 2).then_some(at)
    }
}
