//! [`World`], the simulated nodes and network, with the operations that tests apply to them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use aqueduct_raft::{LogConfig, QuorumGuard, RaftProfile, ReadBatcher, RedbLog, elections};
use aqueduct_testkit::random::Random;
use openraft::async_runtime::WatchReceiver;
use openraft::storage::{RaftLogStorage, RaftStateMachine};
use openraft::{BasicNode, Config, Raft, ServerState, SnapshotPolicy};
use tempfile::TempDir;
use tokio::time::{Instant, sleep, timeout};

use super::Mutation;
use super::invariants::Invariants;
use super::machine::{Machine, Types, copy_directory};
use super::net::{Impairments, Links, Net, may_send};
use super::process::{Process, SeededRng};
use crate::kv::faulty_disk::{Faults, FaultyDisk};
use crate::kv::identity;

/// The number of entries between snapshots.
const SNAPSHOT_AFTER: u64 = 60;
/// The number of entries that stay in the log although a snapshot covers them.
const KEPT: u64 = 10;
/// The number of syncs by which the disk lags under [`Mutation::Sync`], which equals two commits.
const SYNCS_LATE: usize = 4;

/// A handle to the simulated cluster. Clones share it.
#[derive(Clone)]
pub(crate) struct World(Arc<Shared>);

struct Shared {
    begin: Instant,
    mutation: Mutation,
    invariants: Invariants,
    directories: TempDir,
    links: Mutex<Links>,
    nodes: Mutex<BTreeMap<u64, Node>>,
    /// The storage of the nodes that have crashed.
    crashed_storage: Mutex<BTreeMap<u64, Storage>>,
}

/// A node that is running, or has just crashed.
#[derive(Clone)]
pub(crate) struct Node {
    pub(crate) id: u64,
    pub(crate) process: Process,
    pub(crate) raft: Raft<Types, Machine>,
    pub(crate) machine: Machine,
    pub(crate) reads: ReadBatcher<Types>,
    guard: Arc<Mutex<QuorumGuard>>,
    disk: FaultyDisk,
    state: FaultyDisk,
    directory: PathBuf,
}

/// A crashed node's log disk, state disk and snapshot directory.
struct Storage {
    disk: FaultyDisk,
    state: FaultyDisk,
    directory: PathBuf,
}

pub(crate) fn profile() -> RaftProfile {
    RaftProfile::lan()
}

fn config() -> Arc<Config> {
    Arc::new(Config {
        snapshot_policy: SnapshotPolicy::LogsSinceLast(SNAPSHOT_AFTER),
        max_in_snapshot_log_to_keep: KEPT,
        ..profile().growing_config("simulated").unwrap()
    })
}

impl World {
    /// Creates a cluster of nodes 1 to `count` on a fault-free network.
    pub(crate) async fn new(seed: u64, count: u64, mutation: Mutation) -> Self {
        SeededRng::begin(seed);
        let world = World(Arc::new(Shared {
            begin: Instant::now(),
            mutation,
            invariants: Invariants::default(),
            directories: directories(),
            links: Mutex::new(Links {
                random: Random::new(seed),
                impairments: Impairments::NONE,
                cuts: Default::default(),
                auto_elections: true,
                entries_to: u64::MAX,
                crash_mid_snapshot: None,
            }),
            nodes: Mutex::default(),
            crashed_storage: Mutex::default(),
        }));
        for id in 1..=count {
            world.start(id).await;
        }
        let members = (1..=count).map(|id| (id, BasicNode::new(format!("n{id}"))));
        let members: BTreeMap<_, _> = members.collect();
        world
            .node(1)
            .unwrap()
            .raft
            .initialize(members)
            .await
            .unwrap();
        world
    }

    pub(crate) fn begin(&self) -> Instant {
        self.0.begin
    }

    pub(crate) fn invariants(&self) -> &Invariants {
        &self.0.invariants
    }

    pub(crate) fn links(&self) -> MutexGuard<'_, Links> {
        self.0.links.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a random number below `end`.
    pub(crate) fn below(&self, end: usize) -> usize {
        self.links().random.below(end)
    }

    /// Returns the node if it is running.
    pub(crate) fn node(&self, id: u64) -> Option<Node> {
        let nodes = self.0.nodes.lock().unwrap();
        nodes
            .get(&id)
            .filter(|node| !node.process.has_crashed())
            .cloned()
    }

    /// Returns all running nodes.
    pub(crate) fn nodes(&self) -> Vec<Node> {
        let nodes = self.0.nodes.lock().unwrap();
        let running = nodes.values().filter(|node| !node.process.has_crashed());
        running.cloned().collect()
    }

    /// Starts a node with the storage that its crash left, or else with empty storage.
    pub(crate) async fn start(&self, id: u64) {
        let crashed_storage = self.0.crashed_storage.lock().unwrap().remove(&id);
        let Storage {
            disk,
            state,
            directory,
        } = crashed_storage.unwrap_or_else(|| Storage {
            disk: FaultyDisk::default(),
            state: FaultyDisk::default(),
            directory: self.directory(id),
        });
        if self.0.mutation == Mutation::Sync {
            disk.set_faults(Faults {
                syncs_late: SYNCS_LATE,
                ..Faults::default()
            });
        }
        self.invariants().on_start(id);
        let process = Process::new(disk.clone());
        state.share_power_of(&disk);
        let machine = Machine::open(
            id,
            state.clone(),
            &directory,
            self.invariants(),
            self.0.mutation,
        );
        let config_of_log = LogConfig { thread: false };
        let log = RedbLog::open_backend(disk.clone(), None, &identity(id), &config_of_log);
        let mut log = log.unwrap();
        let (applied, _) = machine.clone().applied_state().await.unwrap();
        log.reconcile(applied).await.unwrap();
        let purged = log.get_log_state().await.unwrap().last_purged_log_id;
        assert!(
            purged <= applied,
            "node {id} lacks {applied:?} to {purged:?}"
        );
        let guard = Arc::new(Mutex::new(QuorumGuard::new(profile().election_max)));
        let net = Net {
            me: id,
            world: self.clone(),
            guard: guard.clone(),
        };
        let electorate = net.clone();
        let raft = Raft::new(id, config(), net, log, machine.clone());
        let raft = process.run(raft).await.unwrap();
        let seed = self.links().random.next();
        let election_task = elections(raft.clone(), electorate, seed);
        tokio::spawn(process.run(election_task));
        let node = Node {
            id,
            reads: ReadBatcher::new(raft.clone()),
            raft,
            process,
            machine,
            guard,
            disk,
            state,
            directory,
        };
        self.0.nodes.lock().unwrap().insert(id, node);
    }

    fn directory(&self, id: u64) -> PathBuf {
        let number = self.links().random.next();
        let path = self.0.directories.path();
        path.join(format!("{id}-{number:x}"))
    }

    /// Crashes a node after `after` more disk operations, or at once if that is 0.
    pub(crate) fn kill(&self, id: u64, after: usize) {
        if let Some(node) = self.node(id) {
            node.disk.lose_power(after);
        }
    }

    /// Partitions these nodes from all others.
    pub(crate) fn partition(&self, side: &[u64]) {
        for node in self.nodes() {
            if !side.contains(&node.id) {
                side.iter().for_each(|id| self.links().cut(*id, node.id));
            }
        }
    }

    /// Saves the storage of crashed nodes, so that they can be restarted, and returns their IDs.
    pub(crate) fn reap_crashed(&self) -> Vec<u64> {
        let nodes = std::mem::take(&mut *self.0.nodes.lock().unwrap());
        let (over, running) = nodes
            .into_iter()
            .partition(|(_, node)| node.process.has_crashed());
        *self.0.nodes.lock().unwrap() = running;
        let over: BTreeMap<u64, Node> = over;
        for (id, node) in &over {
            let directory = copy_directory(&node.directory, self.directory(*id));
            let disk = node.disk.crashed(&mut self.links().random);
            let state = node.state.crashed(&mut self.links().random);
            let crashed_storage = Storage {
                disk,
                state,
                directory,
            };
            self.0
                .crashed_storage
                .lock()
                .unwrap()
                .insert(*id, crashed_storage);
        }
        over.into_keys().collect()
    }

    /// Returns the nodes that have crashed and were not restarted.
    pub(crate) fn crashed_nodes(&self) -> Vec<u64> {
        self.0
            .crashed_storage
            .lock()
            .unwrap()
            .keys()
            .copied()
            .collect()
    }

    /// Checks Raft's invariants.
    pub(crate) fn check_invariants(&self) -> Result<(), String> {
        self.elections();
        self.invariants().check()
    }

    /// Returns the number of elections won so far.
    pub(crate) fn elections(&self) -> usize {
        for node in self.nodes() {
            self.invariants()
                .check_invariants(&node.raft.metrics().borrow_watched());
        }
        self.invariants().leaders()
    }

    /// Advances time while checking the invariants.
    pub(crate) async fn run_for(&self, time: Duration) -> Result<(), String> {
        let end = Instant::now() + time;
        while Instant::now() < end {
            sleep(Duration::from_millis(10)).await;
            self.check_invariants()?;
        }
        Ok(())
    }

    /// Ends all network faults, and resumes or restarts every node.
    pub(crate) async fn heal(&self) {
        {
            let mut links = self.links();
            links.cuts.clear();
            links.entries_to = u64::MAX;
            links.impairments = Impairments::NONE;
        }
        for node in self.nodes() {
            node.process.resume();
            node.disk.keep_power();
        }
        self.reap_crashed();
        for id in self.crashed_nodes() {
            self.start(id).await;
        }
    }

    /// Waits at most `within` for all these nodes to agree on a leader, and returns it.
    pub(crate) async fn leader(&self, of: &[u64], within: Duration) -> Result<Node, String> {
        let agreed = async {
            loop {
                let nodes: Vec<_> = of.iter().filter_map(|id| self.node(*id)).collect();
                let leads = |node: &&Node| {
                    let metrics = node.raft.metrics();
                    metrics.borrow_watched().state == ServerState::Leader
                };
                let follow = |leader: &Node| {
                    let follows = |node: &Node| {
                        let metrics = node.raft.metrics();
                        metrics.borrow_watched().current_leader == Some(leader.id)
                    };
                    nodes.iter().all(follows)
                };
                let leader = nodes.iter().find(leads).filter(|leader| follow(leader));
                if let Some(leader) = leader.filter(|_| nodes.len() == of.len()) {
                    return leader.clone();
                }
                sleep(Duration::from_millis(5)).await;
            }
        };
        let agreed = timeout(within, agreed).await;
        agreed.map_err(|_| format!("{of:?} do not agree on a leader within {within:?}"))
    }

    /// Waits at most `within` for all running nodes to apply the same log, and compares their
    /// states.
    pub(crate) async fn converged(&self, within: Duration) -> Result<(), String> {
        let equal = async {
            loop {
                let nodes = self.nodes();
                let last = nodes.iter().map(|node| {
                    let metrics = node.raft.metrics();
                    let metrics = metrics.borrow_watched();
                    (
                        metrics.last_log_index,
                        metrics.last_applied.map(|id| id.index),
                    )
                });
                let last: Vec<_> = last.collect();
                if last
                    .iter()
                    .all(|(log, applied)| log == applied && *log == last[0].0)
                {
                    return;
                }
                sleep(Duration::from_millis(5)).await;
            }
        };
        let equal = timeout(within, equal).await;
        equal.map_err(|_| format!("no equal logs within {within:?}"))?;
        let states: Vec<_> = self.nodes().iter().map(state).collect();
        let is_same = states.windows(2).all(|pair| pair[0] == pair[1]);
        is_same.then_some(()).ok_or("the states differ".to_owned())
    }
}

fn state(node: &Node) -> aqueduct_kv::StateMachine {
    node.machine.store.read(Clone::clone)
}

impl Node {
    /// Returns false if this node is a leader that has lost its quorum.
    pub(crate) fn has_quorum(&self, begin: Instant) -> bool {
        may_send(&self.guard, begin, self);
        self.guard.lock().unwrap().has_quorum()
    }
}

/// Creates a temporary directory, in memory if possible, because the simulation needs no real disk.
fn directories() -> TempDir {
    let memory = std::path::Path::new("/dev/shm");
    tempfile::tempdir_in(memory).unwrap_or_else(|_| tempfile::tempdir().unwrap())
}
