//! [`Dirty`]: the parts of the state that differ from the state file.
//!
//! The log makes writes durable, so the file may lag. Writing it in batches keeps that work out
//! of each write's latency, and skips values that are overwritten in the meantime.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::answer::Change;
use crate::state::StateMachine;

/// The estimated fixed cost in bytes of writing one changed item to the state file, in addition to
/// its key and value.
const ITEM_BYTES: usize = 4 << 10;

#[derive(Debug, Default)]
pub(super) struct Dirty {
    keys: BTreeSet<Bytes>,
    leases: BTreeSet<u64>,
    sessions: BTreeSet<u128>,
    /// An estimate, in bytes, of the cost of writing all these changes to the file.
    pub(super) bytes: usize,
}

impl Dirty {
    pub(super) fn on_change(&mut self, change: &Change) {
        let (is_new, bytes) = match change {
            Change::Record { key, record } => {
                let value = record.as_ref().map_or(0, |record| record.value.len());
                (self.keys.insert(key.clone()), key.len() + value)
            }
            Change::Lease { id, .. } => (self.leases.insert(*id), 0),
            Change::Session { client, .. } | Change::Result { client, .. } => {
                (self.sessions.insert(*client), 0)
            }
        };
        if is_new {
            self.bytes += ITEM_BYTES + bytes;
        }
    }

    /// Returns the changes that make the state file match `state`.
    pub(super) fn into_changes(self, state: &StateMachine) -> Vec<Change> {
        let records = self.keys.into_iter().map(|key| Change::Record {
            record: state.record(&key).cloned(),
            key,
        });
        let leases = self.leases.into_iter().map(|id| Change::Lease {
            id,
            ttl_ms: state.lease_ttl_ms(id),
        });
        let mut changes: Vec<_> = records.chain(leases).collect();
        for client in self.sessions {
            let session = state.parts().1.get(client);
            let ack_below = session.map(|session| session.ack_below());
            changes.push(Change::Session { client, ack_below });
            let results = session.into_iter().flat_map(|session| session.results());
            changes.extend(results.map(|(seq, answer)| Change::Result {
                client,
                seq,
                answer: answer.clone(),
            }));
        }
        changes
    }
}
