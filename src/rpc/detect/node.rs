//! Derives the status of one monitored node from its heartbeats and its transport.

use std::time::Duration;

use aqueduct_proto::Info;
use aqueduct_proto::error::CloseReason;
use aqueduct_proto::time::Time;

use super::detector::{Detector, Liveness};
use super::phi::PhiAccrual;

/// Transport-level information about a peer.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Evidence {
    /// The time since the last valid packet from the peer, or `None` if unknown.
    pub since_heard: Option<Duration>,
    /// The smoothed RTT, as in [`Info::srtt`].
    pub srtt: Option<Duration>,
    /// Bytes that the peer has received but its application has not read.
    pub unread: u64,
    /// Bytes that the peer's application has read.
    pub read: u64,
    /// The reason why the connection failed, if it did.
    pub failure: Option<CloseReason>,
}

impl Evidence {
    /// Extracts the evidence from a stream's [`info`](aqueduct_net::Stream::info) and failure.
    pub fn of(info: &Info, failure: Option<CloseReason>) -> Self {
        let unread = u64::from(info.unread_at_peer);
        Evidence {
            since_heard: Some(info.since_heard),
            srtt: info.srtt,
            unread,
            read: info.bytes_acked.saturating_sub(unread),
            failure,
        }
    }
}

/// The reason why a node is considered down.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// Its port is closed, it does not know the connection, or it closed the connection.
    ProcessDead,
    /// Nothing arrives. A broken path, a dead host and a paused process look the same.
    PathDead,
}

/// The status that was last reported for a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Standing {
    Unknown,
    Up,
    Suspect,
    Stalled,
    Down,
}

/// The current assessment of a node.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Finding {
    Unknown,
    Up,
    Suspect(f64),
    /// The node's transport responds, but its application makes no progress.
    Stalled,
    Down(Verdict),
}

/// The number of previous incarnations remembered per node, so that their late heartbeats are
/// ignored.
const ENDED_MAX: usize = 4;

/// How a heartbeat's incarnation relates to those already seen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Life {
    /// The current incarnation, or the first one seen.
    Same,
    /// A new incarnation, which means that the node has restarted.
    New,
    /// An incarnation that has been replaced.
    Old,
}

#[derive(Debug)]
pub(super) struct Node {
    /// The detector that counts every packet as a sign of life.
    transport: PhiAccrual,
    /// The detector that counts only heartbeats.
    beats: PhiAccrual,
    incarnation: Option<u64>,
    ended: Vec<u64>,
    /// The process is known to be gone.
    is_gone: bool,
    /// A connection to the node has failed. The detectors cannot report this for a node that has
    /// never sent anything.
    has_failed: bool,
    /// The bytes that the node's application had read at the last observation.
    read: u64,
    stuck_since: Option<Time>,
    /// Whether heartbeats had already stopped while the transport was still responding normally.
    was_stalled: bool,
    pub(super) standing: Standing,
}

impl Node {
    pub(super) fn new(fresh: PhiAccrual) -> Self {
        Node {
            transport: fresh.clone(),
            beats: fresh,
            incarnation: None,
            ended: Vec::new(),
            is_gone: false,
            has_failed: false,
            read: 0,
            stuck_since: None,
            was_stalled: false,
            standing: Standing::Unknown,
        }
    }

    /// Records a heartbeat. A new incarnation resets the detectors.
    pub(super) fn on_beat(&mut self, now: Time, incarnation: u64, fresh: &PhiAccrual) -> Life {
        if self.ended.contains(&incarnation) {
            return Life::Old;
        }
        let life = match self.incarnation {
            Some(known) if known != incarnation => {
                if self.ended.len() >= ENDED_MAX {
                    self.ended.remove(0);
                }
                self.ended.push(known);
                let (ended, standing) = (std::mem::take(&mut self.ended), self.standing);
                *self = Node::new(fresh.clone());
                (self.ended, self.standing) = (ended, standing);
                Life::New
            }
            _ => Life::Same,
        };
        self.incarnation = Some(incarnation);
        self.is_gone = false;
        self.transport.heard(now);
        self.beats.heard(now);
        life
    }

    /// Records what the transport knows about the node.
    pub(super) fn on_evidence(&mut self, now: Time, evidence: &Evidence) {
        if let Some(reason) = &evidence.failure {
            self.is_gone |= is_gone(reason);
            self.has_failed = true;
            return;
        }
        if let Some(since_heard) = evidence.since_heard {
            let was_silent = matches!(
                self.transport.liveness(now),
                Liveness::Suspect { .. } | Liveness::Dead { .. }
            );
            self.transport.evidence(back(now, since_heard));
            if !was_silent {
                let beats = self.beats.liveness(back(now, since_heard));
                self.was_stalled = matches!(beats, Liveness::Dead { .. });
            }
            if was_silent && !self.was_stalled && self.transport.liveness(now) == Liveness::Alive {
                // The node is reachable again, so give its next heartbeat the full timeout.
                self.beats.forgive(now, now - Time::ZERO);
            }
        }
        let is_stuck = evidence.unread > 0 && evidence.read == self.read;
        self.stuck_since = is_stuck.then(|| self.stuck_since.unwrap_or(now));
        self.read = evidence.read;
    }

    pub(super) fn forgive(&mut self, now: Time, held_up: Duration) {
        self.transport.forgive(now, held_up);
        self.beats.forgive(now, held_up);
        self.stuck_since = self.stuck_since.map(|at| (at + held_up).min(now));
    }

    /// Returns the node's status at `now`.
    pub(super) fn find(&self, now: Time, stall_after: Duration) -> Finding {
        if self.is_gone {
            return Finding::Down(Verdict::ProcessDead);
        }
        match self.transport.liveness(now) {
            Liveness::Unknown if self.has_failed => Finding::Down(Verdict::PathDead),
            Liveness::Unknown => Finding::Unknown,
            Liveness::Dead { .. } => Finding::Down(Verdict::PathDead),
            // A node that is down stays down until it is alive again. A lower suspicion level is
            // not enough.
            Liveness::Suspect { .. } if self.standing == Standing::Down => {
                Finding::Down(Verdict::PathDead)
            }
            Liveness::Suspect { level, .. } => Finding::Suspect(level),
            Liveness::Alive => {
                let silent = matches!(self.beats.liveness(now), Liveness::Dead { .. });
                let stuck = self.stuck_since.is_some_and(|at| now - at >= stall_after);
                if silent || stuck {
                    Finding::Stalled
                } else {
                    Finding::Up
                }
            }
        }
    }

    /// Returns when the node's status may next change if nothing is received.
    pub(super) fn next_check(&self, now: Time, stall_after: Duration) -> Option<Time> {
        let stuck = self
            .stuck_since
            .map(|at| at + stall_after)
            .filter(|at| *at > now);
        let checks = [
            self.transport.next_check(now),
            self.beats.next_check(now),
            stuck,
        ];
        checks.into_iter().flatten().min()
    }

    /// Returns the suspicion level (`phi`).
    pub(super) fn level(&self, now: Time) -> f64 {
        self.transport.level(now)
    }

    pub(super) fn incarnation(&self) -> Option<u64> {
        self.incarnation
    }
}

fn back(now: Time, by: Duration) -> Time {
    Time::ZERO + (now - Time::ZERO).saturating_sub(by)
}

/// Returns whether `reason` proves that the peer's process has exited or has closed the connection.
fn is_gone(reason: &CloseReason) -> bool {
    matches!(
        reason,
        CloseReason::Refused
            | CloseReason::Reset(_)
            | CloseReason::ReadSideGone
            | CloseReason::Ended
            | CloseReason::Forgotten
            | CloseReason::Gone
    )
}
