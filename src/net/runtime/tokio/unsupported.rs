//! Stubs for builds without a driver task, in which the background thread also serves async
//! streams.

use std::sync::Arc;

use crate::runtime::shard::Shard;

#[cfg(feature = "tokio")]
pub(crate) use crate::runtime::thread::shards::{common, start};

/// Does nothing, because the background thread polls the sockets.
pub(crate) fn poll_now(_shard: &Arc<Shard>) {}
