//! Tests failover time and leader stability with `RaftProfile::lan`, in virtual time.

use std::time::Duration;

use aqueduct_testkit::tier;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, sleep};

use super::scenarios::{heal_and_verify, leader, others, put, run_scenario};
use super::world::{World, profile};

/// Returns how long it takes until a node other than `dead` is the leader.
async fn replaced(world: &World, dead: u64) -> Duration {
    let begin = Instant::now();
    loop {
        let leads = world.nodes().into_iter().any(|node| {
            let state = node.raft.metrics().borrow_watched().state;
            node.id != dead && state == ServerState::Leader
        });
        if leads {
            return begin.elapsed();
        }
        sleep(Duration::from_millis(1)).await;
    }
}

/// The failover may take at most the leader's lease, plus one election slot (the delay between two
/// candidates) per other node, plus message delays.
#[test]
fn r4_new_leader_is_elected_soon_after_lease_expires() {
    for nodes in [3_u32, 5] {
        run_scenario(nodes.into(), async |world, mut client| {
            let turns = profile().heartbeat / 2 * (nodes - 1);
            let most = profile().election_max + turns + Duration::from_millis(25);
            for round in 0..tier(4, 10) {
                put(&mut client, round).await?;
                let leads = leader(&world).await?.id;
                // Requests to a crashed leader fail at once, and those to a partitioned one time
                // out. Neither may delay the election.
                if round % 2 == 0 {
                    world.kill(leads, 0);
                } else {
                    world.partition(&[leads]);
                }
                let took = replaced(&world, leads).await;
                if took > most {
                    return Err(format!("{took:?} after the end of {leads}"));
                }
                heal_and_verify(&world, &mut client, round).await?;
            }
            Ok(())
        });
    }
}

/// A node that rejoins after a partition must not disturb the leader. Without pre-vote, openraft
/// 0.9 would let it campaign with a higher term, which deposes the leader.
#[test]
fn r7_rejoining_node_does_not_depose_the_leader() {
    run_scenario(5, async |world, mut client| {
        put(&mut client, 1).await?;
        let leads = leader(&world).await?;
        let elections = world.elections();
        let term = leads.raft.metrics().borrow_watched().current_term;
        for alone in others(&world, leads.id) {
            world.partition(&[alone]);
            world.run_for(profile().election_max * 10).await?;
            world.links().cuts.clear();
            world.run_for(profile().election_max * 3).await?;
        }
        assert_eq!(world.elections(), elections, "the leader stays");
        assert_eq!(leads.raft.metrics().borrow_watched().current_term, term);
        heal_and_verify(&world, &mut client, 1).await
    });
}
