//! `kv node` as the control plane of a chain.

use crate::process::Sandbox;
use crate::store::{Store, free_addresses};

const RECORD: &str = "chain/default/config";

#[test]
fn changing_a_running_chain_needs_force() {
    let sandbox = Sandbox::new();
    let store = Store::start(&sandbox, 22_000);
    let replica = store.replica(60_000);
    store.chain(&["put", "color", "red"]).expect(0, "");
    let keys = || store.kv(&["list", "chain/default/"]).expect(0, "");
    let (before, address) = (keys(), &store.address);
    let live = before.lines().last().unwrap().split(' ').next().unwrap();
    let lease = live.strip_prefix("chain/default/live/").unwrap();

    let mistakes = [
        format!("delete {RECORD}"),
        format!("put {RECORD} x"),
        format!("cas {live} 1 2"),
        format!("write-once {live}0 x"),
    ];
    let start = |it| sandbox.start(&format!("kv {it} --nodes {address} --timeout 2 --insecure"));
    for mistake in mistakes.map(start) {
        mistake.finish().expect(1, "chain default is running");
    }
    let revoked = store.kv(&["lease", "revoke", lease]);
    revoked.expect(1, "belongs to a replica of chain default");
    assert_eq!(keys(), before);
    assert_eq!(store.chain(&["get", "color"]).expect(0, ""), "red\n");

    let other = store.kv(&["lease", "grant", "60"]).expect(0, "");
    for key in ["chain/default/note", "chain/b/live/x", "chain/b/config"] {
        let put = store.kv(&["put", key, "x", "--lease", other.trim()]);
        put.expect_without(0, "chain");
    }
    store.kv(&["lease", "revoke", other.trim()]).expect(0, "");

    let deleted = store.kv(&["delete", RECORD, "--force"]);
    assert_eq!(deleted.expect(0, ""), "deleted\n");
    replica.wait_for("--recover");
}

#[test]
fn deleting_a_killed_chain_does_not_need_force() {
    let sandbox = Sandbox::new();
    let store = Store::start(&sandbox, 23_000);
    let replica = store.replica(2_000);
    store.chain(&["put", "color", "red"]).expect(0, "");
    drop(replica);
    assert_eq!(store.kv(&["delete", RECORD]).expect(0, ""), "deleted\n");
    assert_eq!(store.kv(&["list", "chain/"]).expect(0, ""), "");
}

#[test]
fn read_only_client_cannot_delete_chain_configuration() {
    let sandbox = Sandbox::new();
    sandbox.run("keygen replica").expect(0, "");
    let address = free_addresses(24_000).next().unwrap();
    let _node = sandbox.start(&format!(
        "kv node --id 1 --listen {address} --join 1={address} --data n1 --key server \
         --node-key 1=server.pub --allow replica.pub --reader client.pub"
    ));
    let mut replica = sandbox.start(&format!(
        "chain node --id 1 --listen 127.0.0.1:0 --data r1 --control {address} --lease-ms 60000 \
         --key replica --node-key 1=replica.pub --peer server.pub --allow client.pub"
    ));
    replica.wait_for_output("head and tail");
    let run = |command: &str| {
        let keys = "--key client --peer server.pub,replica.pub";
        sandbox.run(&format!("{command} {address} --timeout 50 {keys}"))
    };
    run(&format!("kv delete {RECORD} --force --nodes")).expect(1, "may only read");
    run("chain put color red --control").expect(0, "");
    assert_eq!(run("chain get color --control").expect(0, ""), "red\n");
}
