//! The background thread, which drives a shard's event loop while no application thread does.

pub(super) mod shards;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::event_loop::{EventLoop, Flow, WaitOptions};
use super::shard::Shard;
pub(crate) use super::sys::spawn;
#[cfg(feature = "tokio")]
pub(crate) use super::sys::without_signals;

/// Starts the shard's background thread, unless it has one. Threads are named `aqueduct-N`.
pub(crate) fn serve(shard: &Arc<Shard>) -> io::Result<()> {
    static NUMBER: AtomicUsize = AtomicUsize::new(0);
    let registry = &shard.context.registry;
    shard.driver_lock.begin_background(registry, || {
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let served = shard.clone();
        spawn(format!("aqueduct-{number}"), move || run(served))
    })
}

fn run(shard: Arc<Shard>) {
    // Dropping this guard ends the shard and fails its streams, even during a panic.
    let _guard = EndOnDrop(shard.clone());
    while let Some(mut loop_state) = shard.driver_lock.take_for_background() {
        while !shard.driver_lock.is_requested() {
            let flow = EventLoop::new(&shard, &mut loop_state).iterate(&mut WaitOptions::default());
            if flow == Flow::Stop {
                return;
            }
        }
        shard.driver_lock.release(loop_state);
    }
}

/// Ends the shard when its thread exits, for any reason.
struct EndOnDrop(Arc<Shard>);

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        self.0.end();
    }
}
