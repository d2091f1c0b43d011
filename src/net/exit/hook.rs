//! Flushes the streams when the process exits normally.
//!
//! The flush runs on a dedicated *flush thread*, because it may block forever on a lock. The exit
//! handler only wakes that thread, and waits as long as heartbeats arrive (see `watchdog.rs`). The
//! thread is started in advance, because some versions of `std` cannot start one in an exit
//! handler.
//!
//! Windows runs the handler with the threads alive only after `main` has returned. Otherwise there
//! is nothing that it could wait for, and it must not delay the exit.

use std::panic::catch_unwind;
use std::process;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc::{self, Sender};
use std::sync::{Mutex, Once};

use socket2::{Domain, Socket, Type};

use super::flush::{Timeouts, close_and_deliver};
use super::timeouts;
use super::watchdog::Latch;
use crate::runtime::{self, sys::lock};

/// The ID of the process that last called [`install`]. A forked child that has opened no socket
/// must not run the exit handler, because it may have inherited locked mutexes.
static OWNER: AtomicU32 = AtomicU32::new(0);
/// The channel that wakes the flush thread of the process in [`OWNER`].
static HELPER: Mutex<Option<Sender<Timeouts>>> = Mutex::new(None);
static FLUSHING: Latch = Latch::new(1);

/// Registers the exit handler, and starts the flush thread once per process.
pub(super) fn install() {
    static REGISTER: Once = Once::new();
    let id = runtime::sys::process::id();
    let is_installed = || OWNER.load(Ordering::Acquire) == id;
    if is_installed() {
        return;
    }
    let mut slot = lock(&HELPER);
    if is_installed() {
        return;
    }
    // A DLL's handlers run under the loader lock, for which the threads of a flush would wait.
    #[cfg(windows)]
    if process_path::get_dylib_path() != process_path::get_executable_path() {
        return OWNER.store(id, Ordering::Release);
    }
    let (sender, receiver) = mpsc::channel();
    let helper = runtime::spawn("aqueduct-exit".into(), move || {
        if let Ok(timeouts) = receiver.recv() {
            flush(timeouts);
        }
    });
    // Leak the old sender, which was inherited through `fork`. Dropping it would take its channel's
    // lock, which a thread of the parent may have held during the fork.
    std::mem::forget(std::mem::replace(&mut *slot, helper.ok().map(|()| sender)));
    REGISTER.call_once(|| {
        #[expect(unsafe_code, reason = "std has no exit hook")]
        // SAFETY: `atexit` only stores the pointer. `run` has the required ABI, lives as long as
        // the code that registers it, does not unwind and does not call `exit`.
        let status = unsafe { libc::atexit(run) };
        if status != 0 {
            aqueduct_proto::log!(
                WARN,
                "cannot register an exit handler; unsent data will be lost at exit"
            );
        }
    });
    OWNER.store(id, Ordering::Release);
}

extern "C" fn run() {
    if OWNER.load(Ordering::Relaxed) != process::id() || cfg!(windows) && is_torn_down() {
        return;
    }
    let is_panicking = std::thread::panicking();
    let timeouts = timeouts(is_panicking);
    let helper = lock(&HELPER).take();
    if helper.is_some_and(|helper| helper.send(timeouts).is_ok()) {
        // If a shard is blocked, the flush thread goes without a heartbeat for `timeouts.lock`
        // before it skips that shard. Wait twice as long, so that it can still flush the other
        // shards.
        FLUSHING.wait(timeouts.lock * 2);
    } else if !is_panicking {
        flush(timeouts);
    }
}

/// Returns whether Windows has taken away the threads or the sockets.
///
/// `ExitProcess` ends all other threads before any handler runs, and lets no new one start. A host
/// program in another language may have called `WSACleanup`.
fn is_torn_down() -> bool {
    const WSANOTINITIALISED: i32 = 10_093;
    runtime::spawn("aqueduct-exit".into(), || {}).is_err()
        || Socket::new(Domain::IPV4, Type::DGRAM, None)
            .is_err_and(|it| it.raw_os_error() == Some(WSANOTINITIALISED))
}

fn flush(timeouts: Timeouts) {
    let _ = catch_unwind(|| close_and_deliver(timeouts));
    FLUSHING.count_down();
}
