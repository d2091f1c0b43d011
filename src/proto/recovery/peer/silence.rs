//! Decides whether a connection acts on a timeout, or leaves the probing to others.
//!
//! If the peer has acknowledged a later packet on any connection, this connection's packet is lost
//! or its flow is blocked, so it acts. That is the reasoning of RACK (RFC 8985), across connections.
//! Otherwise the packet may be in a queue, or the peer may be paused, and a copy from each of many
//! connections would add to the backlog. Only those with a slot of the budget then act. The others
//! wait until an answer to one of those is such a later packet. Meanwhile they only retransmit,
//! and rarely, because the flows of all slots may be blocked.
//! None waits once another has had to change its route, because each must find its own.
//!
//! Invariant: another connection's answer only lets this one probe. It never vouches for its route.

use std::time::Duration;

use super::Sharing;
use super::budget::Slot;
use crate::time::Time;

/// A slot expires if its owner sends nothing for this long, and for two probe timeouts. So the
/// peer is probed often, although each connection backs off.
const SLOT_LIFE_MIN: Duration = Duration::from_millis(500);
/// A waiting connection checks again after an eighth of its wait so far, within these limits. Waking
/// all at once would overflow the socket of a peer that has just returned.
const RECHECK_MIN: Duration = Duration::from_millis(25);
const RECHECK_MAX: Duration = Duration::from_millis(500);
/// A wait delays the first probe timeout by at most this, which is the least retransmission timeout
/// of RFC 6298. It doubles with each timeout.
const DELAY_MAX: Duration = Duration::from_secs(1);

/// The state of a connection from a timeout until its next ACK.
#[derive(Debug)]
pub(super) struct Silence {
    /// When it sent the packet that timed out.
    began: Time,
    /// The same, or when it last acted on a timeout.
    probed_at: Time,
    /// When it asks again, if it is waiting.
    waits_until: Option<Time>,
    /// A wait has postponed its first trial.
    is_behind: bool,
    slot: Option<Slot>,
}

/// A change to a connection's usual timers.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Wait {
    /// Other connections probe the peer. Ask again at this time.
    Until(Time),
    /// The wait is over, because the peer answers or a slot is free.
    Over,
    /// Another connection has had to change its route, so the trial that a wait has postponed is due.
    Moved,
}

impl Sharing {
    /// Handles an ACK. `sent_at` is the send time of its newest packet in flight, or else zero.
    #[inline(always)]
    pub(in crate::recovery) fn on_acked(&mut self, sent_at: Time) {
        if let Some(peer) = &self.peer {
            peer.0.budget.on_acked(sent_at);
            if let Some(silence) = &self.silence {
                peer.0.budget.on_recovered(silence.began);
                self.end_silence();
            }
        }
    }

    #[cold]
    pub(in crate::recovery) fn end_silence(&mut self) {
        if let (Some(slot), Some(peer)) = (self.silence.take().and_then(|it| it.slot), &self.peer) {
            peer.0.budget.release(slot);
        }
    }

    /// Handles an expired timer that would send a probe or start a trial. Returns `None` if the
    /// connection has not waited, and need not. `sent_at` is when it sent the packet that timed out.
    pub(in crate::recovery) fn ask_to_probe(
        &mut self,
        now: Time,
        sent_at: Time,
        pto: Duration,
    ) -> Option<Wait> {
        let budget = &self.peer.as_ref()?.0.budget;
        let silence = self.silence.get_or_insert_with(|| {
            Box::new(Silence {
                began: sent_at,
                probed_at: sent_at,
                waits_until: None,
                is_behind: false,
                slot: None,
            })
        });
        if let Some(slot) = silence.slot.take() {
            budget.release(slot);
        }
        let may_have_to_move = budget.moved_at() >= silence.began;
        let (is_overtaken, waited) = (
            budget.answered() > silence.probed_at,
            now - silence.probed_at,
        );
        if !is_overtaken {
            silence.slot = budget.take(now, now - SLOT_LIFE_MIN.max(pto * 2));
        }
        if is_overtaken || silence.slot.is_some() || may_have_to_move {
            silence.probed_at = now;
            let end = silence.waits_until.take().map(|_| Wait::Over);
            let catches_up = may_have_to_move && std::mem::take(&mut silence.is_behind);
            return catches_up.then_some(Wait::Moved).or(end);
        }
        silence.is_behind = true;
        silence.waits_until = Some(now + (waited / 8).clamp(RECHECK_MIN, RECHECK_MAX));
        silence.waits_until.map(Wait::Until)
    }

    /// Returns when to handle a probe timeout that expires `at`, after `pto_count` earlier ones.
    #[inline(always)]
    pub(in crate::recovery) fn after_wait(&self, at: Time, pto_count: u32) -> Time {
        let Some(until) = self.silence.as_ref().and_then(|it| it.waits_until) else {
            return at;
        };
        until.clamp(at, at + DELAY_MAX * (1 << pto_count.min(8)))
    }

    /// Tells all connections to the peer that a route has changed.
    pub(in crate::recovery) fn share_move(&mut self, now: Time) {
        if let Some(peer) = &self.peer {
            peer.0.budget.on_moved(now);
        }
        if let Some(silence) = &mut self.silence {
            (silence.waits_until, silence.is_behind) = (None, false);
        }
    }
}
