//! [`Invariants`], which checks Raft's safety invariants at every event that could violate one.
//!
//! | Invariant | Checked |
//! |---|---|
//! | Each leader ID has one leader | Whenever node metrics are polled |
//! | Entries with the same log ID have the same content and predecessor | At every append |
//! | All nodes apply the same entry at each index | At every applied entry |
//! | A node's vote never decreases, even across restarts | At every vote response |
//! | A running node's applied index never decreases | Whenever node metrics are polled |

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use aqueduct::msg::{Codec, Postcard};
use aqueduct_raft::internal::{CommittedLeaderId, LogId};
use bytes::Bytes;
use openraft::raft::AppendEntriesRequest;
use openraft::type_config::alias::{EntryOf, VoteOf};
use openraft::vote::RaftLeaderId;
use openraft::{RaftMetrics, ServerState};

use super::machine::Types;

/// The invariant checker. Clones share the recorded observations.
#[derive(Clone, Debug, Default)]
pub(crate) struct Invariants(Arc<Mutex<Observed>>);

#[derive(Debug, Default)]
struct Observed {
    /// The node that won each of openraft's leader IDs. A leader ID is a term, or a (term, node)
    /// pair if openraft allows several leaders per term.
    leaders: BTreeMap<CommittedLeaderId, u64>,
    /// The predecessor and content of each entry.
    entries: BTreeMap<LogId, (Option<LogId>, Bytes)>,
    committed: BTreeMap<u64, Bytes>,
    votes: BTreeMap<u64, VoteOf<Types>>,
    applied: BTreeMap<u64, Option<LogId>>,
    /// The first violation.
    violation: Option<String>,
    /// A checksum of all applied entries, in order.
    trace: u32,
}

fn bytes(entry: &EntryOf<Types>) -> Bytes {
    Postcard.encode(entry).unwrap()
}

impl Invariants {
    fn observed(&self) -> MutexGuard<'_, Observed> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the first violation as an error.
    pub(crate) fn check(&self) -> Result<(), String> {
        self.observed().violation.clone().map_or(Ok(()), Err)
    }

    /// Returns the number of elections won.
    pub(crate) fn leaders(&self) -> usize {
        self.observed().leaders.len()
    }

    /// Returns a checksum of which node applied which entry, in order. Identical runs have the same
    /// checksum.
    pub(crate) fn trace(&self) -> u32 {
        self.observed().trace
    }

    pub(crate) fn on_applied(&self, node: u64, entry: &EntryOf<Types>) {
        let (index, bytes) = (entry.log_id.index, bytes(entry));
        let mut observed = self.observed();
        observed.trace = crc32c::crc32c_append(observed.trace, &node.to_be_bytes());
        observed.trace = crc32c::crc32c_append(observed.trace, &bytes);
        let first = observed
            .committed
            .entry(index)
            .or_insert_with(|| bytes.clone());
        if *first != bytes {
            observed.record_violation(format!("node {node} applies another entry {index}"));
        }
    }

    pub(crate) fn on_append(&self, node: u64, append: &AppendEntriesRequest<Types>) {
        let mut observed = self.observed();
        let mut before = append.prev_log_id;
        for entry in &append.entries {
            let (id, found) = (entry.log_id, (before, bytes(entry)));
            if id.index != before.map_or(0, |before| before.index + 1) {
                observed.record_violation(format!("node {node} sends {id} behind {before:?}"));
            }
            let first = observed.entries.entry(id).or_insert_with(|| found.clone());
            if *first != found {
                let first = first.clone();
                observed.record_violation(format!(
                    "node {node} sends {id} as {found:?}, it was {first:?}"
                ));
            }
            before = Some(id);
        }
    }

    pub(crate) fn on_vote(&self, node: u64, vote: VoteOf<Types>) {
        let mut observed = self.observed();
        let before = observed.votes.insert(node, vote);
        if before.is_some_and(|before| before.leader_id() > vote.leader_id()) {
            observed.record_violation(format!("node {node} votes {vote}, after {before:?}"));
        }
    }

    /// Resets a node's applied index on restart, because it resumes from what is on its disk.
    pub(crate) fn on_start(&self, node: u64) {
        self.observed().applied.remove(&node);
    }

    pub(crate) fn check_invariants(&self, metrics: &RaftMetrics<Types>) {
        let (node, mut observed) = (metrics.id, self.observed());
        if metrics.state == ServerState::Leader {
            let id = metrics.vote.leader_id().to_committed();
            let leader = *observed.leaders.entry(id).or_insert(node);
            if leader != node {
                observed.record_violation(format!("{leader} and {node} lead as {id:?}"));
            }
        }
        let before = observed
            .applied
            .insert(node, metrics.last_applied)
            .flatten();
        if before > metrics.last_applied {
            observed.record_violation(format!("node {node} has applied {before:?}, and then less"));
        }
    }
}

impl Observed {
    fn record_violation(&mut self, what: impl Display) {
        self.violation.get_or_insert(what.to_string());
    }
}
