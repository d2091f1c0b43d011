//! Random schedules in virtual time. Clients contact arbitrary replicas, also removed ones.

use std::time::Duration;

use aqueduct::msg::{Codec, Postcard};
use aqueduct_chain::internal::{Ack, Outcome, Read};
use aqueduct_chain::{Role, StateMachine};
use aqueduct_testkit::random::Random;
use aqueduct_testkit::tier;

use crate::chain::history::{Open, Recorder};
use crate::chain::invariants::check;
use crate::chain::journal::{Journal, Set};
use crate::chain::linearizability::is_linearizable;
use crate::chain::register::{Call, Reply};
use crate::chain::world::{Action, Disk, LEASE, SESSION, World, index_of};

const CLIENTS: usize = 4;
/// Clients move on to a new key after this many operations, so that each history stays short.
const OPERATIONS_PER_KEY: u64 = 12;
pub(crate) const ROUNDS_PER_LEASE: usize = 8;

pub(crate) struct Simulation {
    pub(crate) world: World,
    pub(crate) random: Random,
    recorder: Recorder,
    clients: [Option<(Open, Request)>; CLIENTS],
    started: u64,
    acknowledged: Vec<Set>,
    /// Reads that were answered by a version query.
    version_reads: usize,
    /// A node that cannot reach the control plane.
    pub(crate) isolated: Option<usize>,
    /// Whether the chain may have restarted from old data, after which reads can be stale.
    pub(crate) is_forked: bool,
    pub(crate) has_clients: bool,
}

enum Request {
    /// A write, with the node, the node's lease and the log index of each attempt at the node that
    /// last accepted it. The outcome of any of them completes the write.
    Write(Set, Vec<(usize, u64, u64)>),
    Read(u64),
    DirtyRead {
        key: u64,
        node: usize,
        index: u64,
        version: Option<Ack>,
    },
}

impl Simulation {
    pub(crate) fn new(seed: u64, nodes: usize) -> Self {
        Simulation {
            world: World::new(nodes),
            random: Random::new(seed),
            recorder: Recorder::default(),
            clients: Default::default(),
            started: 0,
            acknowledged: Vec::new(),
            version_reads: 0,
            isolated: None,
            is_forked: false,
            has_clients: true,
        }
    }

    pub(crate) fn any_node(&mut self) -> usize {
        self.random.below(self.world.nodes.len())
    }

    fn key(&self) -> u64 {
        self.started / OPERATIONS_PER_KEY
    }

    pub(crate) fn run(&mut self, steps: usize) {
        for _ in 0..steps {
            match self.random.below(100) {
                0 => self.tick(LEASE / 3),
                1..25 if self.has_clients => {
                    let (client, at) = (self.random.below(CLIENTS), self.any_node());
                    self.step_client(client, at);
                }
                _ => {
                    let actions = self.world.routine_actions();
                    match actions[self.random.below(actions.len())] {
                        Action::Observe(at) if self.isolated == Some(at) => {}
                        // Replicas learn of changes late.
                        Action::Observe(_) if self.random.happens(0.7) => {}
                        action => self.world.act(action),
                    }
                }
            }
            self.collect_outcomes();
            self.check();
        }
    }

    fn check(&mut self) {
        for dropped in std::mem::take(&mut self.world.dropped) {
            let is_acknowledged = self.acknowledged.iter().any(|it| it.id == dropped.id);
            assert!(
                !is_acknowledged || (dropped.is_aside && !dropped.needs_operator),
                "an acknowledged write was overwritten: {dropped:?}"
            );
        }
        if !self.is_forked {
            check(&self.world, &[self.key(), self.key().saturating_sub(1)]);
        }
    }

    /// Simulates a fraction of a lease period with only short delays, and runs the watchdogs.
    /// Returns the number of acknowledged writes.
    pub(crate) fn round(&mut self) -> usize {
        let before = self.acknowledged.len();
        self.tick(LEASE / u32::try_from(ROUNDS_PER_LEASE).unwrap());
        self.world.watch();
        for _ in 0..4 {
            let head = index_of(&self.world.record.members[0]);
            if self.has_clients {
                (0..CLIENTS).for_each(|client| self.step_client(client, head));
            }
            for action in self.world.routine_actions() {
                let is_isolated =
                    matches!(action, Action::Observe(at) if self.isolated == Some(at));
                if !is_isolated && self.random.happens(0.9) {
                    self.world.act(action);
                }
            }
            self.collect_outcomes();
        }
        self.check();
        self.acknowledged.len() - before
    }

    /// Runs rounds with clients, and returns the number of acknowledged writes.
    pub(crate) fn load(&mut self, leases: usize) -> usize {
        (0..leases * ROUNDS_PER_LEASE).map(|_| self.round()).sum()
    }

    /// Runs rounds without clients.
    pub(crate) fn idle(&mut self, leases: usize) {
        self.has_clients = false;
        self.load(leases);
        self.has_clients = true;
    }

    fn tick(&mut self, time: Duration) {
        self.world.pass(time);
        for at in (0..self.world.nodes.len()).filter(|at| self.isolated != Some(*at)) {
            self.world.act(Action::Renew(at));
        }
    }

    fn step_client(&mut self, client: usize, at: usize) {
        let Some((open, request)) = self.clients[client].take() else {
            self.clients[client] = Some(self.start_request());
            return;
        };
        match self.advance(request, at) {
            Ok(value) => open.reply(Reply::Value(value)),
            Err(request) => self.clients[client] = Some((open, request)),
        }
    }

    fn start_request(&mut self) -> (Open, Request) {
        self.started += 1;
        let (id, key) = (self.started, self.key());
        let current = self.world.visible.machine().query(&key);
        let set = |expect| Request::Write(Set { id, key, expect }, Vec::new());
        let (call, request) = match self.random.below(5) {
            0 => (Call::Put(id), set(None)),
            1 => (
                Call::Swap {
                    expect: current,
                    value: Some(id),
                },
                set(Some(current)),
            ),
            _ => (Call::Get, Request::Read(key)),
        };
        (self.recorder.call(&key.to_string(), call), request)
    }

    /// Takes one step of a request, with node `at`. Returns the value if a read has finished.
    fn advance(&mut self, request: Request, at: usize) -> Result<Option<u64>, Request> {
        let (now, lease) = (self.world.now, self.world.nodes[at].lease);
        let retries = self.random.happens(0.1);
        let is_here = |attempt: &(usize, u64, u64)| (attempt.0, attempt.1) == (at, lease);
        let Some(replica) = &mut self.world.nodes[at].replica else {
            return Err(request);
        };
        match request {
            Request::Write(set, mut attempts) if retries || !attempts.iter().any(is_here) => {
                if replica.has_lease(now) {
                    replica.start_branch(self.random.next());
                }
                if let Ok(index) = replica.propose(now, set.write(SESSION)) {
                    attempts.retain(is_here);
                    attempts.push((at, lease, index));
                }
                Err(Request::Write(set, attempts))
            }
            Request::Read(key) => match replica.read(now, &key) {
                Ok(Read::Now) => Ok(replica.state().machine().query(&key)),
                Ok(Read::After(index)) => Err(Request::DirtyRead {
                    key,
                    node: at,
                    index,
                    version: None,
                }),
                Err(_) => Err(request),
            },
            Request::DirtyRead {
                key,
                node,
                index,
                version,
            } if node == at => {
                let is_current = version.is_some_and(|it| replica.handle_version(it).is_ok());
                self.version_reads += usize::from(is_current);
                if is_current || replica.committed() >= index {
                    return Ok(replica.state().machine().query(&key));
                }
                Err(request)
            }
            Request::DirtyRead { key, .. } if retries => Err(Request::Read(key)),
            Request::DirtyRead {
                key,
                node,
                index,
                version,
            } => {
                let version = replica.version(now).ok().or(version);
                Err(Request::DirtyRead {
                    key,
                    node,
                    index,
                    version,
                })
            }
            Request::Write(..) => Err(request),
        }
    }

    fn collect_outcomes(&mut self) {
        for (at, node) in self.world.nodes.iter_mut().enumerate() {
            while let Some((index, outcome)) = node
                .replica
                .as_mut()
                .and_then(|it| it.poll_recorded_outcome())
            {
                let attempt = (at, node.lease, index);
                let waits = |(_, request): &mut (Open, Request)| match request {
                    Request::Write(_, attempts) => attempts.contains(&attempt),
                    _ => false,
                };
                let client = self.clients.iter_mut().find_map(|it| it.take_if(waits));
                if let Some((open, Request::Write(set, _))) = client {
                    let Outcome::Applied(response) = outcome else {
                        panic!("{outcome:?}")
                    };
                    let response: <Journal as StateMachine>::Response =
                        Postcard.decode(&response).unwrap();
                    open.reply(response.map_or_else(Reply::Not, |()| Reply::Done));
                    self.acknowledged.push(set);
                }
            }
        }
    }

    pub(crate) fn node_with(&self, role: Role) -> Option<usize> {
        let record = &self.world.record;
        let member = record.replicas().find(|it| record.role(it.lease) == role)?;
        usize::try_from(member.id).ok()
    }

    fn crash(&mut self, role: Role) {
        let at = self.node_with(role).unwrap();
        self.world.act(Action::Crash(at));
    }

    pub(crate) fn restart_all(&mut self) {
        (0..self.world.nodes.len()).for_each(|at| self.world.act(Action::Restart(at)));
    }

    /// Runs until `count` more writes are acknowledged.
    pub(crate) fn expect_writes(&mut self, count: usize) {
        let wanted = self.acknowledged.len() + count;
        self.run_until(|it| it.acknowledged.len() >= wanted);
    }

    pub(crate) fn run_until(&mut self, is_done: impl Fn(&Simulation) -> bool) {
        for _ in 0..100_000 {
            if is_done(self) {
                return;
            }
            self.run(1);
        }
        panic!("no progress: {:#?}", self.world.record);
    }

    /// Ends all faults, and checks what the clients saw.
    fn finish(mut self) -> usize {
        self.isolated = None;
        self.world.heal();
        self.expect_writes(2);
        self.world.heal();
        for replica in self.world.nodes.iter().flat_map(|it| &it.replica) {
            let applied = &replica.state().machine().applied;
            let times = |set: &Set| applied.iter().filter(|it| it.1 == *set).count();
            assert!(
                self.acknowledged.iter().all(|set| times(set) == 1),
                "a write is lost"
            );
            assert!(
                applied.iter().all(|it| times(&it.1) == 1),
                "a write was applied twice"
            );
        }
        for (key, history) in self.recorder.histories() {
            assert!(is_linearizable(&history), "key {key}: {history:#?}");
        }
        self.version_reads
    }
}

/// Runs a scenario under load for many seeds, and returns the number of version reads.
fn for_seeds(nodes: usize, scenario: impl Fn(&mut Simulation)) -> usize {
    let _shared = crate::solo::share_machine();
    let run = |seed| {
        let mut simulation = Simulation::new(seed, nodes);
        simulation.expect_writes(2);
        scenario(&mut simulation);
        simulation.finish()
    };
    crate::kv::sim::seeds(tier(3, 300)).map(run).sum()
}

#[test]
fn no_write_is_lost_whichever_replicas_crash() {
    use Role::{Head, Middle, Tail};
    let cases: [&[Role]; 6] = [
        &[Head],
        &[Middle],
        &[Tail],
        &[Head, Tail],
        &[Head, Middle],
        &[Middle, Tail],
    ];
    for roles in cases {
        for_seeds(3, |it| {
            roles.iter().for_each(|role| it.crash(*role));
            it.expect_writes(5);
        });
    }
}

#[test]
fn an_isolated_replica_neither_reads_stale_data_nor_writes() {
    for role in [Role::Head, Role::Middle, Role::Tail] {
        for_seeds(3, |it| {
            it.isolated = it.node_with(role);
            it.run_until(|it| it.world.record.members.len() == 2);
            it.expect_writes(5);
            it.isolated = None;
            it.expect_writes(5);
        });
    }
}

#[test]
fn a_delayed_write_of_a_removed_head_is_rejected() {
    let mut it = Simulation::new(0, 3);
    let [head, middle] = [Role::Head, Role::Middle].map(|role| it.node_with(role).unwrap());
    let (set, now) = (
        Set {
            id: 1,
            key: 0,
            expect: None,
        },
        it.world.now,
    );
    let replica = it.world.nodes[head].replica.as_mut().unwrap();
    replica.propose(now, set.write(SESSION)).unwrap();
    for action in [Action::Persist, Action::Persist, Action::Forward] {
        it.world.act(action(head));
    }
    let delayed: Vec<_> = it
        .world
        .links
        .iter()
        .filter(|it| it.from == head)
        .cloned()
        .collect();
    it.world.links.retain(|link| link.from != head);
    it.world.act(Action::Crash(head));

    // Without further writes, the middle is removed too and returns as the tail.
    let settle = |it: &mut Simulation| {
        for _ in 0..8 {
            it.tick(LEASE / 3);
            for _ in 0..30 {
                it.world
                    .routine_actions()
                    .into_iter()
                    .for_each(|action| it.world.act(action));
            }
        }
    };
    it.isolated = Some(middle);
    settle(&mut it);
    it.isolated = None;
    settle(&mut it);
    assert_eq!(it.node_with(Role::Tail), Some(middle));

    for link in delayed {
        it.world.links.insert(0, link);
        it.world.act(Action::Deliver(0));
    }
    let tail = it.world.nodes[middle].replica.as_ref().unwrap();
    assert_eq!(
        tail.last(),
        it.world.visible.index(),
        "a write of an earlier epoch was accepted"
    );
}

#[test]
fn a_join_survives_the_crash_of_its_source() {
    for_seeds(4, |it| {
        it.crash(Role::Middle);
        it.run_until(|it| it.world.record.members.len() == 3);
        it.restart_all();
        it.run_until(|it| it.node_with(Role::Joining).is_some());
        let steps = it.random.below(300);
        it.run(steps);
        it.crash(Role::Tail);
        it.run_until(|it| it.world.record.joiner.is_none());
        it.expect_writes(5);
    });
}

#[test]
fn only_a_listed_member_with_its_data_restarts_the_chain() {
    for_seeds(3, |it| {
        let [head, tail] = [Role::Head, Role::Tail].map(|role| it.node_with(role).unwrap());
        it.crash(Role::Middle);
        it.run_until(|it| it.world.record.members.len() == 2);
        it.expect_writes(3);
        [head, tail]
            .map(Action::Crash)
            .into_iter()
            .for_each(|crash| it.world.act(crash));
        it.world.nodes[head].disk = Disk::default();
        (0..3)
            .filter(|at| *at != tail)
            .for_each(|at| it.world.act(Action::Restart(at)));
        it.run(2_000);
        let mut running = it.world.nodes.iter().flat_map(|it| &it.replica);
        assert!(running.all(|it| !it.role().is_member()));
    });
}

#[test]
fn reads_at_any_replica_are_linearizable_under_random_faults() {
    let version_reads = for_seeds(4, |it| {
        for _ in 0..40 {
            let at = it.any_node();
            match it.random.below(10) {
                0 | 1 => it.world.act(Action::Crash(at)),
                2 => (0..4).for_each(|at| it.world.act(Action::Crash(at))),
                3 | 4 => it.world.act(Action::Break(at)),
                5 => it.isolated = Some(at),
                6 => it.isolated = None,
                _ => it.restart_all(),
            }
            let steps = it.random.below(1_000);
            it.run(steps);
        }
    });
    assert!(version_reads > 0);
}
