//! Stubs for builds without a driver task, in which the background thread also serves async
//! streams.

use std::sync::Arc;
#[cfg(feature = "tokio")]
use std::task::{Context, Poll};

#[cfg(feature = "tokio")]
use aqueduct_proto::time::Time;

use crate::runtime::shard::Shard;

#[cfg(feature = "tokio")]
pub(crate) use crate::runtime::thread::shards::{common, start};

/// A timer that never wakes its task, because there is no timerfd and tokio's timer may be
/// disabled.
#[cfg(feature = "tokio")]
#[derive(Debug, Default)]
pub(crate) struct Sleep;

#[cfg(feature = "tokio")]
impl Sleep {
    pub(crate) fn poll(&mut self, until: Time, _cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        if until <= crate::runtime::sys::clock::now() {
            Poll::Ready(Ok(()))
        } else {
            Poll::Pending
        }
    }
}

/// Does nothing, because the background thread polls the sockets.
pub(crate) fn poll_now(_shard: &Arc<Shard>) {}

/// Returns false, because tasks never poll the sockets here.
pub(crate) fn is_poll_due(_shard: &Shard) -> bool {
    false
}

/// Does nothing, because tasks never poll the sockets here.
pub(crate) fn on_poll(_shard: &Shard, _has_found: bool) {}
