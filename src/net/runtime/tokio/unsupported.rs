//! Where no descriptor stands for all that a shard waits for, its thread serves tasks as it serves threads.

#[cfg(feature = "_tasks")]
use std::sync::Arc;
#[cfg(feature = "tokio")]
use std::task::{Context, Poll};

use aqueduct_proto::time::Time;

#[cfg(feature = "_tasks")]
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
#[cfg(feature = "_tasks")]
pub(crate) fn poll_now(_shard: &Arc<Shard>) {}

/// Nobody looks but its thread.
#[cfg(feature = "_tasks")]
pub(crate) fn is_poll_due(_shard: &Shard) -> bool {
    false
}

/// Nobody looks but its thread.
#[cfg(feature = "_tasks")]
pub(crate) fn on_poll(_shard: &Shard, _has_found: bool) {}

#[derive(Debug)]
pub(crate) struct BlockingDriver;

impl BlockingDriver {
    pub(crate) fn new() -> Self {
        BlockingDriver
    }

    pub(crate) fn is_needed(&self) -> bool {
        false
    }

    pub(crate) fn limit(&self, until: Option<Time>) -> Option<Time> {
        until
    }

    pub(crate) fn serve(&self) {}
}
