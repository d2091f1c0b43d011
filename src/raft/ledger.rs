//! [`Ledger`]: what a node stores about its own data directory, its cluster and its peers.

use std::collections::BTreeSet;

use aqueduct_rpc::msg::NAME_BYTES_MAX;
use serde::{Deserialize, Serialize};

use crate::history::{EncodedId, History, Owner, PeerTable, RECORDS_MAX, Record};

/// The creation of a cluster, as recorded by its first leader. Older ones sort first.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct Founding {
    /// When the cluster was created, in milliseconds since the Unix epoch.
    pub(crate) at: u64,
    pub(crate) id: u128,
    /// The voters that were unreachable at the time, and were assumed to have no data.
    pub(crate) absent: BTreeSet<EncodedId>,
}

/// The cluster that a restored or recovered cluster replaces.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Predecessor {
    /// The random ID that the replaced cluster got when it was created, unless its data came from a
    /// release without such IDs.
    pub(crate) id: Option<u128>,
    /// When it was replaced, in milliseconds since the Unix epoch.
    pub(crate) at: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Ledger {
    pub(crate) history: History,
    /// See [`Record::readmitted_at`].
    pub(crate) readmitted_at: u64,
    /// Whether a peer has shown that this node's data directory is an outdated copy.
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

    /// Returns the record that peers keep of this node.
    pub(crate) fn own_record(&self) -> Record {
        Record {
            readmitted_at: self.readmitted_at,
            owner: Owner::Known(self.history.clone()),
        }
    }

    /// Returns the IDs of all directories that this node knows, including its own.
    pub(crate) fn directories(&self) -> BTreeSet<u128> {
        let peers = self.peers.values().filter_map(Record::history);
        let all = peers.chain([&self.history]);
        all.map(|history| history.directory).collect()
    }

    /// Merges a peer's record. New nodes are ignored once the peer table is full.
    pub(crate) fn merge(&mut self, name: &EncodedId, record: &Record) {
        let is_full = self.peers.len() >= RECORDS_MAX;
        match self.peers.get_mut(name) {
            Some(known) => known.merge(record),
            None if is_full => {}
            None => _ = self.peers.insert(name.clone(), record.clone()),
        }
    }

    /// Returns whether a ledger from a peer is within the size limits.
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
