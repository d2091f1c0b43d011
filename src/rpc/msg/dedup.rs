//! Deduplication of retried calls.
//!
//! The server stores each response until the client acknowledges it, and replays it to a retry.
//! Clients are registered explicitly, and only the table's owner removes them, for example when a
//! lease expires. Evicting a client to make room could execute a late retry twice. For the same
//! reason, a call from an unknown client is reported as expired and is not executed.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::ext::IdemKey;

/// The limits of a [`DedupTable`]. A client's oldest unanswered call is admitted even if that
/// client has reached its limits.
///
/// The defaults are 4,096 clients, each with 256 responses and 1 MiB.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DedupLimits {
    /// The maximum number of clients.
    pub clients: usize,
    /// The maximum number of unacknowledged responses per client.
    #[doc(alias("responses"))]
    pub answers: usize,
    /// The maximum total size of a client's unacknowledged responses, in bytes.
    pub bytes: usize,
}

impl Default for DedupLimits {
    fn default() -> Self {
        DedupLimits {
            clients: 4_096,
            answers: 256,
            bytes: 1 << 20,
        }
    }
}

/// The status of a call in the deduplication table.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Seen {
    /// The call is new. Execute it and record the response with [`DedupTable::finish`], or call
    /// [`DedupTable::abort`] if it was not executed.
    New,
    /// The call is currently executing.
    Running,
    /// The call was already executed, with this response.
    Done(Bytes),
    /// This is a late duplicate: the client has already acknowledged the response.
    Stale,
    /// The client is unknown or expired, so the call may or may not have been executed.
    Expired,
    /// The client has too many unacknowledged responses. Retry its oldest call with
    /// [`Sequencer::retry_key`].
    Full,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Client {
    /// The client has received all responses below this sequence number.
    ack_below: u64,
    /// The responses by sequence number. `None` marks a call that is still running.
    answers: BTreeMap<u64, Option<Vec<u8>>>,
    bytes: usize,
}

/// A response cache that makes retried calls execute once.
///
/// It can be part of a replicated state machine. When it is serialized, running calls count as not
/// started.
///
/// ```
/// # use aqueduct_rpc as aqueduct;
/// use aqueduct::msg::{DedupTable, IdemKey, Seen};
///
/// let mut table = DedupTable::default();
/// assert!(table.open(7));
/// let key = IdemKey { client: 7, seq: 1, ack_below: 1 };
/// assert_eq!(table.begin(&key), Seen::New);
/// table.finish(&key, b"done".to_vec());
/// assert_eq!(table.begin(&key), Seen::Done("done".into()));
/// ```
#[derive(Clone, Debug, Default)]
pub struct DedupTable {
    limits: DedupLimits,
    clients: BTreeMap<u128, Client>,
}

impl DedupTable {
    /// Creates an empty table.
    pub fn new(limits: DedupLimits) -> Self {
        DedupTable {
            limits,
            clients: BTreeMap::new(),
        }
    }

    /// Registers a client under an ID that has never been used before.
    ///
    /// Returns `false` if the client limit is reached. A client that is already registered is
    /// unchanged.
    pub fn open(&mut self, client: u128) -> bool {
        if self.clients.len() >= self.limits.clients && !self.clients.contains_key(&client) {
            return false;
        }
        self.clients.entry(client).or_default();
        true
    }

    /// Removes a client whose lease has expired. Its later calls are [`Seen::Expired`].
    pub fn expire(&mut self, client: u128) {
        self.clients.remove(&client);
    }

    /// Returns the number of registered clients.
    pub fn clients(&self) -> usize {
        self.clients.len()
    }

    /// Looks up an incoming call, to decide whether to execute it.
    pub fn begin(&mut self, key: &IdemKey) -> Seen {
        let limits = self.limits;
        let Some(client) = self.clients.get_mut(&key.client) else {
            return Seen::Expired;
        };
        client.acknowledge(key.ack_below.min(key.seq));
        if key.seq < client.ack_below {
            return Seen::Stale;
        }
        let is_full = client.answers.len() >= limits.answers || client.bytes >= limits.bytes;
        // Admit the client's oldest unanswered call even at the limits. Acknowledgements are
        // cumulative, so the client cannot acknowledge later responses until this call completes.
        // If it were refused, those responses would fill the table forever.
        let is_oldest = key.seq == client.ack_below;
        match client.answers.get(&key.seq) {
            Some(Some(response)) => Seen::Done(Bytes::copy_from_slice(response)),
            Some(None) => Seen::Running,
            None if is_full && !is_oldest => Seen::Full,
            None => {
                client.answers.insert(key.seq, None);
                Seen::New
            }
        }
    }

    /// Stores the response of a call that was [`Seen::New`].
    pub fn finish(&mut self, key: &IdemKey, response: Vec<u8>) {
        let client = self.clients.get_mut(&key.client);
        let Some(client) = client.filter(|client| key.seq >= client.ack_below) else {
            return;
        };
        client.bytes = client.bytes.saturating_add(response.len());
        if let Some(Some(before)) = client.answers.insert(key.seq, Some(response)) {
            client.bytes = client.bytes.saturating_sub(before.len());
        }
    }

    /// Records that a [`Seen::New`] call was not executed, so that it can be retried.
    pub fn abort(&mut self, key: &IdemKey) {
        if let Some(client) = self.clients.get_mut(&key.client)
            && client.answers.get(&key.seq) == Some(&None)
        {
            client.answers.remove(&key.seq);
        }
    }
}

impl Client {
    fn acknowledge(&mut self, below: u64) {
        if below <= self.ack_below {
            return;
        }
        self.ack_below = below;
        let kept = self.answers.split_off(&below);
        let removed = std::mem::replace(&mut self.answers, kept);
        let freed: usize = removed.values().flatten().map(Vec::len).sum();
        self.bytes = self.bytes.saturating_sub(freed);
    }
}

/// Generates a client's idempotency keys and tracks the responses that it has received.
///
/// ```
/// # use aqueduct_rpc as aqueduct;
/// use aqueduct::msg::Sequencer;
///
/// let mut calls = Sequencer::new(7);
/// let (first, second) = (calls.next_key(), calls.next_key());
/// calls.on_response(&second);
/// assert_eq!(calls.next_key().ack_below, 1, "the first is still open");
/// calls.on_response(&first);
/// assert_eq!(calls.next_key().ack_below, 3);
/// ```
#[derive(Clone, Debug)]
pub struct Sequencer {
    client: u128,
    next: u64,
    open: BTreeSet<u64>,
}

impl Sequencer {
    /// Creates a sequencer for a client ID that the server has registered.
    pub fn new(client: u128) -> Self {
        Sequencer {
            client,
            next: 1,
            open: BTreeSet::new(),
        }
    }

    /// Returns the key for a new call. Use [`Sequencer::retry_key`] for a retry.
    pub fn next_key(&mut self) -> IdemKey {
        let seq = self.next;
        self.next += 1;
        self.open.insert(seq);
        let ack_below = self.open.first().copied().unwrap_or(seq);
        IdemKey {
            client: self.client,
            seq,
            ack_below,
        }
    }

    /// Returns the key for retrying the call that was sent with `key`. The new key acknowledges the
    /// responses received since then, which can free space at the server.
    pub fn retry_key(&self, key: &IdemKey) -> IdemKey {
        let oldest = self.open.first().copied().unwrap_or(key.seq);
        IdemKey {
            ack_below: oldest.min(key.seq),
            ..*key
        }
    }

    /// Marks a call as answered or abandoned. It must not be retried afterwards.
    pub fn on_response(&mut self, key: &IdemKey) {
        self.open.remove(&key.seq);
    }
}

impl Serialize for DedupTable {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut done = self.clients.clone();
        for client in done.values_mut() {
            client.answers.retain(|_, response| response.is_some());
        }
        (self.limits, done).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for DedupTable {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (limits, clients) = Deserialize::deserialize(deserializer)?;
        Ok(DedupTable { limits, clients })
    }
}
