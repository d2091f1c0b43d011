//! What the runtime stands on: the system's locks, threads and events. In the model (`tests/model`) they are those
//! of a world in which a test chooses who goes on at each step, and the same runtime is compiled over them.

pub(crate) mod clock;
#[cfg(model)]
#[path = "../../../tests/model/src/model.rs"]
pub mod model;
mod namespace;
pub(super) mod process;
#[cfg(not(model))]
mod slabs;
pub(super) mod socket;
#[cfg(not(model))]
#[cfg_attr(
    any(not(target_os = "linux"), feature = "_portable"),
    path = "sys/portable_standby.rs"
)]
mod standby;
#[cfg(not(model))]
#[cfg_attr(not(target_os = "linux"), path = "sys/no_timer_fd.rs")]
mod timer_fd;

use std::io;
use std::sync::PoisonError;

pub(crate) use namespace::Namespace;
pub(super) use process::Process;

#[cfg(not(model))]
pub(crate) use std::{
    sync::{
        Condvar, Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard,
        atomic::{AtomicBool, AtomicU64, AtomicUsize},
    },
    thread::{Builder, yield_now},
};

#[cfg(not(model))]
pub(super) use {
    mio::{Events, Interest, Poll, Registry, Token, Waker},
    standby::Standby,
    timer_fd::TimerFd,
};

#[cfg(model)]
pub(crate) use model::{
    AtomicBool, AtomicU64, AtomicUsize, Builder, Condvar, Events, Interest, Mutex, MutexGuard,
    Poll, Registry, RwLock, RwLockReadGuard, RwLockWriteGuard, Standby, ThreadId, TimerFd, Token,
    Waker, current_id,
};

/// In the model any thread may go on at any step.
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

/// Locks a mutex. Poison is passed over: a panic of one thread must not become one of another, and a
/// loop that panicked is told to all waiters by its end.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// What an endpoint draws all its random numbers from.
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
