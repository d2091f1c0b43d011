//! Tests with real sockets, threads and processes, for behavior that the simulator cannot cover.
//!
//! All traffic stays on loopback or in the tests' own network namespaces. Some tests measure the
//! memory and descriptors of the whole process, so all tests run one at a time.

use std::sync::{Mutex, MutexGuard, PoisonError};

mod address_change;
mod calls;
mod calls_close;
mod cycles;
mod descriptors;
mod detect;
mod fairness;
#[cfg(target_os = "linux")]
mod flows;
mod local_address;
mod path_mtu;
mod pools;
mod process;
mod relayed;
#[cfg(target_os = "linux")]
mod shards;
mod trace;
mod unreachable;

/// Takes the lock that makes the tests run one at a time.
fn serialize_tests() -> MutexGuard<'static, ()> {
    static LOCK: Mutex<()> = Mutex::new(());
    LOCK.lock().unwrap_or_else(PoisonError::into_inner)
}
