//! Nodes whose disk hangs, because strace holds up their syncs.

use std::process::Command;

use crate::process::{Process, Sandbox};
use crate::store::free_addresses;

/// Holds up the syncs of a node until the returned process is dropped.
fn hang(sandbox: &Sandbox, node: &Process) -> Process {
    let arguments = format!(
        "-f -o /dev/null -p {} -e trace=fsync,fdatasync -e inject=fsync,fdatasync:delay_enter=600s",
        node.child.id()
    );
    let strace = sandbox.start_as(Command::new("strace"), &arguments);
    strace.wait_for("attached");
    strace
}

/// Whether strace is installed, and may attach to a process that is not its child.
fn can_attach() -> bool {
    let mut command = Command::new("sh");
    let script = "strace -o /dev/null -e trace=none -p $$ 2>&1 | (read line; echo $line; kill $$)";
    let output = command.args(["-c", script]).output().unwrap();
    String::from_utf8_lossy(&output.stdout).contains("attached")
}

/// Starts three nodes, each with the arguments that `line` returns for its ID and all addresses.
fn assert_leader_warns(first_port: u16, line: impl Fn(usize, &[String]) -> String) {
    if !can_attach() {
        return aqueduct_testkit::skip("a hung disk needs strace, and the right to attach it");
    }
    let sandbox = Sandbox::new();
    let addresses = Vec::from_iter(free_addresses(first_port).take(3).map(|it| it.to_string()));
    // The long timeouts keep the leader in place on a busy host.
    let start = |id| {
        let line = line(id, &addresses);
        sandbox.start(&format!(
            "{line} --id {id} --data n{id} --rtt 45ms --insecure"
        ))
    };
    let nodes = [1, 2, 3].map(start);
    let all = addresses.join(",");
    let kv = |line: &str| format!("kv {line} --nodes {all} --timeout 50 --insecure");
    sandbox.run(&kv("put color red")).expect(0, "");
    let status = sandbox.run(&kv("status")).expect(0, "");
    // The first line is the heading.
    let leader = &nodes[status.lines().position(|it| it.contains("Leader")).unwrap() - 1];

    let _strace = hang(&sandbox, leader);
    sandbox.run(&kv("put color blue")).expect(0, "");
    let warning = leader.wait_for("so it stops leading");
    assert!(
        warning.contains("warning: this node's disk has not answered"),
        "{warning}"
    );
    assert_eq!(sandbox.run(&kv("get color --raw")).expect(0, ""), "blue");
}

#[test]
fn leader_of_a_store_warns_when_it_gives_way() {
    assert_leader_warns(9_000, |id, all| {
        let join = format!("1={},2={},3={}", all[0], all[1], all[2]);
        format!("kv node --listen {} --join {join}", all[id - 1])
    });
}

#[test]
fn leader_of_a_control_plane_warns_when_it_gives_way() {
    assert_leader_warns(31_000, |_, all| {
        format!("chain control --control {}", all.join(","))
    });
}
