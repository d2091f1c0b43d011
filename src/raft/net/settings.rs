//! The settings that the client and server sides of a Raft network share.

use std::fmt::Debug;
use std::panic::RefUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::admission::keys::NodeKeys;
use crate::machine::schema::Schema;

/// The values set through `RaftNetBuilder`.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) group: u64,
    pub(crate) append_bytes_max: usize,
    pub(crate) request_bytes_max: usize,
    pub(crate) connect_timeout: Duration,
    pub(crate) snapshot_idle: Duration,
    pub(crate) snapshot_install: Duration,
    pub(crate) heartbeat: Duration,
    pub(crate) election_max: Duration,
    pub(crate) backoff_max: Duration,
    pub(crate) seed: u64,
    /// A description of the settings that all nodes must share.
    pub(crate) shared_settings: String,
    pub(crate) keys: NodeKeys,
    pub(crate) program: Option<Arc<dyn Program>>,
}

/// The application on this node, which decides with which peers it can replicate.
pub(crate) trait Program: Debug + Send + Sync + RefUnwindSafe {
    /// Returns the encoded schema.
    fn schema(&self) -> Bytes;

    /// Checks the schema of the peer with this encoded ID.
    fn check_peer(&self, peer: &[u8], theirs: Schema) -> Result<(), String>;
}
