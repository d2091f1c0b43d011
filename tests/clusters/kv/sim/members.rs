//! Changes of the members while things fail: what clients see of them, and when a leader can leave.

use std::collections::BTreeSet;
use std::time::Duration;

use aqueduct_testkit::tier;
use openraft::{BasicNode, ChangeMembers, RaftMetrics};
use tokio::time::{sleep, timeout};

use super::faults::fail;
use super::rows::{leader, others, row};
use super::world::{Node, World, profile};
use super::{Broken, SAFETY, recovery, run_under, seeds, virtually};

const NODES: u64 = 5;
/// Between two changes.
const PAUSE: Duration = Duration::from_millis(200);

/// Of those who believe that they lead, the last that was elected.
fn latest_leader(world: &World) -> Option<Node> {
    let leads = |node: &Node| node.raft.metrics().borrow().state.is_leader();
    let leaders = world.nodes().into_iter().filter(leads);
    leaders.max_by_key(|node| node.raft.metrics().borrow().current_term)
}

/// Whether a leader is a member until it has proposed all of this change. openraft asserts that, and the store sees to it.
fn stays_for_both_entries(leader: &RaftMetrics<u64, BasicNode>, voters: &BTreeSet<u64>) -> bool {
    let members = leader.membership_config.membership();
    let next = members.get_joint_config().last().unwrap();
    let stays = next == voters || next.contains(&leader.id) || voters.contains(&leader.id);
    stays && members.get_node(&leader.id).is_some()
}

/// Tries once to make these the voters, of whom some may have left before. Whether that is known to be done.
async fn change(world: &World, voters: BTreeSet<u64>) -> bool {
    let Some(Node { raft, life, .. }) = latest_leader(world) else {
        return false;
    };
    if !stays_for_both_entries(&raft.metrics().borrow(), &voters) {
        return false;
    }
    let nodes = voters
        .iter()
        .map(|id| (*id, BasicNode::new(format!("n{id}"))));
    let learners = ChangeMembers::AddNodes(nodes.collect());
    let changing = life.run(async {
        raft.change_membership(learners, false).await.is_ok()
            && raft.change_membership(voters, false).await.is_ok()
    });
    timeout(profile().election_max * 2, changing).await == Ok(true)
}

/// Has three or four nodes vote, others each time, for ever; counts how often that was done.
async fn shuffle(world: &World, changes: &mut usize) -> ! {
    loop {
        sleep(PAUSE).await;
        let left_out = [(); 2].map(|()| 1 + world.wires().random.next() % NODES);
        let voters = (1..=NODES).filter(|id| !left_out.contains(id));
        *changes += usize::from(change(world, voters.collect()).await);
    }
}

/// Everything fails that may while the voters change; then all vote again. How many nodes were killed.
async fn fail_and_shuffle(world: &World, changes: &mut usize) -> Result<usize, String> {
    let kills = tokio::select! {
        biased;
        kills = fail(world, NODES, SAFETY) => kills?,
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
fn r12_histories_are_linearizable_while_voters_change_under_all_faults() {
    let mut changes = 0;
    for seed in seeds(tier(2, 8)) {
        let faults = async |world: &World| fail_and_shuffle(world, &mut changes).await;
        match virtually(run_under(faults, seed, NODES, Broken::Nothing)) {
            Ok(report) => println!("{report:?}, {changes} changes so far"),
            Err(what) => panic!("CLUSTER_SEED={seed}: {what}"),
        }
    }
    assert!(changes > 0, "the voters have changed");
}

/// Why the store does not let the leader of two leave: with the last entry of the change it stands no more, and votes for nobody who lacks
/// that. Should openraft come to elect somebody here, the refusal can go.
#[test]
fn r12_a_leader_that_ends_as_it_leaves_is_replaced_only_if_the_others_are_a_majority() {
    for nodes in [2, 3] {
        row(nodes, async |world, _| {
            let leads = leader(&world).await?;
            world.converged(recovery()).await?;
            let last_log = || leads.raft.metrics().borrow().last_log_index.unwrap();
            let (joint, stay) = (last_log() + 1, others(&world, leads.id));
            world.wires().entries_to = joint;
            assert!(
                timeout(PAUSE, leads.raft.change_membership(stay, false))
                    .await
                    .is_err()
            );
            assert_eq!(last_log(), joint + 1, "it alone has the last entry");
            world.kill(leads.id, 0);
            world.heal().await;
            world.pass(recovery() * 3).await?;
            assert_eq!(latest_leader(&world).is_some(), nodes == 3);
            Ok(())
        });
    }
}
