//! What clients and nodes say to each other, by postcard, over [`aqueduct_rpc::msg`].

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::answer::{Answer, Versioned};

/// A [`Request`](super::Request); [`Outcome`] of [`Written`].
pub(super) const WRITE: u16 = 0x0200;
/// A [`Read`]; [`Outcome`] of a [`Found`].
pub(super) const READ: u16 = 0x0201;
/// Nothing; [`Outcome`] of the index that a linearizable read waits for. Of the leader.
pub(super) const READ_INDEX: u16 = 0x0202;
/// A [`Renew`]; [`Outcome`] of whether it is renewed.
pub(super) const RENEW: u16 = 0x0203;
/// A [`Watch`]; [`Outcome`] of [`Watched`](super::Watched).
pub(super) const WATCH: u16 = 0x0204;
/// Nothing; [`Outcome`] of a [`Status`].
pub(super) const STATUS: u16 = 0x0205;
/// A [`Change`]; [`Outcome`] of nothing.
pub(super) const MEMBERS: u16 = 0x0206;
/// An address, or none; [`Outcome`] of the address of the leader, as soon as it is known and another one.
pub(super) const LEADER: u16 = 0x0207;
/// No request body; [`Outcome`] of a [`NodeReport`].
pub(super) const REPORT: u16 = 0x0208;
/// A [`Consistency`]; the bytes of a backup file, streamed.
pub(super) const BACKUP: u16 = 0x0209;
/// The status code with which a node refuses a backup to a caller's role.
pub(super) const NOT_ADMINISTRATOR: u16 = 257;

/// Bytes of a request: the greatest transaction, and its comparisons.
pub(super) const REQUEST_BYTES_MAX: usize = 4 << 20;
/// Bytes of an answer: what a read or a watch gives at most, and one record more.
pub(super) const ANSWER_BYTES_MAX: usize = 8 << 20;
/// Records of one answer to a read of a range.
pub(super) const RANGE_RECORDS_MAX: usize = 1_024;
/// Bytes of their values; one record always, however long.
pub(super) const RANGE_BYTES_MAX: usize = 1 << 20;
/// How long a watch waits for something to happen, milliseconds.
pub(super) const WATCH_MS_MAX: u64 = 10_000;

/// What a node answers, or why not.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Outcome<T> {
    Done(T),
    /// Nothing was done. Ask the leader: the node at this address, if it is known.
    NotLeader(Option<String>),
    /// Nothing was done: it leads, or believes so, but reaches no majority.
    NoQuorum,
    /// Something else; nothing is known of what was done.
    Failed(String),
    /// It led when it began, and does not any more. Whether it is done is up to whoever leads now.
    Superseded(Option<String>),
    /// Nothing was done, and nobody would do it.
    Invalid(String),
}

/// What came of a command.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Written {
    /// The entry of the log that this was said in: whoever has applied it knows what the client knows.
    pub(super) index: u64,
    pub(super) answer: Answer,
}

/// The consistency level of a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Consistency {
    /// Sees every write that completed before the read began. Needs a majority.
    Linearizable,
    /// Sees at least the given log index, usually [`KvClient::token`](super::KvClient::token).
    Sequential(u64),
    /// Reads the contacted node's state, which may be stale. Needs no majority.
    Eventual,
}

/// What to read.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Read {
    pub(super) consistency: Consistency,
    pub(super) query: Query,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Query {
    Key(Bytes),
    /// Records whose keys begin so, behind a key.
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

/// Leases and sessions that are still in use.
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

/// A change of the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Members {
    /// A node that gets the log, but does not vote.
    AddLearner { id: u64, addr: String },
    /// These vote; they are learners before. Voters that are not named leave.
    Change { voters: Vec<u64> },
    /// A node that does not vote leaves.
    RemoveLearner { id: u64 },
    /// A voter or learner has moved.
    SetAddress { id: u64, addr: String },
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
    /// The term of the last log entry. Logs compare by this term, and then by their last index.
    pub last_log_term: u64,
    /// The random ID that the cluster got when it was created, restored or recovered.
    pub founding_id: Option<u128>,
    /// Whether the node hears a leader or, as the leader, a majority.
    pub is_serving: bool,
    /// Why the node has stopped, if it has.
    pub failure: Option<String>,
    /// The members that this node cannot connect to. A follower that has a leader reports none.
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

/// A member that a node cannot connect to.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PeerProblem {
    /// The member's ID.
    pub id: u64,
    /// Whether the member is running, but its data is not what the cluster knows.
    pub is_refused: bool,
    /// The cause. It may contain text from the member.
    pub text: String,
}

pub(super) type WriteOutcome = Outcome<Written>;
