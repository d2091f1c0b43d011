//! Tests membership changes under faults: what clients see, and when a leader can be removed.

use std::collections::BTreeSet;
use std::time::Duration;

use aqueduct_testkit::tier;
use openraft::async_runtime::WatchReceiver;
use openraft::{BasicNode, ChangeMembers, RaftMetrics};
use tokio::time::{sleep, timeout};

use super::faults::inject_faults;
use super::machine::Types;
use super::scenarios::{leader, others, run_scenario};
use super::world::{Node, World, profile};
use super::{FAULT_PHASE, Mutation, in_virtual_time, recovery, run_under, seeds};

const NODES: u64 = 5;
/// The delay between two membership changes.
const PAUSE: Duration = Duration::from_millis(200);

/// Returns the node with the highest term among those that consider themselves the leader.
fn latest_leader(world: &World) -> Option<Node> {
    let leads = |node: &Node| node.raft.metrics().borrow_watched().state.is_leader();
    let leaders = world.nodes().into_iter().filter(leads);
    leaders.max_by_key(|node| node.raft.metrics().borrow_watched().current_term)
}

/// Returns whether the leader stays a member until it has proposed both entries of the change to
/// `voters`: the joint configuration and the final one. openraft asserts this, and the store's
/// service checks it.
fn stays_for_both_entries(leader: &RaftMetrics<Types>, voters: &BTreeSet<u64>) -> bool {
    let members = leader.membership_config.membership();
    let next = members.get_joint_config().last().unwrap();
    let stays = next == voters || next.contains(&leader.id) || voters.contains(&leader.id);
    stays && members.get_node(&leader.id).is_some()
}

/// Tries once to set the voters, first adding any that were removed. Returns true if the change is
/// known to have succeeded.
async fn change(world: &World, voters: BTreeSet<u64>) -> bool {
    let Some(Node { raft, process, .. }) = latest_leader(world) else {
        return false;
    };
    if !stays_for_both_entries(&raft.metrics().borrow_watched(), &voters) {
        return false;
    }
    let nodes = voters
        .iter()
        .map(|id| (*id, BasicNode::new(format!("n{id}"))));
    let learners = ChangeMembers::AddNodes(nodes.collect());
    let changing = process.run(async {
        raft.change_membership(learners, false).await.is_ok()
            && raft.change_membership(voters, false).await.is_ok()
    });
    timeout(profile().election_max * 2, changing).await == Ok(true)
}

/// Keeps changing the voters to three or four random nodes, and counts the successful changes.
async fn shuffle(world: &World, changes: &mut usize) -> ! {
    loop {
        sleep(PAUSE).await;
        let left_out = [(); 2].map(|()| 1 + world.links().random.next() % NODES);
        let voters = (1..=NODES).filter(|id| !left_out.contains(id));
        *changes += usize::from(change(world, voters.collect()).await);
    }
}

/// Injects faults while the voters change, and then makes all nodes voters again. Returns the
/// number of nodes killed.
async fn fail_and_shuffle(world: &World, changes: &mut usize) -> Result<usize, String> {
    let kills = tokio::select! {
        biased;
        kills = inject_faults(world, NODES, FAULT_PHASE) => kills?,
        never = shuffle(world, changes) => never,
    };
    world.heal().await;
    let all_vote = timeout(recovery(), async {
        while !change(world, (1..=NODES).collect()).await {
            sleep(PAUSE).await;
        }
    });
    all_vote
        .await
        .map_err(|_| "the voters cannot be changed any more")?;
    Ok(kills)
}

#[test]
fn r12_membership_changes_under_faults_stay_linearizable() {
    let mut changes = 0;
    for seed in seeds(tier(1, 8)) {
        let faults = async |world: &World| fail_and_shuffle(world, &mut changes).await;
        match in_virtual_time(run_under(faults, seed, NODES, Mutation::Nothing)) {
            Ok(report) => println!("{report:?}, {changes} changes so far"),
            Err(what) => panic!("CLUSTER_SEED={seed}: {what}"),
        }
    }
    assert!(changes > 0, "the voters have changed");
}

/// The leader crashes while it alone has the entry that removes it. It votes for no node that lacks
/// that entry, so with two voters it must campaign itself.
#[test]
fn r12_cluster_recovers_if_leader_crashes_removing_itself() {
    for nodes in [2, 3] {
        run_scenario(nodes, async |world, _| {
            let leads = leader(&world).await?;
            world.converged(recovery()).await?;
            let last_log = || {
                leads
                    .raft
                    .metrics()
                    .borrow_watched()
                    .last_log_index
                    .unwrap()
            };
            let (shared, stay) = (last_log(), others(&world, leads.id));
            world.links().entries_to = shared;
            assert!(
                timeout(PAUSE, leads.raft.change_membership(stay, false))
                    .await
                    .is_err()
            );
            assert_eq!(last_log(), shared + 1, "it alone has the last entry");
            world.kill(leads.id, 0);
            world.heal().await;
            world.run_for(recovery() * 3).await?;
            assert!(latest_leader(&world).is_some(), "{nodes} nodes");
            Ok(())
        });
    }
}
