//! Shuts down gracefully on Ctrl-C, by making blocked reads and writes return.
//!
//! The handler sets a flag, shuts down every watched stream, and calls the subscribers. A blocked
//! thread then gets an end of file or an error, sees the flag, and cleans up. A second Ctrl-C exits
//! the process immediately.

use std::collections::BTreeMap;
use std::net::Shutdown;
use std::process;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::transport::Stream;

/// The exit code after Ctrl-C: 128 + SIGINT, by shell convention.
pub const EXIT_CODE: u8 = 130;

/// A shared handle to the Ctrl-C flag, and to the streams and callbacks that Ctrl-C wakes.
#[derive(Clone, Default)]
pub struct Interrupt(Arc<Shared>);

#[derive(Default)]
struct Shared {
    requested: AtomicBool,
    next_key: AtomicUsize,
    streams: Mutex<BTreeMap<usize, Stream>>,
    subscribers: Mutex<Vec<Box<dyn Fn() + Send>>>,
}

impl Interrupt {
    /// Installs the process-wide signal handler.
    ///
    /// # Errors
    ///
    /// Fails on a system error, or if a handler is already installed.
    pub fn install() -> Result<Interrupt, ctrlc::Error> {
        let interrupt = Interrupt::default();
        let handler = interrupt.clone();
        ctrlc::set_handler(move || handler.raise())?;
        Ok(interrupt)
    }

    /// Returns whether Ctrl-C was pressed.
    pub fn is_requested(&self) -> bool {
        self.0.requested.load(Ordering::SeqCst)
    }

    /// Shuts `stream` down on Ctrl-C, as long as the returned guard lives.
    ///
    /// # Errors
    ///
    /// Fails if the stream cannot be cloned.
    pub fn watch(&self, stream: &Stream) -> std::io::Result<Watched> {
        let key = self.0.next_key.fetch_add(1, Ordering::Relaxed);
        lock(&self.0.streams).insert(key, stream.try_clone()?);
        // If Ctrl-C came before the stream was registered, the handler did not shut it down.
        if self.is_requested() {
            shut_down(stream);
        }
        Ok(Watched {
            interrupt: self.clone(),
            key,
        })
    }

    /// Calls `wake` on Ctrl-C, at least once.
    pub fn subscribe(&self, wake: impl Fn() + Send + 'static) {
        let mut subscribers = lock(&self.0.subscribers);
        // If Ctrl-C came before the lock was taken, the handler has missed this callback.
        if self.is_requested() {
            wake();
        }
        subscribers.push(Box::new(wake));
    }

    /// Acts as if Ctrl-C was pressed, for a program that has its own handler.
    pub fn raise(&self) {
        if self.0.requested.swap(true, Ordering::SeqCst) {
            crate::transport::skip_exit_drain();
            process::exit(i32::from(EXIT_CODE));
        }
        lock(&self.0.streams).values().for_each(shut_down);
        lock(&self.0.subscribers).iter().for_each(|wake| wake());
    }
}

/// A guard that keeps a stream registered with the handler until it is dropped.
pub struct Watched {
    interrupt: Interrupt,
    key: usize,
}

impl Drop for Watched {
    fn drop(&mut self) {
        lock(&self.interrupt.0.streams).remove(&self.key);
    }
}

/// Shuts `stream` down. Ignores errors, because no thread blocks on a stream that is already
/// closed.
fn shut_down(stream: &Stream) {
    let _ = stream.shutdown(Shutdown::Both);
}

/// Locks `mutex`. Ignores poisoning, because every update leaves the data consistent.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
