//! A simulated network ([`Links`]) that delays, duplicates and drops messages, and openraft's
//! connection to a node ([`Peer`]).
//!
//! A call that gets no response within three quarters of its timeout reports the peer as unreachable.
//! As in production (`RaftPeer`), `QuorumGuard` pauses the sending of a leader that has no quorum.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aqueduct::protocol::time::Time;
use aqueduct_raft::internal::since_quorum;
use aqueduct_raft::{PreVoteTransport, QuorumGuard, handle_vote, would_vote};
use aqueduct_testkit::random::Random;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::VoteOf;
use openraft::{BasicNode, RaftNetworkFactory, RaftNetworkV2};
use tokio::time::{Instant, sleep, timeout};

use super::machine::{File, Snapshot, Types, close, content, fill};
use super::world::{Node, World, profile};

/// The backoff between attempts to reach an unresponsive node.
const PAUSE: Duration = Duration::from_millis(50);
/// The timeout of a whole snapshot transfer.
const SNAPSHOT: Duration = Duration::from_secs(2);
/// The maximum delay of a duplicate in milliseconds, long enough for leaders and terms to change.
const COPY_MS_MAX: usize = 10_000;

/// The network's loss, duplication and delay.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Impairments {
    /// The fraction of messages that are lost.
    pub(crate) loss: f64,
    /// The fraction of messages that arrive a second time, up to ten seconds later.
    pub(crate) copies: f64,
    /// The maximum one-way delay in milliseconds.
    pub(crate) delay_ms: usize,
}

impl Impairments {
    pub(crate) const NONE: Impairments = Impairments {
        loss: 0.0,
        copies: 0.0,
        delay_ms: 2,
    };
}

#[derive(Debug)]
pub(crate) struct Links {
    pub(crate) random: Random,
    pub(crate) impairments: Impairments,
    /// The `(from, to)` links that drop all messages.
    pub(crate) cuts: BTreeSet<(u64, u64)>,
    /// Whether nodes start elections by themselves, or only when a test triggers one.
    pub(crate) auto_elections: bool,
    /// Log entries above this index are not delivered.
    pub(crate) entries_to: u64,
    /// The side that crashes halfway through the next snapshot transfer.
    pub(crate) crash_mid_snapshot: Option<Side>,
}

/// One side of a snapshot transfer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Side {
    Sender,
    Receiver,
}

impl Links {
    /// Cuts the link between two nodes in both directions.
    pub(crate) fn cut(&mut self, a: u64, b: u64) {
        self.cuts.extend([(a, b), (b, a)]);
    }

    /// Draws the delays of a message (`None` if it is lost) and of its duplicate (`None` if there
    /// is none).
    fn draw_delays(&mut self, from: u64, to: u64) -> (Option<Duration>, Option<Duration>) {
        let ms = |ms: usize| Duration::from_millis(u64::try_from(ms).unwrap());
        let delay = ms(self.random.below(self.impairments.delay_ms + 1));
        let is_lost = self.random.happens(self.impairments.loss) || self.cuts.contains(&(from, to));
        let is_copied = self.random.happens(self.impairments.copies);
        let copy = is_copied.then(|| delay + ms(self.random.below(COPY_MS_MAX)));
        ((!is_lost).then_some(delay), copy)
    }
}

impl World {
    /// Waits for a message to arrive, or forever if it is lost. Returns how much later a duplicate
    /// arrives, if there is one.
    pub(crate) async fn transmit(&self, from: u64, to: u64) -> Option<Duration> {
        let (first, copy) = self.links().draw_delays(from, to);
        match first {
            Some(delay) => sleep(delay).await,
            None => std::future::pending().await,
        }
        copy.and_then(|copy| copy.checked_sub(first?))
    }
}

/// openraft's connection factory.
#[derive(Clone)]
pub(crate) struct Net {
    pub(crate) me: u64,
    pub(crate) world: World,
    pub(crate) guard: Arc<Mutex<QuorumGuard>>,
}

pub(crate) struct Peer {
    me: u64,
    target: u64,
    world: World,
    guard: Arc<Mutex<QuorumGuard>>,
}

impl RaftNetworkFactory<Types> for Net {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, _node: &BasicNode) -> Peer {
        self.peer(target)
    }
}

impl Net {
    fn peer(&self, target: u64) -> Peer {
        Peer {
            me: self.me,
            target,
            world: self.world.clone(),
            guard: self.guard.clone(),
        }
    }
}

impl PreVoteTransport<Types> for Net {
    async fn ask(
        &self,
        target: u64,
        _node: BasicNode,
        request: VoteRequest<Types>,
    ) -> Option<VoteResponse<Types>> {
        if !self.world.links().auto_elections {
            return None;
        }
        let ask = move |node: Node| {
            let request = request.clone();
            async move { would_vote(&node.raft, &request).await.ok() }
        };
        let peer = self.peer(target);
        peer.call(profile().election_max, ask).await.ok()
    }
}

/// Returns whether the quorum guard lets this node send requests as the leader.
pub(crate) fn may_send(guard: &Mutex<QuorumGuard>, begin: Instant, node: &Node) -> bool {
    let (server, data) = (node.raft.server_metrics(), node.raft.data_metrics());
    let since = since_quorum(&server.borrow_watched(), &data.borrow_watched());
    let now = Time::ZERO + begin.elapsed();
    let mut guard = guard.lock().unwrap();
    guard.may_send(now, since)
}

fn unreachable(why: &str) -> Unreachable<Types> {
    Unreachable::from_string(why)
}

impl Peer {
    /// Delivers a request, runs its handler on the target and returns the response, within a
    /// timeout.
    async fn call<T, F: Future<Output = Option<T>> + Send + 'static>(
        &self,
        limit: Duration,
        ask: impl Fn(Node) -> F + Send + Sync + 'static,
    ) -> Result<T, Unreachable<Types>> {
        let trip = async {
            let copy = self.world.transmit(self.me, self.target).await;
            let node = self.world.node(self.target)?;
            // The handler runs as a task of the target, so a crash prevents the response.
            let answer = node.process.clone().run(ask(node));
            if let Some(later) = copy {
                let (world, target) = (self.world.clone(), self.target);
                tokio::spawn(async move {
                    sleep(later).await;
                    if let Some(node) = world.node(target) {
                        ask(node).await;
                    }
                });
            }
            let answer = answer.await?;
            self.world.transmit(self.target, self.me).await;
            Some(answer)
        };
        match timeout(limit, trip).await {
            Ok(Some(answer)) => Ok(answer),
            Ok(None) => Err(unreachable("the node is not running")),
            Err(_) => Err(unreachable("no answer in time")),
        }
    }
}

type Rpc<T> = Result<T, RPCError<Types>>;

impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = File;

    async fn append_entries(
        &mut self,
        mut rpc: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Rpc<AppendResult<Types>> {
        let me = self.world.node(self.me);
        if me.is_none_or(|me| !may_send(&self.guard, self.world.begin(), &me)) {
            return Err(unreachable("no quorum answers").into());
        }
        self.world.invariants().on_append(self.me, &rpc);
        let (count, entries_to) = (rpc.entries.len(), self.world.links().entries_to);
        rpc.entries.retain(|entry| entry.log_id.index <= entries_to);
        let last = rpc.entries.last().map(|entry| entry.log_id);
        if count > 0 && last.is_none() {
            return Err(unreachable("these entries are blocked").into());
        }
        let ask = move |node: Node| {
            let rpc = rpc.clone();
            async move { node.raft.append_entries(rpc).await.ok() }
        };
        Ok(self.call(option.soft_ttl(), ask).await?)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Rpc<VoteResponse<Types>> {
        let (invariants, target) = (self.world.invariants().clone(), self.target);
        let ask = move |node: Node| {
            let (rpc, invariants) = (rpc.clone(), invariants.clone());
            async move {
                let answer = handle_vote(&node.raft, rpc).await.ok()?;
                invariants.on_vote(target, answer.vote);
                Some(answer)
            }
        };
        Ok(self.call(option.soft_ttl(), ask).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let Snapshot { meta, snapshot } = snapshot;
        let bytes = content(snapshot).ok_or_else(|| unreachable("it cannot be read"))?;
        let (me, world) = (self.me, self.world.clone());
        let ask = move |node: Node| {
            let (meta, bytes, world) = (meta.clone(), bytes.clone(), world.clone());
            async move {
                let mut snapshot = node.machine.begin_receiving_snapshot()?;
                let (first, rest) = bytes.split_at(bytes.len() / 2);
                fill(&mut snapshot, first)?;
                let ends = world.links().crash_mid_snapshot.take();
                if let Some(end) = ends {
                    world.kill(if end == Side::Sender { me } else { node.id }, 0);
                    return None;
                }
                fill(&mut snapshot, rest)?;
                close(&mut snapshot)?;
                let snapshot = Snapshot { meta, snapshot };
                node.raft.install_full_snapshot(vote, snapshot).await.ok()
            }
        };
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            sent = self.call(SNAPSHOT, ask) => Ok(sent?),
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(PAUSE)))
    }
}
