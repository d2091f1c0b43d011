//! Replacements for `std::thread`. Threads are counted, to detect when all of them are blocked.

use std::io;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use shuttle::thread::ThreadId;

use super::sync::{Condvar, Mutex, held};
use super::world;

/// Replaces `std::thread::Builder`.
pub(crate) struct Builder;

impl Builder {
    pub(crate) fn new() -> Self {
        Builder
    }

    pub(crate) fn name(self, _: String) -> Self {
        self
    }

    pub(crate) fn spawn(self, act: impl FnOnce() + Send + 'static) -> io::Result<()> {
        begin(act);
        Ok(())
    }
}

/// Returns the ID of the calling thread.
pub(crate) fn current_id() -> ThreadId {
    shuttle::thread::current().id()
}

/// Sleeps in virtual time.
pub fn sleep(time: Duration) {
    let mutex = Mutex::new(());
    drop(Condvar::new().wait_timeout(held(mutex.lock()), time));
}

/// A handle for waiting until a thread ends.
pub struct JoinHandle<T> {
    result: Arc<(Mutex<Option<T>>, Condvar)>,
}

/// Spawns a thread.
pub fn spawn<T: Send + 'static>(act: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    let result = Arc::new((Mutex::new(None), Condvar::new()));
    let theirs = result.clone();
    begin(move || {
        let value = act();
        let (slot, done) = &*theirs;
        *held(slot.lock()) = Some(value);
        done.notify_all();
    });
    JoinHandle { result }
}

impl<T> JoinHandle<T> {
    /// Waits for the thread and returns its result. Virtual time may pass meanwhile.
    pub fn join(self) -> T {
        let (slot, done) = &*self.result;
        let mut slot = held(slot.lock());
        loop {
            if let Some(value) = slot.take() {
                return value;
            }
            slot = held(done.wait(slot));
        }
    }
}

fn begin(act: impl FnOnce() + Send + 'static) {
    struct ExitGuard;
    impl Drop for ExitGuard {
        fn drop(&mut self) {
            world::leave();
        }
    }
    world::enter();
    shuttle::thread::spawn(move || {
        let _guard = ExitGuard;
        act();
    });
}
