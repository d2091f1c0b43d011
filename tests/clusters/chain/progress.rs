//! Seeded simulations of replicas that keep their lease, but hang or are partly cut off.

use std::time::Duration;

use aqueduct_chain::Role;
use aqueduct_testkit::{in_seed_set, tier};

use crate::chain::simulation::{ROUNDS_PER_LEASE, Simulation};
use crate::chain::world::{Action, LEASE, index_of};

const HUNG: Duration = Duration::from_secs(3_600);

/// Runs a scenario once for each member of a chain. The scenario gets all members in order, and the
/// member to make faulty.
fn for_members(nodes: usize, scenario: impl Fn(&mut Simulation, &[usize], usize)) {
    for seed in (0..tier(1, 40)).map(in_seed_set) {
        for position in 0..nodes {
            println!("position {position} of {nodes}");
            let mut simulation = Simulation::new(seed * 16 + position as u64, nodes);
            simulation.expect_writes(2);
            let members = Vec::from_iter(simulation.world.record.members.iter().map(index_of));
            scenario(&mut simulation, &members, position);
        }
    }
}

impl Simulation {
    /// Checks that writes never pause for five leases, and that the membership then settles.
    fn expect_progress(&mut self) {
        let (mut paused, mut epoch) = (0, 0);
        for round in 0..20 * ROUNDS_PER_LEASE {
            paused = if self.round() > 0 { 0 } else { paused + 1 };
            assert!(paused < 5 * ROUNDS_PER_LEASE, "writes do not resume");
            if round <= 8 * ROUNDS_PER_LEASE {
                epoch = self.world.record.epoch;
            }
            assert_eq!(self.world.record.epoch, epoch, "the chain does not settle");
        }
        assert_eq!(self.world.record.joiner, None);
    }

    fn expect_whole(&mut self) {
        self.world.cuts.clear();
        let nodes = self.world.nodes.iter_mut();
        nodes.for_each(|it| it.disk_delay = Duration::ZERO);
        self.idle(2);
        assert_eq!(self.world.serving(), self.world.nodes.len());
    }
}

#[test]
fn a_member_with_a_hung_disk_leaves() {
    for_members(3, |it, members, position| {
        it.world.nodes[members[position]].disk_delay = HUNG;
        it.expect_progress();
        assert_eq!(it.world.serving(), 2);
        it.expect_whole();
    });
}

#[test]
fn a_hung_joiner_makes_way_for_another() {
    for_members(3, |it, members, position| {
        let [hung, healthy] = [0, 1].map(|it| members[(position + it) % 3]);
        it.world.act(Action::Crash(hung));
        it.world.act(Action::Crash(healthy));
        it.idle(2);
        it.world.nodes[hung].disk_delay = HUNG;
        it.world.act(Action::Restart(hung));
        it.run_until(|it| it.node_with(Role::Joining).is_some());
        it.restart_all();
        it.expect_progress();
        assert_eq!(it.world.serving(), 2);
        it.expect_whole();
    });
}

#[test]
fn a_slow_disk_changes_no_membership() {
    for_members(3, |it, members, position| {
        let epoch = it.world.record.epoch;
        it.world.nodes[members[position]].disk_delay = LEASE * 3;
        let committed = it.world.visible.index();
        it.load(10);
        assert!(it.world.visible.index() > committed);
        assert_eq!(it.world.record.epoch, epoch);
    });
}

#[test]
fn a_replica_that_always_fails_backs_off() {
    for_members(2, |it, members, position| {
        it.world.nodes[members[position]].disk_delay = LEASE * 4;
        it.load(40);
        let epoch = it.world.record.epoch;
        it.load(30);
        assert!(it.world.record.epoch <= epoch + 2, "it joins too often");
    });
}

#[test]
fn only_a_member_that_is_cut_off_leaves() {
    for is_outgoing in [false, true] {
        for_members(4, |it, members, position| {
            let victim = members[position];
            let cut = |other| match is_outgoing {
                true => (victim, other),
                false => (other, victim),
            };
            it.world.cuts.extend((0..4).map(cut));
            let epoch = it.world.record.epoch;
            it.expect_progress();
            let left = Vec::from_iter(it.world.record.members.iter().map(index_of));
            assert!(left.len() == 3 && !left.contains(&victim), "{left:?}");
            assert_eq!(it.world.record.epoch, epoch + 1, "a healthy member left");
            it.expect_whole();
        });
    }
}

#[test]
fn writes_resume_after_any_partial_partition() {
    for nodes in 2..=tier(4, 5) {
        for_members(nodes, |it, members, position| {
            let victim = members[position];
            for other in 0..nodes {
                let cuts = [(victim, other), (other, victim)].into_iter();
                it.world
                    .cuts
                    .extend(cuts.filter(|_| it.random.happens(0.4)));
            }
            it.expect_progress();
            it.expect_whole();
        });
    }
}

#[test]
fn changes_elsewhere_do_not_excuse_a_silent_link() {
    for_members(2, |it, members, position| {
        it.world
            .cuts
            .insert((members[position], members[1 - position]));
        for _ in 0..5 {
            it.world.record.epoch += 1;
            it.load(1);
        }
        assert_eq!(it.world.record.members.len(), 1);
    });
}
