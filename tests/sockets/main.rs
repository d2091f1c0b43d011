//! Tests with real sockets, threads and processes, for behavior that the simulator cannot cover.
//!
//! All traffic stays on loopback or in the tests' own network namespaces. The tests run at the
//! same time, so one that depends on the state of its process uses [`isolated`].

use std::io::{self, Write};
use std::process::Command;
use std::sync::{PoisonError, RwLock, RwLockReadGuard};
use std::{env, thread};

mod address_change;
mod cycles;
#[cfg(target_os = "linux")]
mod dead_peers;
mod dead_routes;
mod descriptors;
#[cfg(target_os = "linux")]
mod direct_readers;
mod eviction;
#[cfg(target_os = "linux")]
mod failover;
mod fairness;
#[cfg(target_os = "linux")]
mod flows;
#[cfg(target_os = "linux")]
mod independence;
mod local_address;
mod path_mtu;
#[cfg(target_os = "linux")]
mod port_parity;
mod process;
mod relayed;
#[cfg(target_os = "linux")]
mod shards;
mod subscriber;
#[cfg(target_os = "linux")]
mod tcp;
#[cfg(target_os = "linux")]
mod threads;
mod trace;

/// The usual descriptor limit of a process.
const DESCRIPTORS: usize = 1_024;

static MACHINE: RwLock<()> = RwLock::new(());

/// Waits until no test holds the guard of [`share_machine`], and keeps further ones from starting.
#[cfg(target_os = "linux")]
fn reserve_machine() -> std::sync::RwLockWriteGuard<'static, ()> {
    MACHINE.write().unwrap_or_else(PoisonError::into_inner)
}

/// Takes the guard that keeps a slow test from running beside one that needs the whole machine.
/// [`isolated`] takes it too.
fn share_machine() -> RwLockReadGuard<'static, ()> {
    MACHINE.read().unwrap_or_else(PoisonError::into_inner)
}

/// Runs `case`, the body of the calling test, in a child process that executes only this test.
///
/// A test needs this if it measures its process or relies on a port being closed. It also needs
/// this to enter a network namespace, because the shared event loop stays where it was started.
/// The child may open [`DESCRIPTORS`] descriptors, and is stopped after five minutes.
fn isolated(case: impl FnOnce()) {
    isolated_with_limit(DESCRIPTORS, case);
}

/// Like [`isolated`], with another descriptor limit.
fn isolated_with_limit(descriptors: usize, case: impl FnOnce()) {
    const IS_CHILD: &str = "AQUEDUCT_TEST_IS_CHILD";
    if env::var_os(IS_CHILD).is_some() {
        return case();
    }
    let _shared = share_machine();
    let current = thread::current();
    let test = current.name().expect("the test's thread has its name");
    let output = Command::new("timeout")
        .args(["300", "sh", "-c"])
        .arg(format!(
            "ulimit -n {descriptors} && exec \"$0\" --exact {test} --show-output"
        ))
        .arg(env::current_exe().expect("this binary"))
        .env(IS_CHILD, "1")
        .output()
        .expect("a shell");
    let stdout = String::from_utf8_lossy(&output.stdout);
    println!("{stdout}");
    // Pass on the child's SKIPPED lines, which the test harness must not capture.
    io::stderr()
        .write_all(&output.stderr)
        .expect("stderr is open");
    let status = output.status;
    assert!(stdout.contains("ok. 1 passed"), "{status}");
}
