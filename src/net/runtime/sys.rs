//! The system's locks, threads, clock and event polling.
//!
//! `tests/interleavings` compiles the same runtime against simulated versions, where a test
//! scheduler chooses which thread runs at each step.

pub(crate) mod clock;
pub(super) mod direct;
#[cfg(model)]
#[path = "../../../tests/interleavings/src/model.rs"]
pub mod model;
mod namespace;
pub(crate) mod process;
#[cfg(all(target_os = "linux", not(model)))]
mod scheduling;
#[cfg(not(model))]
mod slabs;
pub(super) mod socket;
#[cfg_attr(model, path = "sys/no_tcp.rs")]
pub(super) mod tcp;
mod threads;
#[cfg(not(model))]
#[cfg_attr(not(target_os = "linux"), path = "sys/no_timer_fd.rs")]
mod timer_fd;

use std::io;
use std::sync::PoisonError;

pub(crate) use namespace::Namespace;
pub(super) use process::Process;
pub use threads::reset_scheduling;
pub(crate) use threads::spawn;
#[cfg(feature = "tokio")]
pub(crate) use threads::without_signals;

#[cfg(not(model))]
pub(crate) use std::{
    sync::{
        Condvar, Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard,
        atomic::{AtomicBool, AtomicUsize},
    },
    thread::{Builder, yield_now},
};

#[cfg(not(model))]
pub(super) use {
    mio::{Events, Interest, Poll, Registry, Token, Waker},
    timer_fd::TimerFd,
};

#[cfg(model)]
pub(crate) use model::{
    AtomicBool, AtomicUsize, Builder, Condvar, Events, Interest, Mutex, MutexGuard, Poll, Registry,
    RwLock, RwLockReadGuard, RwLockWriteGuard, ThreadId, TimerFd, Token, Waker, current_id,
};

/// Does nothing, because in model tests the simulated scheduler may switch threads at any step.
#[cfg(model)]
pub(super) fn yield_now() {}

/// Identifies a running thread. Unlike std's ID, it is available in an exit handler.
#[cfg(not(model))]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ThreadId(std::num::NonZeroUsize);

#[cfg(not(model))]
pub(super) fn current_id() -> ThreadId {
    thread_local! {
        static MARKER: u8 = const { 0 };
    }
    MARKER.with(|marker| ThreadId(std::ptr::NonNull::from(marker).addr()))
}

/// Locks a mutex and ignores poisoning, so that one thread's panic does not spread to others. If
/// the event loop panics, ending its shard reports the failure to all waiters.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns a seed for an endpoint's random number generator.
#[cfg(not(model))]
pub(super) fn seed() -> io::Result<[u8; 32]> {
    let mut seed = [0; 32];
    getrandom::fill(&mut seed).map_err(io::Error::other)?;
    Ok(seed)
}

#[cfg(model)]
pub(super) fn seed() -> io::Result<[u8; 32]> {
    Ok(model::seed())
}
