//! Starts the library's threads.
//!
//! They block all signals except those for faults and profiling. On Linux, their scheduling is
//! no worse than that of the process, whatever their caller's is.
//!
//! | Thread | Purpose |
//! |---|---|
//! | `aqueduct-N` | Drives a shard in the background |
//! | `aqueduct-rescue` | Drives the shards of all tokio runtimes that are blocked or parked |
//! | `aqueduct-exit` | Starts with the first socket, and closes the streams at the exit |
//! | `aqueduct-log` | Starts with the first event that is wanted, and calls the `tracing` subscriber |
//! | `aqueduct-offer` | Offers a dropped listener's sockets to other processes, for a restart |
//! | `aqueduct-relay` | Relays packets after a restart, in the old and in the new process |
//! | `aqueduct-lookup` | Resolves a host name for a cluster or a tunnel, or for an async call outside a tokio runtime |
//! | `aqueduct-timer` | Waits for an async timeout on systems without timerfd |

use std::io;

use super::Builder;

/// Starts a detached thread of the library.
pub(crate) fn spawn(name: String, run: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let run = move || {
        reset_scheduling();
        run();
    };
    // The system's error has the kind `WouldBlock`, after which a caller would wait for an event.
    without_signals(|| Builder::new().name(name).spawn(run).map(drop))
        .map_err(|error| io::Error::other(format!("cannot start a thread: {error}")))
}

/// Lifts the calling thread to the scheduling of its process, as far as the system allows.
pub fn reset_scheduling() {
    #[cfg(all(target_os = "linux", not(model)))]
    super::scheduling::reset();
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
