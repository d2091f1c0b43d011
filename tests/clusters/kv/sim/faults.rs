//! Injects random faults into the simulated cluster.

use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use tokio::time::Instant;

use super::net::Impairments;
use super::world::World;

/// The maximum time between two faults, in milliseconds.
const PAUSE_MS_MAX: usize = 500;
/// The maximum number of disk operations before a scheduled crash. A commit takes about ten.
const STEPS_MAX: usize = 60;

/// Injects all kinds of faults for `time`, and returns the number of nodes killed.
pub(crate) async fn inject_faults(
    world: &World,
    nodes: u64,
    time: Duration,
) -> Result<usize, String> {
    let end = Instant::now() + time;
    let mut kills = 0;
    while Instant::now() < end {
        let pause = u64::try_from(world.below(PAUSE_MS_MAX)).unwrap();
        world.run_for(Duration::from_millis(pause)).await?;
        inject_one(world, nodes);
        for id in world.reap_crashed() {
            kills += 1;
            // Some nodes restart at once, as under a supervisor, and others stay down for a while.
            if world.below(3) > 0 {
                world.start(id).await;
            }
        }
        if world.below(3) == 0 {
            for id in world.crashed_nodes() {
                world.start(id).await;
            }
        }
    }
    Ok(kills)
}

fn random_node(world: &World, nodes: u64) -> u64 {
    1 + u64::try_from(world.below(usize::try_from(nodes).unwrap())).unwrap()
}

/// Returns a node that considers itself the leader, or else a random one.
fn leader(world: &World, nodes: u64) -> u64 {
    let running = world.nodes();
    let leads = running
        .iter()
        .find(|node| node.raft.metrics().borrow_watched().state == ServerState::Leader);
    leads.map_or_else(|| random_node(world, nodes), |node| node.id)
}

fn inject_one(world: &World, nodes: u64) {
    let (a, b) = (random_node(world, nodes), random_node(world, nodes));
    match world.below(14) {
        0 => world.links().cut(a, b),
        1 => {
            world.links().cuts.insert((a, b));
        }
        2 => {
            let leader = leader(world, nodes);
            (1..=nodes).for_each(|other| world.links().cut(leader, other));
        }
        3 => split(world, nodes),
        4..7 => world.links().cuts.clear(),
        7 | 8 => world.kill(a, world.below(STEPS_MAX)),
        9 => world.kill(leader(world, nodes), world.below(STEPS_MAX)),
        10 => {
            if let Some(node) = world.node(leader(world, nodes)) {
                node.process.pause();
            }
        }
        11 => world.nodes().iter().for_each(|node| node.process.resume()),
        12 => world.links().impairments = Impairments::NONE,
        _ => {
            let impairments = Impairments {
                loss: [0.0, 0.02, 0.2][world.below(3)],
                copies: [0.0, 0.05][world.below(2)],
                delay_ms: [2, 10, 60][world.below(3)],
            };
            world.links().impairments = impairments;
        }
    }
}

/// Partitions the nodes into two random groups.
fn split(world: &World, nodes: u64) {
    let sides: Vec<_> = (1..=nodes).map(|id| (id, world.below(2))).collect();
    for (a, side) in &sides {
        for (b, other) in &sides {
            if side != other {
                world.links().cut(*a, *b);
            }
        }
    }
}
