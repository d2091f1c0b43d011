use std::time::Duration;

use aqueduct_testkit::relay::{Impairments, Relay};

use crate::namespace::{add_address, enter, set_firewall};
use crate::process::{Process, Sandbox};
use crate::store::free_addresses;

/// Starts two nodes with an RTT of 80 ms between them. Returns their processes, the relays that add
/// the delay, and the addresses for `--nodes`.
fn distant_nodes(
    sandbox: &Sandbox,
    first_port: u16,
    flags: &str,
) -> (Vec<Process>, Vec<Relay>, String) {
    let own = Vec::from_iter(free_addresses(first_port).take(2));
    let impairments = || Impairments {
        delay: Duration::from_millis(40),
        ..Impairments::default()
    };
    let relays = Vec::from_iter(own.iter().map(|it| Relay::start(*it, impairments())));
    let (first, second) = (relays[0].local_addr(), relays[1].local_addr());
    let start = |(id, listen)| {
        sandbox.start(&format!(
            "kv node --id {id} --listen {listen} --join 1={first},2={second} --data n{id} {flags}"
        ))
    };
    let nodes = (1..).zip(own).map(start).collect();
    (nodes, relays, format!("{first},{second}"))
}

#[test]
fn high_rtt_cluster_serves_requests_with_default_timeouts() {
    let sandbox = Sandbox::new();
    let (nodes, _relays, addresses) = distant_nodes(&sandbox, 18_000, "--insecure");
    let run = |command| {
        sandbox.run(&format!(
            "kv {command} --nodes {addresses} --timeout 50 --insecure"
        ))
    };
    run("put color red").expect(0, "");
    assert_eq!(run("get color --raw").expect(0, ""), "red");
    nodes[0].wait_for("the round trip to node 2 takes ");
}

#[test]
fn high_rtt_cluster_serves_requests_with_rtt_flag() {
    let sandbox = Sandbox::new();
    let (_nodes, _relays, addresses) = distant_nodes(&sandbox, 19_000, "--rtt 80ms --insecure");
    let run = |command| {
        sandbox.run(&format!(
            "kv {command} --nodes {addresses} --timeout 50 --insecure"
        ))
    };
    run("put color red").expect(0, "");
    assert_eq!(run("get color --raw").expect(0, ""), "red");
}

/// Both nodes are needed for a quorum, and nothing passes between their two ports.
#[test]
fn cluster_survives_a_blocked_flow() {
    if !enter() {
        return;
    }
    add_address("192.0.2.1");
    let sandbox = Sandbox::new();
    let [first, second] = ["192.0.2.1:7001", "192.0.2.1:7002"];
    let _nodes = [(1, first), (2, second)].map(|(id, listen)| {
        sandbox.start(&format!(
            "kv node --id {id} --listen {listen} --join 1={first},2={second} --data n{id} --insecure"
        ))
    });
    let run = |command| {
        sandbox.run(&format!(
            "kv {command} --nodes {first},{second} --timeout 30 --insecure"
        ))
    };
    run("put color red").expect(0, "");
    set_firewall("udp sport { 7001, 7002 } udp dport { 7001, 7002 } drop");
    run("put color blue").expect(0, "");
    assert_eq!(run("get color --raw").expect(0, ""), "blue");
}
