//! Where no descriptor stands for all that a shard waits for, its thread serves tasks as it serves threads.

use std::sync::Arc;
#[cfg(feature = "tokio")]
use std::task::{Context, Poll};

#[cfg(feature = "tokio")]
use aqueduct_proto::time::Time;

use crate::runtime::shard::Shard;

#[cfg(feature = "tokio")]
pub(crate) use crate::runtime::thread::shards::{common, start};

/// No timer without the runtime's, which it need not have: nobody is woken.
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

/// Its thread looks.
pub(crate) fn poll_now(_shard: &Arc<Shard>) {}

/// Nobody looks but its thread.
pub(crate) fn is_poll_due(_shard: &Shard) -> bool {
    false
}

/// Nobody looks but its thread.
pub(crate) fn on_poll(_shard: &Shard, _has_found: bool) {}
