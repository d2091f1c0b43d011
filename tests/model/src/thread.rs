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
    answer: Arc<(Mutex<Option<T>>, Condvar)>,
}

/// Spawns a thread.
pub fn spawn<T: Send + 'static>(act: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    let answer = Arc::new((Mutex::new(None), Condvar::new()));
    let theirs = answer.clone();
    begin(move || {
        let given = act();
        let (slot, told) = &*theirs;
        *held(slot.lock()) = Some(given);
        told.notify_all();
    });
    JoinHandle { answer }
}

impl<T> JoinHandle<T> {
    /// Waits for the thread and returns its result. Virtual time may pass meanwhile.
    pub fn join(self) -> T {
        let (slot, told) = &*self.answer;
        let mut slot = held(slot.lock());
        loop {
            if let Some(given) = slot.take() {
                return given;
            }
            slot = held(told.wait(slot));
        }
    }
}

fn begin(act: impl FnOnce() + Send + 'static) {
    struct Leaving;
    impl Drop for Leaving {
        fn drop(&mut self) {
            world::leave();
        }
    }
    world::enter();
    shuttle::thread::spawn(move || {
        let _leaving = Leaving;
        act();
    });
}
