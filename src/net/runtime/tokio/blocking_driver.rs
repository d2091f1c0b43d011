//! [`BlockingDriver`]: a thread that blocks where its runtime would have to run does that runtime's part meanwhile.
//!
//! While the only thread of a runtime blocks in `connect`, the kernel completes the handshake with a listener of the same runtime, and
//! acknowledges what is written. Here a task of the runtime does so, which cannot run then: nobody would answer.

use std::sync::Arc;
use std::time::Duration;

use aqueduct_proto::time::Time;
use tokio::runtime::{Handle, RuntimeFlavor};

use super::driver;
use crate::runtime::shard::Shard;
use crate::runtime::sys::clock;

/// So often it looks after the runtime's connections.
const TICK: Duration = Duration::from_millis(1);

/// The shards of the runtime whose only thread this may be; none elsewhere.
#[derive(Debug)]
pub(crate) struct BlockingDriver {
    shards: Vec<Arc<Shard>>,
}

impl BlockingDriver {
    /// For a thread that is about to block.
    pub(crate) fn new() -> Self {
        let here = Handle::try_current().ok();
        let here = here.filter(|it| it.runtime_flavor() == RuntimeFlavor::CurrentThread);
        BlockingDriver {
            shards: here.map_or_else(Vec::new, |handle| driver::shards_of(handle.id())),
        }
    }

    /// Whether there is anything to do while the thread blocks.
    pub(crate) fn is_needed(&self) -> bool {
        !self.shards.is_empty()
    }

    /// When a wait until `until` is to be interrupted.
    pub(crate) fn limit(&self, until: Option<Time>) -> Option<Time> {
        let tick = self.is_needed().then(|| clock::now() + TICK);
        until.into_iter().chain(tick).min()
    }

    /// Does what there is to do. Not under the lock of a connection.
    pub(crate) fn serve(&self) {
        self.shards.iter().for_each(driver::poll_now);
    }
}
