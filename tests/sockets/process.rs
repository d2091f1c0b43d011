//! Tests in which the peer process is killed or exits. The child is another instance of this test
//! binary.

use std::env;
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::process::{Child, ChildStdout, Command, Stdio, exit};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use aqueduct::{Listener, Stream, drain};
use aqueduct_testkit::wait::{assert_bytes, bytes, each_ip, eventually};

#[cfg(target_os = "linux")]
mod restart;

/// The environment variables that give the child its role and its address argument.
const ROLE: &str = "AQUEDUCT_TEST_ROLE";
const PEER: &str = "AQUEDUCT_TEST_PEER";

/// The entry point of the child process. Does nothing when run as an ordinary test.
#[test]
fn child() {
    let Ok(role) = env::var(ROLE) else { return };
    let peer: SocketAddr = env::var(PEER)
        .expect("set with the role")
        .parse()
        .expect("an address");
    match role.as_str() {
        "reads for ever" => read_for_ever(peer),
        "writes, drops, drains and exits" => {
            let mut stream = Stream::connect(peer).expect("the parent listens");
            stream.write_all(&bytes(3, 1 << 20)).expect("open");
            drop(stream);
            assert!(drain(Duration::from_secs(30)), "the parent reads");
            exit(0);
        }
        other => panic!("no such role: {other}"),
    }
}

/// Listens on `addr`, prints the bound address, and discards all incoming data.
fn read_for_ever(addr: SocketAddr) {
    let listener = Listener::bind(addr).expect("a free port");
    println!("listening {}", listener.local_addr().expect("bound"));
    for stream in listener.incoming() {
        let mut stream = stream.expect("a connection");
        thread::spawn(move || std::io::copy(&mut stream, &mut std::io::sink()));
    }
}

fn spawn_child(role: &str, peer: SocketAddr) -> (Child, BufReader<ChildStdout>) {
    let mut child = Command::new(env::current_exe().expect("this binary"))
        .args([
            "--exact",
            "process::child",
            "--nocapture",
            "--test-threads=1",
        ])
        .env(ROLE, role)
        .env(PEER, peer.to_string())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .expect("this binary runs");
    let stdout = BufReader::new(child.stdout.take().expect("piped"));
    (child, stdout)
}

/// Spawns a child that discards incoming data, and returns it with its listening address.
pub(crate) fn spawn_reader(addr: SocketAddr) -> (Child, SocketAddr) {
    let (child, stdout) = spawn_child("reads for ever", addr);
    for line in stdout.lines() {
        // The child's test harness prints its own text at the start of the same line.
        if let Some((_, to)) = line.expect("text").split_once("listening ") {
            return (child, to.trim().parse().expect("an address"));
        }
    }
    panic!("the child did not print its address");
}

#[test]
fn row_25_sender_detects_killed_peer_within_a_second() {
    each_ip(|addr| {
        let (mut child, to) = spawn_reader(addr);
        let mut stream = Stream::connect(to).expect("the child listens");
        let (report, reported) = mpsc::channel();
        let sender = thread::spawn(move || {
            let block = bytes(1, 64 << 10);
            loop {
                if let Err(error) = stream.write_all(&block) {
                    let _ = report.send(error.kind());
                    return;
                }
                let _ = report.send(ErrorKind::Other);
            }
        });
        for _ in 0..32 {
            assert_eq!(reported.recv().expect("it sends"), ErrorKind::Other);
        }
        child.kill().expect("SIGKILL");
        child.wait().expect("it is gone");
        // The port is now closed, so the kernel answers further packets with ICMP errors.
        let ended = loop {
            match reported.recv_timeout(Duration::from_secs(1)) {
                Ok(ErrorKind::Other) => {}
                Ok(kind) => break kind,
                Err(_) => panic!("no error within a second of the peer's death"),
            }
        };
        assert_eq!(ended, ErrorKind::ConnectionReset);
        sender.join().expect("no panic");
    });
}

#[test]
fn row_25_idle_stream_detects_killed_peer_on_write() {
    each_ip(|addr| {
        let (mut child, to) = spawn_reader(addr);
        let mut stream = Stream::connect(to).expect("the child listens");
        stream.write_all(b"hello").expect("open");
        child.kill().expect("SIGKILL");
        child.wait().expect("it is gone");
        let mut kind = None;
        eventually("a write fails", || {
            kind = stream
                .write(b"still there?")
                .err()
                .map(|error| error.kind());
            kind.is_some()
        });
        assert_eq!(kind, Some(ErrorKind::ConnectionReset));
        assert_eq!(
            stream
                .read(&mut [0; 1])
                .expect("the error is reported only once"),
            0
        );
    });
}

#[test]
fn row_25_aborted_client_does_not_affect_other_connections() {
    each_ip(|addr| {
        // The child is the server. Aborting the first connection must not affect the second.
        let (mut child, to) = spawn_reader(addr);
        let first = Stream::connect(to).expect("the child listens");
        let mut second = Stream::connect(to).expect("the child listens");
        first.abort(999);
        drop(first);
        second.write_all(&bytes(2, 200_000)).expect("open");
        second
            .wait_delivered(aqueduct::Delivered::Read, Duration::from_secs(30))
            .expect("the child reads on");
        child.kill().expect("SIGKILL");
        child.wait().expect("it is gone");
    });
}

#[test]
fn row_21_drain_before_exit_delivers_all_data() {
    each_ip(|addr| {
        let listener = Listener::bind(addr).expect("a free port");
        let to = listener.local_addr().expect("bound");
        let (mut child, _stdout) = spawn_child("writes, drops, drains and exits", to);
        let (mut stream, _) = listener.accept().expect("the child connects");
        let mut got = Vec::new();
        stream.read_to_end(&mut got).expect("a clean EOF");
        assert_eq!(got.len(), 1 << 20);
        assert_bytes(3, &got);
        assert!(
            child.wait().expect("the process exits").success(),
            "the child exited successfully"
        );
    });
}
