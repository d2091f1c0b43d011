//! The settings that the client and server sides of a Raft network share.

use std::fmt::Debug;
use std::panic::RefUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::keys::NodeKeys;
use super::schema::Schema;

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
    pub(super) program: Option<Arc<dyn Program>>,
}

/// The application on this node, which decides with which peers it can replicate.
pub(crate) trait Program: Debug + Send + Sync + RefUnwindSafe {
    /// Returns the encoded schema.
    fn schema(&self) -> Bytes;

    /// Checks the schema of the peer with this encoded ID.
    fn check_peer(&self, peer: &[u8], theirs: Schema) -> Result<(), String>;
}
