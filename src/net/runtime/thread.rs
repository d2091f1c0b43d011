//! The background thread, which drives a shard's event loop while no application thread does.

pub(super) mod shards;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use aqueduct_proto::time::Time;

use super::driver_lock::{Handover, Step};
use super::event_loop::{EventLoop, Flow, WaitOptions};
use super::shard::Shard;
use super::sys::Builder;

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

/// Starts a detached thread of the library.
pub(crate) fn spawn(name: String, run: impl FnOnce() + Send + 'static) -> io::Result<()> {
    without_signals(|| Builder::new().name(name).spawn(run).map(drop))
}

/// Calls `spawn` with all signals blocked except faults and `SIGPROF`, so that the new thread
/// inherits that mask. The application may have blocked signals in order to wait for them, and they
/// must not be delivered to a library thread instead.
#[cfg(all(target_os = "linux", not(model)))]
pub(crate) fn without_signals<T>(spawn: impl FnOnce() -> T) -> T {
    use nix::sys::signal::{SigSet, SigmaskHow, Signal};

    let mut others = SigSet::all();
    for own in [
        Signal::SIGSEGV,
        Signal::SIGBUS,
        Signal::SIGILL,
        Signal::SIGFPE,
        Signal::SIGTRAP,
        Signal::SIGSYS,
        Signal::SIGPROF,
    ] {
        others.remove(own);
    }
    let before = others.thread_swap_mask(SigmaskHow::SIG_SETMASK);
    let spawned = spawn();
    if let Ok(before) = before {
        // Restoring the previous mask cannot fail.
        _ = before.thread_set_mask();
    }
    spawned
}

#[cfg(not(all(target_os = "linux", not(model))))]
pub(crate) fn without_signals<T>(spawn: impl FnOnce() -> T) -> T {
    spawn()
}

fn run(shard: Arc<Shard>) {
    // Dropping this guard ends the shard and fails its streams, even during a panic.
    let _guard = EndOnDrop(shard.clone());
    while let Some(mut loop_state) = shard.driver_lock.take_for_background() {
        loop {
            let step = shard.driver_lock.next_step();
            let mut options = WaitOptions {
                limit: (step != Step::Block).then_some(Time::ZERO),
                ..WaitOptions::default()
            };
            if step == Step::Yield {
                break shard.driver_lock.release(loop_state, Handover::Immediate);
            }
            match EventLoop::new(&shard, &mut loop_state).iterate(&mut options) {
                Ok(Flow::Continue) => {}
                Ok(Flow::Stop) => return,
                Err(error) => {
                    tracing::warn!(%error, "event loop failed; closing its connections");
                    return;
                }
            }
            let is_done = step == Step::Poll && !loop_state.has_more();
            if is_done && EventLoop::new(&shard, &mut loop_state).arm_timer() {
                break shard.driver_lock.release(loop_state, Handover::OnEvent);
            }
        }
    }
}

/// Ends the shard when its thread exits, for any reason.
struct EndOnDrop(Arc<Shard>);

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        self.0.end();
    }
}
