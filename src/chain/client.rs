//! The client, which follows the membership and retries across failovers.

mod follower;

use std::collections::BTreeSet;
use std::marker::PhantomData;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use aqueduct_raft::internal::ClientSession;
use aqueduct_rpc::internal::{CallWindow, TaskClock, connection_class, size_class};
use aqueduct_rpc::msg::{Codec, Postcard, RpcError, code};
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use self::follower::{Follower, Plane};
use crate::error::ChainError;
use crate::history::History;
use crate::interface::{Comparisons, Interface};
use crate::machine::{MESSAGE_BYTES_MAX, Outcome, StateMachine, Write};
use crate::membership::{Chain, Member};
use crate::peers::{Peers, call_until_stalled};
use crate::replica::Rejection;
use crate::wire::{ChainName, NodeStatus, READ, STATUS, WRITE};

const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// The limit on reads in flight, and separately on writes in flight. Both together stay within what
/// one connection allows.
const CALLS_MAX: u8 = 120;
/// The limit on writes in flight of each size class. The largest leave room for the others, and
/// still exceed what the head accepts at once.
const WRITES_MAX: [u8; 3] = [CALLS_MAX, CALLS_MAX, 30];

/// Settings for a [`ChainClient`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClientConfig {
    /// The cluster ID of the control plane.
    pub cluster: u128,
    /// The chain's name.
    pub chain: String,
    /// The total timeout of a call, including retries. Default 10 s.
    pub timeout: Duration,
    /// The settings of its connections to replicas and to the control plane, such as secure mode.
    pub transport: aqueduct_proto::Config,
}

impl ClientConfig {
    /// Returns the default settings for a chain.
    pub fn new(cluster: u128, chain: impl Into<String>) -> Self {
        ClientConfig {
            cluster,
            chain: chain.into(),
            timeout: Duration::from_secs(10),
            transport: aqueduct_proto::Config::default(),
        }
    }
}

/// The replica to send a read to. Every choice is linearizable. A replica whose state differs from the
/// head's sends the read there.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ReadFrom {
    /// The tail, which answers in one round trip.
    #[default]
    Tail,
    /// All members in rotation. A member asks the tail if a write in flight affects the answer.
    Any,
    /// The member with this ID, such as the nearest. If it fails, the others are used.
    Replica(u64),
}

/// A client of one chain. Each write is applied at most once, across retries and failovers.
///
/// Clones share the connections and the session. See [`ChainNode`](crate::ChainNode) for an example.
///
/// A client stays with its chain, also through a recovery and with a restored or new control plane.
/// It never uses another chain of the same name, whether the control plane names that or a member's
/// address leads to it. Its calls then fail with [`ChainError::Unavailable`], which says so.
///
/// A command, query or answer that postcard cannot read fails with [`ChainError::Invalid`], and
/// such a response with [`ChainError::Unknown`]. A client never calls a replica whose types differ so
/// that either side would misread the other. A read then goes to another member. If there is none, or
/// the call is a write, it fails with [`ChainError::Incompatible`].
///
/// # Overload
///
/// A client runs up to 120 reads and 120 writes at once, of which 30 may exceed 64 KiB. Further
/// calls wait, and their timeout includes that wait. Once a call has taken longer than its timeout,
/// the client sends fewer at once until the overload ends, as [`KvClient`](aqueduct_kv::KvClient)
/// does with its writes. It too keeps at least one call of each size in flight, so it cannot help
/// if there are too many busy clients.
#[derive(Debug)]
pub struct ChainClient<S> {
    shared: Arc<Shared>,
    machine: PhantomData<fn() -> S>,
}

#[derive(Debug)]
struct Shared {
    chain: watch::Receiver<Arc<Chain>>,
    /// Whether the control plane has another chain of this name.
    is_replaced: Arc<AtomicBool>,
    peers: Arc<Peers>,
    types: Comparisons,
    timeout: Duration,
    clock: TaskClock,
    session: ClientSession,
    reads: CallWindow,
    writes: [CallWindow; 3],
    all_writes: Semaphore,
    /// The duration of the last read attempt that succeeded, or the timeout if a read has failed since.
    read_latency: Mutex<Duration>,
    rotation: AtomicUsize,
    _follower: JoinSet<()>,
}

/// What the attempts of one call have found.
#[derive(Default)]
struct Attempts {
    maybe_applied: bool,
    why: Option<String>,
}

/// What one attempt has found.
enum Reply<A> {
    Answer(A),
    Rejected(Rejection),
    /// The request was not sent, because of this difference.
    OtherTypes(String),
}

impl<S> Clone for ChainClient<S> {
    fn clone(&self) -> Self {
        ChainClient {
            shared: self.shared.clone(),
            machine: PhantomData,
        }
    }
}

impl<S: StateMachine> ChainClient<S> {
    /// Looks up a chain, given the addresses of the control plane.
    ///
    /// # Errors
    /// [`ChainError::UnknownChain`], [`ChainError::Control`], [`ChainError::Incompatible`], or
    /// [`ChainError::Invalid`] for a malformed name.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn connect(control: Vec<String>, config: ClientConfig) -> Result<Self, ChainError> {
        let interface = Interface::of::<S>().map_err(ChainError::Invalid)?;
        let shared = Shared::connect(control, config, S::NAME, interface).await?;
        Ok(ChainClient {
            shared: Arc::new(shared),
            machine: PhantomData,
        })
    }

    /// Applies a command, and returns once it is on the disk of every member.
    ///
    /// # Errors
    /// After [`ChainError::Unknown`], it may have been applied. After other errors it was not.
    ///
    /// # Cancel safety
    /// A cancelled command is applied once or not at all.
    pub async fn execute(&self, command: &S::Command) -> Result<S::Response, ChainError> {
        let response = self.shared.execute(encode(command)?).await?;
        let response = Postcard.decode(&response);
        response.map_err(|error| ChainError::Unknown(format!("invalid response: {error}")))
    }

    /// Reads the state. The answer reflects every write that completed before the call.
    ///
    /// # Errors
    /// [`ChainError::Unavailable`], [`ChainError::Invalid`] or [`ChainError::Incompatible`].
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn query(&self, query: &S::Query, from: ReadFrom) -> Result<S::Answer, ChainError> {
        let (shared, body) = (&self.shared, encode(query)?);
        let first = shared.rotation.fetch_add(1, Ordering::Relaxed);
        let choose = |chain: &Chain, attempt: usize| {
            let start = match from {
                ReadFrom::Tail => None,
                ReadFrom::Any => Some(first),
                ReadFrom::Replica(id) => chain.members.iter().position(|it| it.id == id),
            };
            let start = start.unwrap_or(chain.members.len() - 1);
            start.wrapping_add(attempt) % chain.members.len()
        };
        let mut attempts = Attempts::default();
        let mut slot = shared.reads.enter();
        let reading = async {
            slot.ready().await;
            shared.call(READ, body, choose, &mut attempts).await
        };
        let answer = timeout(shared.timeout, reading).await;
        slot.finish();
        answer.unwrap_or_else(|_| {
            *shared.read_latency() = shared.timeout;
            Err(ChainError::Unavailable(attempts.why()))
        })
    }

    /// Returns the latest membership that this client has seen.
    pub fn chain(&self) -> Chain {
        Chain::clone(&self.shared.chain.borrow())
    }

    /// Asks one replica for its status, once.
    ///
    /// # Errors
    /// [`ChainError::Unavailable`].
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn status(&self, replica: &Member) -> Result<NodeStatus, ChainError> {
        let call = self.shared.peers.call(replica, STATUS, Bytes::new());
        let why = match timeout(self.shared.timeout / 4, call).await {
            Ok(Ok(Ok(status))) => return Ok(status),
            Ok(Ok(Err(rejection))) => rejection.to_string(),
            Ok(Err(error)) => error.to_string(),
            Err(_) => Attempts::default().why(),
        };
        Err(ChainError::Unavailable(why))
    }
}

impl Shared {
    async fn connect(
        control: Vec<String>,
        config: ClientConfig,
        machine: &'static str,
        interface: Interface,
    ) -> Result<Self, ChainError> {
        let name = ChainName::new(config.cluster, &config.chain).map_err(ChainError::Invalid)?;
        let mut kv = aqueduct_kv::ClientConfig::new(config.cluster);
        (kv.timeout, kv.transport) = (config.timeout, config.transport.clone());
        let plane = Plane {
            addresses: control,
            config: kv,
            name: config.chain.clone(),
        };
        let control = plane.connect().map_err(ChainError::Control)?;
        let view = control.read().await.map_err(ChainError::Control)?;
        let chain = view.chain(machine).map_err(ChainError::Incompatible)?;
        let chain = chain.ok_or(ChainError::UnknownChain(config.chain))?;
        let checked = view.check_types(&chain, |it| interface.check_commands(it));
        checked.map_err(ChainError::Incompatible)?;
        let peers = Arc::new(Peers::new(name, config.transport, Vec::new()));
        peers.retain(&chain);
        let (publish, chain) = watch::channel(Arc::new(chain));
        let (mut tasks, is_replaced) = (JoinSet::new(), Arc::<AtomicBool>::default());
        let follower = Follower {
            plane,
            machine,
            publish,
            is_replaced: is_replaced.clone(),
            peers: peers.clone(),
        };
        tasks.spawn(follower.run(control, view.rev));
        Ok(Shared {
            chain,
            is_replaced,
            peers,
            types: Comparisons::new(interface),
            timeout: config.timeout,
            clock: TaskClock::start(),
            session: ClientSession::default(),
            reads: CallWindow::new(CALLS_MAX.into(), config.timeout),
            writes: WRITES_MAX.map(|it| CallWindow::new(it.into(), config.timeout)),
            all_writes: Semaphore::new(CALLS_MAX.into()),
            read_latency: Mutex::default(),
            rotation: AtomicUsize::new(getrandom::u32().unwrap_or(0) as usize),
            _follower: tasks,
        })
    }

    async fn execute(&self, command: Bytes) -> Result<Bytes, ChainError> {
        let (mut opening, mut attempts) = (Attempts::default(), Attempts::default());
        let mut slot = self.writes[size_class(command.len())].enter();
        let executing = async {
            slot.ready().await;
            // The semaphore is never closed.
            let _permit = self.all_writes.acquire().await;
            loop {
                let ticket = self.session.ticket(self.open_session(&mut opening)).await?;
                let key = ticket.key;
                let write = Write::Command {
                    session: key.client,
                    seq: key.seq,
                    ack_below: key.ack_below,
                    command: command.clone(),
                };
                if let Outcome::Applied(response) = self.write(&write, &mut attempts).await? {
                    return Ok(response);
                }
                let expired = self.session.on_expired(ticket, attempts.maybe_applied);
                expired.map_err(ChainError::Unknown)?;
            }
        };
        let result = timeout(self.timeout, executing).await;
        slot.finish();
        match result {
            Ok(Err(ChainError::Invalid(why) | ChainError::Incompatible(why)))
                if attempts.maybe_applied =>
            {
                Err(ChainError::Unknown(why))
            }
            Ok(result) => result,
            Err(_) if attempts.maybe_applied => Err(ChainError::Unknown(attempts.why())),
            Err(_) => Err(ChainError::Unavailable(
                attempts.why.unwrap_or(opening.why()),
            )),
        }
    }

    fn read_latency(&self) -> MutexGuard<'_, Duration> {
        self.read_latency
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    async fn open_session(&self, attempts: &mut Attempts) -> Result<u128, ChainError> {
        // The write's index makes the session ID unique. The nonce keeps it unique if the chain is
        // recovered from old data and reuses indexes.
        let open = Write::Open(History::open_session(getrandom::u64().unwrap_or(0)));
        match self.write(&open, attempts).await? {
            Outcome::Opened(id) => Ok(id),
            _ => Err(ChainError::Incompatible("no session was opened".into())),
        }
    }

    async fn write(&self, write: &Write, attempts: &mut Attempts) -> Result<Outcome, ChainError> {
        let body = Postcard.encode_unchecked(write).map_err(invalid)?;
        self.call(WRITE, body, |_, _| 0, attempts).await
    }

    /// Calls the member at the position that `choose` returns for each attempt, until one answers.
    async fn call<A: DeserializeOwned>(
        &self,
        method: u16,
        body: Bytes,
        choose: impl Fn(&Chain, usize) -> usize,
        attempts: &mut Attempts,
    ) -> Result<A, ChainError> {
        let (mut chains, mut pause) = (self.chain.clone(), PAUSE_MIN);
        // Another member can serve a read, but only the head can serve a write.
        let stall = (method == READ).then(|| read_stall(*self.read_latency(), self.timeout));
        let (mut incompatible, mut needs_head) = (BTreeSet::new(), false);
        for attempt in 0.. {
            if self.is_replaced.load(Ordering::Relaxed) {
                attempts.why = Some("the control plane now has another chain of this name".into());
                sleep(PAUSE_MAX).await;
                continue;
            }
            let chain = chains.borrow_and_update().clone();
            let position = match std::mem::take(&mut needs_head) {
                true => 0,
                false => choose(&chain, attempt),
            };
            let member = &chain.members[position];
            let began = self.clock.now();
            // If this future is cancelled, the request may have been sent.
            let before = std::mem::replace(&mut attempts.maybe_applied, true);
            let has_left = |chain: &Arc<Chain>| !chain.role(member.lease).is_member();
            let result = tokio::select! {
                biased;
                result = self.attempt(member, method, body.clone(), stall) => result,
                _ = chains.wait_for(has_left) => Err(RpcError::Unknown("it was removed".into())),
            };
            attempts.maybe_applied = before || result.as_ref().is_err_and(RpcError::maybe_executed);
            let why = match result {
                Ok(Reply::Answer(answer)) => {
                    if method == READ {
                        *self.read_latency() = self.clock.now() - began;
                    }
                    return Ok(answer);
                }
                Ok(Reply::OtherTypes(why)) => {
                    incompatible.insert(member.lease);
                    let mut choices = (0..chain.members.len()).map(|it| choose(&chain, it));
                    if choices.all(|at| incompatible.contains(&chain.members[at].lease)) {
                        let why = format!("replica {}: {why}", member.id);
                        return Err(ChainError::Incompatible(why));
                    }
                    why
                }
                Ok(Reply::Rejected(Rejection::Invalid(why))) => {
                    return Err(ChainError::Invalid(why));
                }
                Ok(Reply::Rejected(Rejection::OtherState)) if position > 0 => {
                    needs_head = true;
                    continue;
                }
                Ok(Reply::Rejected(rejection)) => rejection.to_string(),
                Err(RpcError::Remote(it))
                    if matches!(it.code, code::TOO_LARGE | code::MALFORMED) =>
                {
                    return Err(ChainError::Invalid(it.text));
                }
                Err(error) => error.to_string(),
            };
            attempts.why = Some(format!(
                "replica {} at {}: {why}",
                member.id, member.address
            ));
            let left = (began + pause) - self.clock.now();
            let _ = timeout(left, chains.wait_for(|it| it.epoch != chain.epoch)).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
        Err(ChainError::Unavailable(attempts.why()))
    }

    /// Calls a member once, and fails if a step makes no progress for `stall`.
    async fn attempt<A: DeserializeOwned>(
        &self,
        member: &Member,
        method: u16,
        body: Bytes,
        stall: Option<Duration>,
    ) -> Result<Reply<A>, RpcError> {
        let connecting = async {
            let replica = self
                .peers
                .connect(member, connection_class(body.len()))
                .await?;
            let checked = self.types.check(&replica, method).await?;
            Ok::<_, RpcError>(checked.map(|()| replica))
        };
        let connected = timeout(stall.unwrap_or(Duration::MAX), connecting).await;
        match connected.map_err(|_| RpcError::NotSent("connecting timed out".into()))?? {
            Ok(replica) => {
                let result = call_until_stalled(&replica, method, body, stall).await?;
                Ok(result.map_or_else(Reply::Rejected, Reply::Answer))
            }
            Err(why) => Ok(Reply::OtherTypes(why)),
        }
    }
}

/// Returns how long a read may stall before it is repeated at the next member. Repeating reads that
/// are only slow would multiply an overload.
fn read_stall(latency: Duration, timeout: Duration) -> Duration {
    latency
        .saturating_mul(2)
        .clamp(timeout / 3, timeout - timeout / 4)
}

impl Attempts {
    fn why(&self) -> String {
        self.why.clone().unwrap_or("no response in time".into())
    }
}

fn encode<T: Serialize + DeserializeOwned>(request: &T) -> Result<Bytes, ChainError> {
    let bytes = Postcard.encode(request).map_err(invalid)?;
    match bytes.len() {
        0..=MESSAGE_BYTES_MAX => Ok(bytes),
        len => Err(invalid(format!(
            "the request has {len} bytes; the limit is {MESSAGE_BYTES_MAX}"
        ))),
    }
}

fn invalid(why: impl ToString) -> ChainError {
    ChainError::Invalid(why.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_reads_are_repeated_later_but_within_the_timeout() {
        let stall = |it| read_stall(Duration::from_secs(it), Duration::from_secs(12)).as_secs();
        assert_eq!([0, 3, 12].map(stall), [4, 6, 9]);
    }
}
