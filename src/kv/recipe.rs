//! [`Mutex`], which builds locks and leader elections from store commands.
//!
//! Each contender writes a record that is attached to its lease. The records' revisions form a
//! queue: the lowest one holds the lock, and a contender that loses its lease leaves the queue.
//! Each waiter watches its predecessor's record, so a release wakes only one waiter. The revision
//! is the fencing token, so a later holder has a greater token.
//!
//! ```text
//!   lock/backup/0000000000000011 = host-3, revision 40      holds the lock, token 40
//!   lock/backup/0000000000000010 = host-1, revision 43      waits for the one above
//!   lock/backup/0000000000000017 = host-2, revision 51      waits for the one above
//! ```

use bytes::Bytes;

use super::answer::{Answer, Versioned};
use super::command::{Cmd, Compare, Expect, Op, Txn};

/// The number of hexadecimal digits of the lease ID at the end of a key.
const LEASE_DIGITS: usize = 16;

/// Builds the commands of one contender for a named lock.
///
/// ```
/// # mod aqueduct { pub use aqueduct_kv as kv; }
/// use aqueduct::kv::{Answer, Expect, LockState, Mutex, Versioned};
///
/// let mine = Mutex::lock("backup", "host-3", 17);
/// let cmd = mine.acquire();
/// assert_eq!(mine.queue_position(&Answer::Written { rev: 40 }), Some(40));
/// // The records of the queue, as they are read after that:
/// let (value, lease) = ("host-3".into(), Some(17));
/// let record = Versioned { value, create_rev: 40, mod_rev: 40, lease, is_final: false };
/// assert_eq!(mine.state(40, &[(mine.key().clone(), record)]), LockState::Held { token: 40 });
/// assert_eq!(mine.held_condition(40).expect, Expect::Rev(40));
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Mutex {
    queue: Bytes,
    key: Bytes,
    owner: Bytes,
    lease: u64,
}

/// Whether a contender holds a lock, waits for it or has lost its queue entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LockState {
    /// The contender holds the lock.
    Held {
        /// The fencing token, for a [`Gate`](super::fence::Gate).
        token: u64,
    },
    /// The contender must wait. Watch the key until it is deleted, then check again.
    Behind {
        /// The predecessor's key.
        key: Bytes,
        /// The predecessor's name.
        owner: Bytes,
    },
    /// The contender's entry was deleted with its lease.
    Lost,
}

impl Mutex {
    /// Creates the command builder with which `owner` acquires the lock `name` under this lease.
    /// The lock's keys have the form `lock/NAME/LEASE`.
    pub fn lock(name: &str, owner: impl Into<Bytes>, lease: u64) -> Self {
        Mutex::at(format!("lock/{name}/"), owner.into(), lease)
    }

    /// Creates the command builder with which `candidate` becomes the leader of the group `name`.
    /// The group's keys have the form `leader/NAME/LEASE`, and any client can read who the leader
    /// is.
    pub fn leadership(name: &str, candidate: impl Into<Bytes>, lease: u64) -> Self {
        Mutex::at(format!("leader/{name}/"), candidate.into(), lease)
    }

    fn at(queue: String, owner: Bytes, lease: u64) -> Self {
        let key = format!("{queue}{lease:0LEASE_DIGITS$x}").into();
        let queue = queue.into();
        Mutex {
            queue,
            key,
            owner,
            lease,
        }
    }

    /// Returns the key prefix of all contenders.
    pub fn queue(&self) -> &Bytes {
        &self.queue
    }

    /// Returns this contender's key.
    pub fn key(&self) -> &Bytes {
        &self.key
    }

    /// Returns the idempotent command that joins the queue.
    pub fn acquire(&self) -> Cmd {
        Cmd::Cas {
            key: self.key.clone(),
            expect: Expect::Absent,
            value: Some(self.owner.clone()),
            lease: Some(self.lease),
        }
    }

    /// Extracts the queue position from the response to [`acquire`](Self::acquire). Returns `None`
    /// if the command was refused.
    pub fn queue_position(&self, answer: &Answer) -> Option<u64> {
        match answer {
            Answer::Written { rev } => Some(*rev),
            Answer::NotExpected {
                current: Some(current),
            } => Some(current.create_rev),
            _ => None,
        }
    }

    /// Determines this contender's state from the whole queue, read at revision `position` or
    /// later.
    pub fn state(&self, position: u64, queue: &[(Bytes, Versioned)]) -> LockState {
        // The length check excludes the keys of other locks whose names start with this prefix.
        let members = queue
            .iter()
            .filter(|(key, _)| key.len() == self.key.len() && key.starts_with(&self.queue));
        let is_there =
            |(key, record): &(Bytes, Versioned)| *key == self.key && record.create_rev == position;
        if !members.clone().any(is_there) {
            return LockState::Lost;
        }
        let earlier = members.filter(|(_, record)| record.create_rev < position);
        match earlier.max_by_key(|(_, record)| record.create_rev) {
            None => LockState::Held { token: position },
            Some((key, record)) => LockState::Behind {
                key: key.clone(),
                owner: record.value.clone(),
            },
        }
    }

    /// Returns the command that releases the lock if this token still holds it.
    pub fn release(&self, token: u64) -> Cmd {
        Cmd::Cas {
            key: self.key.clone(),
            expect: Expect::Rev(token),
            value: None,
            lease: None,
        }
    }

    /// Returns a comparison that holds while this token has the lock.
    pub fn held_condition(&self, token: u64) -> Compare {
        Compare {
            key: self.key.clone(),
            expect: Expect::Rev(token),
        }
    }

    /// Returns a command that applies the operations only if `token` is still valid.
    pub fn guarded(&self, token: u64, then: Vec<Op>) -> Cmd {
        Cmd::Txn(Txn {
            cmp: vec![self.held_condition(token)],
            then,
            els: Vec::new(),
        })
    }
}
