//! The RPC methods and postcard-encoded messages between clients and nodes, which are sent over
//! [`aqueduct_rpc::msg`].

use std::time::Duration;

pub(super) use aqueduct_raft::internal::Members;
use aqueduct_raft::internal::Unserved;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::answer::{Answer, Versioned};

/// Takes a [`Request`](super::Request), and returns an [`Outcome`] of [`Written`].
pub(super) const WRITE: u16 = 0x0200;
/// Takes a [`Read`], and returns an [`Outcome`] of [`Found`].
pub(super) const READ: u16 = 0x0201;
/// Returns an [`Outcome`] of the log index that a linearizable read must wait for. Only the leader
/// serves it.
pub(super) const READ_INDEX: u16 = 0x0202;
/// Takes a [`Renew`], and returns an [`Outcome`] of whether the renewal succeeded.
pub(super) const RENEW: u16 = 0x0203;
/// Takes a [`Watch`], and returns an [`Outcome`] of [`Watched`](super::Watched).
pub(super) const WATCH: u16 = 0x0204;
/// Returns an [`Outcome`] of [`NodeStatus`].
pub(super) const STATUS: u16 = 0x0205;
/// Takes a [`Members`] change, and returns an empty [`Outcome`].
pub(super) const MEMBERS: u16 = 0x0206;
/// Takes an optional address to exclude. Waits until a leader at any other address is known, and
/// returns an [`Outcome`] of that leader's address.
pub(super) const LEADER: u16 = 0x0207;
/// Returns an [`Outcome`] of [`NodeReport`].
pub(super) const REPORT: u16 = 0x0208;
/// Takes a [`Consistency`], and streams the bytes of a backup file.
pub(super) const BACKUP: u16 = 0x0209;
/// Takes a node ID, and returns an [`Outcome`] of that member's state, if it is one. Only the leader
/// serves it.
pub(super) const MEMBER_STATE: u16 = 0x020a;
/// Added to [`WRITE`], [`RENEW`], [`MEMBERS`] or [`MEMBER_STATE`], it asks a follower to pass the
/// request to its leader. The leader gets the plain method, so no request is forwarded twice.
pub(super) const FORWARD: u16 = 0x0080;
/// The status code for refusing a backup because the caller is not an administrator.
pub(super) const NOT_ADMINISTRATOR: u16 = 257;
/// The status code with which a removed node refuses a request for the leader. No [`Outcome`] has
/// both a reason and the promise that the request was not executed.
pub(super) const NOT_MEMBER: u16 = 258;

/// The maximum request size in bytes, which fits the largest transaction with its comparisons.
pub(super) const REQUEST_BYTES_MAX: usize = 4 << 20;
/// The maximum response size in bytes, which fits the largest read or watch page plus one record.
pub(super) const ANSWER_BYTES_MAX: usize = 8 << 20;
/// The maximum number of records in one page of a range read.
pub(super) const RANGE_RECORDS_MAX: usize = 1_024;
/// The size in bytes after which a page is cut. A page always has room for one record of any size.
pub(super) const RANGE_BYTES_MAX: usize = 1 << 20;
/// The longest that a watch waits for an event, in milliseconds.
pub(super) const WATCH_MS_MAX: u64 = 10_000;

/// A node's response to a request, or the reason why it did not serve the request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Outcome<T> {
    Done(T),
    /// The request was not executed. Retry at the leader, whose address is included if it is known.
    NotLeader(Option<String>),
    /// The request was not executed, because the node cannot reach a majority.
    NoQuorum,
    /// Another error occurred. The request may have been executed.
    Failed(String),
    /// The node lost leadership after it proposed the request. The new leader may still commit it.
    Superseded(Option<String>),
    /// The request was not executed, and every node would reject it.
    Invalid(String),
}

impl<T> From<Unserved> for Outcome<T> {
    fn from(unserved: Unserved) -> Self {
        match unserved {
            Unserved::NotLeader(leader) => Outcome::NotLeader(leader.map(|it| it.address)),
            Unserved::NoQuorum => Outcome::NoQuorum,
            Unserved::Failed(why) => Outcome::Failed(why),
            Unserved::Superseded(leader) => Outcome::Superseded(leader.map(|it| it.address)),
            Unserved::Invalid(why) => Outcome::Invalid(why),
        }
    }
}

/// The result of a command.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Written {
    /// The index of the log entry that produced the response. A node that has applied this entry
    /// serves reads that include the command's effect.
    pub(super) index: u64,
    pub(super) answer: Answer,
}

/// The consistency level of a read.
///
/// Any node serves reads, unless its Raft has stopped. One that knows that it is no member refuses
/// `Sequential` and `Eventual` reads, but can still be backed up. A node that missed its removal
/// learns of it from the first member that it reaches.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Consistency {
    /// Sees every write that completed before the read began. Needs a majority.
    Linearizable,
    /// Sees at least the given log index, usually [`KvClient::token`](super::KvClient::token).
    Sequential(u64),
    /// Reads the contacted node's state, which may be stale. Needs no majority.
    Eventual,
}

/// A read request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Read {
    pub(super) consistency: Consistency,
    pub(super) query: Query,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Query {
    Key(Bytes),
    /// The records whose keys start with `prefix`, starting after the key `after`.
    Range {
        prefix: Bytes,
        after: Option<Bytes>,
    },
}

/// The result of a read.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Found {
    /// The index of the last log entry that the node had applied.
    pub applied_index: u64,
    /// The records, sorted by key.
    pub records: Vec<(Bytes, Versioned)>,
    /// Whether more records follow.
    pub has_more: bool,
}

/// A request to renew a lease or a session.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Renew {
    Lease(u64),
    Session(u128),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Watch {
    pub(super) prefix: Bytes,
    pub(super) after: u64,
    pub(super) wait_ms: u64,
}

/// A node's view of itself and the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The node ID.
    pub id: u64,
    /// The openraft server state: `Follower`, `Candidate`, `Leader`, `Learner` or `Shutdown`.
    pub state: String,
    /// The current term.
    pub term: u64,
    /// The leader, if known.
    pub leader: Option<u64>,
    /// The index of the last log entry.
    pub last_log_index: Option<u64>,
    /// The index of the last applied entry.
    pub applied_index: u64,
    /// The index of the last entry in the node's snapshot.
    pub snapshot_index: Option<u64>,
    /// The IDs of the voters.
    pub voters: Vec<u64>,
    /// The ID and address of every node, including learners.
    pub nodes: Vec<(u64, String)>,
    /// False on a leader without a majority, and on a node whose Raft has stopped.
    pub has_quorum: bool,
    /// The number of records.
    pub records: u64,
}

/// A node's status, with details for operators.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeReport {
    /// The Raft state and the membership.
    pub status: NodeStatus,
    /// The term of the last log entry. To find the most up-to-date log, compare this term first,
    /// and then the last log index.
    pub last_log_term: u64,
    /// The random ID that the cluster got when it was created, restored or recovered.
    pub founding_id: Option<u128>,
    /// Whether the node is in contact with a leader or, as the leader, with a majority. It is false
    /// once its disk has not answered for 5 s.
    pub is_serving: bool,
    /// Why the node has stopped, if it has.
    pub failure: Option<String>,
    /// The members to which this node cannot replicate. A node that is creating the cluster
    /// reports those that have not answered. A node reports itself if it was removed, its disk does
    /// not answer or it cannot store a snapshot. A follower that has a leader reports nothing else.
    pub problems: Vec<PeerProblem>,
    /// The size of all records, as counted for [`Limits::store_bytes`](super::Limits::store_bytes).
    pub state_bytes: u64,
    /// The size of the log entries that are kept.
    pub log_bytes: u64,
    /// The number of leases.
    pub leases: usize,
    /// The number of sessions.
    pub sessions: usize,
    /// The p99 latency of recent durable writes to the log.
    pub commit_p99: Option<Duration>,
}

/// A member that gets no entries.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PeerProblem {
    /// The member's ID.
    pub id: u64,
    /// Whether the member is running, but its data does not match the cluster's record of it.
    pub is_refused: bool,
    /// The cause. It may contain text from the member.
    pub text: String,
}

pub(super) type WriteOutcome = Outcome<Written>;
