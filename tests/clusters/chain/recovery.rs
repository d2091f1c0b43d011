//! Seeded simulations of stale directories and restored control planes.
//!
//! Every step checks that no acknowledged write is removed from the last disk that has it, unless
//! an operator accepts the loss.

use aqueduct_chain::Role;
use aqueduct_chain::internal::{Overlap, Replica, State, Write};
use aqueduct_testkit::{in_seed_set, tier};

use crate::chain::journal::{Journal, Set};
use crate::chain::simulation::Simulation;
use crate::chain::world::{Action, Disk, SESSION};

fn for_seeds(nodes: usize, scenario: impl Fn(&mut Simulation)) {
    let _shared = crate::solo::share_machine();
    for seed in (0..tier(6, 200)).map(in_seed_set) {
        let mut simulation = Simulation::new(seed, nodes);
        simulation.expect_writes(2);
        scenario(&mut simulation);
    }
}

impl Simulation {
    fn crash_all(&mut self) {
        (0..self.world.nodes.len()).for_each(|at| self.world.act(Action::Crash(at)));
    }

    fn refusals(&self) -> usize {
        let nodes = self.world.nodes.iter();
        nodes.filter(|it| it.refusal.is_some()).count()
    }

    /// Does what the messages tell an operator, until all replicas are members and take writes.
    fn repair(&mut self) {
        self.world.cuts.clear();
        self.isolated = None;
        for _ in 0..20 {
            for node in &mut self.world.nodes {
                node.accepts_loss |= node.refusal.take().is_some();
            }
            self.restart_all();
            self.idle(3);
            match self.world.serving() {
                0 => {
                    let best = self.most_recent();
                    self.world.nodes[best].recovers = true;
                }
                serving if serving == self.world.nodes.len() => {
                    assert!(self.load(1) > 0, "writes do not resume");
                    self.idle(1);
                    let replicas = self.world.nodes.iter().flat_map(|it| &it.replica);
                    let states = Vec::from_iter(replicas.map(|it| &it.state().machine().applied));
                    assert!(states.iter().all(|it| *it == states[0]), "replicas differ");
                    return;
                }
                _ => {}
            }
        }
        panic!("the chain does not recover: {:#?}", self.world.record);
    }

    /// Returns the replica that the advice for recovery picks. A tie goes to the last.
    fn most_recent(&self) -> usize {
        let rank = |disk: &Disk| (disk.stamp.epoch, disk.last());
        let nodes = self.world.nodes.iter().enumerate();
        nodes.max_by_key(|(_, it)| rank(&it.disk)).unwrap().0
    }

    /// Recovers the chain from the replica `stale`, which then accepts some writes. Expects the
    /// others to refuse to join.
    fn return_first(&mut self, stale: usize) {
        self.is_forked = true;
        self.world.act(Action::Restart(stale));
        self.idle(2);
        assert_eq!(self.world.serving(), 0, "it needs no operator");
        self.world.nodes[stale].recovers = true;
        self.idle(1);
        assert_eq!(self.node_with(Role::Sole), Some(stale));
        let leases = self.random.below(3);
        self.load(leases);
        self.restart_all();
        self.idle(2);
        assert_eq!(self.refusals(), self.world.nodes.len() - 1);
        self.repair();
    }
}

#[test]
fn old_copies_lose_no_write_while_one_member_has_its_data() {
    for_seeds(3, |it| {
        let intact = it.any_node();
        let copies = Vec::from_iter(it.world.nodes.iter().map(|it| it.disk.clone()));
        let count = 1 + it.random.below(5);
        it.expect_writes(count);
        it.crash_all();
        let (visible, first) = (it.world.visible.index(), it.any_node());
        it.is_forked = true;
        for (at, copy) in copies.into_iter().enumerate().filter(|it| it.0 != intact) {
            it.world.nodes[at].disk = copy;
        }
        for at in (first..first + 3).map(|it| it % 3) {
            assert_eq!(it.world.serving(), 0);
            it.world.act(Action::Restart(at));
            it.idle(2);
        }
        it.idle(1);
        assert_eq!((it.refusals(), it.world.serving()), (0, 3));
        assert!(it.world.nodes.iter().all(|it| it.disk.last() >= visible));
    });
}

#[test]
fn an_old_copy_overwrites_no_replica() {
    for_seeds(3, |it| {
        let stale = it.any_node();
        let copy = it.world.nodes[stale].disk.clone();
        it.load(1);
        it.idle(1);
        it.crash_all();
        it.world.nodes[stale].disk = copy;
        it.return_first(stale);
    });
}

#[test]
fn a_restored_control_plane_overwrites_no_replica() {
    for_seeds(3, |it| {
        let (stale, backup) = (it.any_node(), it.world.backup());
        it.world.act(Action::Crash(stale));
        it.load(2);
        it.crash_all();
        it.world.restore(backup);
        it.return_first(stale);
    });
}

#[test]
fn running_replicas_survive_a_restored_control_plane() {
    for_seeds(3, |it| {
        let (stale, backup) = (it.any_node(), it.world.backup());
        it.isolated = Some(stale);
        it.load(2);
        it.idle(1);
        (it.isolated, it.is_forked) = (None, true);
        it.world.restore(backup);
        // Sometimes the replicas notice only after the epoch has passed their own.
        if it.random.happens(0.5) {
            it.world.record.epoch += 10;
        } else {
            (0..3).for_each(|at| it.world.act(Action::Observe(at)));
            assert_eq!(it.world.serving(), 1, "a replica keeps a later epoch");
        }
        it.load(2);
        it.repair();
    });
}

#[test]
fn uncommitted_writes_need_no_operator() {
    for_seeds(3, |it| {
        let head = it.node_with(Role::Head).unwrap();
        it.idle(1);
        it.world.cuts.extend((0..3).map(|to| (head, to)));
        it.load(1);
        it.world.act(Action::Crash(head));
        it.idle(2);
        it.world.cuts.clear();
        let (joins_by_log, last) = (it.world.joins_by_log, it.world.nodes[head].disk.last());
        assert!(last > it.world.visible.index());
        it.expect_writes(3);
        it.restart_all();
        it.idle(1);
        assert_eq!((it.refusals(), it.world.serving()), (0, 3));
        assert!(it.world.joins_by_log > joins_by_log);
        assert_eq!(it.world.nodes[head].disk.state.index(), 0, "a full copy");
    });
}

#[test]
fn a_write_acknowledged_just_before_a_crash_needs_an_operator() {
    for_seeds(3, |it| {
        it.idle(1);
        let (head, stale) = (it.node_with(Role::Head).unwrap(), it.any_node());
        let (copy, now) = (it.world.nodes[stale].disk.clone(), it.world.now);
        let (id, key, expect) = (9_999, 0, None);
        let replica = it.world.nodes[head].replica.as_mut().unwrap();
        let index = replica.propose(now, Set { id, key, expect }.write(SESSION));
        // Crash as soon as the client has its response, while another disk lags behind.
        let slow = (stale + 1 + it.random.below(2)) % 3;
        let outcome = (0..100_000).find_map(|_| {
            let actions = it.world.routine_actions();
            let action = actions[it.random.below(actions.len())];
            if !matches!(action, Action::Persist(at) if at == slow) || it.random.happens(0.05) {
                it.world.act(action);
            }
            it.world.nodes[head]
                .replica
                .as_mut()?
                .poll_recorded_outcome()
        });
        assert_eq!(outcome.map(|it| it.0), index.ok());
        it.crash_all();
        it.world.nodes[stale].disk = copy;
        it.return_first(stale);
    });
}

/// The write is on both disks, but the crash comes before either has recorded its commit.
#[test]
fn a_write_without_a_response_is_set_aside() {
    for_seeds(2, |it| {
        it.idle(1);
        let [head, tail] = [Role::Head, Role::Tail].map(|role| it.node_with(role).unwrap());
        let (copy, now) = (it.world.nodes[tail].disk.clone(), it.world.now);
        let (id, key, expect) = (9_999, 0, None);
        let replica = it.world.nodes[head].replica.as_mut().unwrap();
        let index = replica.propose(now, Set { id, key, expect }.write(SESSION));
        for _ in 0..10 {
            for action in it.world.routine_actions() {
                let has_write = |at: usize| Ok(it.world.nodes[at].disk.last()) == index;
                if !matches!(action, Action::Persist(at) if has_write(at)) {
                    it.world.act(action);
                }
            }
        }
        let replica = it.world.nodes[head].replica.as_mut().unwrap();
        assert_eq!(Ok(replica.committed()), index);
        assert!(replica.poll_recorded_outcome().is_none());
        it.crash_all();
        (it.world.nodes[tail].disk, it.is_forked) = (copy, true);
        it.world.nodes[tail].recovers = true;
        it.world.act(Action::Restart(tail));
        it.idle(2);
        it.repair();
        assert_eq!(it.world.nodes[head].disk.aside, [id]);
    });
}

#[test]
fn the_advice_picks_the_most_recent_writes() {
    for_seeds(3, |it| {
        let [last, second, first] =
            [Role::Head, Role::Middle, Role::Tail].map(|role| it.node_with(role).unwrap());
        it.world.act(Action::Crash(first));
        it.idle(2);
        it.expect_writes(5);
        it.idle(1);
        it.world.act(Action::Crash(second));
        it.idle(2);
        // The oldest replica begins to catch up in the highest epoch, but receives no write.
        it.world.act(Action::Restart(first));
        let joins = it.world.joins_by_log;
        it.has_clients = false;
        it.run_until(|it| it.world.joins_by_log > joins);
        (0..4).for_each(|_| it.world.act(Action::Persist(first)));
        it.crash_all();
        it.world.nodes[last].disk = Disk::default();
        assert_eq!(it.most_recent(), second);
    });
}

#[test]
fn random_restores_destroy_no_acknowledged_write() {
    for_seeds(3, |it| {
        it.is_forked = true;
        let (mut copies, mut backup) = (vec![Disk::default(); 3], it.world.backup());
        for _ in 0..30 {
            let at = it.any_node();
            match it.random.below(9) {
                0 => copies[at] = it.world.nodes[at].disk.clone(),
                1 => backup = it.world.backup(),
                2 => it.world.restore(backup.clone()),
                3 => it.world.act(Action::Crash(at)),
                4 => it.isolated = it.isolated.xor(Some(at)),
                5 => {
                    it.crash_all();
                    // One directory keeps its data, so that there is something to recover.
                    if at > 0 {
                        it.world.nodes[at].disk = copies[at].clone();
                    }
                    it.world.act(Action::Restart(at));
                }
                _ => it.restart_all(),
            }
            let steps = it.random.below(800);
            it.run(steps);
        }
        it.repair();
    });
}

#[test]
fn sessions_reveal_lost_writes_without_branches() {
    let replica = |nonces: &[u64]| {
        let writes = nonces.iter().copied().map(Write::Open).collect();
        Replica::<Journal>::restore(State::default(), writes, u64::MAX, 0, Default::default())
            .unwrap()
    };
    let overlap = |source| replica(&[1, 2]).overlap(replica(source).state());
    assert_eq!(overlap(&[1, 2, 3]), Overlap::Unknown);
    assert!(matches!(overlap(&[1, 4, 5]), Overlap::Conflict(_)));
}
