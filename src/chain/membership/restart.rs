//! Decides which replica may restart a chain that has no running member.
//!
//! Every listed member had all acknowledged writes, but its directory may since have been replaced
//! by an older copy, which looks like the original. A replica therefore needs one of these proofs:
//!
//! * Its process has been running since it was a member.
//! * The head has stored a final [`Watermark`], and the directory reaches it.
//! * All other members have returned, and none has a write that it lacks.
//!
//! Without one, only an operator can restart the chain, by naming the [`Loss`](crate::Loss).

use serde::{Deserialize, Serialize};

use super::{Candidate, Chain, Member, Stamp, Wait};

/// How far the chain has committed, as its head reports to the control plane.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Watermark {
    /// The chain ID and the head's epoch.
    pub stamp: Stamp,
    /// The ID of the head's lease.
    pub head: u64,
    /// The index of a committed write.
    pub committed: u64,
    /// Whether that head acknowledges no later write until it has replaced this watermark.
    pub is_final: bool,
}

/// The data that a replica had when it took its lease.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Inventory {
    /// The replica ID.
    pub id: u64,
    /// The stamp of its directory.
    pub stamp: Stamp,
    /// The index of the last write that it knew to be committed.
    pub committed: u64,
    /// The index of its last write.
    pub last: u64,
}

/// What the control plane knows about the writes of a chain.
#[derive(Clone, Default, Debug)]
pub struct Evidence {
    /// The latest watermark.
    pub watermark: Option<Watermark>,
    /// The inventories of the running replicas.
    pub inventories: Vec<Inventory>,
}

impl Evidence {
    /// Returns why a replica may not restart `chain`, or `None` if it may.
    pub(crate) fn obstacle(&self, chain: &Chain, me: &Candidate) -> Option<Wait> {
        let others = chain.members.iter().map(|it| it.id);
        let mut others = Vec::from_iter(others.filter(|id| *id != me.id));
        let behind = Some(match others.is_empty() {
            true => Wait::DataLost,
            false => Wait::NoSource(others.clone()),
        });
        let member = stamped_member(chain, me.id, me.stamp);
        let Some(member) = member.filter(|it| me.last >= self.committed(chain, it)) else {
            return behind;
        };
        if me.former_lease == Some(member.lease) || self.is_final(chain) {
            return None;
        }
        others.retain(|id| self.inventories.iter().all(|it| it.id != *id));
        if !others.is_empty() {
            return Some(Wait::Unconfirmed(others));
        }
        let rank = |it: &Inventory| (it.stamp.epoch, it.last);
        let best = self.of_members(chain).map(rank).max().unwrap_or_default();
        // A restart stamps the directory one epoch ahead, before it changes the record.
        if best.0.max(me.stamp.epoch) > chain.epoch + 1 {
            return Some(Wait::OldRecord);
        }
        // A client may have read a write whose commit no member has recorded.
        behind.filter(|_| best > (me.stamp.epoch, me.last))
    }

    /// Returns the highest index that `member` is known to have had.
    fn committed(&self, chain: &Chain, member: &Member) -> u64 {
        // A watermark from before the member got its data may count writes whose loss an operator
        // has accepted. The member's stamp covers that time instead.
        let watermark = self.watermark.filter(|it| {
            self.is_final(chain) || (it.stamp.chain == chain.id && it.stamp.epoch >= member.since)
        });
        let indexes = self.of_members(chain).map(|it| it.committed);
        indexes.fold(watermark.map_or(0, |it| it.committed), u64::max)
    }

    fn of_members(&self, chain: &Chain) -> impl Iterator<Item = &Inventory> {
        let inventories = self.inventories.iter();
        inventories.filter(|it| stamped_member(chain, it.id, it.stamp).is_some())
    }

    /// Returns whether no write after the watermark was acknowledged.
    fn is_final(&self, chain: &Chain) -> bool {
        self.watermark.is_some_and(|it| {
            it.is_final && it.stamp.chain == chain.id && chain.role(it.head).is_head()
        })
    }
}

/// Returns the member with this ID, if the stamp dates from its membership. The logs of all such
/// directories are prefixes of one history, so their indexes can be compared.
fn stamped_member(chain: &Chain, id: u64, stamp: Stamp) -> Option<&Member> {
    let member = chain.members.iter().find(|it| it.id == id)?;
    (stamp.chain == chain.id && stamp.epoch >= member.since).then_some(member)
}

#[cfg(test)]
mod tests;
