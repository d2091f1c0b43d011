//! [`Ledger`]: what a node stores about its own data directory, its cluster and its peers.

use std::collections::BTreeSet;

use aqueduct_rpc::msg::NAME_BYTES_MAX;
use serde::{Deserialize, Serialize};

use crate::admission::history::{EncodedId, History, Owner, PeerTable, RECORDS_MAX, Record};

/// The creation of a cluster, as recorded by its first leader. Values sort by creation time, oldest
/// first.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct Founding {
    /// When the cluster was created, in milliseconds since the Unix epoch.
    pub(crate) at: u64,
    pub(crate) id: u128,
    /// The voters that were unreachable when the cluster was created. They were assumed to have no
    /// data.
    pub(crate) absent: BTreeSet<EncodedId>,
}

/// The old cluster that this node's cluster replaced when it was restored or recovered.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Predecessor {
    /// The random ID that the old cluster got when it was created. It is `None` if that cluster's
    /// data was written by a release that did not assign such IDs.
    pub(crate) id: Option<u128>,
    /// When the old cluster was replaced, in milliseconds since the Unix epoch.
    pub(crate) at: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Ledger {
    pub(crate) history: History,
    /// The number of committed log entries when this node's ID was last readmitted to the cluster,
    /// or 0 if it never was. See [`Record::readmitted_at`].
    pub(crate) readmitted_at: u64,
    /// Whether a peer has proved that this node's data directory is an outdated copy.
    pub(crate) is_stale: bool,
    pub(crate) founding: Option<Founding>,
    pub(crate) predecessor: Option<Predecessor>,
    pub(crate) peers: PeerTable,
}

impl Ledger {
    pub(crate) fn new(history: History) -> Self {
        Ledger {
            history,
            readmitted_at: 0,
            is_stale: false,
            founding: None,
            predecessor: None,
            peers: PeerTable::new(),
        }
    }

    pub(crate) fn founding_id(&self) -> Option<u128> {
        self.founding.as_ref().map(|founding| founding.id)
    }

    /// While this node was readmitted and has not caught up, returns how many committed entries it
    /// needs. They include the one that removed it.
    pub(crate) fn catches_up_to(&self) -> Option<u64> {
        Some(self.readmitted_at).filter(|needed| self.history.position().entries < *needed)
    }

    /// Returns the record of this node's data directory, in the form that its peers store.
    pub(crate) fn own_record(&self) -> Record {
        Record {
            readmitted_at: self.readmitted_at,
            owner: Owner::Known(self.history.clone()),
        }
    }

    /// Returns the IDs of all data directories that this node knows, including its own.
    pub(crate) fn directories(&self) -> BTreeSet<u128> {
        let peers = self.peers.values().filter_map(Record::history);
        let all = peers.chain([&self.history]);
        all.map(|history| history.directory).collect()
    }

    /// Merges `record` into what this node has stored about the peer `name`. If that peer is
    /// unknown and the peer table is full, the record is ignored.
    pub(crate) fn merge(&mut self, name: &EncodedId, record: &Record) {
        let is_full = self.peers.len() >= RECORDS_MAX;
        match self.peers.get_mut(name) {
            Some(known) => known.merge(record),
            None if is_full => {}
            None => _ = self.peers.insert(name.clone(), record.clone()),
        }
    }

    /// Returns whether all lists and node IDs are within their size limits. This validates data
    /// received from a peer.
    pub(crate) fn is_bounded(&self) -> bool {
        let absent = self.founding.iter().flat_map(|founding| &founding.absent);
        let mut histories = self.peers.values().filter_map(Record::history);
        self.peers.len() <= RECORDS_MAX
            && absent.clone().count() <= RECORDS_MAX
            && absent
                .chain(self.peers.keys())
                .all(|name| name.len() <= NAME_BYTES_MAX)
            && self.history.is_bounded()
            && histories.all(History::is_bounded)
    }
}
