//! Lets SIGINT and SIGTERM end the wait at exit. The program's own handler usually only notifies
//! code that has already finished.

use std::ffi::c_int;
use std::sync::atomic::{AtomicI32, Ordering::Relaxed};

use nix::sys::signal::{self, SaFlags, SigAction, SigHandler, SigSet, SigmaskHow, Signal};
use nix::unistd::Pid;

const SIGNALS: [Signal; 2] = [Signal::SIGINT, Signal::SIGTERM];

/// The signal that has arrived, or 0.
static CAUGHT: AtomicI32 = AtomicI32::new(0);

/// Catches the signals that the process does not ignore. Dropping it restores their actions and
/// repeats a caught signal, which then has its usual effect on the exit status.
pub(super) struct Signals {
    actions: [Option<SigAction>; 2],
    mask: Option<SigSet>,
}

impl Signals {
    pub(super) fn catch() -> Signals {
        let ours = SigAction::new(
            SigHandler::Handler(record),
            SaFlags::SA_RESTART,
            SigSet::empty(),
        );
        let actions = SIGNALS.map(|signal| {
            let action = replace(signal, &ours)?;
            if matches!(action.handler(), SigHandler::SigIgn) {
                replace(signal, &action);
            }
            Some(action)
        });
        // A program that waits for the signals has blocked them in all of its threads.
        let mask = SigSet::from_iter(SIGNALS).thread_swap_mask(SigmaskHow::SIG_UNBLOCK);
        Signals {
            actions,
            mask: mask.ok(),
        }
    }

    pub(super) fn has_arrived(&self) -> bool {
        CAUGHT.load(Relaxed) != 0
    }
}

impl Drop for Signals {
    fn drop(&mut self) {
        if let Some(mask) = self.mask {
            // Restoring the previous mask cannot fail.
            _ = mask.thread_set_mask();
        }
        for (signal, action) in SIGNALS.into_iter().zip(self.actions) {
            action.and_then(|it| replace(signal, &it));
        }
        if let Ok(signal) = Signal::try_from(CAUGHT.swap(0, Relaxed)) {
            // A process may always signal itself.
            _ = signal::kill(Pid::this(), signal);
        }
    }
}

extern "C" fn record(signal: c_int) {
    CAUGHT.store(signal, Relaxed);
}

/// Sets the action of a signal, and returns the previous one.
#[expect(unsafe_code, reason = "no safe API can put a program's handler back")]
fn replace(signal: Signal, action: &SigAction) -> Option<SigAction> {
    // SAFETY: `action` is either `record`, which only stores to an atomic, or one that this call has
    // returned for the same signal. This module never calls a returned handler.
    unsafe { signal::sigaction(signal, action) }.ok()
}
