//! [`Cmd`]: what the log carries.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::answer::Versioned;

/// A command, and the place it has in its client's session.
///
/// A session makes repetitions harmless: whoever sends the same `(client, seq)` again gets the answer of the first time. Commands
/// that are harmless by themselves (those of sessions, and revocations) need none, and have `client` 0.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Request {
    /// The session: a random number that its client opened, not 0. 0: none.
    pub client: u128,
    /// The number of the command in the session, ascending, from 1. Commands may arrive in any order.
    pub seq: u64,
    /// The client has the answers of all commands below: they need not be kept.
    pub ack_below: u64,
    /// What is to be done.
    pub cmd: Cmd,
}

impl Request {
    /// A command without a session.
    pub fn without_session(cmd: Cmd) -> Self {
        Request {
            client: 0,
            seq: 0,
            ack_below: 0,
            cmd,
        }
    }
}

/// What the log can ask of the state machine.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Cmd {
    /// Writes a value, whatever was there.
    Put {
        /// Where.
        key: Bytes,
        /// What.
        value: Bytes,
        /// The record ends with this lease.
        lease: Option<u64>,
    },
    /// Deletes a record, if it is there.
    Delete {
        /// Which.
        key: Bytes,
    },
    /// Writes or deletes, if what is there is as expected.
    Cas {
        /// Where.
        key: Bytes,
        /// What must be there.
        expect: Expect,
        /// What to write; `None` deletes.
        value: Option<Bytes>,
        /// The record ends with this lease.
        lease: Option<u64>,
    },
    /// Writes where nothing is, for ever: nobody changes or deletes it afterwards.
    WriteOnce {
        /// Where.
        key: Bytes,
        /// What.
        value: Bytes,
    },
    /// Several comparisons, and one of two lists of operations: all of the list, or nothing.
    Txn(Txn),
    /// A new lease. Its number is the revision of this command, so that no number is ever used again: a revocation that was meant
    /// for one lease cannot end another.
    LeaseGrant {
        /// How long it lives without being renewed, in milliseconds.
        ttl_ms: u64,
    },
    /// Ends a lease and deletes its records.
    LeaseRevoke {
        /// Which.
        id: u64,
        /// In the name of the leader of this term, whose clock says that the lease has run out. If the log has it in another
        /// term, it is void: the deadline was another leader's. `None`: in the name of whoever holds the lease.
        term: Option<u64>,
    },
    /// Opens a session. One that is open stays as it is.
    SessionOpen {
        /// A random number, never used before.
        client: u128,
    },
    /// Its client has no use for it any more.
    SessionClose {
        /// Which.
        client: u128,
    },
    /// The leader of this term has not heard of the session for too long. Void in another term.
    SessionExpire {
        /// Which.
        client: u128,
        /// The term of the leader that says so.
        term: u64,
    },
}

impl Cmd {
    /// Whether the command changes the same, done once or twice, and so goes without a session.
    pub fn is_harmless_twice(&self) -> bool {
        matches!(
            self,
            Cmd::LeaseRevoke { .. }
                | Cmd::SessionOpen { .. }
                | Cmd::SessionClose { .. }
                | Cmd::SessionExpire { .. }
        )
    }
}

/// What commands of one entry of the log have in common is their revision. So no two of them may be about the same key, or have to do
/// with a lease: revisions tell versions of a record apart, and those who hold something.
#[derive(Clone, Debug, Default)]
pub(super) struct Together {
    keys: BTreeSet<Bytes>,
    has_lease: bool,
}

impl Together {
    /// Adds a command, if it may have the same revision as those before.
    pub(super) fn add(&mut self, cmd: &Cmd) -> bool {
        let (keys, has_lease) = cmd.touches();
        let is_fine =
            !(has_lease && self.has_lease) && keys.iter().all(|key| !self.keys.contains(*key));
        if is_fine {
            self.keys.extend(keys.into_iter().cloned());
            self.has_lease |= has_lease;
        }
        is_fine
    }
}

impl Cmd {
    /// Bytes of the keys and values that it carries.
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

    /// The keys that it may write, and whether it grants a lease or binds a record to one. What ends with a lease does not count: there
    /// is no version of it to be told apart.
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

/// What must be at a key for a command to do anything.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Expect {
    /// Nothing.
    Absent,
    /// Something.
    Exists,
    /// What was last written at this revision.
    Rev(u64),
    /// This value.
    Value(Bytes),
}

impl Expect {
    /// Whether this is what is there.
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

/// Comparisons, and what is done if all of them hold, or else.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Txn {
    /// All must hold.
    pub cmp: Vec<Compare>,
    /// Done in this order if they do.
    pub then: Vec<Op>,
    /// Done in this order if one does not.
    pub els: Vec<Op>,
}

/// One comparison of a transaction.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Compare {
    /// Where.
    pub key: Bytes,
    /// What must be there.
    pub expect: Expect,
}

/// One operation of a transaction. It sees what those before it have done.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Op {
    /// Writes a value.
    Put {
        /// Where.
        key: Bytes,
        /// What.
        value: Bytes,
        /// The record ends with this lease.
        lease: Option<u64>,
    },
    /// Deletes a record, if it is there.
    Delete {
        /// Which.
        key: Bytes,
    },
    /// Reads a record.
    Get {
        /// Which.
        key: Bytes,
    },
}

impl Op {
    /// The key that it is about.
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
    fn what_a_revision_must_tell_apart_does_not_share_one() {
        let grant = Cmd::LeaseGrant { ttl_ms: 1_000 };
        let revoke = Cmd::LeaseRevoke { id: 7, term: None };
        let txn = |key| {
            let then = vec![Op::Delete { key }];
            Cmd::Txn(Txn {
                then,
                ..Txn::default()
            })
        };
        let mut together = Together::default();
        for (cmd, is_fine) in [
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
            assert_eq!(together.add(&cmd), is_fine, "{cmd:?}");
        }
    }
}
