//! The commands ([`Cmd`]) that the Raft log carries.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::answer::Versioned;

/// A command with its position in a client's session.
///
/// A retry with the same `(client, seq)` gets the original response. Idempotent commands need no
/// session and use `client` 0.
///
/// That holds under any leader, because responses are replicated state until the client
/// acknowledges them. A command that was already acknowledged returns `Stale`. A session expires
/// after 60 s of silence, and is never evicted to make room. After `SessionExpired`, the outcome of
/// a retry is unknown.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Request {
    /// The session ID, a nonzero random number chosen by the client, or 0 for no session.
    pub client: u128,
    /// The command's sequence number in the session, ascending from 1. Commands may arrive in any
    /// order.
    pub seq: u64,
    /// The client has received all responses below this number, so the server can discard them.
    pub ack_below: u64,
    /// The command.
    pub cmd: Cmd,
}

impl Request {
    /// Creates a request that belongs to no session.
    pub fn without_session(cmd: Cmd) -> Self {
        Request {
            client: 0,
            seq: 0,
            ack_below: 0,
            cmd,
        }
    }
}

/// A command of the state machine.
///
/// A command's *revision* is the index of its log entry. Concurrent commands share an entry, unless
/// they touch the same key or both grant or use leases. Those get consecutive entries, which are
/// replicated together, so no command waits for another's round trip. The leader slows down new
/// commands while 4,096 or 8 MiB are uncommitted.
///
/// | Command | [`Answer`](crate::Answer) |
/// |---|---|
/// | `Put`, `Delete` | `Written`, `Deleted` |
/// | `Cas` | The same, or `NotExpected` |
/// | `WriteOnce` | `Written` or `Already` |
/// | `Txn` | `Txn` |
/// | `LeaseGrant`, `LeaseRevoke` | `Granted`, `Revoked` |
/// | `SessionOpen` | `Opened` |
/// | `SessionClose`, `SessionExpire` | `Closed` |
///
/// An invalid command returns `Refused`, and changes nothing.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Cmd {
    /// Writes a value unconditionally.
    Put {
        /// The key.
        key: Bytes,
        /// The new value.
        value: Bytes,
        /// The lease to attach the record to. The record is deleted when that lease ends.
        lease: Option<u64>,
    },
    /// Deletes a record if it exists.
    Delete {
        /// The key.
        key: Bytes,
    },
    /// Writes or deletes a key if a condition holds (compare-and-swap).
    Cas {
        /// The key.
        key: Bytes,
        /// The condition on the current record.
        expect: Expect,
        /// What to write; `None` deletes.
        value: Option<Bytes>,
        /// The lease to attach the record to. The record is deleted when that lease ends.
        lease: Option<u64>,
    },
    /// Creates a key that can never be changed or deleted.
    WriteOnce {
        /// The key.
        key: Bytes,
        /// The new value.
        value: Bytes,
    },
    /// A transaction, which evaluates comparisons and then applies one of two branches atomically.
    Txn(Txn),
    /// Creates a lease. Its ID is this command's revision, so IDs are never reused.
    LeaseGrant {
        /// The time after which the lease expires unless it is renewed, in milliseconds.
        ttl_ms: u64,
    },
    /// Ends a lease and deletes its records.
    LeaseRevoke {
        /// The lease ID.
        id: u64,
        /// `None` if the holder revokes the lease. For an expiry, this is the term of the leader
        /// that observed the expiry, and the command has no effect in any other term.
        term: Option<u64>,
    },
    /// Opens a session. It has no effect on a session that is already open.
    SessionOpen {
        /// A random number, never used before.
        client: u128,
    },
    /// Closes a session.
    SessionClose {
        /// The session ID.
        client: u128,
    },
    /// Expires an inactive session. It has no effect if it is appended in a term other than `term`.
    SessionExpire {
        /// The session ID.
        client: u128,
        /// The term of the leader that observed the expiry.
        term: u64,
    },
}

impl Cmd {
    /// Returns whether the command is idempotent, and so needs no session.
    pub fn is_idempotent(&self) -> bool {
        matches!(
            self,
            Cmd::LeaseRevoke { .. }
                | Cmd::SessionOpen { .. }
                | Cmd::SessionClose { .. }
                | Cmd::SessionExpire { .. }
        )
    }
}

/// Detects conflicts between commands that are batched into one log entry.
///
/// Such commands share a revision. Revisions identify record versions, leases and lock holders.
/// Therefore no two commands of a batch may touch the same key, and at most one may involve a
/// lease.
#[derive(Clone, Debug, Default)]
pub(super) struct ConflictSet {
    keys: BTreeSet<Bytes>,
    has_lease: bool,
}

impl ConflictSet {
    /// Adds a command and returns true, unless it conflicts with an earlier one.
    pub(super) fn add(&mut self, cmd: &Cmd) -> bool {
        let (keys, has_lease) = cmd.touches();
        let is_allowed =
            !(has_lease && self.has_lease) && keys.iter().all(|key| !self.keys.contains(*key));
        if is_allowed {
            self.keys.extend(keys.into_iter().cloned());
            self.has_lease |= has_lease;
        }
        is_allowed
    }
}

impl Cmd {
    /// Returns the total size of the command's keys and values in bytes.
    pub(super) fn bytes(&self) -> usize {
        let expected = |expect: &Expect| expect.value().unwrap_or_default().len();
        match self {
            Cmd::Put { key, value, .. } | Cmd::WriteOnce { key, value } => key.len() + value.len(),
            Cmd::Delete { key } => key.len(),
            Cmd::Cas {
                key, expect, value, ..
            } => key.len() + value.as_ref().map_or(0, Bytes::len) + expected(expect),
            Cmd::Txn(txn) => {
                let written = txn.then.iter().chain(&txn.els).map(|op| match op {
                    Op::Put { key, value, .. } => key.len() + value.len(),
                    Op::Delete { key } | Op::Get { key } => key.len(),
                });
                let compared = txn
                    .cmp
                    .iter()
                    .map(|cmp| cmp.key.len() + expected(&cmp.expect));
                written.chain(compared).sum()
            }
            _ => 0,
        }
    }

    /// Returns the keys that the command may write, and whether it grants a lease or attaches a key
    /// to one. Keys that a revocation deletes do not count, because they get no new version.
    fn touches(&self) -> (Vec<&Bytes>, bool) {
        match self {
            Cmd::Put { key, lease, .. } | Cmd::Cas { key, lease, .. } => {
                (vec![key], lease.is_some())
            }
            Cmd::Delete { key } | Cmd::WriteOnce { key, .. } => (vec![key], false),
            Cmd::Txn(txn) => {
                let ops = txn.then.iter().chain(&txn.els);
                let has_lease = |op: &Op| matches!(op, Op::Put { lease: Some(_), .. });
                (
                    ops.clone().map(Op::key).collect(),
                    ops.clone().any(has_lease),
                )
            }
            Cmd::LeaseGrant { .. } => (Vec::new(), true),
            Cmd::LeaseRevoke { .. }
            | Cmd::SessionOpen { .. }
            | Cmd::SessionClose { .. }
            | Cmd::SessionExpire { .. } => (Vec::new(), false),
        }
    }
}

/// A condition on a key's current record.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Expect {
    /// The key does not exist.
    Absent,
    /// The key exists.
    Exists,
    /// The key was last written at this revision.
    Rev(u64),
    /// The key has this value.
    Value(Bytes),
}

impl Expect {
    /// Returns whether the record satisfies the condition.
    pub fn holds(&self, current: Option<&Versioned>) -> bool {
        match self {
            Expect::Absent => current.is_none(),
            Expect::Exists => current.is_some(),
            Expect::Rev(rev) => current.is_some_and(|current| current.mod_rev == *rev),
            Expect::Value(value) => current.is_some_and(|current| current.value == *value),
        }
    }

    pub(super) fn value(&self) -> Option<&[u8]> {
        match self {
            Expect::Value(value) => Some(value),
            Expect::Absent | Expect::Exists | Expect::Rev(_) => None,
        }
    }
}

/// A transaction, which evaluates comparisons and then applies one of two branches atomically.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Txn {
    /// The comparisons.
    pub cmp: Vec<Compare>,
    /// The operations to apply if all comparisons hold.
    pub then: Vec<Op>,
    /// The operations to apply if any comparison fails.
    pub els: Vec<Op>,
}

/// A comparison in a transaction.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Compare {
    /// The key.
    pub key: Bytes,
    /// The condition on the current record.
    pub expect: Expect,
}

/// An operation in a transaction. It sees the effects of earlier operations.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Op {
    /// Writes a value.
    Put {
        /// The key.
        key: Bytes,
        /// The new value.
        value: Bytes,
        /// The lease to attach the record to. The record is deleted when that lease ends.
        lease: Option<u64>,
    },
    /// Deletes a record if it exists.
    Delete {
        /// The key.
        key: Bytes,
    },
    /// Reads a record.
    Get {
        /// The key.
        key: Bytes,
    },
}

impl Op {
    /// Returns the key that the operation accesses.
    pub fn key(&self) -> &Bytes {
        match self {
            Op::Put { key, .. } | Op::Delete { key } | Op::Get { key } => key,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &'static str, lease: Option<u64>) -> Cmd {
        let (key, value) = (key.into(), Bytes::new());
        Cmd::Put { key, value, lease }
    }

    #[test]
    fn conflicting_commands_are_not_batched_together() {
        let grant = Cmd::LeaseGrant { ttl_ms: 1_000 };
        let revoke = Cmd::LeaseRevoke { id: 7, term: None };
        let txn = |key| {
            let then = vec![Op::Delete { key }];
            Cmd::Txn(Txn {
                then,
                ..Txn::default()
            })
        };
        let mut conflicts = ConflictSet::default();
        for (cmd, is_allowed) in [
            (put("a", None), true),
            (put("b", None), true),
            (put("a", None), false),
            (Cmd::Delete { key: "b".into() }, false),
            (txn("a".into()), false),
            (txn("c".into()), true),
            (put("c", None), false),
            (put("d", Some(1)), true),
            (put("e", Some(1)), false),
            (grant, false),
            (revoke.clone(), true),
            (revoke, true),
        ] {
            assert_eq!(conflicts.add(&cmd), is_allowed, "{cmd:?}");
        }
    }
}
