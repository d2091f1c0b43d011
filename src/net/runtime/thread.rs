//! The background thread, which runs the event loop of a shard that has no tokio task.

pub(super) mod shards;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::event_loop::{EventLoop, Flow, Idle};
use super::reader::Waits;
use super::shard::Shard;
pub(crate) use super::sys::spawn;
#[cfg(feature = "tokio")]
pub(crate) use super::sys::without_signals;

/// Starts the shard's background thread, unless it has one. Threads are named `aqueduct-N`.
pub(crate) fn serve(shard: &Arc<Shard>) -> io::Result<()> {
    static NUMBER: AtomicUsize = AtomicUsize::new(0);
    shard.driver_lock.begin_thread(|| {
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let served = shard.clone();
        spawn(format!("aqueduct-{number}"), move || run(served))
    })
}

fn run(shard: Arc<Shard>) {
    // Dropping this guard ends the shard and fails its streams, even during a panic.
    let _guard = EndOnDrop(shard.clone());
    if let Some(mut loop_state) = shard.driver_lock.take_for_thread() {
        let mut event_loop = EventLoop::new(&shard, &mut loop_state);
        let mut waits = Waits::new();
        while event_loop.iterate(Idle::Sleep(&mut waits)) == Flow::Continue {}
    }
}

/// Ends the shard when its thread exits, for any reason.
struct EndOnDrop(Arc<Shard>);

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        self.0.end();
    }
}
