//! Checks every interleaving of three replicas and one failure. A run has either two writes, or one
//! write and a broken link. The quick tier has two replicas and one write.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use aqueduct_testkit::{cases, tier};

use crate::chain::invariants::check;
use crate::chain::journal::Set;
use crate::chain::world::{Action, LEASE, SESSION, World};

#[derive(Clone, Hash)]
struct Search {
    world: World,
    /// What is left to happen.
    writes: u64,
    failures: u8,
    breaks: u8,
}

impl Search {
    fn successors(&self) -> Vec<Search> {
        let mut next = Vec::new();
        let mut branch = |change: &dyn Fn(&mut Search)| {
            next.push(self.clone());
            let next = next.last_mut().unwrap();
            change(next);
            // Start disk writes and sends at once. A later start would only act like a slower disk
            // or link, which the search already covers.
            next.world.start_work();
        };
        for action in self.world.routine_actions() {
            if !matches!(
                action,
                Action::Forward(_) | Action::Propose(_) | Action::DeliverAck(_)
            ) {
                branch(&|it| it.act(action));
            }
        }
        for at in 0..self.world.nodes.len() {
            if self.writes > 0 {
                branch(&|it| it.write(at));
            }
            if self.failures > 0 {
                branch(&|it| it.fail(at, true));
                branch(&|it| it.fail(at, false));
            }
        }
        for at in (0..self.world.links.len()).filter(|_| self.breaks > 0) {
            branch(&|it| {
                it.breaks -= 1;
                it.act(Action::Break(at));
            });
        }
        next
    }

    /// Performs an action, and at once its follow-up action if pausing between the two would allow
    /// no new behavior.
    fn act(&mut self, action: Action) {
        self.world.act(action);
        match action {
            Action::Observe(at) => self.world.act(Action::Propose(at)),
            Action::Acknowledge(at) => self.world.act(Action::DeliverAck(at)),
            _ => {}
        }
        for replica in self.world.nodes.iter_mut().flat_map(|it| &mut it.replica) {
            while replica.poll_outcome().is_some() {}
        }
    }

    fn write(&mut self, at: usize) {
        let write = Set {
            id: self.writes,
            key: 0,
            expect: None,
        }
        .write(SESSION);
        let (now, replica) = (self.world.now, self.world.nodes[at].replica.as_mut());
        if replica.is_some_and(|it| it.propose(now, write).is_ok()) {
            self.writes -= 1;
        }
    }

    /// Ends a node's lease. Unless the node crashes, it keeps running without noticing.
    fn fail(&mut self, at: usize, crashes: bool) {
        self.failures -= 1;
        if crashes {
            self.world.act(Action::Crash(at));
        }
        for _ in 0..2 {
            self.world.pass(LEASE / 2);
            (0..self.world.nodes.len())
                .filter(|it| *it != at)
                .for_each(|it| self.world.act(Action::Renew(it)));
        }
    }
}

#[test]
fn every_interleaving_keeps_the_invariants_and_commits() {
    // Two writes and a broken link together take more than five minutes.
    cases([(1, 0), (1, 1), (2, 0)]).for_each(|(writes, breaks)| explore(writes, breaks));
}

fn explore(writes: u64, breaks: u8) {
    let _shared = crate::solo::share_machine();
    let world = World::minimal(tier(2, 3));
    let mut open = vec![Search {
        world,
        writes,
        failures: 1,
        breaks,
    }];
    let fingerprint = |it: &Search| BuildHasherDefault::<DefaultHasher>::new().hash_one(it);
    // Each state with its predecessors.
    let mut seen = HashMap::from([(fingerprint(&open[0]), Vec::new())]);
    let mut ends = Vec::new();
    while let Some(search) = open.pop() {
        check(&search.world, &[0]);
        let (own, mut is_end) = (fingerprint(&search), true);
        for next in search.successors() {
            let fingerprint = fingerprint(&next);
            is_end &= fingerprint == own || next.breaks < search.breaks;
            if !seen.contains_key(&fingerprint) {
                open.push(next);
            }
            seen.entry(fingerprint).or_default().push(own);
        }
        if is_end {
            let head = usize::try_from(search.world.record.members[0].id).unwrap();
            let head = search.world.nodes[head].replica.as_ref().unwrap();
            assert_eq!(head.committed(), head.last(), "a write is stuck");
            ends.push(own);
        }
    }
    println!("{} states, {} of them final", seen.len(), ends.len());
    while let Some(state) = ends.pop() {
        ends.extend(seen.remove(&state).unwrap_or_default());
    }
    assert_eq!(seen.len(), 0, "states from which the chain never settles");
}
