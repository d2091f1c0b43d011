//! [`Audit`]: notices when a log gives another state than it gave before, or than it gave the leader.
//!
//! Replication assumes that a log has one outcome. A changed `apply`, or one that reads a clock, breaks
//! that. Each node therefore takes checksums of its state at some entries, and stores the latest. It
//! compares them when it replays its log, and with those of its leader.

mod digest;
mod pace;

use std::collections::BTreeMap;

use aqueduct_proto::time::Time;
use aqueduct_rpc::msg::{Codec, Postcard};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::digest::Digest;
pub(crate) use self::digest::mix;
use self::pace::Pace;

/// The format version that precedes stored checksums.
const FORMAT: u8 = 1;
/// The most checksums that a node keeps, stores or takes from its leader.
const CHECKSUMS_MAX: usize = 16;

/// The digest of the state after an entry. Its encoding is sent.
pub type Checksum = (u64, Digest);

/// Who has found a digest. Its encoding is stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum Witness {
    ThisNode,
    Leader,
    /// The leader has, and this node has found another one.
    LeaderAlone,
}

/// The state after an entry is not what it must be.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Mismatch {
    /// The index of the entry. The cause may be an earlier one.
    pub index: u64,
    /// Whether the other state is the leader's, and not that of this node's earlier run.
    pub is_with_leader: bool,
}

/// Checksums that the caller must store.
#[derive(Debug)]
pub struct Unsaved {
    /// What [`Audit::open`] reads.
    pub encoded: Bytes,
    /// Whether the caller must sync them to the disk. Otherwise the next write of the log does that.
    pub needs_sync: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Saved {
    No,
    Unsynced,
    #[default]
    Synced,
}

/// The checksums of one node. The caller serializes its calls with the application of entries.
#[derive(Clone, Debug, Default)]
pub struct Audit {
    /// What the state is after these entries. Those that this node has yet to apply are expectations.
    known: BTreeMap<u64, (Digest, Witness)>,
    pace: Pace,
    /// The last entry at which this node has agreed with a leader.
    agreed: u64,
    /// The last applied entry at the previous tick.
    ticked: u64,
    saved: Saved,
}

impl Audit {
    /// Continues from the stored checksums, if there are any.
    ///
    /// # Errors
    /// If they are malformed or of another format.
    pub fn open(stored: Option<&[u8]>) -> Result<Self, String> {
        let known = match stored {
            None => BTreeMap::new(),
            Some([FORMAT, known @ ..]) => Postcard.decode(known).map_err(|it| it.to_string())?,
            Some(_) => return Err("this release cannot read the checksums of the state".into()),
        };
        Ok(Audit {
            known,
            ..Audit::default()
        })
    }

    /// Checks the state that a node starts from, before it replays its log.
    ///
    /// # Errors
    /// If that state is known to be wrong, or is read differently now.
    pub fn on_loaded(
        &mut self,
        index: u64,
        digest: impl FnOnce() -> Option<Digest>,
    ) -> Result<(), Mismatch> {
        self.pace.on_loaded(index);
        let mut earlier = self.known.range(..index);
        if let Some((at, _)) = earlier.find(|(_, it)| it.1 == Witness::LeaderAlone) {
            return Err(Witness::LeaderAlone.mismatch(*at));
        }
        match self.known.contains_key(&index) {
            true => self.record(index, digest()),
            false => Ok(()),
        }
    }

    /// Forgets the checksums after an entry, because other entries may take their place.
    pub fn forget_after(&mut self, index: u64) {
        self.known.retain(|at, _| *at <= index);
        self.saved = Saved::No;
    }

    /// Notes that the leader's snapshot has replaced the state.
    pub fn on_installed(&mut self, index: u64) {
        self.pace.on_loaded(index);
    }

    /// Takes a checksum after an entry if one is due there. `clock` measures what that costs.
    ///
    /// # Errors
    /// If it contradicts a known one. The caller must then store [`Audit::unsaved`], and stop.
    pub fn on_applied(
        &mut self,
        index: u64,
        clock: impl Fn() -> Time,
        digest: impl FnOnce() -> Option<Digest>,
    ) -> Result<(), Mismatch> {
        match self.known.contains_key(&index) || self.pace.is_due(index, clock()) {
            true => self.take(index, clock, digest),
            false => Ok(()),
        }
    }

    /// Call this once a second, with the last applied entry. Idle nodes all rest at the same entry, so
    /// it takes a checksum if nothing was applied since the last call.
    ///
    /// # Errors
    /// As [`Audit::on_applied`].
    pub fn on_tick(
        &mut self,
        index: u64,
        clock: impl Fn() -> Time,
        digest: impl FnOnce() -> Option<Digest>,
    ) -> Result<Option<Unsaved>, Mismatch> {
        let is_idle = std::mem::replace(&mut self.ticked, index) == index;
        if is_idle && self.pace.has_time(clock()) {
            self.take_once(index, clock, digest)?;
        }
        Ok(self.unsaved(is_idle))
    }

    /// Takes a checksum now, unless this run has one of this entry. Call it before a shutdown.
    ///
    /// # Errors
    /// As [`Audit::on_applied`].
    pub fn take_once(
        &mut self,
        index: u64,
        clock: impl Fn() -> Time,
        digest: impl FnOnce() -> Option<Digest>,
    ) -> Result<(), Mismatch> {
        match self.pace.last_index() == index {
            true => Ok(()),
            false => self.take(index, clock, digest),
        }
    }

    /// Returns what has changed since it was last stored. With `needs_sync`, that includes what was
    /// stored without a sync.
    pub fn unsaved(&mut self, needs_sync: bool) -> Option<Unsaved> {
        self.saved = match (self.saved, needs_sync) {
            (Saved::Synced, _) | (Saved::Unsynced, false) => return None,
            (Saved::No, false) => Saved::Unsynced,
            (Saved::No | Saved::Unsynced, true) => Saved::Synced,
        };
        let encoded = postcard::to_stdvec(&(FORMAT, &self.known)).ok()?.into();
        Some(Unsaved {
            encoded,
            needs_sync,
        })
    }

    /// Returns the checksums of this node, for its followers.
    pub fn checksums(&self) -> Vec<Checksum> {
        let own = self
            .known
            .iter()
            .filter(|(_, it)| it.1 == Witness::ThisNode);
        own.map(|(index, it)| (*index, it.0)).collect()
    }

    /// Returns whether this node has a checksum that no leader has confirmed yet.
    pub fn wants_comparison(&self) -> bool {
        self.pace.last_index() > self.agreed
    }

    /// Compares the leader's checksums, and expects those of the entries after `applied`.
    ///
    /// # Errors
    /// As [`Audit::on_applied`].
    pub fn compare(&mut self, leader: &[Checksum], applied: u64) -> Result<(), Mismatch> {
        for &(index, theirs) in leader.iter().take(CHECKSUMS_MAX) {
            match self.known.get(&index) {
                None if index > applied => self.insert(index, theirs, Witness::Leader),
                Some((ours, Witness::ThisNode)) if index <= applied => {
                    if ours.contradicts(theirs) {
                        self.insert(index, theirs, Witness::LeaderAlone);
                        return Err(Witness::Leader.mismatch(index));
                    }
                    self.agreed = self.agreed.max(index);
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn take(
        &mut self,
        index: u64,
        clock: impl Fn() -> Time,
        digest: impl FnOnce() -> Option<Digest>,
    ) -> Result<(), Mismatch> {
        let (begun, digest) = (clock(), digest());
        self.pace.on_taken(index, begun, clock());
        self.record(index, digest)
    }

    /// A state that cannot be serialized has no digest. Its first snapshot reports that.
    fn record(&mut self, index: u64, digest: Option<Digest>) -> Result<(), Mismatch> {
        match (self.known.get(&index), digest) {
            (Some((known, witness)), Some(ours)) if known.contradicts(ours) => {
                Err(witness.mismatch(index))
            }
            (_, Some(ours)) => {
                self.insert(index, ours, Witness::ThisNode);
                Ok(())
            }
            (_, None) => Ok(()),
        }
    }

    fn insert(&mut self, index: u64, digest: Digest, witness: Witness) {
        if self.known.insert(index, (digest, witness)) != Some((digest, witness)) {
            self.saved = Saved::No;
        }
        while self.known.len() > CHECKSUMS_MAX {
            self.known.pop_first();
        }
    }
}

impl Witness {
    fn mismatch(self, index: u64) -> Mismatch {
        let is_with_leader = self != Witness::ThisNode;
        Mismatch {
            index,
            is_with_leader,
        }
    }
}

#[cfg(test)]
mod tests;
