//! [`KvClient`]: asks whoever leads, as often as it takes, and has it done once.

mod addresses;
mod ask;
mod lease;
mod members;
mod places;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use aqueduct_raft::wire_version;
use aqueduct_rpc::msg::RpcError;
use bytes::Bytes;
use tokio::task::JoinHandle;

use super::answer::{Answer, Refusal, Versioned};
use super::command::{Cmd, Expect, Request, Txn};
use super::events::Watched;
use super::protocol::{
    Consistency, Found, Query, READ, RENEW, Read, Renew, WATCH, WRITE, Watch, Written,
};
use ask::{Nodes, Who};
pub use lease::{Lease, LockGuard};
use places::Places;

/// How often a session says that it is in use: it lives for [`SESSION_TTL`](super::SESSION_TTL).
const SESSION_BEAT: Duration = Duration::from_secs(15);

/// How a client asks.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClientConfig {
    /// The cluster.
    pub cluster: u128,
    /// How long a call goes on trying before it is given up. 10 s.
    pub timeout: Duration,
    /// How long one node has for an answer. 1 s. Where any node can answer the first ones have less, down to a quarter; where only the
    /// leader can, another one is asked as soon as there is another. A linearizable read at a follower takes up to three round
    /// trips between the nodes: this should be four of them at least.
    pub attempt: Duration,
    /// The address of the node that is asked first for reads and watches: one that is near, or has less to do. Without one it is the node that
    /// led last. Linearizable reads are so at any node, which asks the leader how far it must have come.
    pub near: Option<String>,
}

impl ClientConfig {
    /// For this cluster.
    pub fn new(cluster: u128) -> Self {
        ClientConfig {
            cluster,
            timeout: Duration::from_secs(10),
            attempt: Duration::from_secs(1),
            near: None,
        }
    }
}

/// Why a call has no result.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KvError {
    /// No node could answer in time. Nothing was done.
    #[error("no answer in {tried} tries: {why}")]
    Unavailable {
        /// How many times somebody was asked.
        tried: u32,
        /// What the last one said that answered, or why none did.
        why: String,
    },
    /// Nobody could say in time whether it was done: it was, or will be, or never.
    #[error("nobody answered in time: whether it was done is not known")]
    Unknown,
    /// The session is gone. Whether a command that was repeated in it was done is not known; connect again.
    #[error("the session has expired")]
    SessionExpired,
    /// The state machine refused it.
    #[error(transparent)]
    Refused(Refusal),
    /// The node does not remember events so far back: read, and watch from there.
    #[error("the events that were asked for are forgotten")]
    Compacted,
    /// The lease is lost, and what was bound to it.
    #[error("the lease is lost")]
    NotHeld,
    /// The cluster refuses it: why.
    #[error("refused: {0}")]
    Invalid(String),
    /// A node answered what it cannot.
    #[error("an answer that makes no sense")]
    Nonsense,
}

/// What [`KvClient::write_once`] came to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WriteOnce {
    /// It is written, at this revision, for ever.
    Written(u64),
    /// Somebody was earlier.
    Already(Versioned),
}

/// A session with a cluster. A handle: clones share it; when the last one is dropped the session ends by itself, after a minute.
///
/// Each write is done once, however often nodes fail while it is asked for; whether it was done is said by its result alone.
///
/// # Cancel safety
///
/// A write whose future is dropped may be done or not, once. Reads have no effect.
#[derive(Clone, Debug)]
pub struct KvClient {
    shared: Arc<ClientShared>,
}

#[derive(Debug)]
struct ClientShared {
    nodes: Nodes,
    client: u128,
    places: Arc<Places>,
    /// How long one node has for an answer.
    attempt: Duration,
    /// The last entry of the log that this session knows of.
    seen: AtomicU64,
    beat: Mutex<Option<JoinHandle<()>>>,
}

impl Drop for ClientShared {
    fn drop(&mut self) {
        let beat = self.beat.get_mut().unwrap_or_else(PoisonError::into_inner);
        if let Some(beat) = beat.take() {
            beat.abort();
        }
    }
}

impl KvClient {
    /// Opens a session with a cluster of which these nodes are, by their addresses.
    ///
    /// # Errors
    /// [`KvError::Unavailable`], [`KvError::Unknown`], [`KvError::Refused`].
    ///
    /// # Cancel safety
    /// A session that was opened already runs out by itself.
    pub async fn connect(seeds: Vec<String>, config: ClientConfig) -> Result<Self, KvError> {
        let this = KvClient::without_session(seeds, config)?;
        let client = this.shared.client;
        let open = Request::without_session(Cmd::SessionOpen { client });
        match this.shared.write(&open).await? {
            Answer::Opened => {}
            other => return Err(unexpected(other)),
        }
        this.keep_session();
        Ok(this)
    }

    /// A client that only reads and watches, also where there is no majority to open a session. What it writes is refused as
    /// [`KvError::SessionExpired`].
    ///
    /// # Errors
    /// [`KvError::Nonsense`] if the system gives no random number.
    pub fn without_session(seeds: Vec<String>, config: ClientConfig) -> Result<Self, KvError> {
        let client = random().ok_or(KvError::Nonsense)?;
        let attempt = config.attempt;
        let shared = Arc::new(ClientShared {
            nodes: Nodes::new(seeds, config, wire_version::<u64>()),
            client,
            attempt,
            places: Arc::default(),
            seen: AtomicU64::new(0),
            beat: Mutex::default(),
        });
        Ok(KvClient { shared })
    }

    /// Writes a value. Its revision.
    ///
    /// # Errors
    /// [`KvError`], as for all that follow.
    ///
    /// # Cancel safety
    /// It may be written or not, once.
    pub async fn put(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<u64, KvError> {
        let (key, value) = (key.into(), value.into());
        self.written(Cmd::Put {
            key,
            value,
            lease: None,
        })
        .await
    }

    /// Deletes a record. Whether there was one.
    ///
    /// # Cancel safety
    /// As [`KvClient::put`].
    pub async fn delete(&self, key: impl Into<Bytes>) -> Result<bool, KvError> {
        match self.execute(Cmd::Delete { key: key.into() }).await? {
            Answer::Deleted { existed, .. } => Ok(existed),
            other => Err(unexpected(other)),
        }
    }

    /// Writes (`Some`) or deletes (`None`) if what is there is as expected: its revision, or what is there instead.
    ///
    /// # Cancel safety
    /// As [`KvClient::put`].
    pub async fn cas(
        &self,
        key: impl Into<Bytes>,
        expect: Expect,
        value: Option<Bytes>,
    ) -> Result<Result<u64, Option<Versioned>>, KvError> {
        let key = key.into();
        let cmd = Cmd::Cas {
            key,
            expect,
            value,
            lease: None,
        };
        match self.execute(cmd).await? {
            Answer::Written { rev } | Answer::Deleted { rev, .. } => Ok(Ok(rev)),
            Answer::NotExpected { current } => Ok(Err(current)),
            other => Err(unexpected(other)),
        }
    }

    /// Writes where nothing is, for ever.
    ///
    /// # Cancel safety
    /// As [`KvClient::put`].
    pub async fn write_once(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<WriteOnce, KvError> {
        let (key, value) = (key.into(), value.into());
        match self.execute(Cmd::WriteOnce { key, value }).await? {
            Answer::Written { rev } => Ok(WriteOnce::Written(rev)),
            Answer::Already(current) => Ok(WriteOnce::Already(current)),
            other => Err(unexpected(other)),
        }
    }

    /// Does one of two lists of operations: [`Answer::Txn`].
    ///
    /// # Cancel safety
    /// All of it may be done or nothing, once.
    pub async fn txn(&self, txn: Txn) -> Result<Answer, KvError> {
        match self.execute(Cmd::Txn(txn)).await? {
            answer @ Answer::Txn { .. } => Ok(answer),
            other => Err(unexpected(other)),
        }
    }

    /// Does any command of this session, once.
    ///
    /// # Cancel safety
    /// It may be done or not, once.
    pub async fn execute(&self, cmd: Cmd) -> Result<Answer, KvError> {
        let place = self.shared.places.take().await;
        let request = Request {
            client: self.shared.client,
            seq: place.seq,
            ack_below: place.ack_below,
            cmd,
        };
        match self.shared.write(&request).await? {
            Answer::Refused(Refusal::SessionExpired | Refusal::Stale) => {
                Err(KvError::SessionExpired)
            }
            Answer::Refused(refusal) => Err(KvError::Refused(refusal)),
            answer => Ok(answer),
        }
    }

    /// The record at a key.
    ///
    /// # Cancel safety
    /// Nothing has changed.
    pub async fn get(
        &self,
        key: impl Into<Bytes>,
        consistency: Consistency,
    ) -> Result<Option<Versioned>, KvError> {
        let found = self.find(key, consistency).await?;
        Ok(found.records.into_iter().next().map(|(_, record)| record))
    }

    /// The record at a key, and how old the answer may be.
    ///
    /// # Cancel safety
    /// Nothing has changed.
    pub async fn find(
        &self,
        key: impl Into<Bytes>,
        consistency: Consistency,
    ) -> Result<Found, KvError> {
        let query = Query::Key(key.into());
        self.read(Read { consistency, query }).await
    }

    /// Records whose keys begin with `prefix`, behind the key `after`: as many as one answer holds.
    ///
    /// # Cancel safety
    /// Nothing has changed.
    pub async fn range(
        &self,
        prefix: impl Into<Bytes>,
        after: Option<Bytes>,
        consistency: Consistency,
    ) -> Result<Found, KvError> {
        let query = Query::Range {
            prefix: prefix.into(),
            after,
        };
        self.read(Read { consistency, query }).await
    }

    /// The last entry of the log that this session knows of, by its answers, reads and watches: what [`Consistency::Sequential`] takes.
    pub fn token(&self) -> u64 {
        self.shared.seen.load(Ordering::Relaxed)
    }

    /// What happened to keys with this prefix after a revision; waits up to some seconds if nothing has. Goes on at what it returns:
    /// no event is lost, none comes twice.
    ///
    /// # Errors
    /// [`KvError::Compacted`].
    ///
    /// # Cancel safety
    /// No event is lost: whoever asks again from the same revision gets them.
    pub async fn watch(
        &self,
        prefix: impl Into<Bytes>,
        after: u64,
    ) -> Result<(Vec<super::Event>, u64), KvError> {
        let nodes = &self.shared.nodes;
        let wait = nodes.patience() / 2;
        let watch = Watch {
            prefix: prefix.into(),
            after,
            wait_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX),
        };
        // It may wait for as long as it says, and for an answer as any other call.
        let attempt = wait + self.shared.attempt;
        match nodes.ask(WATCH, &watch, Who::Watcher, attempt).await? {
            Watched::Events { events, upto } => {
                if upto > after {
                    self.shared.see(upto);
                }
                Ok((events, upto))
            }
            Watched::Compacted => Err(KvError::Compacted),
        }
    }

    /// Ends the session.
    ///
    /// # Cancel safety
    /// The session ends now or, as one that was dropped, by itself.
    pub async fn close(self) -> Result<(), KvError> {
        let client = self.shared.client;
        let close = Request::without_session(Cmd::SessionClose { client });
        self.shared.write(&close).await?;
        Ok(())
    }

    async fn read(&self, read: Read) -> Result<Found, KvError> {
        let shared = &self.shared;
        let asked = shared.nodes.ask(READ, &read, Who::Any, shared.attempt);
        let found: Found = asked.await?;
        shared.see(found.applied_index);
        Ok(found)
    }

    async fn written(&self, cmd: Cmd) -> Result<u64, KvError> {
        match self.execute(cmd).await? {
            Answer::Written { rev } => Ok(rev),
            other => Err(unexpected(other)),
        }
    }

    /// Says now and then that the session is in use, and learns who the members are, as long as anybody has it.
    fn keep_session(&self) {
        let weak = Arc::downgrade(&self.shared);
        let task = tokio::spawn(async move {
            loop {
                tokio::time::sleep(SESSION_BEAT).await;
                let Some(shared) = weak.upgrade() else { return };
                let renew = Renew::Session(shared.client);
                match shared.renew(renew).await {
                    Ok(false) => return tracing::debug!("the session has expired"),
                    Ok(true) => {
                        // Briefly: the next beat matters more.
                        let syncing = shared.nodes.sync_members();
                        let _ = tokio::time::timeout(SESSION_BEAT / 5, syncing).await;
                    }
                    Err(_) => {}
                }
            }
        });
        let mut beat = self
            .shared
            .beat
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        *beat = Some(task);
    }
}

impl ClientShared {
    fn see(&self, index: u64) {
        self.seen.fetch_max(index, Ordering::Relaxed);
    }

    /// Has a request executed, as often as it takes. Whatever is answered was so when the log was as far as the session now knows.
    async fn write(&self, request: &Request) -> Result<Answer, KvError> {
        let asked = self.nodes.ask(WRITE, request, Who::Leader, self.attempt);
        let Written { index, answer } = asked.await?;
        self.see(index);
        Ok(answer)
    }

    async fn renew(&self, renew: Renew) -> Result<bool, KvError> {
        let asked = self.nodes.ask(RENEW, &renew, Who::Leader, self.attempt);
        asked.await
    }
}

fn unexpected(answer: Answer) -> KvError {
    match answer {
        Answer::Refused(refusal) => KvError::Refused(refusal),
        _ => KvError::Nonsense,
    }
}

/// A number that nobody else has, not 0.
fn random() -> Option<u128> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).ok()?;
    Some(u128::from_be_bytes(bytes).max(1))
}

/// What one call came to, for those that are repeated.
fn is_certain(error: &RpcError) -> bool {
    !error.maybe_executed()
}
