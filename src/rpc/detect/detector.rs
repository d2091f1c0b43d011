//! The failure detector trait, and a detector with a fixed timeout.

use std::time::Duration;

use aqueduct_proto::time::Time;

/// A detector's assessment of a peer.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Liveness {
    /// Nothing has been received from the peer yet.
    Unknown,
    /// The peer was heard from recently.
    Alive,
    /// The peer has been silent for longer than usual.
    Suspect {
        /// When the suspicion began.
        since: Time,
        /// The suspicion level. See [`Detector::level`].
        level: f64,
    },
    /// The peer has been silent long enough to be considered dead.
    Dead {
        /// When the suspicion began.
        since: Time,
    },
}

/// A failure detector, which derives a suspicion level from a peer's heartbeats and traffic.
pub trait Detector {
    /// Records a periodic heartbeat.
    #[doc(alias("on_heartbeat"))]
    fn heard(&mut self, now: Time);

    /// Records traffic other than a heartbeat, received at `at`. It shows that the peer is alive,
    /// but is not used to estimate the heartbeat interval.
    fn evidence(&mut self, at: Time);

    /// Discounts a period during which this process was paused.
    #[doc(alias("on_local_pause"))]
    fn forgive(&mut self, now: Time, paused: Duration);

    /// Returns the suspicion level, which is 0 just after a sign of life and grows without bound.
    /// The unit depends on the detector.
    fn level(&self, now: Time) -> f64;

    /// Returns the current assessment of the peer.
    fn liveness(&self, now: Time) -> Liveness;

    /// Returns when [`Detector::liveness`] will next change if nothing is received, or `None` if it
    /// will not change.
    fn next_check(&self, now: Time) -> Option<Time>;
}

/// A detector with a fixed timeout. A peer that sends nothing becomes suspect after half of the
/// timeout, and dead after the whole timeout.
///
/// ```
/// # mod aqueduct { pub use aqueduct_proto as protocol; pub use {aqueduct_proto::*, aqueduct_rpc::*}; }
/// use aqueduct::detect::{Deadline, Detector, Liveness};
/// use aqueduct::protocol::time::Time;
/// use std::time::Duration;
///
/// let mut peer = Deadline::new(Duration::from_millis(500));
/// peer.heard(Time::from_millis(100));
/// assert_eq!(peer.liveness(Time::from_millis(200)), Liveness::Alive);
/// assert!(matches!(peer.liveness(Time::from_millis(400)), Liveness::Suspect { .. }));
/// let since = Time::from_millis(600);
/// assert_eq!(peer.liveness(since), Liveness::Dead { since });
/// ```
#[derive(Clone, Copy, Debug)]
pub struct Deadline {
    timeout: Duration,
    heard_at: Option<Time>,
}

impl Deadline {
    /// Creates a detector that considers a peer dead after `timeout` of silence. Initially it has
    /// heard nothing from the peer.
    pub const fn new(timeout: Duration) -> Self {
        Deadline {
            timeout,
            heard_at: None,
        }
    }
}

impl Detector for Deadline {
    fn heard(&mut self, now: Time) {
        self.evidence(now);
    }

    fn evidence(&mut self, at: Time) {
        self.heard_at = self.heard_at.max(Some(at));
    }

    fn forgive(&mut self, now: Time, paused: Duration) {
        self.heard_at = self.heard_at.map(|at| (at + paused).min(now));
    }

    /// Returns the time since the peer was last heard from, as a fraction of the timeout. At 1, the
    /// peer is considered dead.
    fn level(&self, now: Time) -> f64 {
        let silence = self.heard_at.map_or(Duration::ZERO, |at| now - at);
        silence.as_secs_f64() / self.timeout.as_secs_f64().max(f64::MIN_POSITIVE)
    }

    fn liveness(&self, now: Time) -> Liveness {
        let Some(at) = self.heard_at else {
            return Liveness::Unknown;
        };
        let (suspect, dead) = (at + self.timeout / 2, at + self.timeout);
        liveness_at(now, suspect, dead, self.level(now))
    }

    fn next_check(&self, now: Time) -> Option<Time> {
        let at = self.heard_at?;
        next_transition(now, at + self.timeout / 2, at + self.timeout)
    }
}

/// Returns the liveness at `now` of a peer that becomes suspect at `suspect` and dead at `dead`.
pub(super) fn liveness_at(now: Time, suspect: Time, dead: Time, level: f64) -> Liveness {
    if now >= dead {
        Liveness::Dead { since: dead }
    } else if now >= suspect {
        Liveness::Suspect {
            since: suspect,
            level,
        }
    } else {
        Liveness::Alive
    }
}

/// Returns the first of the two times that is after `now`.
pub(super) fn next_transition(now: Time, suspect: Time, dead: Time) -> Option<Time> {
    [suspect, dead].into_iter().find(|at| *at > now)
}
