//! The records that nodes keep of each other's data directories.
//!
//! A data directory has a random ID and a history of *runs*. A run lasts from when the node's
//! process opens the directory until the process stops. Peers keep a copy of the ID and the
//! history.
//!
//! This lets peers detect lost data. A directory that was emptied has a new ID. A directory that
//! was replaced by an older copy either lacks a run, or has a run that ended at an earlier log
//! position than the peers recorded.

use std::collections::{BTreeMap, VecDeque};

use aqueduct_rpc::msg::Postcard;
use serde::{Deserialize, Serialize};

/// The most runs of the node's process that a history keeps, not counting the latest run.
pub(crate) const RUNS_MAX: usize = 16;
/// The most nodes that the peer table holds, including former members.
pub(crate) const RECORDS_MAX: usize = 1_024;

/// An encoded node ID.
pub(crate) type EncodedId = Vec<u8>;

/// Encodes a node ID. If that fails, the result is empty and matches no node.
pub(crate) fn encode_id(id: &impl Serialize) -> EncodedId {
    Postcard
        .encode_unchecked(id)
        .map(Vec::from)
        .unwrap_or_default()
}

/// A position in the Raft log. A node's log never falls behind a position that the node has
/// reported, unless the node loses data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct LogPosition {
    pub(crate) term: u64,
    /// The number of entries, including purged ones.
    pub(crate) entries: u64,
}

impl LogPosition {
    fn reaches(self, other: LogPosition) -> bool {
        self.term >= other.term && self.entries >= other.entries
    }

    fn join(self, other: LogPosition) -> LogPosition {
        LogPosition {
            term: self.term.max(other.term),
            entries: self.entries.max(other.entries),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Run {
    nonce: u64,
    /// The log position at which this run of the process ended. For the latest run, it is the
    /// position that is durably committed so far.
    position: LogPosition,
}

/// The random ID of one data directory, and the most recent runs of the node's process on that
/// directory.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct History {
    pub(crate) directory: u128,
    /// How many times the node's process ran on this directory before the `latest` run.
    count: u64,
    /// The most recent runs of the process before `latest`, oldest first.
    earlier: VecDeque<Run>,
    latest: Run,
}

impl History {
    /// Creates the history of a new data directory. `nonce` is a random number that identifies the
    /// first run of the node's process.
    pub(crate) fn new(directory: u128, nonce: u64) -> Self {
        let position = LogPosition::default();
        History {
            directory,
            count: 0,
            earlier: VecDeque::new(),
            latest: Run { nonce, position },
        }
    }

    /// Records that the node's process has started again. `nonce` identifies the new run, and
    /// `found` is where the log ended when the process opened it.
    pub(crate) fn restart(&mut self, nonce: u64, found: LogPosition) {
        self.earlier.push_back(Run {
            position: found,
            ..self.latest
        });
        if self.earlier.len() > RUNS_MAX {
            self.earlier.pop_front();
        }
        self.count = self.count.saturating_add(1);
        self.latest.nonce = nonce;
    }

    pub(crate) fn position(&self) -> LogPosition {
        self.latest.position
    }

    pub(crate) fn advance(&mut self, position: LogPosition) {
        self.latest.position = self.latest.position.join(position);
    }

    /// Returns the random number that identifies the latest run of the node's process.
    pub(crate) fn nonce(&self) -> u64 {
        self.latest.nonce
    }

    /// Returns whether this history is a continuation of `older`. It must belong to the same data
    /// directory, and include the latest run of the process that `older` records.
    pub(crate) fn continues(&self, older: &History) -> bool {
        let Some(distance) = self.count.checked_sub(older.count) else {
            return false;
        };
        let includes = match usize::try_from(distance).unwrap_or(usize::MAX) {
            0 => self.latest.nonce == older.latest.nonce,
            // `earlier` keeps only recent runs. If the latest run of `older` is too old to be
            // listed there, it cannot be checked and is assumed to match.
            distance => self
                .earlier
                .iter()
                .nth_back(distance - 1)
                .is_none_or(|run| {
                    run.nonce == older.latest.nonce && run.position.reaches(older.latest.position)
                }),
        };
        self.directory == older.directory && includes
    }

    pub(crate) fn is_bounded(&self) -> bool {
        self.earlier.len() <= RUNS_MAX
    }
}

/// Which data directory a node must have in order to use a given node ID.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Owner {
    /// Any data directory is accepted. The next node that connects with this ID becomes its owner.
    Vacant,
    Known(History),
    /// No data directory is accepted, because the node with this ID has lost data that it had
    /// acknowledged.
    Barred,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The number of committed log entries when this node ID was last readmitted to the cluster, or
    /// 0 if it never was. When two records are merged, the record with the greater number replaces
    /// the other.
    pub(crate) readmitted_at: u64,
    pub(crate) owner: Owner,
}

impl Record {
    pub(crate) fn history(&self) -> Option<&History> {
        match &self.owner {
            Owner::Known(history) => Some(history),
            Owner::Vacant | Owner::Barred => None,
        }
    }

    /// Returns the fields that are compared to decide whether peers must be told of a change to
    /// this record. Log positions are left out, because they change too often.
    pub(crate) fn summary(&self) -> (u64, bool, Option<u64>) {
        let nonce = self.history().map(History::nonce);
        (self.readmitted_at, self.owner == Owner::Barred, nonce)
    }

    /// Merges `other`, which is a peer's record of the same node ID. If the two records hold
    /// contradictory histories, the ID is barred, so that no data directory may use it.
    pub(crate) fn merge(&mut self, other: &Record) {
        if other.readmitted_at != self.readmitted_at {
            if other.readmitted_at > self.readmitted_at {
                self.clone_from(other);
            }
            return;
        }
        match (&mut self.owner, &other.owner) {
            (Owner::Barred, _) | (_, Owner::Vacant) => {}
            (Owner::Known(mine), Owner::Known(theirs)) if mine.continues(theirs) => {
                if mine.count == theirs.count {
                    mine.advance(theirs.position());
                }
            }
            (Owner::Known(mine), Owner::Known(theirs)) if !theirs.continues(mine) => {
                self.owner = Owner::Barred;
            }
            _ => self.owner = other.owner.clone(),
        }
    }
}

pub(crate) type PeerTable = BTreeMap<EncodedId, Record>;

#[cfg(test)]
mod tests {
    use super::*;

    fn at(entries: u64) -> LogPosition {
        LogPosition { term: 1, entries }
    }

    fn restarted(history: &History, nonce: u64, found: u64) -> History {
        let mut history = history.clone();
        history.restart(nonce, at(found));
        history
    }

    fn record(readmitted_at: u64, history: &History) -> Record {
        let owner = Owner::Known(history.clone());
        Record {
            readmitted_at,
            owner,
        }
    }

    #[test]
    fn copy_of_stopped_node_diverges_from_original() {
        let stopped = History::new(7, 1);
        let original = restarted(&stopped, 2, 10);
        assert!(original.continues(&stopped));
        let mut copy = stopped;
        for nonce in 10..20 {
            copy.restart(nonce, at(10));
            assert!(!copy.continues(&original), "run {nonce}");
        }
        assert!(!History::new(8, 2).continues(&original));
    }

    #[test]
    fn stale_copy_is_detected_by_log_position() {
        let mut seen = History::new(7, 1);
        let copy = seen.clone();
        seen.advance(at(50));
        assert!(restarted(&copy, 2, 50).continues(&seen));
        let stale = restarted(&copy, 2, 49);
        assert!(!stale.continues(&seen));
        assert!(
            !restarted(&stale, 3, 90).continues(&seen),
            "catching up hides nothing"
        );
    }

    #[test]
    fn history_stays_valid_across_many_unseen_restarts() {
        let seen = History::new(7, 0);
        let mut history = seen.clone();
        for nonce in 1..100 {
            history.restart(nonce, at(nonce));
            assert!(history.continues(&seen) && history.is_bounded());
        }
    }

    #[test]
    fn merging_records_is_commutative() {
        let first = History::new(7, 1);
        let mut advanced = first.clone();
        advanced.advance(at(5));
        let (second, fork) = (restarted(&first, 2, 9), restarted(&first, 3, 9));
        let bare = |readmitted_at, owner| Record {
            readmitted_at,
            owner,
        };
        let barred = bare(0, Owner::Barred);
        for (a, b, merged) in [
            (
                record(0, &first),
                record(0, &advanced),
                record(0, &advanced),
            ),
            (record(0, &advanced), record(0, &second), record(0, &second)),
            (record(0, &second), record(0, &fork), barred.clone()),
            (
                record(0, &first),
                record(0, &History::new(8, 1)),
                barred.clone(),
            ),
            (record(0, &first), barred.clone(), barred.clone()),
            (
                barred.clone(),
                bare(4, Owner::Vacant),
                bare(4, Owner::Vacant),
            ),
            (record(4, &fork), bare(4, Owner::Vacant), record(4, &fork)),
            (record(4, &fork), record(0, &second), record(4, &fork)),
        ] {
            for (mut mine, theirs) in [(a.clone(), &b), (b.clone(), &a)] {
                mine.merge(theirs);
                assert_eq!(mine, merged, "{a:?} and {b:?}");
            }
        }
    }
}
