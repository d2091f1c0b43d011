//! The Raft scenarios that tests/README.md lists. The full tier runs each with several seeds.

use std::time::Duration;

use aqueduct_kv::internal::Requests;
use aqueduct_kv::{Answer, Cmd, Request};
use aqueduct_testkit::{in_seed_set, tier};
use openraft::async_runtime::WatchReceiver;
use openraft::{BasicNode, ChangeMembers};
use tokio::time::timeout;

use super::client::{Client, ReadLevel};
use super::net::{Impairments, Side};
use super::world::{Node, World, profile};
use super::{Mutation, from_environment, in_virtual_time, recovery};

type Done = Result<(), String>;

/// Runs a scenario on a cluster that has a leader and a client.
pub(super) fn run_scenario<F: Future<Output = Done>>(
    nodes: u64,
    scenario: impl Fn(World, Client) -> F,
) {
    let wanted = from_environment("CLUSTER_SEED");
    for seed in wanted.map_or(in_seed_set(0)..in_seed_set(tier(1, 3)), |seed| {
        seed..seed + 1
    }) {
        // The test harness shows this output on any kind of failure.
        println!("CLUSTER_SEED={seed}");
        let run = async {
            let world = World::new(seed, nodes, Mutation::Nothing).await;
            let client = Client::open(&world, 0).await;
            scenario(world.clone(), client).await?;
            world.check_invariants()
        };
        in_virtual_time(run).unwrap_or_else(|what| panic!("seed {seed}: {what}"));
    }
}

/// Writes a value, and fails if that takes longer than a failover.
pub(super) async fn put(client: &mut Client, value: u64) -> Done {
    put_at(client, "row", value).await
}

async fn put_at(client: &mut Client, key: &'static str, value: u64) -> Done {
    let put = Cmd::Put {
        key: key.into(),
        value: value.to_string().into(),
        lease: None,
    };
    let answer = timeout(recovery(), client.execute(put)).await;
    let answer = answer.map_err(|_| format!("{value} is not written"))?;
    let is_written = matches!(answer, Answer::Written { .. });
    is_written.then_some(()).ok_or(format!("{answer:?}"))
}

/// Fails unless a linearizable read returns this value.
async fn expect(client: &mut Client, value: u64) -> Done {
    let found = timeout(recovery(), client.read("row", ReadLevel::Linearizable)).await;
    let found = found.map_err(|_| "the read timed out")?;
    let is_it = value_of(&found.record) == Some(value);
    is_it.then_some(()).ok_or(format!("{found:?}, not {value}"))
}

fn value_of(record: &Option<aqueduct_kv::Versioned>) -> Option<u64> {
    let value = &record.as_ref()?.value;
    std::str::from_utf8(value).unwrap().parse().ok()
}

pub(super) fn others(world: &World, than: u64) -> Vec<u64> {
    let ids = world.nodes().into_iter().map(|node| node.id);
    ids.filter(|id| *id != than).collect()
}

pub(super) fn all(world: &World) -> Vec<u64> {
    others(world, 0)
}

pub(super) async fn leader(world: &World) -> Result<Node, String> {
    world.leader(&all(world), recovery()).await
}

/// Ends all faults, and checks that `value` is the last one written, that writes succeed and that
/// all nodes converge.
pub(super) async fn heal_and_verify(world: &World, client: &mut Client, value: u64) -> Done {
    world.heal().await;
    leader(world).await?;
    expect(client, value).await?;
    put(client, value + 1).await?;
    world.converged(recovery()).await
}

#[test]
fn r3_concurrent_campaigns_elect_one_leader() {
    run_scenario(5, async |world, mut client| {
        for round in 0..30 {
            for node in world.nodes() {
                if world.below(2) == 0 {
                    node.raft.trigger().elect(false).await.unwrap();
                }
            }
            let pause = u64::try_from(world.below(400)).unwrap();
            world.run_for(Duration::from_millis(pause)).await?;
            if round % 5 == 0 {
                put(&mut client, round).await?;
            }
        }
        assert!(world.elections() > 10, "there were elections");
        heal_and_verify(&world, &mut client, 25).await
    });
}

#[test]
fn r5_acknowledged_writes_survive_total_power_loss() {
    run_scenario(3, async |world, mut client| {
        for round in 0..5 {
            put(&mut client, round * 2).await?;
            all(&world).into_iter().for_each(|id| world.kill(id, 0));
            heal_and_verify(&world, &mut client, round * 2).await?;
        }
        Ok(())
    });
}

#[test]
fn r6_writes_continue_during_rolling_restart() {
    run_scenario(3, async |world, mut client| {
        for round in 0..9 {
            world.kill(1 + round % 3, 0);
            world.reap_crashed();
            put(&mut client, round).await?;
            world.start(1 + round % 3).await;
            leader(&world).await?;
        }
        heal_and_verify(&world, &mut client, 8).await
    });
}

#[test]
fn r7_majority_side_of_a_partition_stays_available() {
    run_scenario(5, async |world, mut client| {
        put(&mut client, 1).await?;
        let old = leader(&world).await?;
        let minority = [old.id, old.id % 5 + 1];
        world.partition(&minority);
        put(&mut client, 2).await?;
        let majority: Vec<_> = all(&world)
            .into_iter()
            .filter(|id| !minority.contains(id))
            .collect();
        let new = world.leader(&majority, recovery()).await?;
        // The minority may serve a stale eventual read, but no linearizable one.
        let strict = old.read(&world, "row", ReadLevel::Linearizable);
        if let Ok(Some(found)) = timeout(recovery(), strict).await {
            return Err(format!("a minority answers {found:?}"));
        }
        let late = old.read(&world, "row", ReadLevel::Eventual).await;
        assert_eq!(late.and_then(|found| value_of(&found.record)), Some(1));
        heal_and_verify(&world, &mut client, 2).await?;

        let leads = leader(&world).await?.id;
        assert!(leads == new.id || world.elections() <= 3);
        let elections = world.elections();
        let minority: Vec<_> = others(&world, leads).into_iter().take(2).collect();
        world.partition(&minority);
        put(&mut client, 4).await?;
        assert_eq!(world.elections(), elections, "the leader stays");
        heal_and_verify(&world, &mut client, 4).await
    });
}

#[test]
fn r8_writes_continue_despite_one_way_links() {
    run_scenario(3, async |world, mut client| {
        for (round, to_leader) in (0..).zip([true, false, true, false]) {
            let leads = leader(&world).await?.id;
            let other = others(&world, leads)[0];
            let link = if to_leader {
                (other, leads)
            } else {
                (leads, other)
            };
            world.links().cuts.insert(link);
            world.run_for(recovery()).await?;
            put(&mut client, round * 2).await?;
            heal_and_verify(&world, &mut client, round * 2).await?;
        }
        Ok(())
    });
}

/// Sets whether nodes start elections by themselves, or only when a test triggers one.
pub(super) fn set_auto_elections(world: &World, auto_elections: bool) {
    world.links().auto_elections = auto_elections;
}

/// Makes a node the leader of the nodes that it can reach.
pub(super) async fn elect(world: &World, id: u64) -> Done {
    let node = world.node(id).ok_or("the node is not running")?;
    // Wait for the leader leases to expire. A node with an old term learns the current one from a
    // failed attempt, so try several times.
    for _ in 0..4 {
        world.run_for(profile().election_max * 3).await?;
        node.raft.trigger().elect(false).await.unwrap();
        world.run_for(profile().election_max).await?;
        if node.raft.metrics().borrow_watched().state.is_leader() {
            return Ok(());
        }
    }
    Err(format!("{id} is not elected"))
}

fn last_log(world: &World, id: u64) -> Option<u64> {
    world
        .node(id)?
        .raft
        .metrics()
        .borrow_watched()
        .last_log_index
}

/// Figure 8 of the Raft paper: server S1's entry from an old term reaches a majority in a later
/// term, and server S5 still overwrites it.
#[test]
fn r9_old_term_entry_is_not_committed_by_counting_replicas() {
    run_scenario(5, async |world, mut client| {
        put(&mut client, 1).await?;
        let s1 = leader(&world).await?;
        world.converged(recovery()).await?;
        set_auto_elections(&world, false);
        let [s2, _, _, s5] = others(&world, s1.id)[..] else {
            return Err("five nodes".into());
        };
        let index = last_log(&world, s1.id).map(|last| last + 1);
        // (a) S1 is the leader, and its entry reaches only S2.
        world.partition(&[s1.id, s2]);
        let write = Request::without_session(Cmd::SessionOpen { client: 8 });
        let written = timeout(
            profile().election_max,
            s1.raft.client_write(Requests(vec![write])),
        )
        .await;
        assert!(written.is_err() && last_log(&world, s2) == index);
        // (b) S5 is elected without S1 and S2, and writes another entry at this index, which
        // reaches no other node.
        world.kill(s1.id, 0);
        world.reap_crashed();
        world.links().entries_to = index.unwrap() - 1;
        elect(&world, s5).await?;
        assert_eq!(last_log(&world, s5), index);
        world.kill(s5, 0);
        world.reap_crashed();
        // (c) S1 is elected again. Its old entry reaches all running nodes, but no entry of its new
        // term does.
        world.links().cuts.clear();
        world.links().entries_to = index.unwrap();
        world.start(s1.id).await;
        set_auto_elections(&world, false);
        elect(&world, s1.id).await?;
        for id in others(&world, s1.id) {
            assert_eq!(last_log(&world, id), index, "it is on a majority");
        }
        let applied = world.node(s1.id).unwrap().machine.store.applied_index();
        assert!(Some(applied) < index, "and not committed");
        // (d) S5 is elected again, and commits its own entry.
        world.kill(s1.id, 0);
        world.reap_crashed();
        world.start(s5).await;
        set_auto_elections(&world, false);
        world.links().entries_to = u64::MAX;
        elect(&world, s5).await?;
        set_auto_elections(&world, true);
        heal_and_verify(&world, &mut client, 1).await?;
        let opened = leader(&world)
            .await?
            .machine
            .store
            .read(|state| state.has_session(8));
        assert!(!opened, "the old entry is gone");
        Ok(())
    });
}

/// Each follower reaches only the leader, which must not cause an election.
#[test]
fn r10_leader_stays_when_followers_are_mutually_partitioned() {
    run_scenario(5, async |world, mut client| {
        let leads = leader(&world).await?.id;
        let leaves = others(&world, leads);
        for a in &leaves {
            leaves.iter().for_each(|b| world.links().cut(*a, *b));
        }
        let elections = world.elections();
        world.run_for(Duration::from_secs(5)).await?;
        put(&mut client, 1).await?;
        assert_eq!(world.elections(), elections, "the leader stays");
        heal_and_verify(&world, &mut client, 1).await
    });
}

/// The only node that reaches a quorum lacks an entry, so no election can succeed. The cluster must
/// recover once the links do.
#[test]
fn r10_cluster_recovers_after_partition_that_prevents_any_leader() {
    run_scenario(5, async |world, mut client| {
        let leads = leader(&world).await?.id;
        let others = others(&world, leads);
        // `hub` will be the only node that reaches a quorum. Make it miss the newest entry.
        let hub = others[0];
        world.partition(&[hub]);
        put(&mut client, 1).await?;
        world.links().cuts.clear();
        world.partition(&[leads]);
        for a in &others[1..] {
            others[1..].iter().for_each(|b| world.links().cut(*a, *b));
        }
        world.run_for(Duration::from_secs(5)).await?;
        heal_and_verify(&world, &mut client, 1).await
    });
}

/// The old leader reaches only one follower, which also reaches the other nodes. That follower must
/// stop following the old leader, so that a new one can be elected.
#[test]
fn r10_leader_that_reaches_only_one_follower_is_replaced() {
    run_scenario(5, async |world, mut client| {
        let old = leader(&world).await?.id;
        let mut others = others(&world, old);
        world.partition(&[others.pop().unwrap()]);
        others[1..]
            .iter()
            .for_each(|id| world.links().cut(old, *id));
        world.leader(&others, 4 * profile().election_max).await?;
        put(&mut client, 1).await?;
        heal_and_verify(&world, &mut client, 1).await
    });
}

#[test]
fn r10_one_cut_link_causes_at_most_one_election() {
    run_scenario(3, async |world, mut client| {
        let leads = leader(&world).await?.id;
        let others = others(&world, leads);
        let elections = world.elections();
        world.links().cut(leads, others[1]);
        world.run_for(Duration::from_secs(10)).await?;
        put(&mut client, 1).await?;
        let changes = world.elections() - elections;
        assert!(changes <= 1, "{changes} changes");
        heal_and_verify(&world, &mut client, 1).await
    });
}

#[test]
fn r11_paused_leader_serves_no_stale_read() {
    run_scenario(3, async |world, mut client| {
        put(&mut client, 1).await?;
        let old = leader(&world).await?;
        old.process.pause();
        put(&mut client, 2).await?;
        world.run_for(Duration::from_secs(5)).await?;
        old.process.resume();
        // Read at the old leader before it has heard from any other node.
        let strict = old.read(&world, "row", ReadLevel::Linearizable);
        if let Ok(Some(found)) = timeout(recovery(), strict).await {
            assert_eq!(value_of(&found.record), Some(2));
        }
        heal_and_verify(&world, &mut client, 2).await
    });
}

/// Sets the voters, which must already be members, retrying at whichever node is the leader.
async fn change(world: &World, voters: &[u64]) -> Done {
    let voters: std::collections::BTreeSet<_> = voters.iter().copied().collect();
    for _ in 0..100 {
        let node = leader_of_any(world).await?;
        let change = ChangeMembers::ReplaceAllVoters(voters.clone());
        let changing = node.raft.change_membership(change, false);
        let changed = timeout(recovery(), changing).await;
        if matches!(changed, Ok(Ok(_))) {
            return Ok(());
        }
        world.run_for(Duration::from_millis(50)).await?;
    }
    Err(format!("{voters:?} do not become the voters"))
}

/// Waits for any node that considers itself the leader, even if the others disagree.
async fn leader_of_any(world: &World) -> Result<Node, String> {
    for _ in 0..500 {
        let leads = |node: &Node| node.raft.metrics().borrow_watched().state.is_leader();
        if let Some(node) = world.nodes().into_iter().find(leads) {
            return Ok(node);
        }
        world.run_for(Duration::from_millis(10)).await?;
    }
    Err("there is no leader".into())
}

async fn add(world: &World, id: u64) -> Done {
    world.start(id).await;
    let node = BasicNode::new(format!("n{id}"));
    let leads = leader_of_any(world).await?;
    let added = timeout(recovery(), leads.raft.add_learner(id, node, true)).await;
    let added = added.map_err(|_| format!("{id} does not catch up"))?;
    added.map(drop).map_err(|error| error.to_string())
}

#[test]
fn r12_writes_continue_while_all_nodes_are_replaced() {
    run_scenario(3, async |world, mut client| {
        let mut voters = vec![1, 2, 3];
        let mut other = Client::open(&world, 1).await;
        let load = async {
            for value in 0.. {
                put_at(&mut other, "load", value).await?;
            }
            Ok::<_, String>(())
        };
        let replace = async {
            for id in 4..=6 {
                for value in 0..40 {
                    put(&mut client, id * 100 + value).await?;
                }
                add(&world, id).await?;
                // Remove the leader if it is one of the original nodes.
                let leads = leader_of_any(&world).await?.id;
                let leaves = voters.iter().position(|voter| *voter == leads);
                voters.remove(leaves.filter(|_| leads <= 3).unwrap_or(0));
                voters.push(id);
                change(&world, &voters).await?;
                put(&mut client, id).await?;
            }
            Ok::<_, String>(())
        };
        tokio::select! {
            ended = load => ended?,
            replaced = replace => replaced?,
        }
        for id in 1..=3 {
            world.kill(id, 0);
        }
        world.reap_crashed();
        world.leader(&voters, recovery()).await?;
        expect(&mut client, 6).await?;
        put(&mut client, 7).await
    });
}

/// Each time, the leader crashes at a different point between the joint configuration and the
/// final one.
#[test]
fn r12_cluster_survives_crash_during_membership_change() {
    run_scenario(3, async |world, mut client| {
        add(&world, 4).await?;
        for round in 0..12_u64 {
            let voters = [[1, 2, 3], [2, 3, 4]][usize::try_from(round % 2).unwrap()];
            let leads = leader_of_any(&world).await?;
            world.kill(leads.id, usize::try_from(round * 3).unwrap());
            let change = ChangeMembers::ReplaceAllVoters(voters.into());
            let _ = timeout(recovery(), leads.raft.change_membership(change, true)).await;
            world.heal().await;
            change_back(&world, &mut client, round).await?;
        }
        Ok(())
    });
}

async fn change_back(world: &World, client: &mut Client, round: u64) -> Done {
    change(world, &[1, 2, 3]).await?;
    put(client, round).await?;
    if world.node(4).is_some() {
        return Ok(());
    }
    world.start(4).await;
    Ok(())
}

#[test]
fn r13_lagging_follower_gets_snapshot_despite_crashes() {
    run_scenario(3, async |world, mut client| {
        for round in 0..tier(4, 8_u64) {
            let leads = leader(&world).await?.id;
            let behind = others(&world, leads)[0];
            world.kill(behind, 0);
            world.reap_crashed();
            for value in 0..150 {
                put(&mut client, round * 1_000 + value).await?;
            }
            world.links().crash_mid_snapshot = match round % 4 {
                1 => Some(Side::Sender),
                2 => Some(Side::Receiver),
                _ => None,
            };
            world.start(behind).await;
            if round % 4 == 3 {
                world.links().cut(leads, behind);
            }
            world.run_for(Duration::from_millis(200)).await?;
            let has_ended = world.links().crash_mid_snapshot.is_none();
            assert!(has_ended, "a snapshot is on its way by then");
            heal_and_verify(&world, &mut client, round * 1_000 + 149).await?;
            let snapshot = world
                .node(behind)
                .unwrap()
                .raft
                .metrics()
                .borrow_watched()
                .snapshot;
            assert!(snapshot.is_some(), "it came as a snapshot");
        }
        Ok(())
    });
}

#[test]
fn r16_delayed_duplicates_have_no_effect() {
    run_scenario(3, async |world, mut client| {
        world.links().impairments = Impairments {
            loss: 0.05,
            copies: 0.3,
            delay_ms: 20,
        };
        for round in 0..30 {
            put(&mut client, round).await?;
            if round % 6 == 5 {
                let leads = leader_of_any(&world).await?.id;
                world.kill(leads, 0);
                world.reap_crashed();
                world.start(leads).await;
            }
            world.run_for(Duration::from_millis(400)).await?;
        }
        heal_and_verify(&world, &mut client, 29).await
    });
}

/// All nodes are isolated from each other for a minute.
#[test]
fn r20_r21_cluster_recovers_from_long_total_partition() {
    run_scenario(5, async |world, mut client| {
        put(&mut client, 1).await?;
        for id in all(&world) {
            world.partition(&[id]);
        }
        world
            .run_for(profile().election_max * tier(50, 200))
            .await?;
        heal_and_verify(&world, &mut client, 1).await
    });
}
