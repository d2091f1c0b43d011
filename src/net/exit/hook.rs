//! Runs a function when the process exits normally.

use std::panic::catch_unwind;
use std::process;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};

use tracing::subscriber::{NoSubscriber, with_default};

static HANDLER: OnceLock<fn()> = OnceLock::new();
/// The process that last called [`install`]. A forked child that opened nothing must not run the
/// handler, because it may have inherited locked mutexes.
static OWNER: AtomicU32 = AtomicU32::new(0);

/// Runs `handler` at exit. Only the first call registers one.
pub(super) fn install(handler: fn()) {
    OWNER.store(process::id(), Ordering::Relaxed);
    if HANDLER.set(handler).is_err() {
        return;
    }
    #[expect(unsafe_code, reason = "std has no exit hook")]
    // SAFETY: `atexit` only stores the pointer. `run` has the required ABI, lives as long as the
    // code that registers it, does not unwind and does not call `exit`.
    let status = unsafe { libc::atexit(run) };
    if status != 0 {
        tracing::warn!("cannot register an exit handler; unsent data will be lost at exit");
    }
}

extern "C" fn run() {
    let is_owner = OWNER.load(Ordering::Relaxed) == process::id();
    if let Some(&handler) = HANDLER.get().filter(|_| is_owner) {
        // This thread's thread-locals are already destroyed, which makes some subscribers panic.
        let _ = catch_unwind(|| with_default(NoSubscriber::new(), handler));
    }
}
