use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::process::Command;
use std::time::Duration;

use aqueduct_testkit::relay::{Impairments, Relay};

use crate::namespace::{add_address, enter, set_firewall};
use crate::process::{PROGRAM, Process, Sandbox};
use crate::store::{Store, free_addresses};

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

/// The operator reaches only one follower, and the nodes reach each other only from their own ports.
#[test]
fn members_are_replaced_through_one_follower() {
    if !enter() {
        return;
    }
    let sandbox = Sandbox::new();
    let start = |id: usize| {
        sandbox.start(&format!(
            "kv node --id {id} --listen 127.0.0.1:700{id} --data n{id} --insecure \
             --join 1=127.0.0.1:7001,2=127.0.0.1:7002,3=127.0.0.1:7003"
        ))
    };
    let mut nodes = Vec::from([1, 2, 3].map(start));
    sandbox
        .run("kv put a 1 --timeout 50 --insecure")
        .expect(0, "");
    let status = sandbox.run("kv status --insecure").expect(0, "");
    let leader = status.lines().position(|it| it.contains("Leader")).unwrap();
    let (open, lost) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    set_firewall(&format!(
        "udp dport {{ 700{leader}, 700{lost} }} udp sport != {{ 7001, 7002, 7003 }} drop"
    ));
    let kv = |line: &str| format!("kv {line} --nodes 127.0.0.1:700{open} --insecure");
    let replace = |flags| kv(&format!("replace-member {lost}{flags}"));
    sandbox
        .run(&replace(""))
        .expect(1, "is running and healthy");

    drop(nodes.remove(lost - 1));
    fs::remove_dir_all(sandbox.path(&format!("n{lost}"))).unwrap();
    let add = format!("add-learner {lost} 127.0.0.1:700{lost}");
    let advice = format!("`kv {add}`, and then `kv change-membership 1,2,3`");
    sandbox.run(&replace(" --timeout 6")).expect(1, &advice);
    nodes.push(start(lost));
    sandbox.run(&kv(&add)).expect(0, "");
    let said = sandbox.run(&kv("change-membership 1,2,3")).expect(0, "");
    assert_eq!(said, "the voters are now [1, 2, 3]\n");
}

#[test]
fn a_refused_membership_change_prints_the_nodes_reason() {
    let sandbox = Sandbox::new();
    let at = Vec::from_iter(free_addresses(25_000).take(3));
    // With this RTT, the leader takes 20 s to notice that it has no majority.
    let mut nodes =
        Vec::from([1, 2].map(|id| {
            sandbox.start(&format!(
            "kv node --id {id} --listen {} --join 1={},2={} --data n{id} --rtt 500ms --insecure",
            at[id - 1], at[0], at[1]
        ))
        }));
    let kv = |line: &str, node| sandbox.run(&format!("kv {line} --nodes {node} --insecure"));
    kv("put a 1 --timeout 50", at[0]).expect(0, "");
    let said = kv("remove-learner 9", at[0]).expect(0, "not a member");
    assert_eq!(said, "there was nothing to remove\n");
    let follower = usize::from(kv("status", at[0]).expect(0, "").contains("Leader"));
    nodes.remove(follower);
    let add = || {
        kv(
            &format!("add-learner 3 {} --timeout 2", at[2]),
            at[1 - follower],
        )
    };
    add().expect(1, "it may have been applied");
    add().expect(1, "another membership change is in progress");
}

#[test]
fn recovery_is_refused_while_a_member_cannot_be_asked() {
    let sandbox = Sandbox::new();
    let at = Vec::from_iter(free_addresses(12_000).take(2));
    let [first, second] = [(1, "server"), (2, "client")].map(|(id, key)| {
        sandbox.start(&format!(
            "kv node --id {id} --listen {} --join 1={},2={} --data n{id} --key {key} \
             --node-key 1=server.pub,2=client.pub",
            at[id - 1],
            at[0],
            at[1]
        ))
    });
    let keys = "--key client --peer server.pub,client.pub";
    sandbox
        .run(&format!("kv put a 1 --nodes {} --timeout 50 {keys}", at[0]))
        .expect(0, "");
    let moved = format!("kv set-address 1 {} --nodes {} {keys}", at[1], at[0]);
    sandbox.run(&moved).expect(1, "the address of node 2");
    drop(second);
    let recover = |flags| sandbox.run(format!("kv recover --id 2 --data n2 {flags}").trim());
    for flags in [
        "",
        "--lost 1",
        "--key unknown --peer server.pub",
        "--key client --peer client.pub",
    ] {
        recover(flags).expect(1, "cannot tell whether node 1");
    }
    first.signal("STOP");
    recover(keys).expect(1, "add --lost 1");
    let recovered = recover("--lost 1").expect(0, "node 1 did not answer");
    assert!(recovered.contains("the 1 record "), "{recovered}");
}

#[test]
fn backup_replaces_neither_a_newer_one_nor_that_of_another_cluster() {
    let sandbox = Sandbox::new();
    let store = Store::start(&sandbox, 13_000);
    store.kv(&["put", "a", "1"]).expect(0, "");
    drop(store);
    let files = ["n1/log.redb", "n1/log.redb.receipt", "n1/state/state.redb"];
    let older = files.map(|it| (sandbox.path(it), fs::read(sandbox.path(it)).unwrap()));
    let store = Store::start(&sandbox, 13_000);
    for value in ["2", "3"] {
        store.kv(&["put", "a", value]).expect(0, "");
        store.kv(&["backup", "saved"]).expect(0, "");
    }
    drop(store);
    let saved = fs::read(sandbox.path("saved")).unwrap();
    let back_up = || Store::start(&sandbox, 13_000).kv(&["backup", "saved"]);
    for (path, bytes) in older {
        fs::write(path, bytes).unwrap();
    }
    back_up().expect(1, "has only revision");
    fs::remove_dir_all(sandbox.path("n1")).unwrap();
    back_up().expect(1, "another cluster");
    assert_eq!(fs::read(sandbox.path("saved")).unwrap(), saved);
}

#[test]
fn truncated_file_is_named_with_its_remedy() {
    let sandbox = Sandbox::new();
    Store::start(&sandbox, 14_000)
        .kv(&["put", "a", "1"])
        .expect(0, "");
    for (name, remedy, lengths) in [
        ("state/state.redb", "delete that file", &[8_192, 100][..]),
        ("log.redb", "kv replace-member 1", &[8_192, 100, 0]),
    ] {
        for length in lengths {
            let file = File::options()
                .write(true)
                .open(sandbox.path("n1").join(name));
            file.unwrap().set_len(*length).unwrap();
            let node = sandbox.start("kv node --id 1 --listen 127.0.0.1:0 --data n1 --insecure");
            let line = node.wait_for(remedy);
            assert!(line.contains(name.trim_start_matches("state/")), "{line}");
        }
    }
}

#[test]
fn holder_that_is_cut_off_exits_before_the_next_one_starts() {
    let sandbox = Sandbox::new();
    let store = Store::start(&sandbox, 15_000);
    store.kv(&["health"]).expect(0, "");
    let relay = Relay::start(store.address.parse().unwrap(), Impairments::default());
    let lock = |at: &str| sandbox.start(&format!("kv lock job --ttl 5 --nodes {at} --insecure"));
    let mut old = lock(&relay.local_addr().to_string());
    old.wait_for_output("held");
    relay.cut(true);
    lock(&store.address).wait_for_output("held");
    assert_eq!(
        old.child.try_wait().unwrap().map(|it| it.code()),
        Some(Some(1))
    );
    old.wait_for("the lock was lost");
}

#[test]
fn backup_is_private_under_any_umask() {
    let sandbox = Sandbox::new();
    let store = Store::start(&sandbox, 29_000);
    store.kv(&["put", "color", "red"]).expect(0, "");
    for which in ["a new file", "a replaced file"] {
        let mut shell = Command::new("sh");
        shell.args(["-c", r#"umask 0; exec "$0" "$@""#, PROGRAM]);
        let backup = format!("kv backup saved --nodes {} --insecure", store.address);
        sandbox.start_as(shell, &backup).finish().expect(0, "");
        let mode = sandbox.path("saved").metadata().unwrap().mode();
        assert_eq!(mode & 0o777, 0o600, "{which}");
    }
}

/// Release 0.3.0 has written this directory, with `kv add-learner 2 'x;touch marker #:1'`.
#[test]
fn stored_address_with_shell_syntax_is_printed_as_one_word() {
    let sandbox = Sandbox::new();
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/address.tar.gz");
    let mut tar = Command::new("tar");
    tar.args(["-xozf", archive]).current_dir(sandbox.path(""));
    assert!(tar.status().unwrap().success());
    let address = free_addresses(30_000).next().unwrap();
    let node = sandbox.start(&format!(
        "kv node --id 1 --listen {address} --join 1={address} --readdress --data n1 --insecure"
    ));
    node.wait_for(",2=x%3Btouch%20marker%20%23:1. ");
    let kv = |what| {
        sandbox.run(&format!(
            "kv {what} --nodes {address} --timeout 50 --insecure"
        ))
    };
    assert_eq!(kv("get color --raw").expect(0, ""), "red");
    kv("replace-member 2").expect(1, "(x%3Btouch%20marker%20%23:1); give its new address");
    kv("add-learner 3 x;y:1").expect(1, "is not HOST:PORT");
    assert_eq!(kv("remove-learner 2").expect(0, ""), "node 2 was removed\n");
}
