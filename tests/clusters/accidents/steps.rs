//! Draws the cluster of a seed, and the accidents of an outage.

use std::time::Duration;

use aqueduct_testkit::random::Random;

/// The nodes of a cluster that has outages.
pub(super) const IDS: [u64; 3] = [1, 2, 3];
/// It outlasts every timeout of a node.
const LONG_PAUSE: Duration = Duration::from_secs(11);

/// The cluster of a seed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Layout {
    pub(super) hosts: u64,
    pub(super) founding: Founding,
    /// A new member gets a snapshot if this is small, and otherwise the whole log.
    pub(super) snapshot_after: u64,
    /// The lease of a chain's replicas.
    pub(super) lease: Duration,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Founding {
    /// All nodes are voters from the start.
    Together,
    /// Node 1 begins alone, and the others are added.
    Grown,
    /// Node 1 is the only survivor of an earlier cluster, and the others are added.
    Recovered,
}

impl Layout {
    pub(super) fn draw(random: &mut Random) -> Self {
        use Founding::{Grown, Recovered, Together};
        Layout {
            hosts: [3, 3, 3, 4, 4, 5][random.below(6)],
            founding: [Together, Grown, Grown, Recovered][random.below(4)],
            snapshot_after: [10, 10, 100, 5_000, 5_000][random.below(5)],
            lease: Duration::from_secs(1),
        }
    }
}

/// What happens to a node. It stays down after a step that stops it, until `Start`.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Kill(u64),
    ShutDown(u64),
    Start(u64),
    /// Cuts it off from the other nodes, but not from the clients.
    Isolate(u64),
    Heal,
    Wait(Duration),
    /// Gives it an empty directory.
    Wipe(u64, Original),
    /// Gives it a copy of its directory, from this many outages before the current one.
    PutBack(u64, usize, Original),
    /// Exchanges the directories of two nodes.
    Swap(u64, u64),
    /// Kills it, and tries to remove it from the cluster.
    Remove(u64),
    /// Tries to replace it with an empty node, as the manual says.
    Replace(u64),
    /// Restores the last backup, as the manual says.
    Restore,
}

/// What becomes of the directory that a node had before an accident.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Original {
    /// The operator can find it again, as after a missing mount.
    Kept,
    Destroyed,
}

/// Returns an outage: nodes stop, their directories have accidents, and they start in any order.
pub(super) fn draw(random: &mut Random) -> Vec<Step> {
    let mut down = shuffled(IDS, random);
    down.truncate([1, 2, 3, 3, 3][random.below(5)]);
    let mut steps = Vec::new();
    let is_sudden = random.happens(0.5);
    for id in &down {
        if is_sudden {
            steps.push(Step::Kill(*id));
        } else {
            steps.extend(interlude(random));
            steps.push([Step::Kill, Step::ShutDown][random.below(2)](*id));
            steps.push(pause(random));
        }
    }
    // One mistake is often repeated on several hosts.
    let repeated = random.happens(0.5).then(|| random.next());
    for id in &down {
        let mut random = Random::quiet(repeated.unwrap_or_else(|| random.next()));
        steps.push(mishap(&mut random, *id));
    }
    steps.truncate(steps.len() - usize::from(random.happens(0.4)));
    // The worst order is that the node with the best data comes last, and late.
    if random.happens(0.4) {
        down.sort_by_cached_key(|_| random.next());
    }
    for (at, id) in down.iter().enumerate() {
        let is_late = at == 2 && random.happens(0.6);
        steps.extend(is_late.then_some(Step::Wait(LONG_PAUSE)));
        steps.extend([Step::Start(*id), pause(random)]);
        steps.extend(interlude(random));
    }
    steps.extend(random.happens(0.15).then_some(Step::Restore));
    steps
}

pub(super) fn shuffled(ids: impl IntoIterator<Item = u64>, random: &mut Random) -> Vec<u64> {
    let mut ids = Vec::from_iter(ids);
    ids.sort_by_cached_key(|_| random.next());
    ids
}

fn mishap(random: &mut Random, id: u64) -> Step {
    let original = [Original::Kept, Original::Destroyed][random.below(2)];
    match random.below(10) {
        0..5 => Step::Wipe(id, original),
        5..9 => Step::PutBack(id, random.below(3), original),
        _ => Step::Swap(id, id % 3 + 1),
    }
}

/// Returns what else happens to any node meanwhile.
fn interlude(random: &mut Random) -> Vec<Step> {
    let id = IDS[random.below(IDS.len())];
    let mut steps = match random.below(16) {
        0 | 1 => vec![Step::Isolate(id)],
        2 => vec![Step::Heal],
        3 => vec![Step::Kill(id)],
        4 => vec![Step::Kill(id), Step::Start(id)],
        5 => vec![mishap(random, id), Step::Start(id)],
        6 => vec![Step::Remove(id), pause(random), Step::Start(id)],
        7 => vec![Step::Replace(id)],
        _ => return Vec::new(),
    };
    steps.push(pause(random));
    steps
}

fn pause(random: &mut Random) -> Step {
    Step::Wait(Duration::from_millis([0, 100, 700, 2_500][random.below(4)]))
}
