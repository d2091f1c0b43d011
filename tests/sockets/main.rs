//! Tests with real sockets, threads and processes, for behavior that the simulator cannot cover.
//!
//! All traffic stays on loopback or in the tests' own network namespaces. Some tests measure the
//! memory and descriptors of the whole process, and others have deadlines, so many run one at a
//! time.

use std::env;
use std::io::{self, Write};
use std::process::Command;
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

mod address_change;
mod calls;
mod calls_close;
mod cycles;
#[cfg(target_os = "linux")]
mod dead_peers;
mod dead_routes;
mod descriptors;
mod detect;
mod eviction;
#[cfg(target_os = "linux")]
mod failover;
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
#[cfg(target_os = "linux")]
mod tcp;
mod trace;

static LOCK: RwLock<()> = RwLock::new(());

/// Takes the lock that makes the tests run one at a time.
fn serialize_tests() -> RwLockWriteGuard<'static, ()> {
    LOCK.write().unwrap_or_else(PoisonError::into_inner)
}

/// Takes the lock for a test that may run beside others. It must not measure this process, or move
/// one of its threads to a network namespace. Its deadlines must need little CPU time.
fn overlap_tests() -> RwLockReadGuard<'static, ()> {
    LOCK.read().unwrap_or_else(PoisonError::into_inner)
}

/// Runs `case` in a child process that executes only `test`, with this descriptor limit.
fn in_own_process(test: &str, descriptors: usize, case: fn()) {
    in_own_process_under(serialize_tests, test, descriptors, case);
}

/// Like [`in_own_process`], but the parent holds the guard that `lock` returns.
fn in_own_process_under<G>(lock: fn() -> G, test: &str, descriptors: usize, case: fn()) {
    const IS_CHILD: &str = "AQUEDUCT_TEST_IS_CHILD";
    if env::var_os(IS_CHILD).is_some() {
        return case();
    }
    let _guard = lock();
    let output = Command::new("timeout")
        .args(["50", "sh", "-c"])
        .arg(format!(
            "ulimit -n {descriptors} && exec \"$0\" --exact {test}"
        ))
        .arg(env::current_exe().expect("this binary"))
        .env(IS_CHILD, "1")
        .output()
        .expect("a shell");
    let stdout = String::from_utf8_lossy(&output.stdout);
    // Pass on the child's SKIPPED lines, which the test harness must not capture.
    io::stderr()
        .write_all(&output.stderr)
        .expect("stderr is open");
    assert!(stdout.contains("ok. 1 passed"), "{stdout}");
}
