//! Tests what happens to streams when a process exits or forks.
//!
//! The standard test harness would run the code under test on threads other than `main`. This
//! binary is therefore its own harness, and starts each child process by running itself.

#[cfg(unix)]
mod children;
#[cfg(unix)]
mod parent;

/// Only Unix has an exit handler. The command's tests cover the `ExitGuard` that Windows needs.
fn main() {
    #[cfg(unix)]
    parent::run();
}
