//! One connection to a peer, for one class of calls: opened when it is wanted, and again when it has failed.
//!
//! It is opened by a task of its own. Who wants it waits only as long as his call may take; the handshake goes on, and the next call
//! finds it done.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use aqueduct_net::tokio::Endpoint;
use aqueduct_proto::time::Time;
use aqueduct_rpc::msg::tokio::RpcClient;
use aqueduct_rpc::msg::{Backoff, ClientConfig, Health, Hello};
use aqueduct_rpc::task_clock::TaskClock;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::MissedTickBehavior;

use super::alike::difference;
use super::verdict::{Failure, Track, Verdict};
use super::{PAUSE_MIN, lock};
use crate::identify::{Identifier, REFUSED};
use crate::keys::NodeKeys;

/// Handshakes with a silent peer that go on at once.
const HANDSHAKES_MAX: usize = 8;

/// Whom to connect to, and as whom.
#[derive(Clone, Debug)]
pub(super) struct Target {
    pub(super) endpoint: Endpoint,
    pub(super) addr: String,
    pub(super) hello: Hello,
    pub(super) keys: NodeKeys,
    pub(super) config: ClientConfig,
    /// For the handshake, and for looking the name up.
    pub(super) connect_timeout: Duration,
    /// The longest pause before it is tried again.
    pub(super) pause_max: Duration,
    pub(super) identifier: Option<Arc<Identifier>>,
    /// Why the last attempt to connect failed, unless a later one succeeded.
    pub(super) problem: Arc<Mutex<Option<String>>>,
    /// Where the name led last.
    pub(super) last_found: Arc<Mutex<Option<Arc<[SocketAddr]>>>>,
}

impl Target {
    async fn connect(self, to: Arc<[SocketAddr]>) -> Result<RpcClient, String> {
        let hello = self.hello.clone();
        let opening = RpcClient::connect_from(&self.endpoint, &to[..], hello, self.config);
        let client = opening.await.map_err(|error| error.to_string())?;
        self.keys
            .check(&self.hello.expect_node, client.peer_key())?;
        match difference(&self.hello, &client.peer()) {
            Some(why) => Err(why),
            None => Ok(client),
        }
    }

    /// Connects, and has the nodes identify themselves.
    async fn open(&self) -> Result<RpcClient, String> {
        let opened = tokio::time::timeout(self.connect_timeout, self.clone().handshake()).await;
        let client = opened.map_err(|_| "the handshake timed out".to_owned())??;
        if let Some(identifier) = &self.identifier {
            identifier.identify(&client, self.connect_timeout).await?;
        }
        Ok(client)
    }

    fn admits(&self, client: &RpcClient) -> bool {
        let identifier = self.identifier.as_ref();
        identifier.is_none_or(|identifier| identifier.gate.admits(&client.peer()))
    }

    fn note(&self, problem: Option<&String>) {
        let before = std::mem::replace(&mut *lock(&self.problem), problem.cloned());
        if let Some(why) =
            problem.filter(|it| it.starts_with(REFUSED) && before.as_ref() != problem)
        {
            tracing::warn!(
                "the node at {} is {}",
                self.addr.escape_debug(),
                why.escape_debug()
            );
        }
    }

    /// Where the name leads; where it led last, if nobody says so soon: the way to those who know it may be cut, too.
    async fn look_up(&self) -> Result<Arc<[SocketAddr]>, String> {
        let last = lock(&self.last_found).clone();
        let lookup = tokio::net::lookup_host(self.addr.as_str());
        let found: Arc<[SocketAddr]> = match last {
            None => lookup.await.map_err(|error| error.to_string())?.collect(),
            Some(last) => match tokio::time::timeout(self.pause_max, lookup).await {
                Ok(Ok(found)) => found.collect(),
                _ => last,
            },
        };
        *lock(&self.last_found) = Some(found.clone());
        Ok(found)
    }

    /// Begins a handshake, and another one after each pause in which nobody has answered: the SYNs of one leave ever more seldom, and a way
    /// that heals is to be found at once.
    async fn handshake(self) -> Result<RpcClient, String> {
        // Once for all of them: a lookup that nobody waits for any more goes on in a thread of the runtime's.
        let to = self.look_up().await?;
        let mut handshakes = JoinSet::new();
        let mut later = VecDeque::new();
        // The first one stays, for a peer that is too far or too busy to answer the others in their time.
        handshakes.spawn(self.clone().connect(to.clone()));
        let mut pauses = tokio::time::interval(self.pause_max * 2);
        // After a pause of the process the answers are read first.
        pauses.set_missed_tick_behavior(MissedTickBehavior::Delay);
        pauses.tick().await;
        loop {
            tokio::select! {
                biased;
                Some(ended) = handshakes.join_next() => {
                    // Those that were given up have ended, too.
                    if let Ok(ended) = ended {
                        return ended;
                    }
                }
                _ = pauses.tick() => {
                    if later.len() + 1 == HANDSHAKES_MAX {
                        later.pop_front().inspect(AbortHandle::abort);
                    }
                    later.push_back(handshakes.spawn(self.clone().connect(to.clone())));
                }
            }
        }
    }
}

#[derive(Clone, Debug)]
enum Phase {
    /// Nobody opens it before `until`; why the last attempt failed.
    Closed {
        until: Time,
        why: String,
    },
    Opening,
    /// The count of openings tells a connection from those before it.
    Open(RpcClient, u64),
}

#[derive(Debug)]
struct State {
    track: Track,
    backoff: Backoff,
    /// Attempts that succeeded.
    opened: u64,
}

#[derive(Debug)]
pub(super) struct Connection {
    target: Target,
    clock: TaskClock,
    phase: watch::Sender<Phase>,
    state: Mutex<State>,
}

impl Connection {
    pub(super) fn new(target: Target, clock: TaskClock, seed: u64) -> Self {
        let (until, why) = (Time::ZERO, String::new());
        let pause_max = target.pause_max;
        Connection {
            target,
            clock,
            phase: watch::Sender::new(Phase::Closed { until, why }),
            state: Mutex::new(State {
                track: Track::default(),
                backoff: Backoff::new(PAUSE_MIN, pause_max, seed),
                opened: 0,
            }),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The open connection; opens it, and waits for that no longer than `patience`.
    pub(super) async fn client(
        self: &Arc<Self>,
        patience: Duration,
    ) -> Result<(RpcClient, u64), Failure> {
        let mut changes = self.phase.subscribe();
        if self.begins() {
            tokio::spawn(self.clone().open());
        }
        let is_decided = |phase: &Phase| !matches!(phase, Phase::Opening);
        let decided = tokio::time::timeout(patience, changes.wait_for(is_decided)).await;
        let phase = decided.map(|decided| decided.map(|phase| phase.clone()));
        match phase {
            Ok(Ok(Phase::Open(client, number))) => Ok((client, number)),
            Ok(Ok(Phase::Closed { why, .. })) => Err(Failure::NotConnected(why)),
            _ => Err(Failure::NotConnected(
                "the handshake is still in progress".to_owned(),
            )),
        }
    }

    /// Whether the caller is to open it: it is closed, and the pause is over.
    fn begins(&self) -> bool {
        let now = self.clock.now();
        self.phase.send_if_modified(|phase| {
            let is_due = match phase {
                Phase::Closed { until, .. } => *until <= now,
                Phase::Opening => false,
                Phase::Open(client, _) => !client.is_open() || !self.target.admits(client),
            };
            if is_due {
                *phase = Phase::Opening;
            }
            is_due
        })
    }

    async fn open(self: Arc<Self>) {
        let opened = self.target.open().await;
        self.target.note(opened.as_ref().err());
        let phase = match opened {
            Ok(client) => {
                let mut state = self.lock();
                state.track.on_connected();
                state.backoff.reset();
                state.opened += 1;
                Phase::Open(client, state.opened)
            }
            Err(why) => self.closed(why),
        };
        self.phase.send_replace(phase);
    }

    fn closed(&self, why: String) -> Phase {
        let pause = self.lock().backoff.next_pause();
        tracing::debug!(addr = %self.target.addr, %why, ?pause, "cannot connect to a Raft peer");
        let until = self.clock.now() + pause;
        Phase::Closed { until, why }
    }

    /// Exchanges cards again if the connection is open, and closes it if the peer is refused.
    pub(super) async fn identify_again(&self) {
        let phase = self.phase.borrow().clone();
        if let (Phase::Open(client, number), Some(identifier)) = (phase, &self.target.identifier) {
            let identified = identifier
                .identify(&client, self.target.connect_timeout)
                .await;
            if let Some(why) = identified.err().filter(|why| why.starts_with(REFUSED)) {
                self.on_failure(&Failure::Broken(why), Some(number));
            }
        }
    }

    pub(super) fn problem(&self) -> Option<String> {
        lock(&self.target.problem).clone()
    }

    pub(super) fn on_answer(&self) {
        self.lock().track.on_answer();
    }

    /// Judges a call that failed, on the connection of this number if there was one, and gives that up if it is to be.
    pub(super) fn on_failure(&self, failure: &Failure, number: Option<u64>) -> Verdict {
        let verdict = self.lock().track.judge(failure);
        if verdict.resets {
            // The next call opens another one at once: a restarted peer is there already.
            let (until, why) = (self.clock.now(), failure.to_string());
            self.phase.send_if_modified(|phase| {
                let is_it = matches!(phase, Phase::Open(_, open) if Some(*open) == number);
                if is_it {
                    *phase = Phase::Closed { until, why };
                }
                is_it
            });
        }
        verdict
    }

    /// How it does; `None` while it is not open.
    pub(super) fn health(&self) -> Option<(Health, Hello)> {
        match &*self.phase.borrow() {
            Phase::Open(client, _) => Some((client.health(), client.peer())),
            _ => None,
        }
    }

    /// Has the peer give a sign of life, if it is open.
    pub(super) fn prod(&self) {
        if let Phase::Open(client, _) = &*self.phase.borrow() {
            client.prod();
        }
    }

    /// The number of the connection that is open.
    pub(super) fn open_number(&self) -> Option<u64> {
        match &*self.phase.borrow() {
            Phase::Open(_, number) => Some(*number),
            _ => None,
        }
    }

    pub(super) fn missed(&self) -> u32 {
        self.lock().track.missed()
    }

    pub(super) fn opened(&self) -> u64 {
        self.lock().opened
    }
}
