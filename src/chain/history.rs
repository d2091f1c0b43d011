//! Identifies the writes that a replica has, even after a snapshot has replaced its log.
//!
//! In each epoch, the head starts a *branch* before its first write: an entry of the log
//! with a random ID. Only that head writes to the branch, so two replicas that have the same branch
//! at an index have the same writes up to it, whatever the control plane has told them.
//!
//! ```text
//!   1 ---- a ---- 10 -- a -- 12        a head, removed with two uncommitted writes
//!                   \
//!                    11 ---- b ---- 30 its successor
//! ```
//!
//! The entry that starts a branch is a `Write::Open` whose nonce has a reserved prefix. It is stored
//! and forwarded like any other write.

use std::fmt;

use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use crate::loss::Loss;

/// The upper 16 bits of the nonce that starts a branch.
const PREFIX: u64 = 0xB4A9 << 48;
const ID_MASK: u64 = (1 << 48) - 1;
/// The most branches that a history keeps. Adding another drops the oldest.
const BRANCHES_MAX: usize = 4_096;

/// The index at which each known branch starts, and its ID.
#[derive(Clone, Default, PartialEq, Eq, Hash, Debug, Serialize)]
pub(crate) struct History {
    starts: Vec<(u64, u64)>,
    /// Branches that start at or before this index are ignored. Those writes come from log records
    /// of version 1, when a head could write without starting a branch.
    #[serde(skip)]
    pub(crate) unreliable: u64,
}

impl History {
    /// Returns the nonce of an entry that starts a branch.
    pub(crate) fn start(random: u64) -> u64 {
        PREFIX | random & ID_MASK
    }

    /// Returns the nonce of a client's session, which starts no branch.
    pub(crate) fn open_session(random: u64) -> u64 {
        random >> 1
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.starts.is_empty()
    }

    pub(crate) fn ends_by(&self, index: u64) -> bool {
        self.starts.last().is_none_or(|(start, _)| *start <= index)
    }

    /// Records a branch at `index` if the nonce of that `Write::Open` starts one.
    pub(crate) fn push(&mut self, index: u64, nonce: u64) {
        if nonce & !ID_MASK == PREFIX && index > self.unreliable {
            if self.starts.len() >= BRANCHES_MAX {
                self.starts.remove(0);
            }
            self.starts.push((index, nonce & ID_MASK));
        }
    }

    pub(crate) fn position(&self, index: u64) -> Position {
        let start = self.starts.iter().rfind(|(start, _)| *start <= index);
        let branch = start.map(|(_, id)| *id);
        Position { index, branch }
    }
}

impl TryFrom<Vec<(u64, u64)>> for History {
    type Error = &'static str;

    fn try_from(starts: Vec<(u64, u64)>) -> Result<Self, Self::Error> {
        let is_valid = starts.len() <= BRANCHES_MAX && starts.is_sorted_by(|a, b| a.0 < b.0);
        let unreliable = 0;
        let history = History { starts, unreliable };
        is_valid.then_some(history).ok_or("invalid history")
    }
}

impl<'de> Deserialize<'de> for History {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(HistoryVisitor)
    }
}

/// Stops decoding at the first branch beyond [`BRANCHES_MAX`].
struct HistoryVisitor;

impl<'de> Visitor<'de> for HistoryVisitor {
    type Value = History;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at most {BRANCHES_MAX} branches")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut sequence: A) -> Result<History, A::Error> {
        let mut starts = Vec::new();
        while let Some(start) = sequence.next_element::<(u64, u64)>()? {
            if starts.len() == BRANCHES_MAX {
                return Err(de::Error::invalid_length(BRANCHES_MAX + 1, &self));
            }
            starts.push(start);
        }
        History::try_from(starts).map_err(de::Error::custom)
    }
}

/// The place of a write in the history of a chain.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Position {
    /// The index of the write.
    pub index: u64,
    /// A random ID of the period in which one head accepted writes, if it is known.
    pub branch: Option<u64>,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "write {}", self.index)?;
        self.branch
            .map_or(Ok(()), |id| write!(f, " of branch {id:012x}"))
    }
}

/// The writes that a replica has, as it describes them to its successor.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Offer {
    pub(crate) committed: u64,
    pub(crate) last: u64,
    pub(crate) history: History,
}

/// How many of a replica's writes are also held by its source, the replica that it copies from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Overlap {
    /// All of them.
    All,
    /// The source has the writes that the replica knows to be committed, but perhaps not the rest.
    Committed,
    /// The source has enough writes, but one side does not know the branch.
    Unknown,
    /// The source lacks committed writes.
    Conflict(Conflict),
}

/// A replica has committed writes that the chain lacks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "this replica has committed writes that the chain lacks, because the chain {}: the replica is \
     at {replica}, and the chain at {chain}",
    if .chain.index < .replica.index { "has restarted from older data" }
    else { "has restarted from older data and accepted other writes" }
)]
#[non_exhaustive]
pub struct Conflict {
    /// The last write that the replica knows to be committed.
    pub replica: Position,
    /// The chain's last write.
    pub chain: Position,
}

impl Conflict {
    /// Returns the value for [`NodeConfig::accept_loss`](crate::NodeConfig::accept_loss) that gives
    /// up the replica's writes.
    pub fn loss(&self) -> Loss {
        Loss::of(&(self.replica.index, self.replica.branch))
    }
}

impl Offer {
    /// Compares the writes of a replica with those of its source.
    pub fn overlap(&self, source: &Offer) -> Overlap {
        let [committed, last] = [self.committed, self.last].map(|it| self.history.position(it));
        match (source.has(committed), source.has(last)) {
            (Some(false), _) => Overlap::Conflict(self.conflict(source)),
            (_, Some(true)) => Overlap::All,
            (Some(true), _) => Overlap::Committed,
            (None, _) => Overlap::Unknown,
        }
    }

    pub(crate) fn conflict(&self, source: &Offer) -> Conflict {
        Conflict {
            replica: self.history.position(self.committed),
            chain: source.history.position(source.last),
        }
    }

    /// Returns whether this offer includes the write at `position` and all earlier writes, or
    /// `None` if either side does not know the branch.
    pub(crate) fn has(&self, position: Position) -> Option<bool> {
        if position.index == 0 {
            return Some(true);
        } else if position.index > self.last {
            return Some(false);
        }
        Some(self.history.position(position.index).branch? == position.branch?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offer(starts: &[(u64, u64)], committed: u64, last: u64) -> Offer {
        let history = starts.to_vec().try_into().unwrap();
        Offer {
            committed,
            last,
            history,
        }
    }

    #[test]
    fn equal_lengths_do_not_hide_different_writes() {
        let source = offer(&[(1, 0xA), (11, 0xB)], 30, 30);
        let overlap = |starts, committed, last| offer(starts, committed, last).overlap(&source);
        assert_eq!(overlap(&[], 0, 0), Overlap::All);
        assert_eq!(overlap(&[(1, 0xA)], 8, 10), Overlap::All);
        assert_eq!(overlap(&[(1, 0xA)], 10, 12), Overlap::Committed);
        assert_eq!(overlap(&[], 30, 30), Overlap::Unknown);
        assert!(matches!(overlap(&[], 31, 31), Overlap::Conflict(_)));
        let Overlap::Conflict(conflict) = overlap(&[(1, 0xA)], 30, 30) else {
            panic!("the histories differ")
        };
        let positions =
            "at write 30 of branch 00000000000a, and the chain at write 30 of branch 00000000000b";
        assert!(conflict.to_string().ends_with(positions), "{conflict}");
    }

    #[test]
    fn branches_in_old_records_are_not_trusted() {
        let mut history = History {
            unreliable: 5,
            ..History::default()
        };
        history.push(5, History::start(0xA));
        history.push(7, History::start(0xB));
        let branches = [6, 7].map(|index| history.position(index).branch);
        assert_eq!(branches, [None, Some(0xB)]);
    }

    #[test]
    fn decoding_stops_at_the_branch_limit() {
        let decode = |count: usize| {
            let mut starts = (1_u64..).take(count).map(|it| vec![it, it]);
            let sequence = de::value::SeqDeserializer::<_, de::value::Error>::new(&mut starts);
            (History::deserialize(sequence).is_ok(), starts.count())
        };
        assert_eq!(decode(BRANCHES_MAX), (true, 0));
        assert_eq!(decode(BRANCHES_MAX + 100), (false, 99));
    }

    #[test]
    fn a_forgotten_branch_is_unknown() {
        let mut history = History::default();
        for index in 1..=5_000 {
            history.push(index, History::start(index));
        }
        history.push(5_001, History::open_session(PREFIX));
        assert_eq!(history.starts.len(), BRANCHES_MAX);
        assert_eq!(history.position(904).branch, None);
        assert_eq!(history.position(5_001).branch, Some(5_000));
        history.starts.push((6_000, 1));
        assert!(History::try_from(history.starts).is_err());
        assert!(History::try_from(vec![(2, 1), (1, 2)]).is_err());
    }
}
