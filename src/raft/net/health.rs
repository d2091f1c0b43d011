//! What a node can say of its connections to another one.

use std::time::Duration;

/// The status of one connection to a peer.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct ClassHealth {
    /// It is open.
    pub is_open: bool,
    /// How often it was opened.
    pub opened: u64,
    /// Calls in a row that were not answered in time.
    pub missed: u32,
    /// Time since anything came from the peer on it; `None`: unknown.
    pub since_heard: Option<Duration>,
    /// The smoothed round trip; `None`: unknown. Of use for [`RaftProfile::from_measured`](crate::RaftProfile::from_measured).
    pub rtt: Option<Duration>,
}

/// The status of the connections to a peer.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct PeerHealth {
    /// The connection for votes, heartbeats and reads.
    pub control: ClassHealth,
    /// The connection for entries.
    pub log: ClassHealth,
    /// The connection for snapshots.
    pub snapshot: ClassHealth,
    /// The peer's random startup number, or `None` while no connection is open.
    pub incarnation: Option<u64>,
    /// Calls that the peer answered with a failure.
    pub faults: u64,
}
