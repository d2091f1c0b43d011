//! Derives the status of one monitored node from its heartbeats and its transport.

use std::time::Duration;

use aqueduct_proto::Info;
use aqueduct_proto::error::CloseReason;
use aqueduct_proto::time::Time;

use super::detector::{Detector, Liveness};
use super::phi::{PhiAccrual, PhiConfig};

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
#[doc(alias("DownReason"))]
pub enum Verdict {
    /// The node's port is closed, or the node has closed the connection or no longer knows it.
    ProcessDead,
    /// Nothing arrives. A broken path, a dead host and a paused process look the same.
    PathDead,
}

/// The status that was last reported for a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Reported {
    Unknown,
    Up,
    Suspect,
    Stalled,
    Down,
}

/// The current assessment of a node.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Assessment {
    Unknown,
    Up,
    Suspect(f64),
    /// The node's transport responds, but its application makes no progress.
    Stalled,
    Down(Verdict),
}

/// How many earlier incarnations (runs of a node's process) are remembered per node, so that their
/// late heartbeats are ignored.
const OLD_INCARNATIONS_MAX: usize = 4;

/// How a heartbeat's incarnation, which identifies one run of the sender's process, relates to the
/// incarnations already seen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Incarnation {
    /// The heartbeat is from the current run of the node's process, or from the first run seen.
    Same,
    /// The heartbeat is from a new run of the node's process, so the node has restarted.
    New,
    /// The heartbeat is from before the node's latest restart.
    Old,
}

#[derive(Debug)]
pub(super) struct Node {
    /// The settings of both detectors, which depend on the interval that the node announces.
    phi: PhiConfig,
    /// The detector that counts every packet as a sign of life.
    transport: PhiAccrual,
    /// The detector that counts only heartbeats.
    beats: PhiAccrual,
    incarnation: Option<u64>,
    old_incarnations: Vec<u64>,
    /// The process is known to be gone.
    is_gone: bool,
    /// Whether a connection to the node has failed. This is recorded separately, because the
    /// silence detectors never report a node that has not yet sent anything.
    has_failed: bool,
    /// The bytes that the node's application had read at the last observation.
    read: u64,
    stuck_since: Option<Time>,
    /// Whether heartbeats had already stopped while the transport was still responding normally.
    was_stalled: bool,
    pub(super) reported: Reported,
}

impl Node {
    pub(super) fn new(phi: PhiConfig) -> Self {
        Node {
            phi,
            transport: PhiAccrual::new(phi),
            beats: PhiAccrual::new(phi),
            incarnation: None,
            old_incarnations: Vec::new(),
            is_gone: false,
            has_failed: false,
            read: 0,
            stuck_since: None,
            was_stalled: false,
            reported: Reported::Unknown,
        }
    }

    /// Records a heartbeat. A restart of the node, or a change of `phi`, resets the detectors.
    pub(super) fn on_beat(&mut self, now: Time, incarnation: u64, phi: PhiConfig) -> Incarnation {
        if self.old_incarnations.contains(&incarnation) {
            return Incarnation::Old;
        }
        let relation = match self.incarnation {
            Some(known) if known != incarnation => {
                if self.old_incarnations.len() >= OLD_INCARNATIONS_MAX {
                    self.old_incarnations.remove(0);
                }
                self.old_incarnations.push(known);
                let (old_incarnations, reported) =
                    (std::mem::take(&mut self.old_incarnations), self.reported);
                *self = Node::new(phi);
                (self.old_incarnations, self.reported) = (old_incarnations, reported);
                Incarnation::New
            }
            _ => Incarnation::Same,
        };
        if std::mem::replace(&mut self.phi, phi) != phi {
            (self.transport, self.beats) = (PhiAccrual::new(phi), PhiAccrual::new(phi));
        }
        self.incarnation = Some(incarnation);
        self.is_gone = false;
        self.transport.skip_stall(now);
        self.transport.heard(now);
        self.beats.heard(now);
        relation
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
            self.transport.evidence(time_before(now, since_heard));
            if !was_silent {
                let beats = self.beats.liveness(time_before(now, since_heard));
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

    pub(super) fn forgive(&mut self, now: Time, paused: Duration) {
        self.transport.forgive(now, paused);
        self.beats.forgive(now, paused);
        self.stuck_since = self.stuck_since.map(|at| (at + paused).min(now));
    }

    /// Returns the node's status at `now`.
    pub(super) fn assess(&self, now: Time, stall_after: Duration) -> Assessment {
        if self.is_gone {
            return Assessment::Down(Verdict::ProcessDead);
        }
        match self.transport.liveness(now) {
            Liveness::Unknown if self.has_failed => Assessment::Down(Verdict::PathDead),
            Liveness::Unknown => Assessment::Unknown,
            Liveness::Dead { .. } => Assessment::Down(Verdict::PathDead),
            // A node that is down stays down until it is alive again. A lower suspicion level is
            // not enough.
            Liveness::Suspect { .. } if self.reported == Reported::Down => {
                Assessment::Down(Verdict::PathDead)
            }
            Liveness::Suspect { level, .. } => Assessment::Suspect(level),
            Liveness::Alive => {
                let silent = matches!(self.beats.liveness(now), Liveness::Dead { .. });
                let stuck = self.stuck_since.is_some_and(|at| now - at >= stall_after);
                if silent || stuck {
                    Assessment::Stalled
                } else {
                    Assessment::Up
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

fn time_before(now: Time, by: Duration) -> Time {
    Time::ZERO + (now - Time::ZERO).saturating_sub(by)
}

/// Returns whether `reason` proves that the peer's process has exited or has closed the connection.
fn is_gone(reason: &CloseReason) -> bool {
    matches!(
        reason,
        CloseReason::Refused
            | CloseReason::OtherServer
            | CloseReason::Reset(_)
            | CloseReason::ReadSideGone
            | CloseReason::Ended
            | CloseReason::Forgotten
            | CloseReason::Gone
    )
}
