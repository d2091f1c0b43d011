//! Tests with real sockets, threads and processes, for behavior that the simulator cannot cover.
//!
//! All traffic stays on loopback or in the tests' own network namespaces. Some tests measure the
//! memory and descriptors of the whole process, so all tests run one at a time.

use std::env;
use std::io::{self, Write};
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};

mod address_change;
mod calls;
mod calls_close;
mod cycles;
#[cfg(target_os = "linux")]
mod dead_peers;
mod descriptors;
mod detect;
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
mod unreachable;

/// Takes the lock that makes the tests run one at a time.
fn serialize_tests() -> MutexGuard<'static, ()> {
    static LOCK: Mutex<()> = Mutex::new(());
    LOCK.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs `case` in a child process that executes only `test`, with this descriptor limit.
fn in_own_process(test: &str, descriptors: usize, case: fn()) {
    const IS_CHILD: &str = "AQUEDUCT_TEST_IS_CHILD";
    if env::var_os(IS_CHILD).is_some() {
        return case();
    }
    let _serial = serialize_tests();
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
