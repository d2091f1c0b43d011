//! Classifies failed calls, as in the table "Errors reported to openraft" in `docs/RAFT.md`.

use std::fmt;

use aqueduct_rpc::msg::RpcError;

use crate::wire::{Fault, FaultKind};

/// A connection is closed after this many consecutive calls time out.
pub(super) const MISSED_MAX: u32 = 3;

/// How a call failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Failure {
    /// There is no connection, because resolution or the handshake failed, or the peer has the
    /// wrong node ID, cluster or version.
    NotConnected(String),
    /// The connection ended during the call.
    Broken(String),
    /// The call timed out. `heard` is true if any packet arrived from the peer during the call.
    Late { heard: bool },
    /// The peer responded with an error.
    Fault(Fault),
    /// The peer or this node is overloaded, or does not accept the call.
    Refused(String),
    /// The response is malformed.
    Garbled(String),
    /// The quorum guard has paused this leader's sending.
    Silent,
}

impl Failure {
    /// Converts the error of a call on an open connection.
    pub(super) fn of(error: RpcError, heard: bool) -> Self {
        match error {
            RpcError::NotSent(_) | RpcError::Unknown(_) => Failure::Broken(error.to_string()),
            RpcError::Closed(_) => Failure::Broken(error.to_string()),
            RpcError::Deadline { .. } | RpcError::Cancelled { .. } => Failure::Late { heard },
            RpcError::WrongPeer(_) => Failure::NotConnected(error.to_string()),
            RpcError::Protocol(_) => Failure::Garbled(error.to_string()),
            error => Failure::Refused(error.to_string()),
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::NotConnected(why) => write!(f, "not connected: {why}"),
            Failure::Broken(why) => write!(f, "the connection broke: {why}"),
            Failure::Late { heard: true } => {
                f.write_str("the call timed out, but the peer is alive")
            }
            Failure::Late { heard: false } => {
                f.write_str("the call timed out, and the peer is silent")
            }
            Failure::Fault(fault) => fault.fmt(f),
            Failure::Refused(why) => write!(f, "refused: {why}"),
            Failure::Garbled(why) => write!(f, "invalid response: {why}"),
            Failure::Silent => f.write_str("this leader has no quorum and has paused sending"),
        }
    }
}

impl std::error::Error for Failure {}

/// The kind of error that is reported to openraft.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Answer {
    /// openraft backs off before it retries.
    Unreachable,
    /// openraft retries at once.
    Network,
    /// openraft retries at once, and the peer may have executed the request.
    Timeout,
}

/// The error to report to openraft, and whether to close the connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Verdict {
    pub(super) answer: Answer,
    pub(super) resets: bool,
}

/// The recent failures of calls to a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Track {
    /// The number of consecutive calls on this connection that timed out.
    missed: u32,
    /// Whether a connection has broken since the last response.
    broke: bool,
}

impl Track {
    /// Clears the failures after any response, even an error.
    pub(super) fn on_answer(&mut self) {
        *self = Track::default();
    }

    /// Resets the count of timeouts for a new connection.
    pub(super) fn on_connected(&mut self) {
        self.missed = 0;
    }

    pub(super) fn missed(self) -> u32 {
        self.missed
    }

    /// Records a failed call, and returns how to handle it.
    pub(super) fn judge(&mut self, failure: &Failure) -> Verdict {
        let (answer, resets) = match failure {
            Failure::NotConnected(_) | Failure::Silent => (Answer::Unreachable, false),
            // Retry once without a backoff. The peer may have restarted, and appends are
            // idempotent.
            Failure::Broken(_) if !self.broke => (Answer::Network, true),
            Failure::Broken(_) => (Answer::Unreachable, true),
            Failure::Late { heard: false } => (Answer::Unreachable, true),
            Failure::Late { heard: true } => {
                self.missed += 1;
                (Answer::Timeout, self.missed >= MISSED_MAX)
            }
            Failure::Fault(Fault {
                kind: FaultKind::SnapshotBroken,
                ..
            }) => (Answer::Network, false),
            Failure::Fault(Fault {
                kind: FaultKind::NotAdmitted,
                ..
            }) => (Answer::Unreachable, true),
            Failure::Fault(_) | Failure::Refused(_) => (Answer::Unreachable, false),
            Failure::Garbled(_) => (Answer::Unreachable, true),
        };
        match failure {
            Failure::Broken(_) => self.broke = true,
            Failure::Fault(_) => self.on_answer(),
            _ => {}
        }
        if resets {
            self.missed = 0;
        }
        Verdict { answer, resets }
    }
}

#[cfg(test)]
mod tests {
    use super::{Answer, Failure, MISSED_MAX, Track, Verdict};
    use crate::wire::{Fault, FaultKind};
    use aqueduct_rpc::msg::{Mismatch, RpcError, Status, code};

    fn judge(failure: Failure) -> (Answer, bool) {
        let Verdict { answer, resets } = Track::default().judge(&failure);
        (answer, resets)
    }

    #[test]
    fn r2_connect_failure_is_unreachable() {
        let refused = Failure::NotConnected("refused".into());
        assert_eq!(judge(refused), (Answer::Unreachable, false));
        let wrong = Mismatch::Wire { got: 1, want: 9 };
        let wrong = Failure::of(RpcError::WrongPeer(wrong), true);
        assert_eq!(judge(wrong), (Answer::Unreachable, false));
    }

    #[test]
    fn r2_broken_connection_is_network_error_then_unreachable() {
        let mut track = Track::default();
        let broken = Failure::of(RpcError::Unknown("reset".into()), true);
        let judged = |track: &mut Track| {
            let verdict = track.judge(&broken);
            assert!(verdict.resets);
            track.on_connected();
            verdict.answer
        };
        assert_eq!(judged(&mut track), Answer::Network);
        assert_eq!(judged(&mut track), Answer::Unreachable);
        assert_eq!(judged(&mut track), Answer::Unreachable);
        track.on_answer();
        assert_eq!(judged(&mut track), Answer::Network, "an answer begins anew");
    }

    #[test]
    fn r2_timeout_with_live_peer_keeps_connection() {
        let late = RpcError::Deadline {
            maybe_executed: true,
        };
        assert_eq!(judge(Failure::of(late, true)), (Answer::Timeout, false));
    }

    #[test]
    fn r2_silent_peer_is_unreachable_and_disconnected() {
        let late = RpcError::Deadline {
            maybe_executed: true,
        };
        assert_eq!(judge(Failure::of(late, false)), (Answer::Unreachable, true));
    }

    #[test]
    fn r2_three_consecutive_timeouts_reset_connection() {
        let mut track = Track::default();
        let late = Failure::Late { heard: true };
        for round in 0..4 {
            for missed in 1..=MISSED_MAX {
                let verdict = track.judge(&late);
                assert_eq!(verdict.resets, missed == MISSED_MAX, "round {round}");
            }
            track.on_connected();
            assert_eq!(track.missed(), 0);
        }
        track.judge(&late);
        track.judge(&late);
        track.on_answer();
        assert!(!track.judge(&late).resets, "an answer ends the count");
    }

    #[test]
    fn r2_fatal_peer_error_is_unreachable() {
        let fatal = Fault::new(FaultKind::Fatal, "the disk");
        assert_eq!(judge(Failure::Fault(fatal)), (Answer::Unreachable, false));
    }

    #[test]
    fn other_failures_are_reported_as_unreachable() {
        let busy = RpcError::Remote(Status::refused(code::OVERLOADED, "busy"));
        assert_eq!(judge(Failure::of(busy, true)), (Answer::Unreachable, false));
        let garbled = RpcError::Protocol("what?".into());
        assert_eq!(
            judge(Failure::of(garbled, true)),
            (Answer::Unreachable, true)
        );
        assert_eq!(judge(Failure::Silent), (Answer::Unreachable, false));
    }
}
