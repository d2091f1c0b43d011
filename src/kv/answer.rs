//! The state machine's responses to commands ([`Answer`]) and its changes ([`Change`]).

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A value with its revisions. A revision is a log index, which commands on different keys may
/// share.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Versioned {
    /// The value.
    pub value: Bytes,
    /// The revision at which the key was last created. For a lock, this is the fencing token.
    pub create_rev: u64,
    /// The revision at which the key was last written.
    pub mod_rev: u64,
    /// The lease that the record is attached to. The record is deleted when that lease ends.
    pub lease: Option<u64>,
    /// The key is write-once and cannot be changed.
    #[doc(alias = "write_once")]
    pub is_final: bool,
}

/// The response to a command.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
#[doc(alias = "Response")]
pub enum Answer {
    /// The value was written.
    Written {
        /// The revision of the command and of the record that it wrote.
        rev: u64,
    },
    /// The key was deleted, or did not exist.
    Deleted {
        /// The revision of the command.
        rev: u64,
        /// Whether the key existed.
        existed: bool,
    },
    /// The condition did not hold, and nothing changed.
    #[doc(alias = "ConditionFailed")]
    NotExpected {
        /// The current record.
        current: Option<Versioned>,
    },
    /// The key already exists and is unchanged.
    #[doc(alias = "AlreadyExists")]
    Already(Versioned),
    /// The result of a transaction.
    Txn {
        /// The revision of the transaction and of all records that it wrote.
        rev: u64,
        /// Whether all comparisons were true, so that the transaction's `then` branch ran instead
        /// of its `els` branch.
        #[doc(alias = "succeeded")]
        held: bool,
        /// The result of each operation in the branch that ran.
        results: Vec<OpAnswer>,
    },
    /// The lease was granted.
    Granted {
        /// The lease ID.
        id: u64,
    },
    /// The lease no longer exists, or the revocation was ignored.
    Revoked {
        /// Whether this command ended the lease.
        ended: bool,
    },
    /// The session is open.
    Opened,
    /// The session is no longer open, or the command was ignored.
    Closed {
        /// Whether this command closed the session.
        ended: bool,
    },
    /// The command was rejected, and nothing changed.
    Refused(Refusal),
}

impl Answer {
    /// Returns the size in bytes that this response counts toward the limits on cached responses.
    pub(super) fn cost(&self) -> usize {
        let carried = match self {
            Answer::NotExpected {
                current: Some(current),
            }
            | Answer::Already(current) => current.value.len(),
            Answer::Txn { results, .. } => results
                .iter()
                .map(|result| RESULT_OVERHEAD + result.value_len())
                .sum(),
            _ => 0,
        };
        RESULT_OVERHEAD + carried
    }
}

/// The fixed size in bytes that is charged for each cached response, in addition to its value.
const RESULT_OVERHEAD: usize = 64;

/// The result of one operation in a transaction.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum OpAnswer {
    /// The value was written.
    Written,
    /// The key was deleted, or did not exist.
    Deleted {
        /// Whether the key existed.
        existed: bool,
    },
    /// The record as this operation saw it.
    Got(Option<Versioned>),
}

impl OpAnswer {
    fn value_len(&self) -> usize {
        match self {
            OpAnswer::Got(Some(found)) => found.value.len(),
            OpAnswer::Got(None) | OpAnswer::Written | OpAnswer::Deleted { .. } => 0,
        }
    }
}

/// The reason why a command was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// The session does not exist. An earlier copy of the command may have been applied.
    #[error("the session has expired or was never opened")]
    SessionExpired,
    /// This is a late duplicate: the client has already acknowledged the response.
    #[error("duplicate command: its response was already acknowledged")]
    Stale,
    /// The session has too many unacknowledged responses.
    #[error("the session's unacknowledged responses exceed `session_results` or `session_bytes`")]
    SessionFull,
    /// The cached responses of all sessions have reached their limit.
    #[error("unacknowledged responses exceed the store's `results_bytes` limit")]
    ResultsFull,
    /// The session limit is reached.
    #[error("too many sessions: the store's `sessions` limit (default 4096) is reached")]
    Sessions,
    /// The session ID is 0.
    #[error("the session ID must not be 0")]
    SessionNumber,
    /// The key is empty or exceeds [`key_bytes`](super::Limits::key_bytes).
    #[error("the key is empty or exceeds the `key_bytes` limit (default 4096)")]
    KeyLength,
    /// The value exceeds [`value_bytes`](super::Limits::value_bytes).
    #[error("the value exceeds the `value_bytes` limit (default 1 MiB)")]
    ValueLength,
    /// The transaction has too many comparisons, operations or bytes.
    #[error("the transaction exceeds `txn_ops` (default 128) or `txn_bytes` (default 2 MiB)")]
    TxnLength,
    /// The transaction's response would be too large.
    #[error("the transaction reads more than the `txn_bytes` limit (default 2 MiB)")]
    AnswerLength,
    /// The store is full.
    #[error("the store is full: the `store_bytes` limit (default 1 GiB) is reached")]
    StoreFull,
    /// The key is write-once and cannot be changed.
    #[error("the key is write-once and cannot be changed")]
    Final,
    /// The lease has expired or does not exist.
    #[error("the lease has expired or does not exist")]
    NoLease,
    /// The lease limit is reached.
    #[error("too many leases: the store's `leases` limit (default 16384) is reached")]
    Leases,
    /// The lease has reached its key limit.
    #[error("the lease has reached the `lease_keys` limit (default 1024)")]
    LeaseFull,
    /// The TTL is not between [`lease_ttl_min_ms`](super::Limits::lease_ttl_min_ms) and
    /// [`lease_ttl_max_ms`](super::Limits::lease_ttl_max_ms).
    #[error("the lease TTL is out of range (default 100 ms to 1 day)")]
    Ttl,
}

/// A change to the state, for persistence and watches.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Change {
    /// A key was written or deleted.
    Record {
        /// The key.
        key: Bytes,
        /// The new record, or `None` after a deletion.
        record: Option<Versioned>,
    },
    /// A lease was granted or ended.
    Lease {
        /// The lease ID.
        id: u64,
        /// The TTL in milliseconds, or `None` if the lease ended.
        ttl_ms: Option<u64>,
    },
    /// A session was opened or ended, or its client acknowledged responses.
    Session {
        /// The session ID.
        client: u128,
        /// Responses below this sequence number are discarded. `None` if the session ended.
        ack_below: Option<u64>,
    },
    /// A response was stored in a session.
    Result {
        /// The session ID.
        client: u128,
        /// The command's sequence number.
        seq: u64,
        /// The response for the client.
        answer: Answer,
    },
}
