//! Tests what happens to streams when a process exits or forks. Each test starts a child process,
//! and checks what arrives from it.

#[expect(dead_code, reason = "only the child runs the roles")]
mod children;

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use aqueduct::{Config, Delivered, Listener, Stream};
use aqueduct_testkit::relay::{Impairments, Relay};
use aqueduct_testkit::tier;
use aqueduct_testkit::wait::{assert_bytes, eventually, with_watchdog};

use self::children::{BLOCKED, BYTES, MANY_BYTES, ROLES};
use crate::programs::examples::process::program;

const CHILD: &str = "exit_child";
/// The parent's receive window. It is small, so most data is still unsent when the child exits.
const WINDOW: u32 = 50_000;

/// Tests of the timeouts that apply at exit. They mostly wait, so they run in parallel.
const LIMITS: [(&str, fn()); 11] = [
    (
        "unanswered_probes_count_as_silence",
        unanswered_probes_count_as_silence,
    ),
    (
        "a_silent_peer_is_soon_reported",
        a_silent_peer_is_soon_reported,
    ),
    (
        "a_silent_peer_may_still_answer",
        a_silent_peer_may_still_answer,
    ),
    ("a_signal_ends_the_wait", a_signal_ends_the_wait),
    (
        "slow_reader_receives_all_data",
        slow_reader_receives_all_data,
    ),
    (
        "a_busy_reader_does_not_delay_the_exit",
        a_busy_reader_does_not_delay_the_exit,
    ),
    ("paused_reader_receives_all_data", || {
        paused_reader_receives_all_data(12)
    }),
    (
        "a_failure_during_the_exit_is_reported",
        a_failure_during_the_exit_is_reported,
    ),
    (
        "explicit_drain_timeout_is_applied",
        explicit_drain_timeout_is_applied,
    ),
    (
        "zero_drain_timeout_exits_silently",
        zero_drain_timeout_exits_silently,
    ),
    (
        "exit_fails_reads_on_other_threads",
        exit_fails_reads_on_other_threads,
    ),
];

/// Tests that wait for over a minute, and so run only in the full tier.
const SLOW: [(&str, fn()); 2] = [
    ("a_reader_may_pause_for_a_minute", || {
        paused_reader_receives_all_data(60)
    }),
    ("a_stalled_reader_is_reported", a_stalled_reader_is_reported),
];

#[test]
fn exit_waits_within_its_limits() {
    // The time for building the child must not count toward the watchdog's limit.
    program(CHILD);
    let limits = LIMITS.map(|(name, test)| (name, thread::spawn(move || with_watchdog(test))));
    let slow = SLOW.into_iter().take(tier(0, SLOW.len()));
    let slow = Vec::from_iter(slow.map(|(name, test)| (name, thread::spawn(test))));
    let blocked = BLOCKED.map(|(role, _)| {
        let test = move || a_held_lock_blocks_only_its_shard(role);
        (role, thread::spawn(move || with_watchdog(test)))
    });
    for (name, test) in limits.into_iter().chain(blocked).chain(slow) {
        test.join().expect(name);
    }
}

#[test]
fn row_21_everything_arrives_from_a_process_that_exits() {
    program(CHILD);
    for (role, _) in ROLES {
        println!("a process that {role}");
        with_watchdog(move || everything_arrives_from_a_child_that(role));
    }
}

fn start(role: &str) -> (Child, Stream) {
    let config = Config::new().with_receive_window(WINDOW);
    let listener = Listener::bind_with("127.0.0.1:0", &config).expect("a free port");
    let child = spawn(role, listener.local_addr().expect("bound"));
    (child, listener.accept().expect("the child connects").0)
}

fn spawn(role: &str, peer: SocketAddr) -> Child {
    Command::new(program(CHILD))
        .args([role, &peer.to_string()])
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the child starts")
}

fn sleep_for(time: Duration) {
    let (_sender, never) = mpsc::channel::<()>();
    let _ = never.recv_timeout(time);
}

/// Waits for a successful exit, and returns the child's stderr.
fn finish(child: Child) -> String {
    let output = child.wait_with_output().expect("the process exits");
    let stderr_text = String::from_utf8(output.stderr).expect("text");
    assert!(output.status.success(), "{}: {stderr_text}", output.status);
    stderr_text
}

fn assert_rest_arrives(mut stream: Stream, mut got: Vec<u8>, len: usize) {
    stream.read_to_end(&mut got).expect("a clean EOF");
    assert_eq!(got.len(), len);
    assert_bytes(1, &got);
}

/// Returns the next line that the child writes to stderr.
fn next_line(child: &mut Child) -> String {
    let (stderr, mut line) = (child.stderr.as_mut().expect("piped"), String::new());
    let read = BufReader::with_capacity(1, stderr).read_line(&mut line);
    read.expect("text");
    line
}

fn everything_arrives_from_a_child_that(role: &str) {
    let (mut child, stream) = start(role);
    sleep_for(Duration::from_millis(100));
    assert_rest_arrives(stream, Vec::new(), BYTES);
    if role == children::PANICS {
        assert_eq!(child.wait().expect("the process exits").code(), Some(101));
    } else {
        assert_eq!(finish(child), "", "{role}");
    }
}

fn a_held_lock_blocks_only_its_shard(role: &str) {
    let (child, stream) = start(role);
    let output = child.wait_with_output().expect("the process exits");
    assert_eq!(output.status.code(), Some(children::STATUS), "{role}");
    let stderr_text = "aqueduct: exiting without closing the streams of a blocked event loop\n";
    assert_eq!(
        String::from_utf8_lossy(&output.stderr),
        stderr_text,
        "{role}"
    );
    assert_rest_arrives(stream, Vec::new(), BYTES);
}

/// The parent reads one byte per second, which is too slow to reopen its receive window. The
/// exiting child must count this as progress, and not print the notice that follows a ten-second
/// stall.
fn slow_reader_receives_all_data() {
    let (child, mut stream) = start(children::WRITES_MUCH);
    let mut got = vec![0; 12];
    for byte in got.chunks_mut(1) {
        stream.read_exact(byte).expect("a byte");
        sleep_for(Duration::from_secs(1));
    }
    assert_rest_arrives(stream, got, MANY_BYTES);
    assert_eq!(finish(child), "");
}

fn a_busy_reader_does_not_delay_the_exit() {
    let (child, stream) = start(children::RETURNS);
    assert_eq!(finish(child), "");
    assert_rest_arrives(stream, Vec::new(), BYTES);
}

fn paused_reader_receives_all_data(seconds: u64) {
    let (mut child, stream) = start(children::WRITES_MUCH);
    let notice = next_line(&mut child);
    assert!(notice.starts_with("aqueduct: waiting up to 6"), "{notice}");
    // The child printed its stall notice ten seconds into the pause, so sleep only for the rest.
    sleep_for(Duration::from_secs(seconds - 10));
    assert_rest_arrives(stream, Vec::new(), MANY_BYTES);
    assert_eq!(finish(child), "");
}

fn assert_reported(child: Child, mut stream: Stream, seconds: std::ops::Range<u64>) {
    let stderr_text = finish(child);
    let waited = stream.info().time_sending;
    let mut got = Vec::new();
    let error = stream
        .read_to_end(&mut got)
        .expect_err("an error instead of EOF");
    assert_eq!(error.kind(), ErrorKind::ConnectionReset);
    let (missing, local) = (MANY_BYTES - got.len(), stream.local_addr().expect("bound"));
    let line = format!("aqueduct: exiting with {missing} bytes undelivered to {local}\n");
    assert_eq!(stderr_text, line);
    assert!(seconds.contains(&waited.as_secs()), "{waited:?}");
}

fn a_stalled_reader_is_reported() {
    let (mut child, stream) = start(children::WRITES_MUCH);
    assert!(next_line(&mut child).starts_with("aqueduct: waiting"));
    assert_reported(child, stream, 75..85);
}

fn a_failure_during_the_exit_is_reported() {
    let (child, stream) = start(children::TIMES_OUT);
    assert_reported(child, stream, 2..9);
}

fn explicit_drain_timeout_is_applied() {
    let (child, stream) = start(children::LIMITS_TO_A_SECOND);
    assert_reported(child, stream, 1..9);
}

fn zero_drain_timeout_exits_silently() {
    let (child, stream) = start(children::DISABLES_THE_DRAIN);
    assert_eq!(finish(child), "");
    assert!(stream.info().bytes_received <= u64::from(WINDOW));
}

fn exit_fails_reads_on_other_threads() {
    let (mut child, stream) = start(children::KEEPS_READING);
    assert_eq!(next_line(&mut child), "Err(ConnectionAborted)\n");
    assert_rest_arrives(stream, Vec::new(), MANY_BYTES);
    assert_eq!(finish(child), "");
}

/// Returns a child that has connected, and the relay that has dropped its packets since.
fn start_cut_off(role: &str) -> (Child, Stream, Relay) {
    let listener = Listener::bind("127.0.0.1:0").expect("a free port");
    let relay = Relay::start(
        listener.local_addr().expect("bound"),
        Impairments::default(),
    );
    let mut child = spawn(role, relay.local_addr());
    let mut stream = listener.accept().expect("the child connects").0;
    stream.write_all(&[0]).expect("buffer space");
    assert_eq!(next_line(&mut child), "connected\n");
    let greeted = stream.wait_delivered(Delivered::Acked, Duration::from_secs(30));
    greeted.expect("the path works");
    relay.cut(true);
    (child, stream, relay)
}

/// Returns a child that is exiting after a request has timed out, and the relay that drops it.
fn start_giving_up() -> (Child, Stream, Relay) {
    let (mut child, stream, relay) = start_cut_off(children::GIVES_UP);
    drop(child.stdin.take());
    assert_eq!(next_line(&mut child), "timed out\n");
    (child, stream, relay)
}

fn a_silent_peer_is_soon_reported() {
    let (child, stream, relay) = start_giving_up();
    assert_reported_as_silent(child, &stream, &relay);
}

fn unanswered_probes_count_as_silence() {
    let (mut child, stream, relay) = start_cut_off(children::SAYS_GOODBYE);
    sleep_for(Duration::from_secs(4));
    drop(child.stdin.take());
    assert_reported_as_silent(child, &stream, &relay);
}

fn assert_reported_as_silent(mut child: Child, stream: &Stream, relay: &Relay) {
    let before = stream.info().since_heard;
    let loss = format!("with 100 bytes undelivered to {}\n", relay.local_addr());
    let notice = next_line(&mut child);
    let announces = |left| notice == format!("aqueduct: waiting up to {left} s to exit, {loss}");
    assert!((5..=10).any(announces), "{notice}");
    assert_eq!(finish(child), format!("aqueduct: exiting {loss}"));
    let waited = stream.info().since_heard - before;
    assert!((18..28).contains(&waited.as_secs()), "{waited:?}");
}

fn a_silent_peer_may_still_answer() {
    let (child, stream, relay) = start_giving_up();
    sleep_for(Duration::from_secs(7));
    relay.cut(false);
    assert_eq!(finish(child), "");
    assert_rest_arrives(stream, Vec::new(), 100);
}

/// The signal keeps its effect on the exit status.
fn a_signal_ends_the_wait() {
    for (role, signal, code) in [
        (children::HANDLES_SIGNALS, "-INT", Some(0)),
        (children::HANDLES_SIGNALS, "-TERM", Some(0)),
        (children::WRITES_MUCH, "-TERM", None),
    ] {
        let (mut child, stream) = start(role);
        eventually("the exit waits", || stream.info().bytes_received > 4 << 20);
        let sent = Command::new("kill")
            .args([signal, &child.id().to_string()])
            .status();
        assert!(sent.expect("kill runs").success());
        let line = next_line(&mut child);
        assert!(line.starts_with("aqueduct: exiting with "), "{line}");
        assert_eq!(child.wait().expect("the process exits").code(), code);
    }
}
