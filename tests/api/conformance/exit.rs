//! Written data arrives from a process whose `main` returns.

use std::env;
use std::io::{Read, Write};
use std::process::{Command, Stdio};

use aqueduct::{Config, Listener, Stream};
use aqueduct_testkit::wait::{bytes, with_watchdog};

/// Makes the test the child, and names its parent's address.
const PARENT: &str = "AQUEDUCT_TEST_PARENT";
/// The data fits into the send buffer, but takes many round trips with the parent's window.
const BYTES: usize = 900_000;
const WINDOW: u32 = 50_000;

#[test]
fn everything_arrives_after_main_returns() {
    // The harness returns from `main` once this test has passed.
    if let Ok(parent) = env::var(PARENT) {
        let mut stream = Stream::connect(parent).unwrap();
        return stream.write_all(&bytes(1, BYTES)).unwrap();
    }
    let config = Config::new().with_receive_window(WINDOW);
    let listener = Listener::bind_with("127.0.0.1:0", &config).unwrap();
    let mut child = Command::new(env::current_exe().unwrap())
        .args([
            "--exact",
            "conformance::exit::everything_arrives_after_main_returns",
        ])
        .env(PARENT, listener.local_addr().unwrap().to_string())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    with_watchdog(move || {
        let (mut stream, mut got) = (listener.accept().unwrap().0, Vec::new());
        assert!(child.wait().unwrap().success());
        stream.read_to_end(&mut got).unwrap();
        assert!(got == bytes(1, BYTES), "{} bytes have arrived", got.len());
    });
}
