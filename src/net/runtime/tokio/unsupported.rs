//! Stubs for builds without a driver task, in which the background thread also serves async
//! streams.

use std::sync::Arc;

use crate::runtime::shard::Shard;

#[cfg(feature = "tokio")]
pub(crate) use crate::runtime::thread::shards::{common, start};

/// Does nothing, because the background thread polls the sockets.
pub(crate) fn poll_now(_shard: &Arc<Shard>) {}

/// Returns false, because tasks never poll the sockets here.
pub(crate) fn is_poll_due(_shard: &Shard) -> bool {
    false
}

/// Does nothing, because tasks never poll the sockets here.
pub(crate) fn on_poll(_shard: &Shard, _has_found: bool) {}
