//! Servers whose stdout and stderr are blocked.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::process::{CLIENT, Process, SERVER, Sandbox, TIMEOUT};
use crate::store::free_addresses;

fn fill(mut log: &UnixStream) {
    log.set_nonblocking(true).unwrap();
    while log.write(b".").is_ok() {}
    log.set_nonblocking(false).unwrap();
}

fn start(sandbox: &Sandbox, log: &UnixStream, arguments: &str) -> Process {
    let outputs = [(); 2].map(|()| OwnedFd::from(log.try_clone().unwrap()).into());
    sandbox.start_writing_to(outputs, arguments)
}

/// Starts the command with both outputs on a full socket, and returns the reading end of that.
fn start_blocked(sandbox: &Sandbox, arguments: &str) -> (Process, UnixStream) {
    let (reader, writer) = UnixStream::pair().unwrap();
    fill(&writer);
    (start(sandbox, &writer, arguments), reader)
}

fn assert_all_stop<const N: usize>(nodes: [Process; N]) {
    nodes.iter().for_each(|it| it.signal("TERM"));
    let start = Instant::now();
    for mut node in nodes {
        while node.child.try_wait().unwrap().is_none() {
            assert!(start.elapsed() < TIMEOUT, "a node ignores SIGTERM");
            sleep(Duration::from_millis(20));
        }
        assert!(node.child.wait().unwrap().success());
    }
}

#[test]
fn a_cluster_serves_and_stops() {
    let sandbox = Sandbox::new();
    let mut addresses = free_addresses(16_000);
    let [first, second] = [(); 2].map(|()| addresses.next().unwrap());
    let [(a, _log_a), (b, _log_b)] =
        [(1, first, "server"), (2, second, "unknown")].map(|(id, listen, key)| {
            let command = format!(
                "kv node --id {id} --listen {listen} --join 1={first},2={second} --data n{id} \
             --node-key 1=server.pub,2=unknown.pub --key {key} --allow client.pub"
            );
            start_blocked(&sandbox, &command)
        });
    let flags = format!("--nodes {first},{second} --timeout 50 {CLIENT},unknown.pub");
    sandbox.run(&format!("kv put a b {flags}")).expect(0, "");
    assert_eq!(
        sandbox.run(&format!("kv get a {flags}")).expect(0, ""),
        "b\n"
    );
    // A node also stops while its peer does not answer.
    a.signal("STOP");
    sandbox.run(&format!(
        "kv put a c --nodes {second} --timeout 1 {CLIENT},unknown.pub"
    ));
    assert_all_stop([b]);
    a.signal("CONT");
    assert_all_stop([a]);
}

/// The log fills just before the stop, so the first line that blocks is the library's report.
#[test]
fn a_node_with_undelivered_data_stops() {
    let (sandbox, (_reader, log)) = (Sandbox::new(), UnixStream::pair().unwrap());
    let at = free_addresses(11_000).next().unwrap();
    let command = format!("kv node --id 1 --listen {at} --join 1={at} --data n --insecure");
    let node = start(&sandbox, &log, &command);
    let flags = format!("--nodes {at} --timeout 50 --insecure");
    let put = || sandbox.run(&format!("kv put a b {flags}")).expect(0, "");
    put();
    let mut watch = sandbox.start(&format!("kv watch a --after 0 {flags}"));
    let mut events = BufReader::new(watch.child.stdout.take().unwrap()).lines();
    assert!(events.any(|it| it.unwrap().contains("a = b")));
    // The paused client does not acknowledge the next event.
    watch.signal("STOP");
    put();
    fill(&log);
    assert_all_stop([node]);
}

#[test]
fn a_chain_serves_and_stops() {
    let (sandbox, control) = (Sandbox::new(), free_addresses(17_000).next().unwrap());
    let [(plane, _log_plane), (replica, _log_replica)] = [
        format!(
            "chain control --id 1 --control {control} --data c --node-key 1=server.pub \
             --replicas unknown.pub {SERVER}"
        ),
        format!(
            "chain node --id 1 --listen 127.0.0.1:0 --control {control} --data r \
             --node-key 1=unknown.pub --key unknown --peer server.pub --allow client.pub"
        ),
    ]
    .map(|command| start_blocked(&sandbox, &command));
    let flags = format!("--control {control} --timeout 50 {CLIENT},unknown.pub");
    let start = Instant::now();
    let mut puts = std::iter::repeat_with(|| sandbox.run(&format!("chain put a b {flags}")));
    let put = puts.find(|it| !it.stderr.contains("no chain is named") || start.elapsed() > TIMEOUT);
    put.unwrap().expect(0, "");
    assert_eq!(
        sandbox.run(&format!("chain get a {flags}")).expect(0, ""),
        "b\n"
    );
    assert_all_stop([plane, replica]);
}

#[test]
fn the_cause_of_a_failure_waits_for_a_late_reader() {
    let sandbox = Sandbox::new();
    let servers = [
        "tunnel serve 127.0.0.1:0 --to 127.0.0.1:1",
        "kv node --id 1 --listen 127.0.0.1:0 --data n --node-key 1=server.pub",
    ]
    .map(|it| start_blocked(&sandbox, &format!("{it} --key missing --allow client.pub")));
    // This is longer than a stop waits.
    sleep(Duration::from_secs(3));
    for (mut server, mut log) in servers {
        let mut text = String::new();
        log.read_to_string(&mut text).unwrap();
        assert!(text.contains("missing"), "{}", text.trim_start_matches('.'));
        assert!(!server.child.wait().unwrap().success());
    }
}
