//! [`Wires`]: messages between nodes and clients that are late, doubled, or lost; and [`Peer`], what openraft talks to.
//!
//! A call that is not answered within three quarters of its time is unreachable, as over a real net (`RaftPeer`), and a leader without
//! a quorum falls silent by the same guard.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aqueduct::time::Time;
use aqueduct_raft::{Electorate, QuorumGuard, would_vote};
use aqueduct_testkit::random::Random;
use openraft::error::{
    Fatal, InstallSnapshotError, RPCError, RaftError, ReplicationClosed, StreamingError,
    Unreachable,
};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{AnyError, BasicNode, RaftNetwork, RaftNetworkFactory, Snapshot, Vote};
use tokio::time::{Instant, sleep, timeout};

use super::machine::{Types, close, content, fill};
use super::world::{Node, World, profile};

/// Between attempts to reach a node that does not answer.
const PAUSE: Duration = Duration::from_millis(50);
/// A whole snapshot has so long.
const SNAPSHOT: Duration = Duration::from_secs(2);
/// How late the second copy of a message may come: after connections, leaders and terms have changed.
const COPY_MS_MAX: usize = 10_000;

/// What happens to messages.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Weather {
    /// The share that is lost.
    pub(crate) loss: f64,
    /// The share that comes a second time, up to ten seconds later.
    pub(crate) copies: f64,
    /// The longest way, milliseconds.
    pub(crate) delay_ms: usize,
}

impl Weather {
    pub(crate) const FAIR: Weather = Weather {
        loss: 0.0,
        copies: 0.0,
        delay_ms: 2,
    };
}

#[derive(Debug)]
pub(crate) struct Wires {
    pub(crate) random: Random,
    pub(crate) weather: Weather,
    /// From whom nothing comes to whom.
    pub(crate) cuts: BTreeSet<(u64, u64)>,
    /// Whether nodes stand for election by themselves, or only where they are told to.
    pub(crate) campaigns: bool,
    /// The last index of which entries are carried.
    pub(crate) entries_to: u64,
    /// Who ends when half of the next snapshot has come.
    pub(crate) ends_midway: Option<End>,
}

/// One of the two between whom a snapshot travels.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum End {
    Sender,
    Receiver,
}

impl Wires {
    /// Nothing goes between these two any more.
    pub(crate) fn cut(&mut self, a: u64, b: u64) {
        self.cuts.extend([(a, b), (b, a)]);
    }

    /// When a message arrives, and its copy.
    fn fate(&mut self, from: u64, to: u64) -> (Option<Duration>, Option<Duration>) {
        let ms = |ms: usize| Duration::from_millis(u64::try_from(ms).unwrap());
        let delay = ms(self.random.below(self.weather.delay_ms + 1));
        let is_lost = self.random.happens(self.weather.loss) || self.cuts.contains(&(from, to));
        let is_copied = self.random.happens(self.weather.copies);
        let copy = is_copied.then(|| delay + ms(self.random.below(COPY_MS_MAX)));
        ((!is_lost).then_some(delay), copy)
    }
}

impl World {
    /// Takes a message over; never comes back if it is lost. When its copy comes after that.
    pub(crate) async fn travel(&self, from: u64, to: u64) -> Option<Duration> {
        let (first, copy) = self.wires().fate(from, to);
        match first {
            Some(delay) => sleep(delay).await,
            None => std::future::pending().await,
        }
        copy.and_then(|copy| copy.checked_sub(first?))
    }
}

/// What openraft makes connections with.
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

impl Electorate<Types> for Net {
    async fn ask(
        &self,
        target: u64,
        _node: BasicNode,
        request: VoteRequest<u64>,
    ) -> Option<VoteResponse<u64>> {
        if !self.world.wires().campaigns {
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

/// Whether a quorum lets this node speak as a leader.
pub(crate) fn may_speak(guard: &Mutex<QuorumGuard>, begin: Instant, node: &Node) -> bool {
    let since = node.raft.data_metrics().borrow().millis_since_quorum_ack;
    let now = Time::ZERO + begin.elapsed();
    let mut guard = guard.lock().unwrap();
    guard.may_speak(now, since.map(Duration::from_millis))
}

fn unreachable(why: &str) -> Unreachable {
    Unreachable::new(&AnyError::error(why))
}

impl Peer {
    /// There, the node's answer, and back again, within this time.
    async fn call<T, F: Future<Output = Option<T>> + Send + 'static>(
        &self,
        patience: Duration,
        ask: impl Fn(Node) -> F + Send + Sync + 'static,
    ) -> Result<T, Unreachable> {
        let trip = async {
            let copy = self.world.travel(self.me, self.target).await;
            let node = self.world.node(self.target)?;
            // It answers as long as it runs: what it does while its power goes, nobody hears.
            let answer = node.life.clone().run(ask(node));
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
            self.world.travel(self.target, self.me).await;
            Some(answer)
        };
        match timeout(patience, trip).await {
            Ok(Some(answer)) => Ok(answer),
            Ok(None) => Err(unreachable("it does not run")),
            Err(_) => Err(unreachable("no answer in time")),
        }
    }
}

type Rpc<T, E = RaftError<u64>> = Result<T, RPCError<u64, BasicNode, E>>;

/// Whether the entries are those that the leader of this request has behind `prev_log_id`. openraft 0.9 reads them later than it decides
/// to send them: by then they may be purged, or this node leads no more and its log is another's.
fn is_of_its_leader(rpc: &AppendEntriesRequest<Types>) -> bool {
    let Some(first) = rpc.entries.first().map(|entry| entry.log_id) else {
        return true;
    };
    let follows = first.index == rpc.prev_log_id.map_or(0, |before| before.index + 1);
    let last = rpc.entries.last().map(|entry| entry.log_id.leader_id.term);
    let is_of_now = last.is_none_or(|term| term <= rpc.vote.leader_id().term);
    follows && is_of_now && rpc.prev_log_id <= Some(first)
}

impl RaftNetwork<Types> for Peer {
    async fn append_entries(
        &mut self,
        mut rpc: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Rpc<AppendEntriesResponse<u64>> {
        let me = self.world.node(self.me);
        if me.is_none_or(|me| !may_speak(&self.guard, self.world.begin(), &me)) {
            return Err(unreachable("no quorum answers").into());
        }
        if !is_of_its_leader(&rpc) {
            return Err(
                unreachable("the log has changed since it was decided to send this").into(),
            );
        }
        self.world.rules().on_append(self.me, &rpc);
        let (count, entries_to) = (rpc.entries.len(), self.world.wires().entries_to);
        rpc.entries.retain(|entry| entry.log_id.index <= entries_to);
        let last = rpc.entries.last().map(|entry| entry.log_id);
        if count > 0 && last.is_none() {
            return Err(unreachable("these entries are not carried").into());
        }
        let is_cut = rpc.entries.len() < count;
        let ask = move |node: Node| {
            let rpc = rpc.clone();
            async move { node.raft.append_entries(rpc).await.ok() }
        };
        Ok(match self.call(option.soft_ttl(), ask).await? {
            AppendEntriesResponse::Success if is_cut => AppendEntriesResponse::PartialSuccess(last),
            answer => answer,
        })
    }

    async fn install_snapshot(
        &mut self,
        _rpc: InstallSnapshotRequest<Types>,
        _option: RPCOption,
    ) -> Rpc<InstallSnapshotResponse<u64>, RaftError<u64, InstallSnapshotError>> {
        Err(unreachable("snapshots are sent whole").into())
    }

    async fn vote(&mut self, rpc: VoteRequest<u64>, option: RPCOption) -> Rpc<VoteResponse<u64>> {
        let (rules, target) = (self.world.rules().clone(), self.target);
        let ask = move |node: Node| {
            let (rpc, rules) = (rpc.clone(), rules.clone());
            async move {
                let answer = node.raft.vote(rpc).await.ok()?;
                rules.on_vote(target, answer.vote);
                Some(answer)
            }
        };
        Ok(self.call(option.soft_ttl(), ask).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote<u64>,
        snapshot: Snapshot<Types>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<u64>, StreamingError<Types, Fatal<u64>>> {
        let Snapshot { meta, snapshot } = snapshot;
        let bytes = content(*snapshot).ok_or_else(|| unreachable("it cannot be read"))?;
        let (me, world) = (self.me, self.world.clone());
        let ask = move |node: Node| {
            let (meta, bytes, world) = (meta.clone(), bytes.clone(), world.clone());
            async move {
                let mut snapshot = node.raft.begin_receiving_snapshot().await.ok()?;
                let (first, rest) = bytes.split_at(bytes.len() / 2);
                fill(&mut snapshot, first)?;
                let ends = world.wires().ends_midway.take();
                if let Some(end) = ends {
                    world.kill(if end == End::Sender { me } else { node.id }, 0);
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

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(PAUSE))
    }
}
