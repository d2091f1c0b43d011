//! [`RaftNode`], which replicates the application's state machine.

mod backup;
mod checker;
mod config;
mod directory;
mod entry;
mod error;
mod format;
mod leading;
mod program;
mod protocol;
mod recovery;
mod running;
mod runtime;
mod service;
mod state;
mod store;
mod window;

use std::marker::PhantomData;
use std::net::UdpSocket;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{fmt, io};

use aqueduct_rpc::msg::{Codec, CodecError, Postcard};

pub use self::backup::recode_backup;
pub use self::config::NodeConfig;
pub use self::error::{NodeError, RequestError};
pub use self::format::recode_snapshot;
pub use self::protocol::apply_proposals;
pub use self::recovery::RestoreError;
pub use self::running::NodeStatus;
use self::running::{Forms, Running, Source, Written};
use self::runtime::NodeRuntime;
use self::state::State;
use crate::directory::restore::Restored;
use crate::local::{Leader, Members};
use crate::log::{LogConfig, RedbLog};
use crate::machine::{COMMAND_BYTES_MAX, StateMachine, Versions, query};

/// A member of a Raft cluster, with its copy of the state `S` in memory.
///
/// It keeps the log and snapshots in its directory. Clones share the node, and dropping the last one
/// stops it. Every request ends within [`NodeConfig::timeout`].
///
/// The node has its own threads. Only [`StateMachine::query`] runs on its caller's thread, unless the
/// leader answers for another member.
///
/// ```
/// # mod aqueduct { pub use aqueduct_raft as raft; }
/// use aqueduct::raft::{NodeConfig, RaftNode};
/// # #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
/// # struct Counter(u64);
/// # impl aqueduct::raft::StateMachine for Counter {
/// #     const NAME: &str = "counter";
/// #     type Command = u64;
/// #     type Response = u64;
/// #     type Query = ();
/// #     type Answer = u64;
/// #     fn apply(&mut self, _: u64, amount: u64) -> u64 { self.0 += amount; self.0 }
/// #     fn query(&self, (): &()) -> u64 { self.0 }
/// # }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let directory = tempfile::tempdir()?;
/// let config = NodeConfig::new(1, [(1, "127.0.0.1:0")], directory.path());
/// let node = RaftNode::<Counter>::start(config).await?;
/// assert_eq!(node.submit(&5).await?, 5);
/// assert_eq!(node.read(&()).await?, 5);
/// node.shutdown().await?;
/// # Ok(())
/// # }
/// ```
///
/// # Limits
///
/// | Item | Limit | Beyond it |
/// |---|---|---|
/// | Members | 256, with addresses of 260 bytes | The change is refused |
/// | A command | 4 MiB | [`RequestError::Invalid`] |
/// | A response to [`RaftNode::submit`] | 4 MiB | [`RequestError::UnreadableResponse`] |
/// | A query or answer that [`RaftNode::read`] passes to the leader | 4 MiB | [`RequestError::Invalid`] |
/// | Uncommitted writes | 1,024, or 8 MiB | Others wait for up to half of their timeout |
/// | Requests that a node forwards at once | 240 reads and 240 writes | Others wait |
/// | Sessions | 16,384, with 64 MiB of unacknowledged responses | One is evicted |
///
/// Each start of a node opens one session. The least recently used or the largest one is evicted,
/// and its repeated writes then end as [`RequestError::Unknown`].
///
/// # Failures
///
/// * If a member is down, the leader logs one warning, and lists it in [`NodeStatus::problems`]. A
///   node drops openraft's warning about each failed append, if your `tracing` subscriber was
///   installed before the start.
/// * If no file descriptor is free, a snapshot waits for one. Writes continue, unless the node is
///   sending or receiving a snapshot.
/// * If a member cannot store a snapshot, both nodes list it in their problems. The leader tries
///   again after 250 ms, doubling up to a minute, and at once when the member restarts.
/// * A follower that applies slowly takes no more entries while 16 MiB are committed but not
///   applied. It may then need a snapshot.
/// * A node reads each snapshot back before it purges the log. If that fails, it stops and keeps
///   the log. Correct the state's type, and start it again.
/// * If a sync fails or the disk is full, the node stops, and [`RaftNode::stopped`] returns the
///   cause.
#[derive(Clone)]
pub struct RaftNode<S> {
    /// It is `None` after a shutdown.
    running: Arc<Mutex<Option<Arc<Running>>>>,
    machine: PhantomData<fn() -> S>,
}

impl<S: StateMachine> RaftNode<S> {
    /// Starts a node with the state in its directory. It does not wait for the other members.
    ///
    /// The member with the lowest ID creates the cluster once all members have started; see
    /// [`NodeStatus::waiting_for`]. Later starts need only a majority. The call waits up to 5 s each for
    /// the port and the directory, which a dropped node releases a moment later. It fails if the
    /// log or the snapshot is corrupt or has been lost, or if the data has been refused.
    ///
    /// # Errors
    /// See [`NodeError`].
    ///
    /// # Cancel safety
    /// Cancelling leaves nothing running once the directory has been read.
    pub async fn start(config: NodeConfig) -> Result<Self, NodeError> {
        let runtime = NodeRuntime::start(|| ()).map_err(NodeError::failed)?;
        Running::start(runtime, config, Versions::of::<S>(), None)
            .await
            .map(RaftNode::new)
    }

    /// Applies a command exactly once, and returns its response once a majority has stored it. Call it
    /// on any member.
    ///
    /// It forwards the command to the leader, waits for an election, and repeats the command within a
    /// session, whose responses are replicated.
    ///
    /// # Errors
    /// As [`RaftNode::write`], but never [`RequestError::NotLeader`]. [`RequestError::Unknown`] is
    /// left for a call whose time or session has ended, or whose node has stopped. A response over
    /// 4 MiB is [`RequestError::UnreadableResponse`].
    ///
    /// # Cancel safety
    /// A cancelled command is applied once or not at all.
    pub async fn submit(&self, command: &S::Command) -> Result<S::Response, RequestError> {
        let running = self.running()?;
        Self::response(running.submit(Self::forms(&running, command)?).await?)
    }

    /// Like [`RaftNode::submit`], but makes one attempt and needs no session. Call it on the leader.
    ///
    /// # Errors
    /// [`RequestError::maybe_applied`] tells whether the command may take effect nonetheless. One that
    /// exceeds 4 MiB or 256 levels of nesting, or that postcard cannot read back, is [`RequestError::Invalid`].
    ///
    /// # Cancel safety
    /// A cancelled command is applied once or not at all.
    pub async fn write(&self, command: &S::Command) -> Result<S::Response, RequestError> {
        let running = self.running()?;
        Self::response(running.write(Self::forms(&running, command)?).await?)
    }

    /// Reads a state that includes every write that completed before the call. Call it on any member.
    ///
    /// If this node's [state differs](StateMachine#changing-apply) from the leader's, the leader answers.
    ///
    /// # Errors
    /// [`RequestError::Unavailable`], [`RequestError::NotUpgraded`] or [`RequestError::Stopped`]. If the
    /// leader must answer, a query or answer that postcard cannot carry is [`RequestError::Invalid`].
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn read(&self, query: &S::Query) -> Result<S::Answer, RequestError> {
        let running = self.running()?;
        let newest = running.versions().1;
        let encode = || {
            let encoded = Postcard.encode_within(query, COMMAND_BYTES_MAX);
            encoded.map_err(|it| it.to_string())
        };
        // In the second round, the leader waits for the upgrade, or says which member prevents it.
        for version in [0, newest] {
            let answer = match running.read(version, &encode).await? {
                Source::Here(state) => Self::answer(&state, newest, query).ok(),
                Source::Leader(answer) => {
                    let answer = answer.map(|it| Postcard.decode(&it)).transpose();
                    answer.map_err(RequestError::not_passed)?
                }
            };
            if let Some(answer) = answer {
                return Ok(answer);
            }
        }
        let why = "the cluster runs a later version of the state machine than this program";
        Err(RequestError::NotUpgraded(why.into()))
    }

    /// Reads this node's state, which may be stale, and may go back after a restart. It needs no
    /// leader.
    ///
    /// # Errors
    /// [`RequestError::Unavailable`] if the node is no member, [`RequestError::NotUpgraded`] or
    /// [`RequestError::Stopped`].
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn read_local(&self, query: &S::Query) -> Result<S::Answer, RequestError> {
        let running = self.running()?;
        Self::answer(&*running.local_state().await?, running.versions().1, query)
    }

    /// Returns this node's view of the cluster.
    ///
    /// # Errors
    /// [`RequestError::Stopped`].
    pub fn status(&self) -> Result<NodeStatus, RequestError> {
        self.running()?.status()
    }

    /// Waits, without a timeout, until the leader's ID differs from `known`, and returns the leader.
    /// `None` stands for no leader.
    ///
    /// This is no lock: two nodes can briefly both see themselves as the leader.
    ///
    /// # Errors
    /// [`RequestError::Stopped`].
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn leader_changed(&self, known: Option<u64>) -> Result<Option<Leader>, RequestError> {
        loop {
            let changed = self.running()?.changed();
            let leader = self.status()?.leader;
            if leader.as_ref().map(|it| it.id) != known {
                return Ok(leader);
            }
            changed.await;
        }
    }

    /// Sets the voters, which must be members already, and removes all other voters from the cluster.
    /// Call it on the leader. A removed node keeps running, but serves no reads once it has reached a
    /// member.
    ///
    /// # Errors
    /// [`RequestError::Invalid`] if the change would leave no reachable majority. Repeat a change after
    /// [`RequestError::Unknown`], because it may be half done.
    ///
    /// # Cancel safety
    /// A change that has been proposed continues.
    pub async fn change_membership(
        &self,
        voters: impl IntoIterator<Item = u64>,
    ) -> Result<(), RequestError> {
        let voters = voters.into_iter().collect();
        self.change(Members::Change { voters }).await
    }

    /// Adds a member that receives the log but does not vote. It catches up in the background.
    ///
    /// # Errors
    /// As [`RaftNode::change_membership`].
    ///
    /// # Cancel safety
    /// As [`RaftNode::change_membership`].
    pub async fn add_learner(&self, id: u64, address: &str) -> Result<(), RequestError> {
        let addr = address.to_owned();
        self.change(Members::AddLearner { id, addr }).await
    }

    /// Removes a member that does not vote.
    ///
    /// # Errors
    /// As [`RaftNode::change_membership`].
    ///
    /// # Cancel safety
    /// As [`RaftNode::change_membership`].
    pub async fn remove_learner(&self, id: u64) -> Result<(), RequestError> {
        self.change(Members::RemoveLearner { id }).await
    }

    /// Changes a member's address. Restart that member at the new address, and then call this on
    /// the leader. In the other order, the member gets no entries until it has moved, and a leader
    /// first hands over, and fails with [`RequestError::NotLeader`].
    ///
    /// Move one node at a time. A cluster cannot follow a majority that moves at once, so use host
    /// names if that can happen.
    ///
    /// # Errors
    /// As [`RaftNode::change_membership`].
    ///
    /// # Cancel safety
    /// As [`RaftNode::change_membership`].
    pub async fn set_address(&self, id: u64, address: &str) -> Result<(), RequestError> {
        let addr = address.to_owned();
        self.change(Members::SetAddress { id, addr }).await
    }

    /// Writes a backup with every write that completed before the call, and returns its last index.
    /// Call it on any member whose state does not [differ](StateMachine#changing-apply) from the leader's.
    ///
    /// The file is synced before it appears at `path`. It replaces an earlier backup of the same cluster,
    /// but no other file ([`io::ErrorKind::AlreadyExists`]). A restored cluster counts as another one.
    /// A symbolic link is followed. On Unix, the file has mode 0600. The timeout does not limit the writing.
    ///
    /// # Errors
    /// An error of the file system, or one that wraps the [`RequestError`] of a read.
    ///
    /// # Cancel safety
    /// Cancelling leaves either the old file or the complete new one.
    pub async fn backup(&self, path: impl AsRef<Path>) -> io::Result<u64> {
        let running = self.running().map_err(io::Error::other)?;
        running.backup(path.as_ref().into(), true).await
    }

    /// Like [`RaftNode::backup`], with this node's state, which may be stale or differ from the
    /// leader's. It needs no majority.
    ///
    /// # Errors
    /// As [`RaftNode::backup`].
    ///
    /// # Cancel safety
    /// As [`RaftNode::backup`].
    pub async fn backup_local(&self, path: impl AsRef<Path>) -> io::Result<u64> {
        let running = self.running().map_err(io::Error::other)?;
        running.backup(path.as_ref().into(), false).await
    }

    /// Creates the directory of the first node of a new cluster from a backup. The cluster has the
    /// `members` of `config`, whatever those of the old one were.
    ///
    /// Call it for the member with the lowest ID. The others start with empty directories, and copy the
    /// state. Indexes continue from the Unix time in microseconds, so that none of the old cluster is
    /// reused. This blocks the calling thread while it reads and writes files.
    ///
    /// The directory must be empty. A backup that is damaged, or that this program would misread,
    /// is refused, and the error's `source` has the cause. One of an earlier version of the state
    /// machine is restored and then upgraded. A node of the old cluster stops when it meets the new
    /// one.
    ///
    /// # Errors
    /// See [`RestoreError`]. The whole backup is verified before anything is written.
    ///
    /// # Cancel safety
    /// A node refuses to start in a directory whose restore was interrupted. Repeat the call.
    pub async fn restore(
        backup: impl AsRef<Path>,
        config: &NodeConfig,
    ) -> Result<Restored, RestoreError> {
        recovery::restore(backup.as_ref(), config, Versions::of::<S>()).await
    }

    /// Turns the directory of a stopped node into a new cluster, of which it is the only member.
    ///
    /// Use it only when a majority has lost its data for good. It keeps every entry in this node's log,
    /// but **loses acknowledged writes that this node never received**. This blocks the calling thread
    /// while it reads and writes files.
    ///
    /// # Errors
    /// See [`RestoreError`]. Leave the other survivors running: this asks them whether recovery is
    /// needed, and whether one of them has newer data. Each other member must answer or be in `lost`.
    ///
    /// # Cancel safety
    /// A node refuses to start in a directory whose recovery was interrupted. Repeat the call.
    pub async fn recover(config: &NodeConfig, lost: &[u64]) -> Result<Restored, RestoreError> {
        recovery::recover(config, lost, Versions::of::<S>()).await
    }

    /// Waits until the node stops, and returns the cause.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn stopped(&self) -> NodeError {
        if let Ok(stopped) = self.running().map(|it| it.stopped()) {
            stopped.await;
        }
        let failure = self.running().ok().and_then(|it| it.failure());
        failure.unwrap_or(NodeError::ShutDown)
    }

    /// Transfers leadership, stops the node, and frees its address and its directory. It waits up to a
    /// minute for the disk, and for the futures of pending requests to be polled or dropped.
    ///
    /// Requests that are in progress may end with [`RequestError::Unknown`].
    ///
    /// # Errors
    /// The cause if the node has failed, or [`NodeError::ShutDown`] for a second call.
    ///
    /// # Cancel safety
    /// The shutdown continues.
    pub async fn shutdown(&self) -> Result<(), NodeError> {
        let running = self.lock().take();
        running.ok_or(NodeError::ShutDown)?.shutdown().await
    }

    fn new(running: Running) -> Self {
        RaftNode {
            running: Arc::new(Mutex::new(Some(Arc::new(running)))),
            machine: PhantomData,
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<Arc<Running>>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn running(&self) -> Result<Arc<Running>, RequestError> {
        let stopped = || RequestError::Stopped(NodeError::ShutDown.to_string());
        self.lock().clone().ok_or_else(stopped)
    }

    async fn change(&self, change: Members) -> Result<(), RequestError> {
        self.running()?.change_members(change).await
    }

    fn forms(running: &Running, command: &S::Command) -> Result<Forms, RequestError> {
        let (current, version) = running.versions();
        let previous = (current < version).then(S::previous).flatten();
        let previous = previous.and_then(|it| it.0.command(command)).transpose();
        let newest = Postcard.encode_within(command, COMMAND_BYTES_MAX);
        Ok(Forms {
            version,
            newest: newest.map_err(RequestError::invalid)?,
            previous: previous.map_err(RequestError::invalid)?,
        })
    }

    fn response(written: Written) -> Result<S::Response, RequestError> {
        let response = match written {
            Written::Newest(response) => Postcard.decode(&response),
            Written::Previous(response) => match S::previous() {
                Some(previous) => previous.0.response(&response),
                None => Err(CodecError::new("it is of another version")),
            },
        };
        response.map_err(|error| RequestError::UnreadableResponse(error.to_string()))
    }

    fn answer(state: &State, newest: usize, query: &S::Query) -> Result<S::Answer, RequestError> {
        let version = state.stage.version();
        let answer = query::answer::<S>(&*state.machine, version == newest, query);
        let why = || format!("version {version} of the state machine cannot answer this query");
        answer.ok_or_else(|| RequestError::NotUpgraded(why()))
    }
}

impl<S: StateMachine> fmt::Debug for RaftNode<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RaftNode").field(&self.status()).finish()
    }
}

/// Starts a node on this socket and with its log on this disk, for tests.
///
/// # Cancel safety
/// As [`RaftNode::start`].
pub async fn start_on<S: StateMachine>(
    socket: UdpSocket,
    disk: impl redb::StorageBackend,
    config: NodeConfig,
    on_thread_start: impl Fn() + Send + Sync + 'static,
) -> Result<RaftNode<S>, NodeError> {
    let log = RedbLog::open_backend(
        disk,
        None,
        &config.identity(S::NAME)?,
        &LogConfig::default(),
    );
    let parts = Some((socket, log.map_err(NodeError::failed)?));
    let runtime = NodeRuntime::start(on_thread_start).map_err(NodeError::failed)?;
    Running::start(runtime, config, Versions::of::<S>(), parts)
        .await
        .map(RaftNode::new)
}
