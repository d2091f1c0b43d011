//! What happens to streams when a process exits or forks.
//!
//! A test harness would put other threads between `main` and the code under test. This binary is
//! therefore its own harness, and runs itself as each child.

mod children;

use std::env;
use std::io::{ErrorKind, Read};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use aqueduct::{Config, Listener, Stream};
use aqueduct_testkit::wait::{assert_bytes, watched};

use crate::children::{BYTES, ROLES};

const ROLE: &str = "AQUEDUCT_TEST_ROLE";
const PEER: &str = "AQUEDUCT_TEST_PEER";
/// The receive window of the parent. Most data is therefore unsent when the child exits.
const WINDOW: u32 = 50_000;

/// Tests of the exit's time limits. They mostly wait, so they run in parallel.
const LIMITS: [(&str, fn()); 4] = [
    (
        "a_slow_reader_gets_everything",
        a_slow_reader_gets_everything,
    ),
    ("a_stalled_reader_is_reported", a_stalled_reader_is_reported),
    ("an_explicit_limit_applies", an_explicit_limit_applies),
    ("a_limit_of_zero_is_silent", a_limit_of_zero_is_silent),
];

fn main() {
    if let Ok(role) = env::var(ROLE) {
        return children::play(&role, env::var(PEER).expect("set with the role"));
    }
    let limits = LIMITS.map(|(name, test)| (name, thread::spawn(move || watched(test))));
    for (role, _) in ROLES {
        watched(move || everything_arrives_from_a_child_that(role));
        println!("test row_21_everything_arrives_from_a_process_that {role} ... ok");
    }
    for (name, test) in limits {
        test.join().expect(name);
        println!("test {name} ... ok");
    }
    let passed = ROLES.len() + LIMITS.len();
    println!(
        "\ntest result: ok. {passed} passed; 0 failed; 0 ignored; 0 measured; 0 filtered out\n"
    );
}

fn start(role: &str) -> (Child, Stream) {
    let config = Config::new().with_receive_window(WINDOW);
    let listener = Listener::bind_with("127.0.0.1:0", &config).expect("a free port");
    let child = Command::new(env::current_exe().expect("this binary"))
        .env(ROLE, role)
        .env(PEER, listener.local_addr().expect("bound").to_string())
        .stderr(Stdio::piped())
        .spawn()
        .expect("this binary runs");
    (child, listener.accept().expect("the child connects").0)
}

fn pause(time: Duration) {
    let (_sender, never) = mpsc::channel::<()>();
    let _ = never.recv_timeout(time);
}

/// Waits for a successful exit, and returns the child's stderr.
fn finish(child: Child) -> String {
    let output = child.wait_with_output().expect("it ends");
    let said = String::from_utf8(output.stderr).expect("text");
    assert!(output.status.success(), "{}: {said}", output.status);
    said
}

fn assert_rest_arrives(mut stream: Stream, mut got: Vec<u8>) {
    stream.read_to_end(&mut got).expect("a clean end");
    assert_eq!(got.len(), BYTES);
    assert_bytes(1, &got);
}

fn everything_arrives_from_a_child_that(role: &str) {
    let (mut child, stream) = start(role);
    pause(Duration::from_millis(100));
    assert_rest_arrives(stream, Vec::new());
    if role == children::PANICS {
        assert_eq!(child.wait().expect("it ends").code(), Some(101));
    } else {
        assert_eq!(finish(child), "", "{role}");
    }
}

/// It reads too little to open the window, for longer than the exit waits without progress.
fn a_slow_reader_gets_everything() {
    let (child, mut stream) = start(children::RETURNS);
    let mut got = vec![0; 12];
    for byte in got.chunks_mut(1) {
        stream.read_exact(byte).expect("a byte");
        pause(Duration::from_secs(1));
    }
    assert_rest_arrives(stream, got);
    assert_eq!(finish(child), "");
}

fn assert_reported(role: &str, at_least: Duration, at_most: Duration) {
    let (child, mut stream) = start(role);
    let said = finish(child);
    let waited = stream.info().time_sending;
    let mut got = Vec::new();
    let error = stream.read_to_end(&mut got).expect_err("not a clean end");
    assert_eq!(error.kind(), ErrorKind::ConnectionReset);
    let (missing, local) = (BYTES - got.len(), stream.local_addr().expect("bound"));
    let line = format!("aqueduct: exiting with {missing} bytes undelivered to {local}\n");
    assert_eq!(said, line);
    assert!((at_least..at_most).contains(&waited), "{waited:?}");
}

fn a_stalled_reader_is_reported() {
    let [at_least, at_most] = [10, 20].map(Duration::from_secs);
    assert_reported(children::RETURNS, at_least, at_most);
}

fn an_explicit_limit_applies() {
    let [at_least, at_most] = [1, 9].map(Duration::from_secs);
    assert_reported(children::LIMITS_TO_A_SECOND, at_least, at_most);
}

fn a_limit_of_zero_is_silent() {
    let (child, stream) = start(children::DISABLES_THE_DRAIN);
    assert_eq!(finish(child), "");
    assert!(stream.info().bytes_received <= u64::from(WINDOW));
}
