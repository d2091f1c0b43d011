//! The connection to a peer for one class of calls. It opens on demand,
//! and reopens after failures.
//!
//! A separate task connects. A caller waits only until its own deadline, but the handshake
//! continues, so that a later call can use the connection.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use aqueduct_net::names::Names;
use aqueduct_proto::time::Time;
use aqueduct_rpc::internal::{Backoff, TaskClock};
use aqueduct_rpc::msg::tokio::RpcClient;
use aqueduct_rpc::msg::{ClientConfig, Health, Hello, RpcError};
use tokio::sync::{Semaphore, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::MissedTickBehavior;

use super::failure::{Failure, FailureHandling, FailureTracker};
use super::outage::Outage;
use super::shared_settings::difference;
use super::{BACKOFF_MIN, lock, schema};
use crate::admission::identify::{ConnectError, Identifier};
use crate::admission::keys::NodeKeys;
use crate::net::dialer::{Dialer, Port};
use crate::net::settings::Program;

/// The limit on concurrent handshakes with an unresponsive peer.
const HANDSHAKES_MAX: usize = 8;
/// A peer that has not responded for this long is also tried from a new port, and again after each
/// such time. A middlebox may be dropping only the flow between the two nodes' own ports.
const NEW_PORT_INTERVAL: Duration = Duration::from_secs(1);

/// The most forwarded calls in flight on a connection, which allows 256 calls. Further ones wait.
pub(crate) const LINK_CALLS_MAX: usize = 240;

/// The peer's address, and the settings for connecting to it.
#[derive(Clone, Debug)]
pub(super) struct Target {
    pub(super) dialer: Arc<Dialer>,
    pub(super) addr: String,
    pub(super) hello: Hello,
    pub(super) keys: NodeKeys,
    pub(super) program: Option<Arc<dyn Program>>,
    pub(super) config: ClientConfig,
    /// The timeout for resolving the name and completing the handshake.
    pub(super) connect_timeout: Duration,
    /// The maximum backoff between connection attempts.
    pub(super) backoff_max: Duration,
    pub(super) identifier: Option<Arc<Identifier>>,
    /// The connections to one peer share it.
    pub(super) outage: Arc<Mutex<Outage>>,
    /// The partition that cuts off a peer may cut off the resolver too.
    pub(super) names: Arc<Names>,
}

impl Target {
    /// Connects from a new port. This never fails, because a firewall may admit only the nodes' own
    /// ports, and its refusal must not end the handshakes that use those.
    async fn connect_from_new_port(self, to: Arc<[SocketAddr]>) -> Result<RpcClient, String> {
        match self.connect(to, Port::New).await {
            Ok(client) => Ok(client),
            Err(why) => {
                tracing::debug!(%why, "cannot connect to a Raft peer from a new port");
                std::future::pending().await
            }
        }
    }

    async fn connect(self, to: Arc<[SocketAddr]>, port: Port) -> Result<RpcClient, String> {
        let hello = self.hello.clone();
        let stream = self.dialer.connect(&to, port).await;
        let stream = stream.map_err(|error| RpcError::NotSent(error.to_string()).to_string())?;
        let client = RpcClient::over(stream, hello, self.config).await;
        let client = client.map_err(|error| error.to_string())?;
        self.keys.check(&client.peer().node, client.peer_key())?;
        match difference(&self.hello, &client.peer()) {
            Some(why) => Err(why),
            None => Ok(client),
        }
    }

    /// Connects, and checks the peer.
    async fn open(&self) -> Result<RpcClient, ConnectError> {
        let opened = tokio::time::timeout(self.connect_timeout, self.clone().handshake()).await;
        let opened = opened.unwrap_or_else(|_| Err("the handshake timed out".to_owned()));
        self.check(opened.map_err(ConnectError::Unreachable)?).await
    }

    /// Checks the peer's data directory (IDENTIFY) and its types.
    async fn check(&self, client: RpcClient) -> Result<RpcClient, ConnectError> {
        let timeout = self.connect_timeout;
        let identified = async {
            match &self.identifier {
                Some(identifier) => identifier.identify(&client, timeout).await,
                None => Ok(()),
            }
        };
        let compared = async {
            match &self.program {
                Some(program) => program.check_peer(
                    &self.hello.expect_node,
                    schema::ask(&client, timeout).await?,
                ),
                None => Ok(()),
            }
        };
        let (identified, compared) = tokio::join!(identified, compared);
        identified?;
        Ok(compared.map(|()| client)?)
    }

    fn admits(&self, client: &RpcClient) -> bool {
        let identifier = self.identifier.as_ref();
        identifier.is_none_or(|identifier| identifier.gate.admits(&client.peer()))
    }

    /// Starts a handshake, and periodically starts another until one of them ends. A single
    /// handshake would be slow to notice that the path works again, because its SYN retransmissions
    /// back off.
    pub(super) async fn handshake(self) -> Result<RpcClient, String> {
        let to = self
            .names
            .get(&self.addr)
            .resolve_within(self.backoff_max)
            .await;
        let to: Arc<[SocketAddr]> = to.map_err(|error| error.to_string())?.into();
        // There is no middlebox on loopback.
        let is_remote = to.iter().any(|it| !it.ip().to_canonical().is_loopback());
        let mut handshakes = JoinSet::new();
        let mut later = VecDeque::new();
        // The first handshake is never aborted, in case the peer is too distant or too busy to
        // complete the later ones in time.
        handshakes.spawn(self.clone().connect(to.clone(), Port::Own));
        let mut delays = tokio::time::interval(self.backoff_max * 2);
        // If this process was suspended, read the pending responses before starting more
        // handshakes.
        delays.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut new_port_at = delays.tick().await + NEW_PORT_INTERVAL;
        loop {
            tokio::select! {
                biased;
                Some(ended) = handshakes.join_next() => {
                    // Skip the handshakes that were aborted.
                    if let Ok(ended) = ended {
                        return ended;
                    }
                }
                now = delays.tick() => {
                    if later.len() + 1 == HANDSHAKES_MAX {
                        later.pop_front().inspect(AbortHandle::abort);
                    }
                    let (target, to) = (self.clone(), to.clone());
                    later.push_back(if is_remote && now >= new_port_at {
                        new_port_at = now + NEW_PORT_INTERVAL;
                        handshakes.spawn(target.connect_from_new_port(to))
                    } else {
                        handshakes.spawn(target.connect(to, Port::Own))
                    });
                }
            }
        }
    }
}

#[derive(Clone, Debug)]
enum Phase {
    /// No attempt starts before `until`. `why` is the last error.
    Closed {
        until: Time,
        why: String,
    },
    Opening,
    /// The connection is open. The `u64` distinguishes it from earlier connections to the peer.
    Open(RpcClient, u64),
}

#[derive(Debug)]
struct State {
    tracker: FailureTracker,
    backoff: Backoff,
    /// The number of successful connection attempts.
    opened: u64,
}

#[derive(Debug)]
pub(super) struct Connection {
    target: Target,
    clock: TaskClock,
    phase: watch::Sender<Phase>,
    state: Mutex<State>,
    /// Has a permit for each call that a link may have in flight.
    pub(super) room: Arc<Semaphore>,
}

impl Connection {
    pub(super) fn new(target: Target, clock: TaskClock, seed: u64) -> Self {
        let (until, why) = (Time::ZERO, String::new());
        let backoff_max = target.backoff_max;
        Connection {
            target,
            clock,
            room: Arc::new(Semaphore::new(LINK_CALLS_MAX)),
            phase: watch::Sender::new(Phase::Closed { until, why }),
            state: Mutex::new(State {
                tracker: FailureTracker::default(),
                backoff: Backoff::new(BACKOFF_MIN, backoff_max, seed),
                opened: 0,
            }),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the open connection, and the number that distinguishes it from earlier ones.
    /// Connects if needed, and waits up to `timeout`.
    pub(super) async fn client(
        self: &Arc<Self>,
        timeout: Duration,
    ) -> Result<(RpcClient, u64), Failure> {
        let mut changes = self.phase.subscribe();
        self.connect();
        let is_decided = |phase: &Phase| !matches!(phase, Phase::Opening);
        let decided = tokio::time::timeout(timeout, changes.wait_for(is_decided)).await;
        let phase = decided.map(|decided| decided.map(|phase| phase.clone()));
        match phase {
            Ok(Ok(Phase::Open(client, number))) => Ok((client, number)),
            Ok(Ok(Phase::Closed { why, .. })) => Err(Failure::NotConnected(why)),
            _ => Err(Failure::NotConnected(
                "the handshake is still in progress".to_owned(),
            )),
        }
    }

    /// Starts to connect, if that is needed and the backoff allows it.
    pub(super) fn connect(self: &Arc<Self>) {
        if self.start_opening() {
            tokio::spawn(self.clone().open());
        }
    }

    /// Opens a separate connection, on which neither node checks the other's data.
    pub(super) async fn unchecked(&self) -> Result<RpcClient, String> {
        self.target.clone().handshake().await
    }

    pub(super) fn open_client(&self) -> Option<RpcClient> {
        match &*self.phase.borrow() {
            Phase::Open(client, _) => Some(client.clone()),
            Phase::Closed { .. } | Phase::Opening => None,
        }
    }

    /// Moves to `Opening` if there is no usable connection and the backoff has expired. Returns
    /// whether it did, in which case the caller must connect.
    fn start_opening(&self) -> bool {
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
        let (addr, error) = (&self.target.addr, opened.as_ref().err());
        lock(&self.target.outage).on_attempt(addr, error, self.clock.now());
        let phase = match opened {
            Ok(client) => {
                let mut state = self.lock();
                state.tracker.on_connected();
                state.backoff.reset();
                state.opened += 1;
                Phase::Open(client, state.opened)
            }
            Err(why) => self.closed(why.to_string()),
        };
        self.phase.send_replace(phase);
    }

    fn closed(&self, why: String) -> Phase {
        let delay = self.lock().backoff.next_delay();
        tracing::debug!(addr = %self.target.addr, %why, ?delay, "cannot connect to a Raft peer");
        let until = self.clock.now() + delay;
        Phase::Closed { until, why }
    }

    /// Repeats IDENTIFY if the connection is open, and closes it if the peer is refused.
    pub(super) async fn identify_again(&self) {
        let phase = self.phase.borrow().clone();
        if let (Phase::Open(client, number), Some(identifier)) = (phase, &self.target.identifier) {
            let identified = identifier
                .identify(&client, self.target.connect_timeout)
                .await;
            if let Err(ConnectError::Refused(why)) = identified {
                self.on_failure(&Failure::Broken(why), Some(number));
            }
        }
    }

    pub(super) fn problem(&self) -> Option<ConnectError> {
        lock(&self.target.outage).cause().cloned()
    }

    pub(super) fn on_response(&self) {
        self.lock().tracker.on_response();
    }

    /// Classifies a failed call, and closes the connection if the failure requires it. `number`
    /// identifies the connection that the call used, so that a newer one is not closed.
    pub(super) fn on_failure(&self, failure: &Failure, number: Option<u64>) -> FailureHandling {
        let handling = self.lock().tracker.classify(failure);
        if handling.resets_connection {
            // Reconnect without a backoff, because a restarted peer may already be listening.
            let (until, why) = (self.clock.now(), failure.to_string());
            self.phase.send_if_modified(|phase| {
                let is_current = matches!(phase, Phase::Open(_, open) if Some(*open) == number);
                if is_current {
                    *phase = Phase::Closed { until, why };
                }
                is_current
            });
        }
        handling
    }

    /// Returns the connection's health and the peer's HELLO, or `None` if it is not open.
    pub(super) fn health(&self) -> Option<(Health, Hello)> {
        match &*self.phase.borrow() {
            Phase::Open(client, _) => Some((client.health(), client.peer())),
            _ => None,
        }
    }

    pub(super) fn missed(&self) -> u32 {
        self.lock().tracker.missed()
    }

    pub(super) fn opened(&self) -> u64 {
        self.lock().opened
    }
}
