//! Replicas with simulated disks, links, clocks and control plane, advanced one action at a time.
//!
//! Links of earlier epochs stay usable until a replica rejects them, which is harsher than the
//! real driver.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use aqueduct::time::Time;
use aqueduct_chain::{
    Ack, Append, Candidate, Chain, Replica, Stamp, State, StateMachine, Step, Write,
};
use aqueduct_kv::LeaseView;

use crate::journal::Journal;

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
    pub(crate) nodes: Vec<Node>,
    pub(crate) links: Vec<Link>,
    /// The latest state that any member has committed.
    pub(crate) visible: State<Journal>,
}

#[derive(Clone, Hash, Debug)]
pub(crate) struct Node {
    /// `None` after a crash.
    pub(crate) replica: Option<Replica<Journal>>,
    pub(crate) disk: Disk,
    pub(crate) lease: u64,
    writing: Option<Vec<Write>>,
    successor: Option<usize>,
    /// A compare-and-swap on its way to the control plane. It survives a crash.
    proposal: Option<Chain>,
}

#[derive(Clone, Default, Hash, Debug)]
pub(crate) struct Disk {
    stamp: Stamp,
    pub(crate) state: State<Journal>,
    pub(crate) writes: Vec<Write>,
}

#[derive(Clone, Hash, Debug)]
pub(crate) struct Link {
    pub(crate) from: usize,
    pub(crate) to: usize,
    epoch: u64,
    snapshot: Option<State<Journal>>,
    appends: VecDeque<Append>,
    acks: VecDeque<Ack>,
    is_accepted: bool,
}

/// The number is that of a node, or from `Deliver` on that of a link.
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
        let stamp = Stamp { chain: 1, epoch: 1 };
        let node = Node {
            replica: None,
            disk: Disk::default(),
            lease: 0,
            writing: None,
            successor: None,
            proposal: None,
        };
        let first = Candidate {
            id: 0,
            address: String::new(),
            lease: 0,
            stamp,
            may_promote: false,
            recover: false,
        };
        let mut world = World {
            now: Time::ZERO,
            record: Chain::of(&first, stamp.chain, Journal::NAME, stamp.epoch),
            leases: BTreeMap::new(),
            last_lease: 0,
            nodes: vec![node; count],
            links: Vec::new(),
            visible: State::default(),
        };
        world.nodes[0].disk = Disk {
            stamp,
            state: State::default(),
            writes: vec![Write::Open(0)],
        };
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
                self.nodes[at].persist();
            }
            while self.forward(at).is_some() {}
        }
    }

    pub(crate) fn pass(&mut self, time: Duration) {
        self.now += time;
        self.leases.retain(|_, deadline| *deadline > self.now);
    }

    /// Performs an action if it is possible.
    pub(crate) fn act(&mut self, action: Action) {
        match action {
            Action::Persist(at) => self.nodes[at].persist(),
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
        if let Some(latest) = members.max_by_key(|it| it.committed()) {
            if latest.committed() > self.visible.index() {
                self.visible = latest.state().clone();
            }
        }
    }

    fn renew(&mut self, at: usize) -> Option<()> {
        let node = &mut self.nodes[at];
        let replica = node.replica.as_mut()?;
        if !self.leases.contains_key(&node.lease) {
            replica.leave();
            self.last_lease += 1;
            (node.lease, node.successor) = (self.last_lease, None);
        }
        self.leases.insert(node.lease, self.now + LEASE);
        replica.extend_lease(LeaseView::new(LEASE, self.now).lost_at());
        Some(())
    }

    fn observe(&mut self, at: usize) -> Option<()> {
        let node = &mut self.nodes[at];
        let replica = node.replica.as_mut()?;
        self.leases.get(&node.lease)?;
        replica.configure(&self.record, node.lease);
        let successor = self.record.successor(node.lease);
        node.successor = successor.map(|it| usize::try_from(it.id).unwrap());
        let me = Candidate {
            id: u64::try_from(at).unwrap(),
            address: String::new(),
            lease: node.lease,
            stamp: node.disk.stamp,
            may_promote: replica.may_promote(),
            recover: false,
        };
        node.proposal = match self
            .record
            .next_step(&self.leases.keys().copied().collect(), &me)
        {
            Step::Propose(chain) => Some(chain),
            Step::Claim(chain) => {
                node.disk.stamp.epoch = chain.epoch;
                Some(chain)
            }
            Step::Stay | Step::Wait(_) => return None,
        };
        Some(())
    }

    fn crash(&mut self, at: usize) -> Option<()> {
        let node = &mut self.nodes[at];
        (node.replica, node.writing, node.successor) = (None, None, None);
        // What it has sent may still arrive.
        self.links.retain(|link| link.to != at);
        Some(())
    }

    fn forward(&mut self, from: usize) -> Option<()> {
        let node = &mut self.nodes[from];
        let (replica, to) = (node.replica.as_mut()?, node.successor?);
        let epoch = replica.epoch();
        match self
            .links
            .iter_mut()
            .find(|it| (it.from, it.epoch) == (from, epoch))
        {
            Some(link) => link.appends.push_back(replica.poll_append()?),
            None => {
                let snapshot = replica.open_downstream();
                let (appends, acks, is_accepted) = Default::default();
                self.links.push(Link {
                    from,
                    to,
                    epoch,
                    snapshot,
                    appends,
                    acks,
                    is_accepted,
                });
                self.links.sort_by_key(|it| (it.epoch, it.from));
            }
        }
        Some(())
    }

    fn deliver(&mut self, at: usize) -> Option<()> {
        let link = self.links.get_mut(at)?;
        let node = &mut self.nodes[link.to];
        // A link of a later epoch waits until the receiver has read the membership.
        let replica = node
            .replica
            .as_mut()
            .filter(|it| it.epoch() >= link.epoch)?;
        let result = if link.snapshot.is_some() {
            let state = link.snapshot.take_if(|_| node.writing.is_none())?;
            replica
                .needs_snapshot(link.epoch, state.index())
                .map(|is_needed| {
                    if is_needed {
                        let stamp = Stamp {
                            chain: self.record.id,
                            epoch: link.epoch,
                        };
                        node.disk = Disk {
                            stamp,
                            state: state.clone(),
                            writes: Vec::new(),
                        };
                        replica.install(link.epoch, state);
                    }
                })
        } else {
            replica.handle_append(link.appends.pop_front()?)
        };
        result.map_err(|_| self.links.remove(at)).ok()
    }

    fn acknowledge(&mut self, at: usize) -> Option<()> {
        let link = self.links.get_mut(at)?;
        let replica = self.nodes[link.to].replica.as_mut()?;
        if replica.epoch() != link.epoch {
            return None;
        } else if !std::mem::replace(&mut link.is_accepted, true) {
            replica.open_upstream();
        }
        link.acks.push_back(replica.poll_ack()?);
        Some(())
    }

    fn deliver_ack(&mut self, at: usize) -> Option<()> {
        let link = self.links.get_mut(at)?;
        let replica = self.nodes[link.from].replica.as_mut()?;
        let result = replica.handle_ack(link.acks.pop_front()?);
        result.map_err(|_| self.links.remove(at)).ok()
    }
}

impl Node {
    fn persist(&mut self) -> Option<()> {
        let replica = self.replica.as_mut()?;
        match self.writing.take() {
            Some(writes) => {
                self.disk.writes.extend(writes);
                replica.on_persisted();
            }
            None => self.writing = replica.poll_persist(),
        }
        Some(())
    }

    fn restart(&mut self) -> Option<()> {
        self.replica.is_none().then(|| {
            let Disk { state, writes, .. } = self.disk.clone();
            (self.replica, self.lease) = (Some(Replica::new(state, writes).unwrap()), u64::MAX);
        })
    }
}
