//! Gives a test a process of its own.

use std::process::{Command, Stdio};
use std::{env, thread};

/// Runs `case`, the body of the calling test, in a child process that executes only this test.
///
/// A test needs this if it counts descriptors, needs most of them, or waits for all streams. So
/// does one that expects a socket to be closed, because a starting child of another test holds it.
pub(crate) fn isolated(case: impl FnOnce()) {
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
