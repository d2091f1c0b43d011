//! Replaces `standby.rs` on platforms where one poll cannot watch another.

use std::io;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use super::{Condvar, Mutex, Registry, lock};

/// Where the background thread sleeps while it does not run the event loop.
#[derive(Debug, Default)]
pub(crate) struct Standby {
    is_woken: Mutex<bool>,
    woken: Condvar,
}

impl Standby {
    pub(crate) const CAN_WATCH: bool = false;

    pub(crate) fn new(_registry: &Arc<Registry>) -> io::Result<Self> {
        Ok(Standby::default())
    }

    pub(crate) fn watch(&self) -> bool {
        false
    }

    pub(crate) fn unwatch(&self) {}

    /// Ends the current or the next wait.
    pub(crate) fn wake(&self) {
        *lock(&self.is_woken) = true;
        self.woken.notify_one();
    }

    /// Sleeps until woken or until `timeout`. Always returns false, as it cannot see the loop's
    /// events.
    pub(crate) fn wait(&self, timeout: Option<Duration>) -> bool {
        let mut is_woken = lock(&self.is_woken);
        if !*is_woken {
            is_woken = match timeout {
                None => (self.woken.wait(is_woken)).unwrap_or_else(PoisonError::into_inner),
                Some(timeout) => {
                    let woken = self.woken.wait_timeout(is_woken, timeout);
                    woken.unwrap_or_else(PoisonError::into_inner).0
                }
            };
        }
        *is_woken = false;
        false
    }
}
