//! The membership record of a chain, and the rules for changing it.
//!
//! Every replica holds a lease of the control plane, and proposes changes by compare-and-swap on
//! the record. The invariant is that each listed member has every committed write on its disk:
//!
//! * A member is removed only after its lease has ended, so it has stopped serving reads.
//! * Only the tail adds a member, and only once the joiner has caught up and no write can commit
//!   without it.
//! * A replica that has restarted or lost its lease never returns to its position. It joins at the
//!   tail, unless no member is running and it may [restart](restart) the chain.

mod restart;

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::restart::{Evidence, Inventory, Watermark};
use crate::error::FormatError;
use crate::value::{decode, encode};

/// The maximum number of replicas in a chain.
pub const MEMBERS_MAX: usize = 16;

/// The membership of a chain in one epoch.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Chain {
    /// A random number that distinguishes this chain from earlier ones of the same name.
    pub id: u64,
    /// The [name](crate::StateMachine::NAME) of its state machine.
    pub machine: String,
    /// A number that increases with every change.
    pub epoch: u64,
    /// The members, from head to tail. There is at least one.
    pub members: Vec<Member>,
    /// The replica that is receiving the state from the tail.
    pub joiner: Option<Member>,
}

/// A replica in a [`Chain`].
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Member {
    /// The replica ID.
    pub id: u64,
    /// The address at which clients and other replicas reach it.
    pub address: String,
    /// The ID of its lease.
    pub lease: u64,
    /// The epoch in which it got its data. If its directory has an earlier stamp, the directory
    /// is out of date.
    pub since: u64,
}

/// Identifies the data in a replica's directory. Both fields are 0 in a new one.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Stamp {
    /// The [`Chain::id`].
    pub chain: u64,
    /// The last epoch in which the data was up to date.
    pub epoch: u64,
}

/// A replica's position in its chain.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum Role {
    /// Not in the chain.
    Waiting,
    /// Receiving the state from the tail.
    Joining,
    /// The first of several members.
    Head,
    /// Neither the first member nor the last.
    Middle,
    /// The last of several members.
    Tail,
    /// The only member.
    Sole,
}

impl Role {
    /// Returns whether the replica accepts writes from clients.
    pub fn is_head(self) -> bool {
        matches!(self, Role::Head | Role::Sole)
    }

    /// Returns whether the replica is the last member.
    pub fn is_tail(self) -> bool {
        matches!(self, Role::Tail | Role::Sole)
    }

    /// Returns whether the replica has all committed writes.
    pub fn is_member(self) -> bool {
        !matches!(self, Role::Waiting | Role::Joining)
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Role::Waiting => "waiting",
            Role::Joining => "joining",
            Role::Head => "head",
            Role::Middle => "middle",
            Role::Tail => "tail",
            Role::Sole => "head and tail",
        })
    }
}

/// What a replica knows about itself when it considers a change.
#[derive(Clone, Default, Debug)]
pub struct Candidate {
    /// Its replica ID.
    pub id: u64,
    /// Its address.
    pub address: String,
    /// The ID of its current lease.
    pub lease: u64,
    /// The stamp of its directory.
    pub stamp: Stamp,
    /// The index of its last write.
    pub last: u64,
    /// The lease under which a record last listed this process.
    pub former_lease: Option<u64>,
    /// The result of [`Replica::may_promote`](crate::internal::Replica::may_promote) in this epoch.
    pub may_promote: bool,
    /// Whether an operator has declared its data to be the best that is left.
    pub recover: bool,
}

/// What a replica should do about the membership.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Nothing.
    Stay,
    /// Nothing, although it is not a member.
    Wait(Wait),
    /// Replace the record, if it is unchanged.
    Propose(Chain),
    /// Stamp the directory with this chain and epoch, and then propose it.
    Claim(Chain),
}

/// The reason why a replica cannot become a member yet.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Wait {
    /// Only these replicas have all writes, and none of them is running.
    #[error("waiting for a replica that has all writes (IDs {0:?})")]
    NoSource(Vec<u64>),
    /// This replica is the only member, but its directory is empty or out of date.
    #[error("this replica was the last member, but its directory is empty or an older copy")]
    DataLost,
    /// This replica may have all writes, but only these members can confirm that.
    #[error(
        "this replica cannot tell whether its directory has the last writes, and is waiting to \
         compare it with the other members (IDs {0:?})"
    )]
    Unconfirmed(Vec<u64>),
    /// The members have seen later epochs than the record, so it may lack the last members.
    #[error("the control plane has an earlier membership than the replicas, as after a restore")]
    OldRecord,
    /// The chain still lists another process with this ID.
    #[error("waiting for the lease of another process with this replica ID to end")]
    IdInUse,
    /// Replicas join one at a time.
    #[error("waiting for replica {0} to finish joining")]
    Busy(u64),
    /// The chain has [`MEMBERS_MAX`] members.
    #[error("the chain already has {MEMBERS_MAX} members")]
    Full,
}

impl Chain {
    /// Returns the role of the replica that holds `lease`.
    pub fn role(&self, lease: u64) -> Role {
        let last = self.members.len().saturating_sub(1);
        match self.replicas().position(|it| it.lease == lease) {
            None => Role::Waiting,
            Some(0) if last == 0 => Role::Sole,
            Some(0) => Role::Head,
            Some(at) if at < last => Role::Middle,
            Some(at) if at == last => Role::Tail,
            Some(_) => Role::Joining,
        }
    }

    /// Returns the members, followed by the joiner.
    pub fn replicas(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().chain(&self.joiner)
    }

    /// Returns the replica to which the holder of `lease` forwards writes.
    pub fn successor(&self, lease: u64) -> Option<&Member> {
        self.replicas().skip_while(|it| it.lease != lease).nth(1)
    }

    /// Returns the replica from which the holder of `lease` receives writes.
    pub fn predecessor(&self, lease: u64) -> Option<&Member> {
        let position = self.replicas().position(|it| it.lease == lease)?;
        self.members.get(position.checked_sub(1)?)
    }

    /// Returns whether this record can have been read after `earlier`. If not, the control plane
    /// has gone back in time, and a replica must give up its lease.
    pub fn may_follow(&self, earlier: &Chain) -> bool {
        self == earlier || (self.id == earlier.id && self.epoch > earlier.epoch)
    }

    /// Returns a chain that consists of one replica.
    #[doc(hidden)]
    pub fn of(me: &Candidate, id: u64, machine: &str, epoch: u64) -> Chain {
        Chain {
            id,
            machine: machine.to_owned(),
            epoch,
            members: vec![me.member(epoch)],
            joiner: None,
        }
    }

    /// Decides what a replica does next. `live` holds the leases that had not ended. It must have
    /// been read together with this record or after it. `evidence` matters only if the chain
    /// [is down](Chain::is_down), and its watermark must have been read after `live`.
    #[doc(hidden)]
    pub fn next_step(&self, live: &BTreeSet<u64>, evidence: &Evidence, me: &Candidate) -> Step {
        let is_live = |member: &Member| live.contains(&member.lease);
        let role = self.role(me.lease);
        let mut next = self.clone();
        next.epoch += 1;
        if !live.contains(&me.lease) {
            return Step::Stay;
        } else if self.is_down(live) {
            return match evidence.obstacle(self, me) {
                Some(wait) if !(me.recover && me.stamp.chain == self.id) => Step::Wait(wait),
                _ => Step::Claim(Chain::of(me, self.id, &self.machine, next.epoch)),
            };
        } else if role == Role::Waiting {
            if let Some(wait) = self.obstacle(me) {
                return Step::Wait(wait);
            }
            next.joiner = Some(me.member(next.epoch));
        } else if role.is_member() && !self.replicas().all(is_live) {
            next.members.retain(is_live);
            next.joiner = next.joiner.filter(is_live);
        } else if let Some(joiner) = next.joiner.take().filter(|_| me.may_promote) {
            let since = self.epoch;
            next.members.push(Member { since, ..joiner });
        } else {
            return Step::Stay;
        }
        Step::Propose(next)
    }

    /// Returns whether the leases of all members have ended. Only a restart then changes the record.
    pub(crate) fn is_down(&self, live: &BTreeSet<u64>) -> bool {
        !self.members.iter().any(|it| live.contains(&it.lease))
    }

    fn obstacle(&self, me: &Candidate) -> Option<Wait> {
        if self.replicas().any(|it| it.id == me.id) {
            return Some(Wait::IdInUse);
        }
        let busy = self.joiner.as_ref().map(|it| Wait::Busy(it.id));
        busy.or((self.members.len() >= MEMBERS_MAX).then_some(Wait::Full))
    }

    /// Returns the record as the control plane stores it.
    pub fn encode(&self) -> Bytes {
        encode(self)
    }

    /// Parses a stored record.
    ///
    /// # Errors
    /// If it is corrupt or has another version.
    pub fn decode(bytes: &[u8]) -> Result<Chain, FormatError> {
        let chain: Chain = decode(bytes)?;
        let leases: BTreeSet<_> = chain.replicas().map(|it| it.lease).collect();
        let is_valid = (1..=MEMBERS_MAX).contains(&chain.members.len())
            && leases.len() == chain.replicas().count()
            && (1..u64::MAX).contains(&chain.epoch);
        is_valid
            .then_some(chain)
            .ok_or_else(|| FormatError::invalid("its members or its epoch are invalid"))
    }
}

impl Candidate {
    fn member(&self, since: u64) -> Member {
        Member {
            id: self.id,
            address: self.address.clone(),
            lease: self.lease,
            since,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_chain_admits_no_replica() {
        let candidate = |id| Candidate {
            id,
            lease: id,
            ..Candidate::default()
        };
        let (mut chain, live) = (Chain::of(&candidate(1), 1, "m", 1), (1..=17).collect());
        chain
            .members
            .extend((2..=16).map(|id| candidate(id).member(1)));
        assert_eq!(
            chain.next_step(&live, &Evidence::default(), &candidate(17)),
            Step::Wait(Wait::Full)
        );
        assert_eq!(Chain::decode(&chain.encode()).as_ref(), Ok(&chain));
        chain.members.push(candidate(17).member(1));
        assert!(Chain::decode(&chain.encode()).is_err());
    }
}
