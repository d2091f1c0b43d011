//! The settings that the client and server sides of a Raft network share.

use std::time::Duration;

use super::keys::NodeKeys;

/// The values set through `RaftNetBuilder`.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) group: u64,
    pub(super) append_bytes_max: usize,
    pub(super) request_bytes_max: usize,
    pub(super) connect_timeout: Duration,
    pub(super) snapshot_idle: Duration,
    pub(super) snapshot_install: Duration,
    pub(super) heartbeat: Duration,
    pub(super) election_max: Duration,
    pub(super) backoff_max: Duration,
    pub(super) seed: u64,
    /// A description of the settings that all nodes must share.
    pub(super) shared_settings: String,
    pub(super) keys: NodeKeys,
}
