//! Tests of the stream APIs. They share a program, because Cargo runs programs one after another.

mod conformance;
#[cfg(target_os = "linux")]
mod differential;
mod loopback;
#[cfg(target_os = "linux")]
mod mio_api;
mod std_api;
mod tokio_api;

use std::process::{Command, Stdio};
use std::{env, thread};

/// Runs `case`, the body of the calling test, in a child process that executes only this test.
///
/// A test needs this if it counts descriptors, needs most of them, or waits for all streams.
fn isolated(case: impl FnOnce()) {
    const IS_CHILD: &str = "AQUEDUCT_TEST_IS_CHILD";
    if env::var_os(IS_CHILD).is_some() {
        return case();
    }
    let current = thread::current();
    let test = current.name().expect("the test's thread has its name");
    let output = Command::new(env::current_exe().expect("this program"))
        .args(["--exact", test, "--show-output"])
        .env(IS_CHILD, "1")
        .stderr(Stdio::inherit())
        .output()
        .expect("this program starts");
    let stdout = String::from_utf8_lossy(&output.stdout);
    println!("{stdout}");
    assert!(stdout.contains("ok. 1 passed"), "{}", output.status);
}
