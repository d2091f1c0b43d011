//! The status of the connections to a peer.

use std::time::Duration;

/// The status of one connection to a peer.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct ClassHealth {
    /// Whether the connection is open.
    pub is_open: bool,
    /// The number of times that the connection has been opened.
    pub opened: u64,
    /// The number of consecutive calls that timed out.
    #[doc(alias = "consecutive_timeouts")]
    pub missed: u32,
    /// The time since anything was received on the connection, or `None` if unknown.
    #[doc(alias = "idle_time")]
    pub since_heard: Option<Duration>,
    /// The smoothed RTT, or `None` if unknown. It can be passed to
    /// [`RaftProfile::from_measured`](crate::RaftProfile::from_measured).
    pub rtt: Option<Duration>,
}

/// The status of the connections to a peer.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct PeerHealth {
    /// The connection for votes, heartbeats and reads.
    pub control: ClassHealth,
    /// The connection for log entries.
    pub log: ClassHealth,
    /// The connection for snapshots.
    pub snapshot: ClassHealth,
    /// The peer's random startup number, or `None` while no connection is open.
    pub incarnation: Option<u64>,
    /// The number of calls for which the peer returned an error.
    pub faults: u64,
    /// Why the last attempt to connect failed, or why the peer cannot store a snapshot. It may contain
    /// text from the peer.
    #[doc(alias = "last_error")]
    pub problem: Option<String>,
    /// Whether the last attempt to connect failed because the peer's data contradicts the cluster's
    /// records.
    pub is_refused: bool,
}
