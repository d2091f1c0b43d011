//! [`Faults`]: what is wrong with the hosts and their links at the moment.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use aqueduct_testkit::relay::Cuts;

use super::machine::{Condition, Machine};

/// A disk counts as working if a sync takes at most this long.
const SYNC_TIME_MAX: Duration = Duration::from_millis(200);

/// A fault of a host. Those of links do not affect its clients.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Fault {
    /// Its process is killed, and starts again when the fault ends.
    Down,
    Paused,
    HungDisk,
    SlowDisk(Duration),
    Isolated,
    /// It receives, but nothing that it sends arrives.
    Mute,
    /// It sends, but receives nothing.
    Deaf,
    /// Nothing that it sends arrives at the host with the next ID.
    OneLink,
}

/// Clones share the faults.
#[derive(Clone)]
pub(super) struct Faults {
    hosts: Rc<BTreeMap<u64, (SocketAddr, Machine)>>,
    active: Rc<RefCell<Vec<(u64, Fault)>>>,
    cuts: Cuts,
}

impl Faults {
    pub(super) fn new(hosts: impl Iterator<Item = (u64, SocketAddr)>, cuts: Cuts) -> Self {
        let hosts = hosts.map(|(id, address)| (id, (address, Machine::default())));
        Faults {
            hosts: Rc::new(hosts.collect()),
            active: Rc::default(),
            cuts,
        }
    }

    pub(super) fn machine(&self, id: u64) -> Machine {
        self.hosts[&id].1.clone()
    }

    pub(super) fn begin(&self, id: u64, fault: Fault) {
        self.active.borrow_mut().push((id, fault));
        self.apply();
    }

    pub(super) fn end(&self, id: u64, fault: Fault) {
        self.active.borrow_mut().retain(|it| *it != (id, fault));
        self.cuts.heal();
        self.apply();
    }

    pub(super) fn end_all(&self) {
        while let Some((id, fault)) = self.latest() {
            self.end(id, fault);
        }
    }

    pub(super) fn latest(&self) -> Option<(u64, Fault)> {
        self.active.borrow().last().copied()
    }

    /// Returns the hosts that a fault of this one concerns.
    pub(super) fn concerned(&self, id: u64, fault: Fault) -> Vec<u64> {
        match fault {
            Fault::OneLink => vec![id, self.next(id)],
            _ => vec![id],
        }
    }

    pub(super) fn is_working(&self, id: u64) -> bool {
        let condition = self.condition(id);
        !condition.is_down && !condition.is_paused && condition.sync_time <= SYNC_TIME_MAX
    }

    /// Returns whether a disk answers, but too slowly to count as working.
    pub(super) fn has_slow_disk(&self) -> bool {
        let is_slow = |fault| matches!(fault, Fault::SlowDisk(time) if time > SYNC_TIME_MAX);
        self.active.borrow().iter().any(|it| is_slow(it.1))
    }

    /// Returns whether these hosts all reach each other.
    pub(super) fn are_connected(&self, ids: &[u64]) -> bool {
        (ids.iter()).all(|from| ids.iter().all(|to| !self.is_cut(*from, *to)))
    }

    fn next(&self, id: u64) -> u64 {
        id % self.hosts.len() as u64 + 1
    }

    fn is_cut(&self, from: u64, to: u64) -> bool {
        let cuts = |&(id, fault): &(u64, Fault)| match fault {
            // The transport's threads would answer for a paused node.
            Fault::Isolated | Fault::Paused => id == from || id == to,
            Fault::Mute => id == from,
            Fault::Deaf => id == to,
            Fault::OneLink => (id, self.next(id)) == (from, to),
            Fault::Down | Fault::HungDisk | Fault::SlowDisk(_) => false,
        };
        from != to && self.active.borrow().iter().any(cuts)
    }

    fn condition(&self, id: u64) -> Condition {
        let mut condition = Condition::default();
        for (_, fault) in self.active.borrow().iter().filter(|it| it.0 == id) {
            match *fault {
                Fault::Down => condition.is_down = true,
                Fault::Paused => condition.is_paused = true,
                Fault::HungDisk => condition.sync_time = Duration::MAX,
                Fault::SlowDisk(time) => condition.sync_time = condition.sync_time.max(time),
                Fault::Isolated | Fault::Mute | Fault::Deaf | Fault::OneLink => {}
            }
        }
        condition
    }

    fn apply(&self) {
        for (id, (address, machine)) in self.hosts.iter() {
            let cut_off = self.hosts.iter().filter(|(to, _)| self.is_cut(*id, **to));
            (self.cuts).one_way(&[*address], &Vec::from_iter(cut_off.map(|it| it.1.0)));
            machine.set(self.condition(*id));
        }
    }
}
