//! The store on a slow link, with its default timeouts.
//!
//! The link's queue uses up much of the election timeout, and an election causes another copy of
//! the value. This binary has only one test, so that no other adds to the delay.

#![cfg(unix)]
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]
#![expect(dead_code, reason = "this test uses only some helpers")]

mod namespace;
mod process;

use std::fs;
use std::io::Write;
use std::process::Command;

use namespace::enter;
use process::Sandbox;

/// Each of the three transfers (to the leader, to the follower, and back to a client) takes 1.2 s,
/// which is longer than an attempt of the client.
#[test]
fn large_value_crosses_a_slow_link_once() {
    if !enter() {
        return;
    }
    let shape =
        "ip link set lo mtu 1500 && tc qdisc add dev lo root tbf rate 4mbit burst 16k latency 50ms";
    assert!(
        Command::new("sh")
            .args(["-c", shape])
            .status()
            .unwrap()
            .success()
    );
    let sent = || -> usize {
        let devices = fs::read_to_string("/proc/net/dev").unwrap();
        let mut counters = devices.split_once("lo:").unwrap().1.split_whitespace();
        counters.next().unwrap().parse().unwrap()
    };
    let sandbox = Sandbox::new();
    let _nodes = [1, 2].map(|id| {
        sandbox.start(&format!(
            "kv node --id {id} --listen 127.0.0.1:700{id} --data n{id} --insecure \
             --join 1=127.0.0.1:7001,2=127.0.0.1:7002"
        ))
    });
    let start = |command| sandbox.start(&format!("kv {command} --timeout 50 --insecure"));
    start("put small 1").finish().expect(0, "");
    let (value, before) = ("0123456789".repeat(60_000), sent());
    let mut put = start("put large");
    put.child
        .stdin
        .take()
        .unwrap()
        .write_all(value.as_bytes())
        .unwrap();
    put.finish().expect(0, "");
    let written = sent();
    assert!(start("get large --raw").finish().expect(0, "") == value);
    let copies = [written - before, sent() - written].map(|bytes| bytes / value.len());
    assert_eq!(copies, [2, 1]);
}
