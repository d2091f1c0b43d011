//! The simulated links between replicas, and their heartbeats.

use std::collections::{BTreeSet, VecDeque};

use aqueduct::protocol::time::Time;
use aqueduct_chain::Conflict;
use aqueduct_chain::internal::{Ack, Append, Offer, Plan, Stamp, State};

use super::{Disk, Dropped, LEASE, World, index_of};
use crate::chain::journal::Journal;

#[derive(Clone, Hash, Debug)]
pub(crate) struct Link {
    pub(crate) from: usize,
    pub(crate) to: usize,
    epoch: u64,
    /// The sender's lease. The epoch alone is ambiguous after a restore of the control plane.
    lease: u64,
    phase: Phase,
    snapshot: Option<State<Journal>>,
    appends: VecDeque<Append>,
    acks: VecDeque<Upward>,
    is_accepted: bool,
    /// When the sender and the receiver last heard each other.
    heard_at: [Time; 2],
}

#[derive(Clone, PartialEq, Hash, Debug)]
enum Phase {
    Offered(Offer),
    Answered(Option<u64>),
    Open,
}

#[derive(Clone, Copy, Hash, Debug)]
enum Upward {
    Ack(Ack),
    Recorded(Ack),
}

impl World {
    pub(super) fn forward(&mut self, from: usize) -> Option<()> {
        let node = &mut self.nodes[from];
        let to = index_of(node.adopted.as_ref()?.successor(node.lease)?);
        let replica = node.replica.as_mut()?;
        let (epoch, lease, mut links) = (replica.epoch(), node.lease, self.links.iter_mut());
        if let Some(link) = links.find(|it| (it.lease, it.epoch) == (lease, epoch)) {
            (link.phase == Phase::Open).then_some(())?;
            link.appends.push_back(replica.poll_append()?);
            return Some(());
        }
        let (phase, snapshot, now) = match self.is_minimal {
            true => (Phase::Open, replica.open_downstream(), Time::ZERO),
            false => (Phase::Offered(replica.offer()), None, self.now),
        };
        self.links.push(Link {
            from,
            to,
            epoch,
            lease,
            phase,
            snapshot,
            appends: VecDeque::new(),
            acks: VecDeque::new(),
            is_accepted: false,
            heard_at: [now; 2],
        });
        self.links.sort_by_key(|it| (it.epoch, it.from));
        Some(())
    }

    pub(super) fn deliver(&mut self, at: usize) -> Option<()> {
        let link = self.links.get_mut(at)?;
        (!self.cuts.contains(&(link.from, link.to))).then_some(())?;
        // A link of a later epoch waits until the receiver has read the membership.
        let replica = self.nodes[link.to].replica.as_mut();
        let replica = replica.filter(|it| it.epoch() >= link.epoch)?;
        let result = if let Phase::Offered(offer) = &link.phase {
            match replica.plan(link.epoch, offer) {
                Ok(Plan::Continue(index)) => {
                    link.phase = Phase::Answered(Some(index));
                    Ok(())
                }
                Ok(Plan::Join(_)) => return self.join(at),
                Ok(_) => {
                    let to = self.links.remove(at).to;
                    return self.leave(to, true);
                }
                Err(rejection) => Err(rejection),
            }
        } else if let Some(state) = &link.snapshot {
            match replica.needs_snapshot(link.epoch, state.index()) {
                Ok(true) => return self.install(at),
                other => other.map(|_| link.snapshot = None),
            }
        } else {
            replica.handle_append(link.appends.pop_front()?)
        };
        result.map_err(|_| self.links.remove(at)).ok()
    }

    fn join(&mut self, at: usize) -> Option<()> {
        let link = &mut self.links[at];
        let (to, Phase::Offered(offer)) = (link.to, &link.phase) else {
            return None;
        };
        let before = self.nodes[to].disk.clone();
        let result = self.nodes[to].join(self.now, link.epoch, offer)?;
        let result = result.map(|start| link.phase = Phase::Answered(start));
        self.joins_by_log += usize::from(matches!(link.phase, Phase::Answered(Some(_))));
        self.on_replaced(to, &before, result)
    }

    fn install(&mut self, at: usize) -> Option<()> {
        let link = &mut self.links[at];
        let (to, chain, epoch) = (link.to, self.record.id, link.epoch);
        let before = self.nodes[to].disk.clone();
        let (stamp, state) = (Stamp { chain, epoch }, link.snapshot.as_ref()?);
        let result = self.nodes[to].install(self.now, stamp, state)?;
        link.snapshot = None;
        self.on_replaced(to, &before, result)
    }

    /// Handles a joiner's attempt to replace its data. On a conflict, stops the joiner. Otherwise
    /// records the dropped commands that no replica has any more.
    fn on_replaced(&mut self, at: usize, old: &Disk, result: Result<(), Conflict>) -> Option<()> {
        if let Err(conflict) = result {
            self.nodes[at].refusal = Some(conflict.to_string());
            self.leases.remove(&self.nodes[at].lease);
            return self.crash(at);
        }
        let all = self.nodes.iter().flat_map(|it| it.disk.commands());
        let kept: BTreeSet<_> = all.map(|it| it.1).collect();
        let node = &self.nodes[at];
        let dropped = old.commands().filter(|it| !kept.contains(&it.1));
        self.dropped.extend(dropped.map(|(index, id)| Dropped {
            id,
            is_aside: node.disk.aside.contains(&id),
            needs_operator: index <= old.known.max(old.state.index()) && !node.accepts_loss,
        }));
        Some(())
    }

    pub(super) fn acknowledge(&mut self, at: usize) -> Option<()> {
        let link = self.links.get_mut(at)?;
        let replica = self.nodes[link.to].replica.as_mut()?;
        if replica.epoch() != link.epoch || matches!(link.phase, Phase::Offered(_)) {
            return None;
        } else if !std::mem::replace(&mut link.is_accepted, true) {
            replica.open_upstream();
        }
        let ack = replica.poll_ack().map(Upward::Ack);
        let mut report = || (!self.is_minimal).then(|| replica.poll_commit_report())?;
        link.acks
            .push_back(ack.or_else(|| report().map(Upward::Recorded))?);
        Some(())
    }

    pub(super) fn deliver_ack(&mut self, at: usize) -> Option<()> {
        let link = self.links.get_mut(at)?;
        (!self.cuts.contains(&(link.to, link.from))).then_some(())?;
        (self.nodes[link.from].lease == link.lease).then_some(())?;
        let replica = self.nodes[link.from].replica.as_mut()?;
        if let Phase::Answered(start) = link.phase {
            (replica.epoch() == link.epoch).then_some(())?;
            link.snapshot = match start {
                Some(index) => replica.open_downstream_after(index),
                None => replica.open_downstream(),
            };
            link.phase = Phase::Open;
            return Some(());
        }
        let result = match link.acks.pop_front()? {
            Upward::Ack(ack) => replica.handle_ack(ack),
            Upward::Recorded(report) => replica.handle_commit_report(report),
        };
        result.map_err(|_| self.links.remove(at)).ok()
    }

    /// Exchanges heartbeats as the driver does, and closes the links that have fallen silent.
    pub(super) fn beat(&mut self) {
        let (now, nodes, cuts) = (self.now, &mut self.nodes, &self.cuts);
        self.links.retain_mut(|link| {
            let (from, to) = (link.from, link.to);
            let is_current = |at: usize| {
                let replica = nodes[at].replica.as_ref();
                replica.is_some_and(|it| it.epoch() == link.epoch)
            };
            let is_up = is_current(from) && is_current(to) && nodes[from].lease == link.lease;
            let is_sending = link.phase == Phase::Open || nodes[to].busy_since.is_some();
            if is_up && is_sending && !cuts.contains(&(from, to)) {
                nodes[to].watchdog.on_predecessor(now);
                link.heard_at[1] = now;
            }
            let responds = is_up && is_sending && now - link.heard_at[1] < LEASE / 2;
            if responds && !cuts.contains(&(to, from)) {
                nodes[from].watchdog.on_successor(now);
                link.heard_at[0] = now;
            }
            now - link.heard_at[0] < LEASE
        });
    }
}
