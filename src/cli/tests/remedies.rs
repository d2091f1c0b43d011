//! Provokes each error for which `chain` prints a remedy, and follows that remedy.

use std::fs;
use std::process::Command;

use crate::process::{Process, Sandbox, TIMEOUT};
use crate::store::{Store, free_addresses};

struct Chain<'a> {
    sandbox: &'a Sandbox,
    store: Store<'a>,
}

impl<'a> Chain<'a> {
    /// Leaves a stopped chain, in which `color` is red at replica 1, and blue at the last member, 2.
    fn stopped(sandbox: &'a Sandbox, first_port: u16) -> Self {
        let store = Store::start(sandbox, first_port);
        let chain = Chain { sandbox, store };
        let replicas = [1, 2].map(|id| member(chain.replica(id, "")));
        for (replica, color) in replicas.into_iter().zip(["red", "blue"]) {
            chain.put(color);
            stop(replica);
        }
        chain
    }

    fn replica(&self, id: u64, flags: &str) -> Process {
        let line = format!(
            "chain node --id {id} --listen 127.0.0.1:0 --data r{id} --control {} --lease-ms 2000 \
             --insecure {flags}",
            self.store.address
        );
        self.sandbox.start(line.trim_end())
    }

    /// Starts the command that `message` quotes with this flag.
    fn follow(&self, message: &str, flag: &str) -> Process {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("exec {}", quoted(message, flag))]);
        self.sandbox.start_as(shell, "sh")
    }

    /// Starts a replica, and then the command with which it offers to recover the chain.
    fn recover(&self, id: u64) -> Process {
        let advice = self.replica(id, "").wait_for("are then lost");
        member(self.follow(&advice, "--recover="))
    }

    fn put(&self, color: &str) {
        self.store.chain(&["put", "color", color]).expect(0, "");
    }

    #[track_caller]
    fn expect(&self, id: &str, color: &str) {
        let found = self.store.chain(&["get", "color", "--from", id]);
        assert_eq!(found.expect(0, "").trim(), color);
    }

    fn lose_record(&self) {
        self.store
            .kv(&["delete", "chain/default/config"])
            .expect(0, "");
    }

    fn corrupt(&self, id: u64) {
        fs::write(self.sandbox.path(&format!("r{id}/snapshot")), "x").unwrap();
    }
}

fn quoted<'a>(message: &'a str, word: &str) -> &'a str {
    let mut commands = message.split('`').skip(1).step_by(2);
    commands.find(|it| it.contains(word)).expect(message)
}

fn member(mut replica: Process) -> Process {
    let lines = replica.output_lines();
    let is_member = |line: String| line.contains("head") || line.contains("tail");
    while !is_member(lines.recv_timeout(TIMEOUT).expect("it becomes a member")) {}
    replica
}

fn stop(mut process: Process) {
    process.signal("TERM");
    assert!(process.child.wait().unwrap().success());
}

fn move_away(sandbox: &Sandbox, name: &str) {
    fs::rename(sandbox.path(name), sandbox.path(&format!("{name}.old"))).unwrap();
}

/// The lease of the killed member still runs when the replica starts, so the replica asks to join.
#[test]
fn a_replica_with_later_writes_recovers_just_after_the_members_were_killed() {
    let sandbox = Sandbox::new();
    let chain = Chain::stopped(&sandbox, 11_000);
    let older = chain.recover(1);
    chain.put("green");
    chain.replica(2, "").wait_for("stop the chain's members");
    while chain
        .store
        .chain(&["status"])
        .expect(0, "")
        .contains("joining")
    {}
    drop(older);
    let _recovered = chain.recover(2);
    chain.expect("2", "blue");

    let advice = chain.replica(1, "").wait_for("To keep the chain's");
    let _joined = member(chain.follow(&advice, "--accept-loss"));
    chain.expect("1", "blue");
}

#[test]
fn a_flag_without_its_loss_recovers_nothing() {
    let sandbox = Sandbox::new();
    let chain = Chain::stopped(&sandbox, 28_000);
    let advice = chain.replica(1, "--recover").wait_for("are then lost");
    // The chain runs and stops again, so the command is out of date.
    let last = member(chain.replica(2, ""));
    chain.put("green");
    stop(last);
    let older = chain.follow(&advice, "--recover=");
    let later = older.wait_for("are then lost");
    assert_ne!(quoted(&later, "--recover="), quoted(&advice, "--recover="));
    let _running = (member(chain.replica(2, "")), member(older));
    chain.expect("1", "green");
}

#[test]
fn corrupted_replicas_are_replaced_even_if_one_was_the_last_member() {
    let sandbox = Sandbox::new();
    let chain = Chain::stopped(&sandbox, 16_000);
    chain.corrupt(2);
    chain.replica(2, "").wait_for("Move the directory away");
    move_away(&sandbox, "r2");
    let [older, empty] = [1, 2].map(|id| chain.replica(id, ""));
    empty.wait_for("which then print how to recover");
    let advice = older.wait_for("data is from epoch");
    drop(older);
    let (recovered, _copy) = (member(chain.follow(&advice, "--recover=")), member(empty));
    chain.expect("2", "red");

    drop(recovered);
    chain.corrupt(1);
    chain.replica(1, "").wait_for("Move the directory away");
    move_away(&sandbox, "r1");
    let _copy = member(chain.replica(1, ""));
    chain.expect("1", "red");
}

#[test]
fn the_highest_epoch_recovers_a_chain_that_the_control_plane_has_lost() {
    let sandbox = Sandbox::new();
    let chain = Chain::stopped(&sandbox, 17_000);
    chain.lose_record();
    let mut ids = [1, 2];
    ids.sort_by_cached_key(|id| {
        let advice = chain.replica(*id, "").wait_for("are then lost");
        let words = advice[advice.find("data is from").unwrap()..].split([' ', '.']);
        Vec::from_iter(words.filter_map(|it| it.parse::<u64>().ok()))
    });
    let _recovered = chain.recover(ids[1]);
    let _joined = member(chain.replica(ids[0], ""));
    chain.expect("1", "blue");
}

#[test]
fn an_earlier_chain_replaces_a_new_one_of_its_name() {
    let sandbox = Sandbox::new();
    let chain = Chain::stopped(&sandbox, 8_000);
    chain.lose_record();
    let new = member(chain.replica(3, ""));
    chain.put("green");
    let advice = chain.replica(2, "").wait_for("an earlier chain");
    drop(new);
    let delete = Vec::from_iter(quoted(&advice, "kv delete").split(' '));
    chain.store.kv(&delete[1..]).expect(0, "");
    let _recovered = chain.recover(2);

    chain.replica(3, "").wait_for("give --data a new directory");
    move_away(&sandbox, "r3");
    let _joined = member(chain.replica(3, ""));
    chain.expect("3", "blue");
}

#[test]
fn a_replica_joins_with_an_advertised_address_and_a_directory_of_its_own() {
    let sandbox = Sandbox::new();
    let chain = Chain::stopped(&sandbox, 9_000);
    let _last = member(chain.replica(2, ""));
    let (address, control) = (free_addresses(9_000).next().unwrap(), &chain.store.address);
    let port = address.port();
    let line = format!("chain node --id 3 --listen 0.0.0.0:{port} --control {control} --insecure");
    sandbox
        .run(&format!("{line} --data r1"))
        .expect(1, "add --advertise");
    let line = format!("{line} --advertise {address}");
    sandbox
        .run(&format!("{line} --data r1"))
        .expect(1, "a directory of its own");
    let _joined = member(sandbox.start(&format!("{line} --data r3")));
    chain.expect("3", "blue");
}

/// Node 1 is the one that creates a control plane if it starts empty.
#[test]
fn a_corrupted_control_node_is_replaced() {
    let sandbox = Sandbox::new();
    let addresses = Vec::from_iter(free_addresses(10_000).take(3).map(|it| it.to_string()));
    let all = addresses.join(",");
    let control = |id| {
        sandbox.start(&format!(
            "chain control --id {id} --data c{id} --control {all} --insecure"
        ))
    };
    let start = |line: &str, nodes: &str| {
        sandbox.start(&format!("{line} --nodes {nodes} --timeout 50 --insecure"))
    };
    let [first, _second, _third] = [1, 2, 3].map(control);
    start("kv put color red", &all).finish().expect(0, "");
    drop(first);
    fs::write(sandbox.path("c1/log.redb"), [7; 8_192]).unwrap();
    let advice = control(1).wait_for("again when that says it is added");
    move_away(&sandbox, "c1");
    let mut replacing = start(quoted(&advice, "replace-member"), &all);
    let lines = replacing.output_lines();
    let wait_for = |text| while !lines.recv_timeout(TIMEOUT).expect(text).contains(text) {};
    wait_for("is added");
    let _first = control(1);
    wait_for("the voters are now [1, 2, 3]");
    let found = start("kv get color --eventual --raw", &addresses[0]).finish();
    assert_eq!(found.expect(0, ""), "red");
}

#[test]
fn a_control_node_warns_of_its_own_problem() {
    let sandbox = Sandbox::new();
    let addresses = Vec::from_iter(free_addresses(19_000).take(3).map(|it| it.to_string()));
    let all = addresses.join(",");
    let control = |id| {
        sandbox.start(&format!(
            "chain control --id {id} --data c{id} --control {all} --insecure"
        ))
    };
    let kv = |line: &str, nodes: &str| {
        let command = format!("kv {line} --nodes {nodes} --timeout 50 --insecure");
        sandbox.run(&command).expect(0, "");
    };
    let [_first, _second, third] = [1, 2, 3].map(control);
    kv("put color red", &all);
    kv("get color", &addresses[2]);
    drop(third);
    kv("change-membership 1,2", &all);
    control(3).wait_for("this node has a problem: it was removed from the cluster");
}
