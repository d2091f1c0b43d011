//! Malicious peers and forged packets: the resources that they can consume, and the harm that they
//! cannot do.
//!
//! `core` tests the state machines in virtual time, and `sockets` tests real sockets on loopback.
//! The tests measure the memory of the process, so they run one at a time.

mod attacker;
mod core;
mod memory;
mod sockets;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Takes the lock that keeps the tests from running concurrently.
fn serialize_tests() -> MutexGuard<'static, ()> {
    static LOCK: Mutex<()> = Mutex::new(());
    LOCK.lock().unwrap_or_else(PoisonError::into_inner)
}
