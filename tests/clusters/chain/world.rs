//! Replicas with simulated disks, links, clocks and control plane, advanced one action at a time.
//!
//! Links of earlier epochs stay usable until a replica rejects them, which is harsher than the
//! real driver.

mod links;
mod node;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use aqueduct::protocol::time::Time;
use aqueduct_chain::internal::{Candidate, Evidence, Inventory, Stamp, State, Step, Write};
use aqueduct_chain::{Chain, Member, Role, StateMachine};
use aqueduct_kv::internal::LeaseView;

use self::links::Link;
pub(crate) use self::node::Disk;
use self::node::Node;
use crate::chain::journal::Journal;

pub(crate) const LEASE: Duration = Duration::from_secs(1);
/// The session that the first write opens.
pub(crate) const SESSION: u128 = 1;

#[derive(Clone, Hash, Debug)]
pub(crate) struct World {
    pub(crate) now: Time,
    pub(crate) record: Chain,
    /// The deadline of each lease that has not ended.
    leases: BTreeMap<u64, Time>,
    last_lease: u64,
    /// What each lease's replica had when it took the lease. No head stores a watermark here.
    inventories: BTreeMap<u64, Inventory>,
    pub(crate) nodes: Vec<Node>,
    pub(crate) links: Vec<Link>,
    /// The latest state that any member has committed.
    pub(crate) visible: State<Journal>,
    /// The pairs `(from, to)` of nodes between which packets are dropped, in that direction.
    pub(crate) cuts: BTreeSet<(usize, usize)>,
    pub(crate) dropped: Vec<Dropped>,
    pub(crate) joins_by_log: usize,
    /// Leaves out offers, marks and watchdogs, as the first link protocol does.
    is_minimal: bool,
}

/// A command that a joiner dropped when no other replica's data had it.
#[derive(Clone, Hash, Debug)]
pub(crate) struct Dropped {
    pub(crate) id: u64,
    pub(crate) is_aside: bool,
    /// Whether the joiner had known it to be committed, and no operator has accepted the loss.
    pub(crate) needs_operator: bool,
}

/// The control plane's record, and its leases.
pub(crate) type Backup = (Chain, Vec<u64>);

pub(crate) fn index_of(member: &Member) -> usize {
    usize::try_from(member.id).unwrap()
}

/// One step of the world. The number is a node's index, or a link's index in `Deliver` and later
/// variants.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Action {
    /// Starts or finishes a disk write.
    Persist(usize),
    Forward(usize),
    /// Reads the control plane, and prepares a proposal.
    Observe(usize),
    Propose(usize),
    /// Renews the lease, or takes a new one.
    Renew(usize),
    Crash(usize),
    Restart(usize),
    Deliver(usize),
    Acknowledge(usize),
    DeliverAck(usize),
    Break(usize),
}

impl World {
    /// Returns an idle chain of all nodes, with an open session.
    pub(crate) fn new(count: usize) -> Self {
        World::start(count, false)
    }

    /// Like [`World::new`], with few enough states to visit them all.
    pub(crate) fn minimal(count: usize) -> Self {
        World::start(count, true)
    }

    fn start(count: usize, is_minimal: bool) -> Self {
        let stamp = Stamp { chain: 1, epoch: 1 };
        let first = Candidate {
            stamp,
            ..Candidate::default()
        };
        let mut world = World {
            now: Time::ZERO,
            record: Chain::of(&first, stamp.chain, Journal::NAME, stamp.epoch),
            leases: BTreeMap::new(),
            last_lease: 0,
            inventories: BTreeMap::new(),
            nodes: vec![Node::new(); count],
            links: Vec::new(),
            visible: State::default(),
            cuts: BTreeSet::new(),
            dropped: Vec::new(),
            joins_by_log: 0,
            is_minimal,
        };
        let disk = &mut world.nodes[0].disk;
        (disk.stamp, disk.writes) = (stamp, vec![Write::Open(0)]);
        world.heal();
        world
    }

    /// Restarts all nodes and runs them without faults, until all are members and idle.
    pub(crate) fn heal(&mut self) {
        for round in 0..200 {
            for at in 0..self.nodes.len() {
                self.act(Action::Restart(at));
                self.act(Action::Renew(at));
            }
            for _ in 0..30 {
                for action in self.routine_actions() {
                    self.act(action);
                }
            }
            let is_done = |node: &Node| {
                let replica = node.replica.as_ref().unwrap();
                replica.epoch() == self.record.epoch && replica.committed() == replica.last()
            };
            let is_live =
                |lease| self.leases.contains_key(&lease) && self.record.role(lease).is_member();
            if round > 0 && self.nodes.iter().all(|it| is_done(it) && is_live(it.lease)) {
                return;
            }
            self.pass(LEASE / 4);
        }
        panic!("the chain does not recover: {self:#?}");
    }

    /// Returns all actions except faults and lease renewals.
    pub(crate) fn routine_actions(&self) -> Vec<Action> {
        use Action::{Acknowledge, Deliver, DeliverAck, Forward, Observe, Persist, Propose};
        let nodes = (0..self.nodes.len())
            .flat_map(|at| [Persist, Forward, Observe, Propose].map(|it| it(at)));
        let links = (0..self.links.len())
            .flat_map(|at| [Deliver, Acknowledge, DeliverAck].map(|it| it(at)));
        nodes.chain(links).collect()
    }

    /// Starts every disk write and sends every message that is due, but completes none.
    pub(crate) fn start_work(&mut self) {
        for at in 0..self.nodes.len() {
            if self.nodes[at].writing.is_none() {
                self.act(Action::Persist(at));
            }
            while self.forward(at).is_some() {}
        }
    }

    pub(crate) fn pass(&mut self, time: Duration) {
        self.now += time;
        self.leases.retain(|_, deadline| *deadline > self.now);
    }

    /// Returns the number of running replicas that believe that they are members.
    pub(crate) fn serving(&self) -> usize {
        let replicas = self.nodes.iter().flat_map(|it| &it.replica);
        replicas.filter(|it| it.role().is_member()).count()
    }

    pub(crate) fn backup(&self) -> Backup {
        (self.record.clone(), self.leases.keys().copied().collect())
    }

    /// Restores the control plane. Leases start again, and proposals are lost.
    pub(crate) fn restore(&mut self, (record, leases): Backup) {
        self.record = record;
        self.leases = BTreeMap::from_iter(leases.into_iter().map(|it| (it, self.now + LEASE)));
        self.nodes.iter_mut().for_each(|it| it.proposal = None);
    }

    /// Exchanges heartbeats and runs the watchdogs. Call it several times per lease.
    pub(crate) fn watch(&mut self) {
        self.beat();
        for at in 0..self.nodes.len() {
            let (now, bypass) = (self.now, self.nodes[at].watchdog.bypass(self.now));
            let is_bypassed = bypass.is_some_and(|it| self.connects(at, index_of(it)));
            let node = &mut self.nodes[at];
            let Some(replica) = &node.replica else {
                continue;
            };
            if is_bypassed {
                node.watchdog.on_bypass(now);
            }
            let started = |since: Time| u64::try_from((since - Time::ZERO).as_millis()).unwrap();
            let disk = node.busy_since.map(started);
            node.watchdog.tick(now, replica.has_lease(now), disk, None);
            if node.watchdog.verdict(now).is_some() {
                self.leave(at, true);
            }
        }
    }

    fn connects(&self, from: usize, to: usize) -> bool {
        let is_cut = self.cuts.contains(&(from, to)) || self.cuts.contains(&(to, from));
        !is_cut && self.nodes[to].replica.is_some()
    }

    /// Performs an action if it is possible.
    pub(crate) fn act(&mut self, action: Action) {
        match action {
            Action::Persist(at) => self.nodes[at].persist(self.now, !self.is_minimal),
            Action::Forward(at) => self.forward(at),
            Action::Observe(at) => self.observe(at),
            Action::Propose(at) => {
                let proposal = self.nodes[at].proposal.take();
                let next = proposal.filter(|it| it.epoch == self.record.epoch + 1);
                next.into_iter().for_each(|next| self.record = next);
                Some(())
            }
            Action::Renew(at) => self.renew(at),
            Action::Crash(at) => self.crash(at),
            Action::Restart(at) => self.nodes[at].restart(),
            Action::Deliver(at) => self.deliver(at),
            Action::Acknowledge(at) => self.acknowledge(at),
            Action::DeliverAck(at) => self.deliver_ack(at),
            Action::Break(at) => (at < self.links.len()).then(|| drop(self.links.remove(at))),
        };
        let members = self.nodes.iter().flat_map(|it| &it.replica);
        let members = members.filter(|it| it.role().is_member());
        if let Some(latest) = members.max_by_key(|it| it.committed())
            && latest.committed() > self.visible.index()
        {
            self.visible = latest.state().clone();
        }
    }

    fn renew(&mut self, at: usize) -> Option<()> {
        self.nodes[at].replica.as_ref()?;
        if !self.leases.contains_key(&self.nodes[at].lease) {
            self.leave(at, false);
            self.last_lease += 1;
            let node = &mut self.nodes[at];
            node.lease = self.last_lease;
            let inventory = Inventory {
                id: u64::try_from(at).unwrap(),
                stamp: node.disk.stamp,
                committed: node.replica.as_ref()?.committed(),
                last: node.replica.as_ref()?.last(),
            };
            self.inventories.insert(node.lease, inventory);
        }
        let node = &mut self.nodes[at];
        self.leases.insert(node.lease, self.now + LEASE);
        let until = LeaseView::new(LEASE, self.now).lost_at();
        node.replica.as_mut().map(|it| it.extend_lease(until))
    }

    /// Gives up the role and the lease.
    fn leave(&mut self, at: usize, has_failed: bool) -> Option<()> {
        let node = &mut self.nodes[at];
        node.replica.as_mut()?.leave();
        node.watchdog.on_left(self.now, has_failed);
        node.adopted = None;
        self.leases.remove(&node.lease).map(drop)
    }

    fn observe(&mut self, at: usize) -> Option<()> {
        let tail = self.record.members.last().map(index_of)?;
        let is_reached = self.connects(at, tail);
        let node = &mut self.nodes[at];
        let replica = node.replica.as_mut()?;
        self.leases.get(&node.lease)?;
        if (node.adopted.as_ref()).is_some_and(|it| !self.record.may_follow(it)) {
            return self.leave(at, false);
        } else if self.record.epoch > replica.epoch() {
            replica.configure(&self.record, node.lease);
            node.adopted = Some(self.record.clone());
            if !self.is_minimal {
                node.watchdog.configure(self.now, &self.record, node.lease);
            }
        }
        let role = replica.role();
        if role != Role::Waiting {
            node.former_lease = Some(node.lease);
        }
        node.recovers &= !role.is_member();
        node.accepts_loss &= !role.is_member();
        let me = Candidate {
            id: u64::try_from(at).unwrap(),
            address: String::new(),
            lease: node.lease,
            stamp: node.disk.stamp,
            last: replica.last(),
            former_lease: node.former_lease,
            may_promote: replica.may_promote(),
            recover: node.recovers,
        };
        let watchdog = &node.watchdog;
        let may_join = watchdog.may_join(self.now) && (is_reached || !watchdog.has_failed());
        let live = self.leases.keys().copied().collect();
        let inventories = self.leases.keys().filter_map(|it| self.inventories.get(it));
        let evidence = Evidence {
            watermark: None,
            inventories: inventories.copied().collect(),
        };
        node.proposal = match self.record.next_step(&live, &evidence, &me) {
            Step::Propose(chain) if role != Role::Waiting || may_join => Some(chain),
            Step::Claim(chain) if node.writing.is_none() => {
                node.disk.stamp.epoch = chain.epoch;
                Some(chain)
            }
            _ => return None,
        };
        Some(())
    }

    fn crash(&mut self, at: usize) -> Option<()> {
        let node = &mut self.nodes[at];
        (node.replica, node.writing, node.adopted, node.busy_since) = (None, None, None, None);
        node.former_lease = None;
        // Messages that the crashed node has sent may still arrive.
        self.links.retain(|link| link.to != at);
        Some(())
    }
}
