//! Decides when a replica that holds a lease must leave because it keeps writes from committing.
//!
//! A replica only ever removes itself, so it can stop serving reads first. It leaves after:
//!
//! * 2 lease periods without a message from its successor, if its predecessor is silent too or it
//!   cannot reach the member after the successor.
//! * 3 lease periods without a message from its predecessor. The predecessor has not left under the
//!   first rule, so the chain can continue without this replica.
//! * 3.5 lease periods in one disk operation, unless it is the only member.
//!
//! A link that fails in one direction falls silent in the other within a lease.

use std::time::Duration;

use aqueduct_proto::time::Time;

use crate::membership::{Chain, Member, Role};

/// A replica waits at most 2 to this power lease periods before it joins again.
const BACKOFF_EXPONENT_MAX: u32 = 5;
/// After this many lease periods as a member, a replica's earlier failures are forgotten.
const SETTLED_LEASES: u32 = 16;

/// What keeps a replica from making progress.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Fault {
    /// A disk operation does not complete.
    #[error("this replica's disk does not complete a write")]
    Disk,
    /// The predecessor, which has this ID, is silent.
    #[error(
        "nothing arrives from replica {0}; check that it can reach this replica's address and, in \
         secure mode, that the members list this replica's key"
    )]
    Predecessor(u64),
    /// The successor, which has this ID, is silent.
    #[error("replica {0} does not respond to this replica")]
    Successor(u64),
    /// Writes wait for another replica.
    #[error("writes do not commit, because they wait for another replica")]
    Commits,
}

/// Tracks the progress of one replica, without I/O or clocks.
#[derive(Clone, Hash, Debug)]
pub struct Watchdog {
    lease: Duration,
    role: Role,
    predecessor: Option<Neighbor>,
    /// The next member. A joiner is not watched here, because it leaves by itself if it fails.
    successor: Option<Neighbor>,
    /// The member after the successor, and when it last responded.
    bypass: Option<(Member, Time)>,
    /// While the disk is busy: the number of completed operations, and when that last changed.
    disk: Option<(u64, Time)>,
    /// While writes wait to commit: the committed index, and when that last changed.
    commits: Option<(u64, Time)>,
    ticked_at: Time,
    member_since: Time,
    failures: u32,
    retry_at: Time,
}

#[derive(Clone, Copy, Hash, Debug)]
struct Neighbor {
    id: u64,
    lease: u64,
    heard_at: Time,
}

impl Watchdog {
    /// Creates the watchdog of a waiting replica whose leases last this long.
    pub fn new(lease: Duration) -> Self {
        Watchdog {
            lease,
            role: Role::Waiting,
            predecessor: None,
            successor: None,
            bypass: None,
            disk: None,
            commits: None,
            ticked_at: Time::ZERO,
            member_since: Time::ZERO,
            failures: 0,
            retry_at: Time::ZERO,
        }
    }

    /// Adopts a membership, as the holder of `lease`. An unchanged neighbor's timeout keeps
    /// running.
    pub fn configure(&mut self, now: Time, chain: &Chain, lease: u64) {
        let neighbor = |known: Option<Neighbor>, &Member { id, lease, .. }| {
            let known = known.filter(|it| it.lease == lease);
            let heard_at = known.map_or(now, |it| it.heard_at);
            Neighbor {
                id,
                lease,
                heard_at,
            }
        };
        if !self.role.is_member() {
            self.member_since = now;
        }
        let before = self.place();
        self.role = chain.role(lease);
        let predecessor = chain.predecessor(lease);
        self.predecessor = predecessor.map(|it| neighbor(self.predecessor, it));
        let members = chain.members.iter();
        let mut later = members.skip_while(|it| it.lease != lease).skip(1);
        self.successor = later.next().map(|it| neighbor(self.successor, it));
        let known = self.bypass.take();
        self.bypass = later.next().map(|member| {
            let known = known.filter(|it| it.0 == *member);
            known.unwrap_or((member.clone(), now))
        });
        if self.place() != before {
            // Writes that waited in the earlier place are about to commit.
            self.commits = None;
        }
    }

    /// Records that the replica has left. After a failure, it waits longer each time to join again.
    pub fn on_left(&mut self, now: Time, has_failed: bool) {
        if self.role.is_member() && now - self.member_since >= self.lease * SETTLED_LEASES {
            self.failures = 0;
        }
        if has_failed {
            self.retry_at = now + self.lease * (1 << self.failures.min(BACKOFF_EXPONENT_MAX));
            self.failures = self.failures.saturating_add(1);
        }
        self.role = Role::Waiting;
        (self.predecessor, self.successor, self.bypass) = (None, None, None);
    }

    /// Records a sign of life from the predecessor, other than opening a link.
    pub fn on_predecessor(&mut self, now: Time) {
        self.predecessor.iter_mut().for_each(|it| it.heard_at = now);
    }

    /// Records a sign of life from the successor.
    pub fn on_successor(&mut self, now: Time) {
        self.successor.iter_mut().for_each(|it| it.heard_at = now);
    }

    /// Returns the member that would follow this replica if a silent successor left. The driver
    /// should try to call it, and report success to [`Watchdog::on_bypass`].
    pub fn bypass(&self, now: Time) -> Option<&Member> {
        let is_silent = self.silence(self.successor, now, 1).is_some();
        self.bypass.as_ref().filter(|_| is_silent).map(|it| &it.0)
    }

    /// Records a response from the member that [`Watchdog::bypass`] returned.
    pub fn on_bypass(&mut self, now: Time) {
        self.bypass.iter_mut().for_each(|it| it.1 = now);
    }

    /// Records the replica's progress, several times per lease.
    ///
    /// `disk` is the number of completed disk operations, or `None` if the disk is idle.
    /// `committed` is the committed index, or `None` if no write is waiting to commit.
    pub fn tick(&mut self, now: Time, has_lease: bool, disk: Option<u64>, committed: Option<u64>) {
        let was_paused = now - std::mem::replace(&mut self.ticked_at, now) > self.lease;
        let since = |known: Option<(u64, Time)>, count| {
            let known = known.filter(|it| it.0 == count && !was_paused);
            known.unwrap_or((count, now))
        };
        self.disk = disk.map(|count| since(self.disk, count));
        self.commits = committed.map(|index| since(self.commits, index));
        // Restart the neighbors' timeouts after a pause of this process, or without a lease. While
        // the control plane is down, a crashed neighbor cannot be removed, so its silence is no
        // reason for this replica to leave.
        if was_paused || !has_lease {
            self.on_predecessor(now);
            self.on_successor(now);
        }
    }

    /// Returns why the replica must leave the chain now, if it must.
    pub fn verdict(&self, now: Time) -> Option<Fault> {
        let is_listed = !matches!(self.role, Role::Waiting | Role::Sole);
        if is_listed && self.has_waited(self.disk, now, 7) {
            return Some(Fault::Disk);
        }
        let has_no_bypass = |it: &(Member, Time)| now - it.1 >= self.halves(3);
        let is_cut_off = self.silence(self.predecessor, now, 3).is_some()
            || self.bypass.as_ref().is_some_and(has_no_bypass);
        let successor = self.silence(self.successor, now, 4).filter(|_| is_cut_off);
        let predecessor = self.silence(self.predecessor, now, 6);
        successor
            .map(Fault::Successor)
            .or(predecessor.map(Fault::Predecessor))
    }

    /// Returns a fault that has lasted long enough to report to an operator.
    pub fn fault(&self, now: Time) -> Option<Fault> {
        let has_writes = self.role.is_member() && self.has_waited(self.commits, now, 4);
        (self.has_waited(self.disk, now, 4).then_some(Fault::Disk))
            .or(self.silence(self.successor, now, 2).map(Fault::Successor))
            .or(self
                .silence(self.predecessor, now, 2)
                .map(Fault::Predecessor))
            .or(has_writes.then_some(Fault::Commits))
    }

    /// Returns whether a waiting replica may ask to join.
    pub fn may_join(&self, now: Time) -> bool {
        now >= self.retry_at && !self.has_waited(self.disk, now, 2)
    }

    /// Returns whether the replica has recently left because of a failure. If so, it should ask to
    /// join only after the tail has shown that it can reach this replica.
    pub fn has_failed(&self) -> bool {
        self.failures > 0
    }

    /// Returns the role, and the leases of the neighbors.
    fn place(&self) -> (Role, [Option<u64>; 2]) {
        let neighbors = [self.predecessor, self.successor];
        (self.role, neighbors.map(|it| Some(it?.lease)))
    }

    /// Returns the neighbor's ID if it has been silent for this many half leases.
    fn silence(&self, neighbor: Option<Neighbor>, now: Time, halves: u32) -> Option<u64> {
        let silent = neighbor.filter(|it| now - it.heard_at >= self.halves(halves));
        silent.map(|it| it.id)
    }

    fn has_waited(&self, wait: Option<(u64, Time)>, now: Time, halves: u32) -> bool {
        wait.is_some_and(|(_, since)| now - since >= self.halves(halves))
    }

    fn halves(&self, count: u32) -> Duration {
        self.lease * count / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chain(members: &[u64]) -> Chain {
        let member = |&id| Member {
            id,
            address: String::new(),
            lease: id,
            since: 1,
        };
        Chain {
            id: 1,
            machine: String::new(),
            epoch: 1,
            members: members.iter().map(member).collect(),
            joiner: None,
        }
    }

    #[test]
    fn a_new_place_restarts_the_commit_timeout() {
        let lease = Duration::from_secs(1);
        let cases: [(&[u64], &[u64], _); 3] = [
            (&[1, 2, 3], &[1, 3], None),
            (&[2], &[2, 1], None),
            (&[1, 2], &[1, 2], Some(Fault::Commits)),
        ];
        for (before, after, fault) in cases {
            let (mut watchdog, mut now) = (Watchdog::new(lease), Time::ZERO);
            watchdog.configure(now, &chain(before), 1);
            for _ in 0..4 {
                now += lease;
                watchdog.on_successor(now);
                watchdog.tick(now, true, None, Some(0));
            }
            watchdog.configure(now, &chain(after), 1);
            assert_eq!(watchdog.fault(now), fault, "{before:?} to {after:?}");
        }
    }
}
