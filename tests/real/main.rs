//! Real sockets, real threads, real processes: what no simulation shows.
//!
//! Everything stays on loopback and ends by itself. Some tests count what the process holds, so all of them run
//! one after the other.

use std::sync::{Mutex, MutexGuard, PoisonError};

mod address_change;
mod call_endings;
mod calls;
mod cycles;
mod descriptors;
mod detect;
mod fairness;
#[cfg(target_os = "linux")]
mod flows;
mod own_address;
mod path_mtu;
mod pools;
mod process;
mod relayed;
#[cfg(target_os = "linux")]
mod shards;
mod trace;
mod unreachable;

/// Held by the test that runs.
fn alone() -> MutexGuard<'static, ()> {
    static ALONE: Mutex<()> = Mutex::new(());
    ALONE.lock().unwrap_or_else(PoisonError::into_inner)
}
