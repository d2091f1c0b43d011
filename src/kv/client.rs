//! [`KvClient`], which finds the leader and retries requests, with each write applied at most once.

mod addresses;
mod backup;
mod connections;
mod founding;
mod leader_lookup;
mod lease;
mod list;
mod members;
mod probe;
mod router;
mod sequence;

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use aqueduct_raft::internal::WIRE_VERSION;
use aqueduct_rpc::internal::{CallWindow, size_class};
use bytes::Bytes;
use portable_atomic::AtomicU64;
use tokio::task::JoinHandle;

use super::answer::{Answer, Refusal, Versioned};
use super::command::{Cmd, Expect, Request, Txn};
use super::events::Watched;
use super::protocol::{
    Consistency, Found, Query, READ, RENEW, Read, Renew, WATCH, WRITE, Watch, Written,
};
pub use lease::{Lease, LockGuard};
pub use probe::Probe;
use router::{Router, Target};
use sequence::{SequenceWindow, WINDOW};

/// The interval between session renewals. A session that is not renewed expires after
/// [`SESSION_TTL`](super::SESSION_TTL).
const SESSION_RENEWAL_INTERVAL: Duration = Duration::from_secs(15);

/// The limit on running writes of each size class. A node processes 64 of the largest at once.
const WRITES_MAX: [u32; 3] = [WINDOW, WINDOW, 64];

/// Settings for a [`KvClient`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClientConfig {
    /// The cluster ID.
    pub cluster: u128,
    /// The total timeout of a call, including retries. Default 10 s. A client runs up to 200
    /// writes at once, and the timeout of a further one starts when it is among them.
    pub timeout: Duration,
    /// How long one attempt may make no progress. Default 1 s. It doubles within a call whenever an
    /// attempt times out. A read can be served by any node, so its first attempts are shorter,
    /// starting at a quarter of this timeout. A write waits for as long as its node is heard from
    /// and no other node leads.
    ///
    /// Raise it if requests usually take longer, to avoid the retries.
    #[doc(alias = "attempt_timeout")]
    pub attempt: Duration,
    /// The node to try first for reads and watches. The default is the last known leader. Every
    /// node can serve linearizable reads.
    ///
    /// A linearizable read at a follower takes up to three RTTs between nodes.
    #[doc(alias = "preferred_node")]
    pub near: Option<String>,
    /// The settings of the client's connections, such as secure mode.
    pub transport: aqueduct_proto::Config,
}

impl ClientConfig {
    /// Returns the default settings for a cluster.
    pub fn new(cluster: u128) -> Self {
        ClientConfig {
            cluster,
            timeout: Duration::from_secs(10),
            attempt: Duration::from_secs(1),
            near: None,
            transport: aqueduct_proto::Config::default(),
        }
    }
}

/// The reason why a call failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KvError {
    /// No node could serve the call in time. It was not applied.
    #[error("cluster unavailable after {tried} attempts: {why}")]
    Unavailable {
        /// The number of attempts.
        tried: u32,
        /// The last error.
        why: String,
    },
    /// The call timed out, and may have been or may still be applied.
    #[error("the request timed out; it may have been applied")]
    Unknown,
    /// The session has expired, and the outcome of a retried command is unknown. Connect again.
    #[error("the session has expired")]
    SessionExpired,
    /// The state machine refused the command.
    #[error(transparent)]
    Refused(Refusal),
    /// Events under the watched prefix may have been discarded by every node. Read the current
    /// state and watch from its revision.
    #[error("the requested events are no longer available; read again and watch from there")]
    Compacted,
    /// The lease was lost, along with everything attached to it.
    #[error("the lease has expired or was revoked")]
    NotHeld,
    /// The cluster rejected the request for this reason.
    #[error("refused: {0}")]
    Invalid(String),
    /// A node sent an invalid response.
    #[error("a node sent an invalid response")]
    #[doc(alias = "InvalidResponse")]
    Nonsense,
    /// The cluster that the client has used does not answer, and another one does, which was created,
    /// restored or recovered separately. The call was not applied. A new client would use that
    /// cluster, which may lack writes that this client has seen.
    #[error("another cluster answers at {address}; the one that this client has used does not")]
    OtherFounding {
        /// The address of one of the other cluster's nodes.
        address: String,
    },
}

/// The result of [`KvClient::write_once`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WriteOnce {
    /// The key was created at this revision.
    Written(u64),
    /// The key already exists and is unchanged.
    Already(Versioned),
}

/// A client session with a cluster. Each write is applied at most once, across retries and
/// failovers.
///
/// Clones share the session, which expires a minute after the last one is dropped.
///
/// The client sends writes to the last known leader, and retries until its timeout. If the leader
/// is slow, it also asks the other nodes for a new one. A node that stops leading responds to its
/// pending requests at once, and the client repeats them at the new leader.
///
/// # Addresses
///
/// List only nodes of one cluster. The client stays with the cluster that first answers it, which it
/// knows by the founding ID that a cluster gets when it is created, restored or recovered. If only
/// another one answers later, even at a listed address, calls fail with [`KvError::OtherFounding`].
/// The client also uses the addresses that the members have stored. It learns those only over time, so
/// list several nodes for a failover.
///
/// The stored addresses may not work from the client's host, as with published container ports or a
/// load balancer. The client then finds the leader among the listed nodes. If it has not within
/// 100 ms or eight round trips, a follower forwards its writes, renewals and membership changes,
/// which adds a round trip between the nodes. The client looks for the leader again every 10 s.
///
/// # Overload
///
/// The client runs up to 200 writes at once, of which 64 may exceed 64 KiB. It runs fewer while
/// their responses fill the session's cache. Further writes wait, and their timeout starts only
/// when they run, so a bulk load can take arbitrarily long. Nothing bounds that queue, so a program
/// that may outpace the cluster for long should limit its pending writes.
///
/// Once a write has taken longer than [`ClientConfig::timeout`], the client adapts until the
/// overload ends:
///
/// * Waiting writes that can still finish in time go first. Those that have waited for longer than
///   the timeout still make up at least one in 16 of the writes that start.
/// * If writes time out in the cluster, the client sends fewer at once, so that each takes about
///   half of the timeout. The timeout keeps running while a write is held back for that reason. If
///   it ends there, the write fails with [`KvError::Unavailable`].
/// * A write that you cancel after it was sent counts as in flight for as long as other writes
///   take, because the cluster still executes it. Cancelling before the timeout is no sign of
///   overload.
///
/// Writes of up to 4 KiB, of up to 64 KiB and of more adapt separately, and the largest have their
/// own connection. Large writes that time out thus do not hold back small ones. Reads do not adapt.
///
/// Once the cluster has worked off its backlog, writes succeed in time at nearly the rate that it
/// can serve. But each client keeps at least one write of each size in flight. If the cluster
/// cannot serve one write of every busy client well within the timeout, most writes time out,
/// although many are applied.
///
/// # Cancel safety
/// A cancelled write is applied once or not at all.
#[derive(Clone, Debug)]
pub struct KvClient {
    shared: Arc<ClientShared>,
}

#[derive(Debug)]
struct ClientShared {
    router: Router,
    client: u128,
    /// The writes of each size class whose timeout is running. Others wait here without one, so a
    /// bulk load succeeds.
    started: [CallWindow; 3],
    /// The started writes that are in flight, which is all of them until one times out.
    sent: [CallWindow; 3],
    window: Arc<SequenceWindow>,
    /// The timeout of one attempt.
    attempt: Duration,
    /// The highest log index that this session has seen.
    seen: AtomicU64,
    renewal_task: Mutex<Option<JoinHandle<()>>>,
}

impl Drop for ClientShared {
    fn drop(&mut self) {
        let renewal_task = self
            .renewal_task
            .get_mut()
            .unwrap_or_else(PoisonError::into_inner);
        if let Some(renewal_task) = renewal_task.take() {
            renewal_task.abort();
        }
    }
}

impl KvClient {
    /// Opens a session, given the addresses of some nodes.
    ///
    /// The client also uses the addresses that these nodes report, but only if the node there
    /// belongs to the same cluster.
    ///
    /// # Errors
    /// [`KvError::Unavailable`], [`KvError::Unknown`] or [`KvError::Refused`].
    ///
    /// # Cancel safety
    /// A session that was already opened expires by itself.
    pub async fn connect(seeds: Vec<String>, config: ClientConfig) -> Result<Self, KvError> {
        let this = KvClient::without_session(seeds, config)?;
        let client = this.shared.client;
        let open = Request::without_session(Cmd::SessionOpen { client });
        match this.shared.write(&open).await? {
            Answer::Opened => {}
            other => return Err(unexpected(other)),
        }
        this.spawn_session_renewal();
        Ok(this)
    }

    /// Creates a read-only client, which needs no majority. Writes fail with
    /// [`KvError::SessionExpired`].
    ///
    /// # Errors
    /// [`KvError::Nonsense`] if the system's random generator fails.
    pub fn without_session(seeds: Vec<String>, config: ClientConfig) -> Result<Self, KvError> {
        let client = random().ok_or(KvError::Nonsense)?;
        let attempt = config.attempt;
        let shared = Arc::new(ClientShared {
            started: WRITES_MAX.map(|it| CallWindow::fixed(it, config.timeout)),
            sent: WRITES_MAX.map(|it| CallWindow::new(it, config.timeout)),
            router: Router::new(seeds, config, WIRE_VERSION),
            client,
            attempt,
            window: Arc::new(SequenceWindow::new(client)),
            seen: AtomicU64::new(0),
            renewal_task: Mutex::default(),
        });
        Ok(KvClient { shared })
    }

    pub(crate) fn founding_id(&self) -> Option<u128> {
        self.shared.router.founding_id()
    }

    pub(crate) fn last_refusal(&self) -> Option<String> {
        self.shared.router.last_refusal()
    }

    /// Writes a value and returns its revision.
    ///
    /// # Errors
    /// See [`KvError`].
    ///
    /// # Cancel safety
    /// A cancelled write is applied once or not at all.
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

    /// Deletes a key and returns whether it existed.
    ///
    /// # Cancel safety
    /// As [`KvClient::put`].
    pub async fn delete(&self, key: impl Into<Bytes>) -> Result<bool, KvError> {
        match self.execute(Cmd::Delete { key: key.into() }).await? {
            Answer::Deleted { existed, .. } => Ok(existed),
            other => Err(unexpected(other)),
        }
    }

    /// Writes (`Some`) or deletes (`None`) a key if the condition holds. Returns the new revision,
    /// or else the current record.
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

    /// Creates a key that can never be changed or deleted.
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

    /// Applies a transaction atomically and returns [`Answer::Txn`].
    ///
    /// # Cancel safety
    /// As [`KvClient::put`].
    pub async fn txn(&self, txn: Txn) -> Result<Answer, KvError> {
        match self.execute(Cmd::Txn(txn)).await? {
            answer @ Answer::Txn { .. } => Ok(answer),
            other => Err(unexpected(other)),
        }
    }

    /// Executes any command in this session.
    ///
    /// # Cancel safety
    /// As [`KvClient::put`].
    pub async fn execute(&self, cmd: Cmd) -> Result<Answer, KvError> {
        let mut place = self.shared.started[size_class(cmd.bytes())].enter();
        place.ready().await;
        let answer = self.shared.execute(cmd).await;
        place.finish();
        match answer? {
            Answer::Refused(Refusal::SessionExpired | Refusal::Stale) => {
                Err(KvError::SessionExpired)
            }
            Answer::Refused(refusal) => Err(KvError::Refused(refusal)),
            answer => Ok(answer),
        }
    }

    /// Reads a key.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn get(
        &self,
        key: impl Into<Bytes>,
        consistency: Consistency,
    ) -> Result<Option<Versioned>, KvError> {
        let found = self.find(key, consistency).await?;
        Ok(found.records.into_iter().next().map(|(_, record)| record))
    }

    /// Reads a key, along with the log index that the result reflects.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn find(
        &self,
        key: impl Into<Bytes>,
        consistency: Consistency,
    ) -> Result<Found, KvError> {
        let query = Query::Key(key.into());
        self.read(Read { consistency, query }).await
    }

    /// Reads one page of the keys that start with `prefix`. If a key is passed as `after`, the page
    /// begins with the first key that follows it.
    ///
    /// Later pages may be from later revisions. [`KvClient::list`] reads all keys at one.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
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

    /// Returns the latest log index that this session has seen, for [`Consistency::Sequential`].
    pub fn token(&self) -> u64 {
        self.shared.seen.load(Ordering::Relaxed)
    }

    /// Returns the changes under a prefix after a revision, waiting a few seconds if there are
    /// none.
    ///
    /// Continue from the returned revision to see every event once.
    ///
    /// A partitioned or removed node ends its watches after about two election timeouts, and the
    /// client moves to another. A watch that has missed nothing continues through unrelated writes
    /// and restarts. A response has at most 1 MiB, plus one revision.
    ///
    /// Each node keeps the latest 8,192 events or 16 MiB in memory, and a persistent summary of
    /// when other keys last changed. A watch fails only if no node has its events, or can rule them
    /// out. The summary holds 2,048 keys or prefixes, merges similar keys, and starts over when a
    /// node installs a snapshot.
    ///
    /// # Errors
    /// [`KvError::Compacted`] if the events are no longer available.
    ///
    /// # Cancel safety
    /// Calling again with the same revision loses no events.
    pub async fn watch(
        &self,
        prefix: impl Into<Bytes>,
        after: u64,
    ) -> Result<(Vec<super::Event>, u64), KvError> {
        let wait = self.shared.router.timeout() / 2;
        self.watch_for(prefix.into(), after, wait).await
    }

    /// Like [`KvClient::watch`], and waits this long for an event.
    async fn watch_for(
        &self,
        prefix: Bytes,
        after: u64,
        wait: Duration,
    ) -> Result<(Vec<super::Event>, u64), KvError> {
        let router = &self.shared.router;
        let watch = Watch {
            prefix,
            after,
            wait_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX),
        };
        // The timeout covers the long poll plus the time that any other attempt gets.
        let attempt = wait + self.shared.attempt;
        let mut watched = router
            .request(WATCH, &watch, Target::Watcher, attempt)
            .await?;
        // A node that has restarted or installed a snapshot retains fewer events, so try the other
        // nodes before reporting `Compacted`.
        let without_wait = Watch {
            wait_ms: 0,
            ..watch
        };
        let mut others = router.addresses().into_iter();
        let (events, upto) = loop {
            if let Watched::Events { events, upto } = watched {
                break (events, upto);
            }
            let address = others.next().ok_or(KvError::Compacted)?;
            watched = match router.request_at(&address, WATCH, &without_wait).await {
                Ok(watched @ Watched::Events { upto, .. }) if upto > after => watched,
                _ => Watched::Compacted,
            };
        };
        if upto > after {
            self.shared.advance_token(upto);
        }
        Ok((events, upto))
    }

    /// Closes the session.
    ///
    /// # Cancel safety
    /// If cancelled, the session is either closed or expires later, as if the client had been
    /// dropped.
    pub async fn close(self) -> Result<(), KvError> {
        let client = self.shared.client;
        let close = Request::without_session(Cmd::SessionClose { client });
        self.shared.write(&close).await?;
        Ok(())
    }

    async fn read(&self, read: Read) -> Result<Found, KvError> {
        let shared = &self.shared;
        let pending = shared
            .router
            .request(READ, &read, Target::Any, shared.attempt);
        let found: Found = pending.await?;
        shared.advance_token(found.applied_index);
        Ok(found)
    }

    async fn written(&self, cmd: Cmd) -> Result<u64, KvError> {
        match self.execute(cmd).await? {
            Answer::Written { rev } => Ok(rev),
            other => Err(unexpected(other)),
        }
    }

    /// Spawns a task that periodically renews the session and refreshes the member list, until the
    /// last clone of the client is dropped.
    fn spawn_session_renewal(&self) {
        let weak = Arc::downgrade(&self.shared);
        let task = tokio::spawn(async move {
            loop {
                tokio::time::sleep(SESSION_RENEWAL_INTERVAL).await;
                let Some(shared) = weak.upgrade() else { return };
                let renew = Renew::Session(shared.client);
                match shared.renew(renew).await {
                    Ok(false) => return tracing::debug!("the session has expired"),
                    Ok(true) => {
                        // Use a short timeout, so that the refresh does not delay the next renewal.
                        let syncing = shared.router.sync_members();
                        let _ = tokio::time::timeout(SESSION_RENEWAL_INTERVAL / 5, syncing).await;
                    }
                    Err(_) => {}
                }
            }
        });
        let mut renewal_task = self
            .shared
            .renewal_task
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        *renewal_task = Some(task);
    }
}

impl ClientShared {
    fn advance_token(&self, index: u64) {
        self.seen.fetch_max(index, Ordering::Relaxed);
    }

    /// Sends a command in this session, once the windows have room for it.
    async fn execute(&self, cmd: Cmd) -> Result<Answer, KvError> {
        let unsent = || KvError::Unavailable {
            tried: 0,
            why: "earlier writes have timed out, and this one was not sent".into(),
        };
        let (mut slot, timeout) = (
            self.sent[size_class(cmd.bytes())].enter(),
            self.router.timeout(),
        );
        let left = match tokio::time::timeout(timeout, slot.ready()).await {
            Ok(waited) if waited < timeout => timeout - waited,
            _ => return Err(unsent()),
        };
        let mut request = Request::without_session(cmd);
        let mut span = WINDOW;
        let answer = loop {
            let ticket = self.window.take(span, timeout).await.ok_or_else(unsent)?;
            slot.on_sent();
            let key = ticket.key;
            (request.client, request.seq, request.ack_below) = (key.client, key.seq, key.ack_below);
            match self.write_within(&request, left).await {
                // The refusal is final for this sequence number, so a new one is safe.
                Ok(Answer::Refused(Refusal::SessionFull)) if span > 1 => span = ticket.on_full(),
                answer => break answer.inspect(|answer| ticket.on_answer(answer)),
            }
        };
        slot.finish();
        answer
    }

    /// Sends a request to the leader, with retries. Records the response's log index as seen by
    /// this session, so that later sequential reads return a state that is at least as new.
    async fn write(&self, request: &Request) -> Result<Answer, KvError> {
        self.write_within(request, self.router.timeout()).await
    }

    async fn write_within(&self, request: &Request, timeout: Duration) -> Result<Answer, KvError> {
        let pending =
            self.router
                .request_within(WRITE, request, Target::Leader, self.attempt, timeout);
        let Written { index, answer } = pending.await?;
        self.advance_token(index);
        Ok(answer)
    }

    async fn renew(&self, renew: Renew) -> Result<bool, KvError> {
        let pending = self
            .router
            .request(RENEW, &renew, Target::Leader, self.attempt);
        pending.await
    }
}

fn unexpected(answer: Answer) -> KvError {
    match answer {
        Answer::Refused(refusal) => KvError::Refused(refusal),
        _ => KvError::Nonsense,
    }
}

/// Returns a random, nonzero session ID.
fn random() -> Option<u128> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).ok()?;
    Some(u128::from_be_bytes(bytes).max(1))
}
