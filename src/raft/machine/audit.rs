//! [`Audit`]: notices when a log gives another state than it gave before, or than it gave another member.
//!
//! Replication assumes that a log has one outcome. A changed `apply`, or one that reads a clock, breaks
//! that. Each node therefore takes checksums of its state at some entries. It stores the latest, and
//! compares it with its next replay. It also sends them to its leader or head, which compares those of
//! all members and responds with the [`Split`].
//!
//! No node can know which state is right, nor which values a program regards as equal. A difference is
//! therefore only reported, and never changes a state. A node that has heard of one remembers that, and
//! sets its state aside if it later needs another node's.

mod sampler;
mod split;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use aqueduct_proto::time::Time;
use aqueduct_rpc::msg::{Codec, Postcard};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::sampler::{Checked, Sample, Sampler};
pub use self::split::Split;
use super::Machine;
pub use super::digest::Digest;

/// How often a node checks a sample, stores its checksum, and sends its checksums.
pub const AUDIT_TICK: Duration = Duration::from_millis(500);
/// The format version that precedes the stored record.
const FORMAT: u8 = 2;
/// The list that precedes the record of a node that has heard of a difference. That of any other is
/// empty, or has the hashes that 0.4.0 wrote.
const DIFFERED: &[u64] = &[0];
/// The most states that a node keeps aside after differences. Hosts that write equal values differently
/// would otherwise fill the disk of a member that often falls behind.
pub const SET_ASIDE_MAX: usize = 3;
/// The most checksums that a node keeps of each member.
const CHECKSUMS_MAX: usize = 16;
/// How often a state is hashed again before its checksum counts as repeatable. Text that lists two
/// entries of a `HashMap` has the same order each time in one case of a million.
const TRIES: usize = 20;

/// The digest of the state after an entry. Its encoding is stored and sent.
pub type Checksum = (u64, Digest);
/// A monotonic clock.
pub type Clock = fn() -> Time;

/// The latest checksums of one member, by their entries. Its encoding is sent.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub struct Checksums(BTreeMap<u64, Digest>);

/// What a node remembers across a restart. Its encoding is stored, after [a list](DIFFERED).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum Record {
    Nothing,
    Checksum(Checksum),
    /// Only 0.4.0 writes it, for a state that has differed after this entry.
    Differed(u64),
}

/// A record that the caller must store.
#[derive(Debug)]
pub struct Unsaved {
    /// What [`Audit::open`] reads.
    pub encoded: Bytes,
    /// Whether the caller must sync it to the disk. Otherwise the next write of the log does that.
    pub needs_sync: bool,
}

/// The checksums that one node knows, and what follows from them.
#[derive(Clone, Debug)]
pub struct Audit {
    id: u64,
    /// The checksum of the last run that the replay must give again.
    earlier: Option<Checksum>,
    own: Checksums,
    /// What the other members have last sent, while this node leads.
    others: BTreeMap<u64, Checksums>,
    /// It is `None` until this node has led or has asked a leader.
    split: Option<Split>,
    /// The members to which this node has sent that split.
    informed: BTreeSet<u64>,
    /// Whether the node has heard of a difference since its state was last replaced.
    has_differed: bool,
    stored: (bool, Record),
    is_synced: bool,
}

impl Audit {
    /// Continues from the stored record of the node with this ID, if there is one.
    ///
    /// # Errors
    /// If it is malformed or of another format.
    pub fn open(id: u64, stored: Option<&[u8]>) -> Result<Self, String> {
        let (list, stored): (Vec<u64>, _) = match stored {
            None => (Vec::new(), Record::Nothing),
            Some([FORMAT, record @ ..]) => Postcard.decode(record).map_err(|it| it.to_string())?,
            Some(_) => return Err("this release cannot read the checksum of the state".into()),
        };
        let has_differed = list == DIFFERED || matches!(stored, Record::Differed(_));
        Ok(Audit {
            id,
            earlier: match stored {
                Record::Checksum(checksum) => Some(checksum),
                Record::Nothing | Record::Differed(_) => None,
            },
            own: Checksums::default(),
            others: BTreeMap::new(),
            split: None,
            informed: BTreeSet::new(),
            has_differed,
            stored: (has_differed, stored),
            is_synced: true,
        })
    }

    /// Returns the entry after which the last run took its last checksum.
    pub fn earlier_index(&self) -> Option<u64> {
        self.earlier.map(|it| it.0)
    }

    /// Returns false if the replayed state after [that entry](Audit::earlier_index) differs from the
    /// last run's. The next [record](Audit::unsaved) has the new checksum in either case. This blocks.
    pub fn check_replay(&mut self, state: &dyn Machine) -> bool {
        let digest = state.duplicate().digest();
        let Some(((index, earlier), ours)) = self.earlier.take().zip(digest) else {
            return true;
        };
        self.record((index, ours));
        ours == earlier || Audit::varies(state)
    }

    /// Returns whether a state's checksum varies by itself, as when it writes a `HashMap` as a sequence.
    /// Such a state cannot be judged. This blocks.
    pub fn varies(state: &dyn Machine) -> bool {
        let first = state.duplicate().digest();
        (0..TRIES).any(|_| state.duplicate().digest() != first)
    }

    /// Adds a checksum of this node's state.
    pub fn record(&mut self, (index, digest): Checksum) {
        self.own.0.insert(index, digest);
        if self.own.0.len() > CHECKSUMS_MAX {
            self.own.0.pop_first();
        }
    }

    /// Returns whether the state must be set aside before a snapshot replaces it. It may be the last
    /// right one, even if the members that have stayed no longer differ.
    pub fn has_differed(&self) -> bool {
        self.has_differed
    }

    /// Notes that a snapshot has replaced this node's state.
    pub fn on_replaced(&mut self) {
        self.has_differed = false;
        self.forget_own();
    }

    /// Forgets the checksums of a state that has been replaced, or that [varies](Audit::varies).
    pub fn forget_own(&mut self) {
        self.own = Checksums::default();
    }

    /// Returns the checksums to send to the leader.
    pub fn own(&self) -> &Checksums {
        &self.own
    }

    /// On the leader, keeps the checksums of another member, and returns the result of the last
    /// comparison for it. The caller checks that it is a member.
    pub fn on_received(&mut self, id: u64, theirs: Checksums) -> Split {
        let latest = theirs.0.into_iter().rev().take(CHECKSUMS_MAX);
        self.others.insert(id, Checksums(latest.collect()));
        self.informed.insert(id);
        self.split.clone().unwrap_or_default()
    }

    /// Returns the members that have been sent the result of the last comparison.
    pub fn informed(&self) -> &BTreeSet<u64> {
        &self.informed
    }

    /// On the leader, compares the checksums of these members. If that shows a new difference, the
    /// caller must check that the state does not [vary](Audit::varies) before it [adopts](Audit::adopt) it.
    pub fn compare(&mut self, members: &BTreeSet<u64>) -> Split {
        self.others.retain(|id, _| members.contains(id));
        self.informed.retain(|id| members.contains(id));
        let of = |id| match id == self.id {
            true => Some(&self.own),
            false => self.others.get(&id),
        };
        let last_shared = |one, other| {
            let (one, other) = (&of(one)?.0, &of(other)?.0);
            // Only this node's checksums are known to be repeatable.
            let mut entries = self.own.0.keys().rev();
            entries.find_map(|entry| Some((*entry, one.get(entry)? == other.get(entry)?)))
        };
        let before = self.split.clone().unwrap_or_default();
        before.next(self.id, members, last_shared)
    }

    /// Returns whether a split has a difference that this node has yet to adopt.
    pub fn is_news(&self, split: &Split) -> bool {
        split.has_difference() && self.split.as_ref() != Some(split)
    }

    /// Takes the result of a comparison, which is this node's own or its leader's.
    pub fn adopt(&mut self, split: Split) {
        if self.is_news(&split) {
            tracing::warn!("{split}");
            self.informed.clear();
        } else if self.difference().is_some() && !split.has_difference() {
            tracing::info!("the states of the members no longer differ");
        }
        self.has_differed |= split.has_difference();
        self.split = Some(split);
    }

    /// Like [`Audit::adopt`], for a member that does not lead.
    pub fn follow(&mut self, split: Split) {
        self.others.clear();
        self.adopt(split);
    }

    /// Returns the result of the last comparison, unless this node has heard of none since its start.
    pub fn split(&self) -> Option<&Split> {
        self.split.as_ref()
    }

    /// Returns the result of the last comparison if some states differ.
    pub fn difference(&self) -> Option<&Split> {
        self.split().filter(|it| it.has_difference())
    }

    /// Returns whether this node's state is known to differ from another member's.
    pub fn differs_from(&self, other: u64) -> bool {
        self.split().and_then(|it| it.agree(self.id, other)) == Some(false)
    }

    /// Returns the record if it has changed. It needs a sync if it stays the same until the next call,
    /// if it `is_last`, or if [`Audit::has_differed`] has changed.
    pub fn unsaved(&mut self, is_last: bool) -> Option<Unsaved> {
        let record = match self.own.0.last_key_value() {
            Some((index, digest)) => Record::Checksum((*index, *digest)),
            None => Record::Nothing,
        };
        let before = std::mem::replace(&mut self.stored, (self.has_differed, record));
        if self.stored == before && self.is_synced {
            return None;
        }
        self.is_synced = is_last || record == before.1 || self.has_differed != before.0;
        let list = if self.has_differed { DIFFERED } else { &[] };
        let encoded = postcard::to_stdvec(&(FORMAT, list, record));
        Some(Unsaved {
            encoded: encoded.ok()?.into(),
            needs_sync: self.is_synced,
        })
    }
}

#[cfg(test)]
mod tests;
