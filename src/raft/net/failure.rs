//! Classifies failed calls, as in the table "Errors reported to openraft" at `RaftNet`.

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
    TimedOut { heard: bool },
    /// The peer responded with an error.
    Fault(Fault),
    /// The peer or this node is overloaded, or does not accept the call.
    Refused(String),
    /// The response is malformed.
    Malformed(String),
    /// The quorum guard has paused this leader's sending.
    Silent,
}

impl Failure {
    /// Converts the error of a call on an open connection.
    pub(super) fn of(error: RpcError, heard: bool) -> Self {
        match error {
            RpcError::NotSent(_) | RpcError::Unknown(_) => Failure::Broken(error.to_string()),
            RpcError::Closed(_) => Failure::Broken(error.to_string()),
            RpcError::Deadline { .. } | RpcError::Cancelled { .. } => Failure::TimedOut { heard },
            RpcError::WrongPeer(_) => Failure::NotConnected(error.to_string()),
            RpcError::Protocol(_) => Failure::Malformed(error.to_string()),
            error => Failure::Refused(error.to_string()),
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::NotConnected(why) => write!(f, "not connected: {why}"),
            Failure::Broken(why) => write!(f, "the connection broke: {why}"),
            Failure::TimedOut { heard: true } => {
                f.write_str("the call timed out, but the peer is alive")
            }
            Failure::TimedOut { heard: false } => {
                f.write_str("the call timed out, and the peer is silent")
            }
            Failure::Fault(fault) => fault.fmt(f),
            Failure::Refused(why) => write!(f, "refused: {why}"),
            Failure::Malformed(why) => write!(f, "invalid response: {why}"),
            Failure::Silent => f.write_str("this leader has no quorum and has paused sending"),
        }
    }
}

impl std::error::Error for Failure {}

/// The kind of error that is reported to openraft.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ReportedError {
    /// openraft backs off before it retries.
    Unreachable,
    /// openraft retries at once.
    Network,
    /// openraft retries at once, and the peer may have executed the request.
    Timeout,
}

/// The error to report to openraft, and whether to close the connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct FailureHandling {
    pub(super) error: ReportedError,
    pub(super) resets_connection: bool,
}

/// The recent failures of calls to a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct FailureTracker {
    /// The number of consecutive calls on this connection that timed out.
    missed: u32,
    /// Whether a connection has broken since the last response.
    broke: bool,
}

impl FailureTracker {
    /// Clears the failures after any response, even an error.
    pub(super) fn on_response(&mut self) {
        *self = FailureTracker::default();
    }

    /// Resets the count of timeouts for a new connection.
    pub(super) fn on_connected(&mut self) {
        self.missed = 0;
    }

    pub(super) fn missed(self) -> u32 {
        self.missed
    }

    /// Records a failed call, and returns how to handle it.
    pub(super) fn classify(&mut self, failure: &Failure) -> FailureHandling {
        let (error, resets_connection) = match failure {
            Failure::NotConnected(_) | Failure::Silent => (ReportedError::Unreachable, false),
            // Retry once without a backoff. The peer may have restarted, and appends are
            // idempotent.
            Failure::Broken(_) if !self.broke => (ReportedError::Network, true),
            Failure::Broken(_) => (ReportedError::Unreachable, true),
            Failure::TimedOut { heard: false } => (ReportedError::Unreachable, true),
            Failure::TimedOut { heard: true } => {
                self.missed += 1;
                (ReportedError::Timeout, self.missed >= MISSED_MAX)
            }
            Failure::Fault(Fault {
                kind: FaultKind::SnapshotBroken,
                ..
            }) => (ReportedError::Network, false),
            Failure::Fault(Fault {
                kind: FaultKind::NotAdmitted,
                ..
            }) => (ReportedError::Unreachable, true),
            Failure::Fault(_) | Failure::Refused(_) => (ReportedError::Unreachable, false),
            Failure::Malformed(_) => (ReportedError::Unreachable, true),
        };
        match failure {
            Failure::Broken(_) => self.broke = true,
            Failure::Fault(_) => self.on_response(),
            _ => {}
        }
        if resets_connection {
            self.missed = 0;
        }
        FailureHandling {
            error,
            resets_connection,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Failure, FailureHandling, FailureTracker, MISSED_MAX, ReportedError};
    use crate::wire::{Fault, FaultKind};
    use aqueduct_rpc::msg::{Mismatch, RpcError, Status, code};

    fn classify(failure: Failure) -> (ReportedError, bool) {
        let FailureHandling {
            error,
            resets_connection,
        } = FailureTracker::default().classify(&failure);
        (error, resets_connection)
    }

    #[test]
    fn r2_connect_failure_is_unreachable() {
        let refused = Failure::NotConnected("refused".into());
        assert_eq!(classify(refused), (ReportedError::Unreachable, false));
        let wrong = Mismatch::Wire { got: 1, want: 9 };
        let wrong = Failure::of(RpcError::WrongPeer(wrong), true);
        assert_eq!(classify(wrong), (ReportedError::Unreachable, false));
    }

    #[test]
    fn r2_broken_connection_reports_network_error_once_then_unreachable() {
        let mut tracker = FailureTracker::default();
        let broken = Failure::of(RpcError::Unknown("reset".into()), true);
        let classified = |tracker: &mut FailureTracker| {
            let handling = tracker.classify(&broken);
            assert!(handling.resets_connection);
            tracker.on_connected();
            handling.error
        };
        assert_eq!(classified(&mut tracker), ReportedError::Network);
        assert_eq!(classified(&mut tracker), ReportedError::Unreachable);
        assert_eq!(classified(&mut tracker), ReportedError::Unreachable);
        tracker.on_response();
        assert_eq!(
            classified(&mut tracker),
            ReportedError::Network,
            "a response resets the state"
        );
    }

    #[test]
    fn r2_timeout_with_live_peer_keeps_connection() {
        let late = RpcError::Deadline {
            maybe_executed: true,
        };
        assert_eq!(
            classify(Failure::of(late, true)),
            (ReportedError::Timeout, false)
        );
    }

    #[test]
    fn r2_silent_peer_is_unreachable_and_disconnected() {
        let late = RpcError::Deadline {
            maybe_executed: true,
        };
        assert_eq!(
            classify(Failure::of(late, false)),
            (ReportedError::Unreachable, true)
        );
    }

    #[test]
    fn r2_three_consecutive_timeouts_reset_connection() {
        let mut tracker = FailureTracker::default();
        let late = Failure::TimedOut { heard: true };
        for round in 0..4 {
            for missed in 1..=MISSED_MAX {
                let handling = tracker.classify(&late);
                assert_eq!(
                    handling.resets_connection,
                    missed == MISSED_MAX,
                    "round {round}"
                );
            }
            tracker.on_connected();
            assert_eq!(tracker.missed(), 0);
        }
        tracker.classify(&late);
        tracker.classify(&late);
        tracker.on_response();
        assert!(
            !tracker.classify(&late).resets_connection,
            "a response resets the count"
        );
    }

    #[test]
    fn r2_fatal_peer_error_is_unreachable() {
        let fatal = Fault::new(FaultKind::Fatal, "the disk");
        assert_eq!(
            classify(Failure::Fault(fatal)),
            (ReportedError::Unreachable, false)
        );
    }

    #[test]
    fn overloaded_malformed_or_silent_peer_is_reported_unreachable() {
        let busy = RpcError::Remote(Status::refused(code::OVERLOADED, "busy"));
        assert_eq!(
            classify(Failure::of(busy, true)),
            (ReportedError::Unreachable, false)
        );
        let malformed = RpcError::Protocol("what?".into());
        assert_eq!(
            classify(Failure::of(malformed, true)),
            (ReportedError::Unreachable, true)
        );
        assert_eq!(
            classify(Failure::Silent),
            (ReportedError::Unreachable, false)
        );
    }
}
