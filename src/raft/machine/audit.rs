//! [`Audit`]: notices when a log gives another state than it gave before, or than it gave another member.
//!
//! Replication assumes that a log has one outcome. A changed `apply`, or one that reads a clock, breaks
//! that. Each node therefore takes checksums of its state at some entries, and compares them with
//! those of its leader or predecessor. It also stores the latest, and compares it with its next replay.
//!
//! No hash can know which values a program regards as equal, so a mismatch only puts the state *in
//! doubt*. Such a state answers nothing until a copy of the other member's has replaced it. If that
//! copy still has another checksum, the two hosts only write equal values differently.

mod sampler;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use aqueduct_proto::time::Time;
use aqueduct_rpc::msg::{Codec, Postcard};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::sampler::{Checked, Sample, Sampler};
use super::Machine;
pub use super::digest::Digest;

/// How often a node checks a sample, stores its checksum, and asks for the other member's.
pub const AUDIT_TICK: Duration = Duration::from_millis(500);
/// The format version that precedes the stored record.
const FORMAT: u8 = 2;
/// The most checksums that a node keeps, or takes from another member.
const CHECKSUMS_MAX: usize = 16;
/// The most processes that a node remembers not to compare with.
const INCOMPARABLE_MAX: usize = 256;
/// How long a difference is still reported after it has ended.
const REPORTED_FOR: Duration = Duration::from_mins(10);
/// How often a state is hashed again before it counts as wrong. Text that lists two entries
/// of a `HashMap` has the same order each time in one case of a million.
const TRIES: usize = 20;

/// The digest of the state after an entry. Its encoding is stored and sent.
pub type Checksum = (u64, Digest);
/// A monotonic clock.
pub type Clock = fn() -> Time;

/// What a node tells the members that compare their states with its own. Its encoding is sent.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Report {
    /// A random number that names the node's process.
    process: u64,
    layouts: Vec<u64>,
    /// Whether its own state is in doubt.
    pub is_in_doubt: bool,
    /// Its latest checksums, newest first.
    checksums: Vec<Checksum>,
    /// The checksum of the last copy that it has sent.
    pub sent: Option<Checksum>,
}

/// What a node remembers across a restart. Its encoding is stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum Record {
    Nothing,
    Checksum(Checksum),
    Doubt(u64),
}

/// A record that the caller must store.
#[derive(Debug)]
pub struct Unsaved {
    /// What [`Audit::open`] reads.
    pub encoded: Bytes,
    /// Whether the caller must sync it to the disk. Otherwise the next write of the log does that.
    pub needs_sync: bool,
}

/// The checksums of one node, and what follows from them.
#[derive(Clone, Debug)]
pub struct Audit {
    id: u64,
    process: u64,
    /// The [structure](super::schema::Schema::layouts) of each version's state.
    layouts: Vec<u64>,
    clock: Clock,
    /// The checksum of the last run that the replay must give again.
    earlier: Option<Checksum>,
    /// Whether the state had the same structure in that run.
    had_same_layout: bool,
    own: BTreeMap<u64, Digest>,
    /// The entry after which the state differed, while it is in doubt.
    doubt: Option<u64>,
    /// The last doubt that has ended, and when.
    settled: Option<(u64, Time)>,
    /// The entry of a copy that has yet to be compared with its source.
    copied: Option<u64>,
    sent: Option<Checksum>,
    /// The last entry at which nothing was found against the state.
    confirmed: u64,
    /// The processes that write equal states differently.
    incomparable: VecDeque<u64>,
    /// Whether this node's checksum [varies](Audit::varies), so that it compares none.
    has_varied: bool,
    copy_begun_at: Option<Time>,
    next_copy_at: Time,
    stored: Record,
    is_synced: bool,
}

impl Audit {
    /// Continues from the stored record of the node with this ID, if there is one.
    ///
    /// # Errors
    /// If it is malformed or of another format.
    pub fn open(
        id: u64,
        layouts: Vec<u64>,
        stored: Option<&[u8]>,
        clock: Clock,
    ) -> Result<Self, String> {
        let (stored_layouts, stored): (Vec<u64>, _) = match stored {
            None => (layouts.clone(), Record::Nothing),
            Some([FORMAT, record @ ..]) => Postcard.decode(record).map_err(|it| it.to_string())?,
            Some(_) => return Err("this release cannot read the checksum of the state".into()),
        };
        let (earlier, doubt) = match stored {
            Record::Nothing => (None, None),
            Record::Checksum(checksum) => (Some(checksum), None),
            Record::Doubt(index) => (None, Some(index)),
        };
        Ok(Audit {
            id,
            process: getrandom::u64().map_err(|it| it.to_string())?,
            had_same_layout: is_same_layout(&layouts, &stored_layouts),
            is_synced: layouts == stored_layouts,
            layouts,
            clock,
            earlier,
            own: BTreeMap::new(),
            doubt,
            settled: None,
            copied: None,
            sent: None,
            confirmed: 0,
            incomparable: VecDeque::new(),
            has_varied: false,
            copy_begun_at: None,
            next_copy_at: Time::ZERO,
            stored,
        })
    }

    /// Returns the entry after which the last run took its last checksum.
    pub fn earlier_index(&self) -> Option<u64> {
        self.earlier.map(|it| it.0)
    }

    /// Compares the replayed state after [that entry](Audit::earlier_index) with the last run's. If it
    /// differs, it is in doubt. Returns false unless a change of its structure may explain that. This blocks.
    pub fn check_replay(&mut self, state: &dyn Machine) -> bool {
        let digest = state.duplicate().digest();
        let Some(((index, earlier), ours)) = self.earlier.take().zip(digest) else {
            return true;
        };
        let is_right = ours == earlier || Audit::varies(state);
        match is_right {
            true => self.record((index, ours)),
            false => self.doubt = Some(index),
        }
        is_right || !self.had_same_layout
    }

    /// Returns whether a state's checksum varies by itself, as when it writes a `HashMap` as a sequence.
    /// Such a state cannot be judged. This blocks.
    pub fn varies(state: &dyn Machine) -> bool {
        let first = state.duplicate().digest();
        (0..TRIES).any(|_| state.duplicate().digest() != first)
    }

    /// Ends all comparisons, because the state's checksum [varies](Audit::varies).
    pub fn on_varied(&mut self) {
        self.has_varied = true;
        tracing::info!(
            "the encoding of member {}'s state varies, so it is not compared",
            self.id
        );
    }

    /// Adds a checksum of this node's state.
    pub fn record(&mut self, (index, digest): Checksum) {
        self.own.insert(index, digest);
        if self.own.len() > CHECKSUMS_MAX {
            self.own.pop_first();
        }
    }

    /// Returns the entry after which the state differed, while it must answer nothing.
    pub fn doubt(&self) -> Option<u64> {
        self.doubt
    }

    /// Like [`Audit::doubt`], and also for some minutes afterwards, so that the author notices.
    pub fn problem(&self) -> Option<u64> {
        let recent = self
            .settled
            .filter(|it| (self.clock)() - it.1 < REPORTED_FOR);
        self.doubt.or(recent.map(|it| it.0))
    }

    /// Describes a member's [problem](Audit::problem).
    pub fn describe(index: u64) -> String {
        format!(
            "its state after entry {index} differed from another member's or from its earlier run's; \
             look for an `apply` that has changed or is not deterministic"
        )
    }

    /// Returns the checksums for other members. Only the node that `is_first` passes on those that no
    /// comparison has confirmed, so that a wrong state puts no other in doubt.
    pub fn report(&self, is_first: bool) -> Report {
        let last = if is_first { u64::MAX } else { self.confirmed };
        let own = self.own.range(..=last).filter(|_| self.doubt.is_none());
        Report {
            process: self.process,
            layouts: self.layouts.clone(),
            is_in_doubt: self.doubt.is_some(),
            checksums: own.rev().map(|(index, it)| (*index, *it)).collect(),
            sent: self.sent,
        }
    }

    /// Returns whether a report would put the state in doubt. First check that it does not [vary](Audit::varies).
    pub fn contradicts(&self, theirs: &Report) -> bool {
        let differs = matches!(self.latest_shared(theirs), Some((_, false)));
        differs && self.doubt.is_none() && self.is_comparable(theirs)
    }

    /// Compares the report of the member with the ID `peer`, whose state counts.
    pub fn compare(&mut self, peer: u64, theirs: &Report) {
        if self.doubt.is_some() || self.own.is_empty() {
            return;
        }
        let copied = self.copied.take();
        let copy = theirs.sent.filter(|it| Some(it.0) == copied);
        if copy.and_then(|it| self.is_equal(it)) == Some(false) {
            self.stop_comparing(peer, theirs.process);
        }
        match self.latest_shared(theirs) {
            _ if !self.is_comparable(theirs) => {
                self.confirmed = self.own.last_key_value().map_or(0, |it| *it.0);
            }
            Some((index, true)) => self.confirmed = index,
            Some((index, false)) => {
                self.doubt = Some(index);
                tracing::warn!(
                    "the state of member {} after entry {index} differs from that of member {peer}, \
                     so it takes a copy",
                    self.id
                );
            }
            None => {}
        }
    }

    /// Returns whether the pause after the last copy has ended.
    pub fn may_copy(&self) -> bool {
        (self.clock)() >= self.next_copy_at
    }

    /// Notes that the node asks for a copy.
    pub fn on_copy_begun(&mut self) {
        self.copy_begun_at = Some((self.clock)());
    }

    /// Begins a pause, so that the copies of this many members take less than half of a link's time.
    pub fn on_copy_ended(&mut self, members: usize) {
        if let Some(begun) = self.copy_begun_at.take() {
            let (now, members) = ((self.clock)(), u32::try_from(members).unwrap_or(u32::MAX));
            self.next_copy_at = now + (now - begun).saturating_mul(members.saturating_mul(2));
        }
    }

    /// Notes that a copy of another member's state after this entry has been stored, and has replaced
    /// this node's. [Record](Audit::record) its checksum next.
    pub fn on_copied(&mut self, index: u64) {
        self.on_replaced();
        self.settle();
        self.copied = Some(index);
    }

    /// Forgets the checksums of a state that has been replaced.
    pub fn on_replaced(&mut self) {
        (self.own, self.sent, self.confirmed) = (BTreeMap::new(), None, 0);
    }

    /// Notes the checksum of a copy that this node sends.
    pub fn on_sent(&mut self, checksum: Checksum) {
        self.sent = Some(checksum);
    }

    /// Notes that the state in doubt has been stored and counts as right, because no other is available.
    pub fn on_kept(&mut self) {
        tracing::warn!(
            "member {} keeps its state, because no other can take over",
            self.id
        );
        self.settle();
    }

    /// Returns the record if it has changed. It needs a sync if it is about a doubt, if it stays the
    /// same until the next call, or if it `is_last`.
    pub fn unsaved(&mut self, is_last: bool) -> Option<Unsaved> {
        let record = match (self.doubt, self.own.last_key_value()) {
            (Some(index), _) => Record::Doubt(index),
            (None, Some((index, digest))) => Record::Checksum((*index, *digest)),
            (None, None) => Record::Nothing,
        };
        let before = std::mem::replace(&mut self.stored, record);
        if record == before && self.is_synced {
            return None;
        }
        let is_doubt = |it| matches!(it, Record::Doubt(_));
        self.is_synced = is_last || record == before || is_doubt(record) || is_doubt(before);
        Some(Unsaved {
            encoded: postcard::to_stdvec(&(FORMAT, &self.layouts, record))
                .ok()?
                .into(),
            needs_sync: self.is_synced,
        })
    }

    fn is_equal(&self, (index, digest): Checksum) -> Option<bool> {
        Some(*self.own.get(&index)? == digest)
    }

    /// Returns the last entry at which both have a checksum, and whether those are equal.
    fn latest_shared(&self, theirs: &Report) -> Option<(u64, bool)> {
        let mut checksums = theirs.checksums.iter().take(CHECKSUMS_MAX);
        checksums.find_map(|it| Some((it.0, self.is_equal(*it)?)))
    }

    fn is_comparable(&self, theirs: &Report) -> bool {
        // During a rollout, the older program might not even read a copy.
        is_same_layout(&self.layouts, &theirs.layouts)
            && !self.has_varied
            && !self.incomparable.contains(&theirs.process)
    }

    fn settle(&mut self) {
        if let Some(index) = self.doubt.take() {
            self.settled = Some((index, (self.clock)()));
        }
    }

    fn stop_comparing(&mut self, peer: u64, process: u64) {
        self.settled = None;
        if self.incomparable.contains(&process) {
            return;
        }
        self.incomparable.push_front(process);
        self.incomparable.truncate(INCOMPARABLE_MAX);
        tracing::warn!(
            "members {} and {peer} write equal states differently, for example in different time \
             zones, so they no longer compare them",
            self.id
        );
    }
}

/// Compares the versions that both programs have.
fn is_same_layout(ours: &[u64], theirs: &[u64]) -> bool {
    ours.iter().zip(theirs).all(|(ours, theirs)| ours == theirs)
}

#[cfg(test)]
mod tests;
