//! Tests nodes in separate processes that are killed, paused, partitioned and replaced under load.
//!
//! * `KV_ROUNDS=100 cargo test --release -p aqueduct-clusters r4 -- --nocapture` kills a hundred leaders and
//!   prints how long the cluster was unavailable. `KV_FAST=1` selects `RaftProfile::fast`.
//! * `KV_SOAK=3600 cargo test --release -p aqueduct-clusters r22 -- --nocapture` runs the load for an hour.

mod load;
#[cfg(target_os = "linux")]
mod memory;
mod nodes;

use std::env;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aqueduct_kv::{ClientConfig, Consistency, Expect, KvClient};
use aqueduct_testkit::relay::Cuts;
use aqueduct_testkit::{cases, tier};
use tokio::task::JoinSet;
use tokio::time::Instant;

use self::load::Load;
use self::nodes::Processes;
use crate::kv::cluster::{CLUSTER, STEP_TIMEOUT, work};
use crate::kv::history::Recorder;
use crate::kv::linearizability::is_linearizable;

const ROUNDS: &str = "KV_ROUNDS";
/// The number of writes that show that the cluster works.
fn few_writes() -> usize {
    tier(8, 20)
}

/// Runs a test with a timeout, because it would hang if the cluster did not recover.
fn run(test: impl Future<Output = ()>) {
    let limited = async { tokio::time::timeout(4 * STEP_TIMEOUT, test).await };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(limited).expect("the cluster recovers");
}

#[test]
fn r4_k1_killing_leaders_loses_no_acknowledged_write() {
    let _shared = crate::solo::share_machine();
    let rounds = env::var(ROUNDS).map_or(tier(1, 2), |rounds| rounds.parse().unwrap());
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let mut processes = Processes::start(3);
        let mut load = Load::begin(&processes).await;
        let mut gaps = Vec::new();
        for _ in 0..rounds {
            load.wait_for_writes(tier(few_writes(), 200)).await;
            let leads = processes.leader(&load.client).await;
            let killed = Instant::now();
            processes.kill(leads);
            load.wait_for_writes(few_writes()).await;
            gaps.push(load.gap(killed));
            processes.restart(leads);
        }
        load.stop_and_verify().await;
        gaps.sort_unstable();
        let [p50, p99] = [50, 99].map(|at| gaps[(gaps.len() * at).div_ceil(100).max(1) - 1]);
        println!("{rounds} leaders killed, unavailable for: p50 {p50:.3?}, p99 {p99:.3?}");
    });
}

#[test]
#[ignore = "runs in the full tier"]
fn r5_r6_cluster_survives_full_and_rolling_restarts() {
    for count in cases([3, 5]) {
        run(async {
            let mut processes = Processes::start(count);
            let mut load = Load::begin(&processes).await;
            load.wait_for_writes(few_writes()).await;
            (0..count).for_each(|at| processes.kill(at));
            (0..count).for_each(|at| processes.restart(at));
            load.wait_for_writes(few_writes()).await;
            for at in 0..count {
                processes.kill(at);
                load.wait_for_writes(few_writes()).await;
                processes.restart(at);
                processes.wait_caught_up(at, &load.client).await;
            }
            load.stop_and_verify().await;
        });
    }
}

/// In turn, the leader cannot send, cannot receive, and reaches only one of the other four nodes.
#[test]
fn r8_r10_r20_cluster_survives_leader_link_failures() {
    run(async {
        let cuts = Cuts::default();
        let processes = Processes::behind_relays(5, &cuts);
        let mut load = Load::begin(&processes).await;
        for fault in cases(["mute", "deaf", "behind a bridge"]) {
            println!("the leader is {fault}");
            let leads = processes.leader(&load.client).await;
            let mut others = processes.listen.clone();
            let leader = [others.remove(leads)];
            match fault {
                "mute" => cuts.one_way(&leader, &others),
                "deaf" => cuts.one_way(&others, &leader),
                _ => cuts.between(&leader, &others[1..]),
            }
            load.wait_for_writes(few_writes()).await;
            cuts.heal();
            processes.wait_caught_up(leads, &load.client).await;
        }
        load.stop_and_verify().await;
    });
}

/// At the end, none of the clients' seed addresses belongs to a member.
#[test]
#[ignore = "runs in the full tier"]
fn r12_replacing_every_node_under_load_loses_no_write() {
    run(async {
        let mut processes = Processes::start(3);
        let mut load = Load::begin(&processes).await;
        let client = load.client.clone();
        for (old, new) in [(0, 4), (1, 5), (2, 6)] {
            processes.add();
            let address = &processes.addresses[old + 3];
            client.add_learner(new, address).await.unwrap();
            processes.wait_caught_up(old + 3, &load.client).await;
            load.sync_members().await;
            let voters = (new - 2..=new).collect();
            client.change_membership(voters).await.unwrap();
            processes.kill(old);
            load.wait_for_writes(few_writes()).await;
        }
        load.stop_and_verify().await;
    });
}

#[test]
fn k2_exactly_one_cas_succeeds_across_failover() {
    run(async {
        let mut processes = Processes::start(3);
        let mut clients = Vec::new();
        for _ in 0..tier(20, 100) {
            clients.push(processes.client().await);
        }
        let observer = clients[0].clone();
        observer.put("prize", "nobody").await.unwrap();
        let leads = processes.leader(&observer).await;
        let swap = async |(number, client): (usize, KvClient)| {
            let expect = Expect::Value("nobody".into());
            let swapped = client.cas("prize", expect, Some(number.to_string().into()));
            swapped.await.unwrap().is_ok().then_some(number)
        };
        let mut racing: JoinSet<_> = clients.into_iter().enumerate().map(swap).collect();
        let mut winners = Vec::from_iter(racing.join_next().await.unwrap().unwrap());
        processes.kill(leads);
        winners.extend(racing.join_all().await.into_iter().flatten());
        assert_eq!(winners.len(), 1, "{winners:?}");
        let prize = observer
            .get("prize", Consistency::Linearizable)
            .await
            .unwrap();
        assert_eq!(prize.unwrap().value, winners[0].to_string());
    });
}

/// The leader is paused while the other nodes elect a new one, so it resumes believing that it
/// still leads. A client that contacts only the old leader must get the newest value or an error.
#[test]
fn r11_resumed_leader_process_serves_no_stale_read() {
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let processes = Processes::start(3);
        let client = processes.client().await;
        client.put("a", "old").await.unwrap();
        let leads = processes.leader(&client).await;
        let mut config = ClientConfig::new(CLUSTER);
        config.timeout = Duration::from_secs(5);
        let isolated = vec![processes.addresses[leads].clone()];
        let isolated = KvClient::without_session(isolated, config).unwrap();
        isolated.get("a", Consistency::Linearizable).await.unwrap();
        processes.signal(leads, "-STOP");
        client.put("a", "new").await.unwrap();
        processes.signal(leads, "-CONT");
        match isolated.get("a", Consistency::Linearizable).await {
            Ok(found) => assert_eq!(found.unwrap().value, "new"),
            Err(error) => println!("the read failed: {error}"),
        }
    });
}

/// The isolated leader serves eventual reads but no linearizable ones, while the other nodes
/// continue. This also covers scenario K7 in tests/README.md with real sockets.
#[test]
fn r7_partitioned_leader_is_replaced_without_data_loss() {
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let cuts = Cuts::default();
        let processes = Processes::behind_relays(3, &cuts);
        let client = processes.client().await;
        let (recorder, stop) = (Recorder::default(), Arc::new(AtomicBool::new(false)));
        let working = work(processes.client().await, recorder.clone(), stop.clone(), 7);
        let working = tokio::spawn(working);
        for round in 0..tier(1, 3) {
            client.put("round", round.to_string()).await.unwrap();
            let leads = processes.leader(&client).await;
            let mut others = processes.listen.clone();
            let isolated = others.remove(leads);
            cuts.between(&[isolated], &others);
            let next = format!("{round}, without it");
            client.put("round", next.clone()).await.unwrap();
            let mut config = ClientConfig::new(CLUSTER);
            config.timeout = Duration::from_secs(1);
            let there = vec![processes.addresses[leads].clone()];
            let there = KvClient::without_session(there, config).unwrap();
            let strict = there.get("round", Consistency::Linearizable).await;
            assert!(strict.is_err(), "a minority answers {strict:?}");
            let old = there.get("round", Consistency::Eventual).await.unwrap();
            assert_eq!(old.unwrap().value, round.to_string());
            cuts.heal();
            let found = client.get("round", Consistency::Linearizable).await;
            assert_eq!(found.unwrap().unwrap().value, next);
        }
        stop.store(true, Ordering::Relaxed);
        working.await.unwrap();
        for (key, history) in &recorder.histories() {
            assert!(is_linearizable(history), "{key}: {history:#?}");
        }
    });
}
