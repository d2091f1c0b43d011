//! Simulates a store cluster in one process and in virtual time, with message loss, lost disk
//! writes and power failures. Clients record their histories, and Raft's invariants are checked at
//! every step.
//!
//! The nodes run production code: openraft with `RedbLog` and `KvStore` on in-memory disks,
//! snapshots in a directory, `ReadBatcher` and `QuorumGuard`. The network is simulated at the level
//! of messages ([`net`]). The transport has its own simulator with harsher faults; including it
//! here would be a hundred times slower and find nothing new. `RaftNet` and `KvClient` are tested
//! over real sockets.
//!
//! A run has two phases. The first injects all kinds of faults (`faults`) and checks safety. The
//! second has no faults and checks liveness: the cluster must recover soon, with every acknowledged
//! write and the same state on every node.
//!
//! A run is determined by its seed, which a failure prints. To replay one, run `CLUSTER_SEED=17
//! cargo test -p aqueduct-clusters r19`, and add `RUST_LOG=openraft=info` and `-- --nocapture` for openraft's
//! log. `CLUSTER_SEEDS=2000` sets the number of seeds.

mod client;
mod elections;
mod faults;
mod invariants;
mod machine;
mod members;
mod net;
mod process;
mod retries;
mod scenarios;
mod watch;
mod world;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use aqueduct_testkit::{in_seed_set, tier};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use self::client::{Client, ReadLevel};
use self::faults::inject_faults;
use self::world::{World, profile};
use crate::kv::history::Recorder;
use crate::kv::linearizability::is_linearizable;
use crate::kv::register::Call;

/// The duration of the phase with faults.
const FAULT_PHASE: Duration = Duration::from_secs(8);
/// The number of operations after which a client moves on to new keys, because long histories are
/// slow to check.
const OPERATIONS_OF_A_KEY: usize = 12;
const SEEDS: u64 = 50;

/// A bug that is injected on purpose, to check that the simulation detects it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mutation {
    Nothing,
    /// Nodes respond before their writes are durable.
    Sync,
    /// Compare-and-swap ignores the expected revision.
    Swap,
}

/// The statistics of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Report {
    operations: usize,
    keys: usize,
    leaders: usize,
    kills: usize,
    trace: u32,
}

/// Returns the time within which the cluster must serve clients again after the faults end.
fn recovery() -> Duration {
    profile().election_max * 3 + Duration::from_secs(2)
}

/// Prints the seed if the run panics, so that it can be replayed.
struct Replay(u64);

impl Drop for Replay {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("CLUSTER_SEED={}", self.0);
        }
    }
}

/// Runs a future in virtual time, which advances whenever all tasks are idle.
fn in_virtual_time<F: Future>(future: F) -> F::Output {
    let _shared = crate::solo::share_machine();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap();
    runtime.block_on(future)
}

/// The state that the simulated clients share.
#[derive(Clone, Default)]
struct Work {
    recorder: Recorder,
    stop: Arc<AtomicBool>,
    values: Arc<AtomicU64>,
}

/// Runs random operations until the workload is stopped, and returns how many it ran.
async fn work(mut client: Client, world: World, work: Work) -> Result<usize, String> {
    let mut done = 0;
    while !work.stop.load(Ordering::Relaxed) {
        let key = format!("k{}-{}", world.below(2), done / OPERATIONS_OF_A_KEY);
        let once = format!("once-{}", done / OPERATIONS_OF_A_KEY);
        // No value is written twice, so each value in a history identifies its write.
        let value = work.values.fetch_add(1, Ordering::Relaxed);
        match world.below(12) {
            0 | 1 => client.call(&work.recorder, &key, Call::Put(value)).await,
            2 => client.call(&work.recorder, &key, Call::Delete).await,
            3 => {
                client
                    .call(&work.recorder, &once, Call::WriteOnce(value))
                    .await
            }
            4 => client.call(&work.recorder, &once, Call::Get).await,
            5 => client.read_in_session(&key).await?,
            6..9 => client.swap(&work.recorder, &key, value).await,
            _ => client.call(&work.recorder, &key, Call::Get).await,
        }
        done += 1;
        let pause = u64::try_from(world.below(80)).unwrap();
        sleep(Duration::from_millis(pause)).await;
    }
    Ok(done)
}

/// Runs one seed: the safety phase, and then the liveness phase.
async fn run(seed: u64, nodes: u64, mutation: Mutation) -> Result<Report, String> {
    let faults = async |world: &World| inject_faults(world, nodes, FAULT_PHASE).await;
    run_under(faults, seed, nodes, mutation).await
}

/// Runs one seed with a custom fault injector, which returns the number of nodes that it killed.
async fn run_under(
    faults: impl AsyncFnOnce(&World) -> Result<usize, String>,
    seed: u64,
    nodes: u64,
    mutation: Mutation,
) -> Result<Report, String> {
    let _replay = Replay(seed);
    let world = World::new(seed, nodes, mutation).await;
    let shared = Work::default();
    let mut clients = JoinSet::new();
    for number in 0..4 {
        let client = Client::open(&world, number).await;
        clients.spawn(work(client, world.clone(), shared.clone()));
    }
    let kills = faults(&world).await?;

    world.heal().await;
    // One deadline covers electing a leader, serving a client and converging on one state.
    let end = Instant::now() + recovery();
    let all: Vec<_> = (1..=nodes).collect();
    world.leader(&all, end - Instant::now()).await?;
    let served = timeout_at(end, Client::open(&world, 9)).await;
    let mut last = served.map_err(|_| "no client is served after the faults end")?;
    shared.stop.store(true, Ordering::Relaxed);
    let mut operations = 0;
    while let Some(client) = clients.join_next().await {
        operations += client.map_err(|error| error.to_string())??;
    }
    // End every history with a read, which exposes any lost acknowledged write.
    for key in shared.recorder.histories().into_keys() {
        last.call(&shared.recorder, &key, Call::Get).await;
        last.read(&key, ReadLevel::Eventual).await;
    }
    world.converged(end - Instant::now()).await?;
    world.check_invariants()?;
    let histories = shared.recorder.histories();
    for (key, history) in &histories {
        if !is_linearizable(history) {
            return Err(format!("{key} is not linearizable: {history:#?}"));
        }
    }
    Ok(Report {
        operations,
        keys: histories.len(),
        leaders: world.invariants().leaders(),
        kills,
        trace: world.invariants().trace(),
    })
}

/// Returns the cluster size for a seed: three or five nodes.
fn nodes_of(seed: u64) -> u64 {
    3 + seed % 2 * 2
}

pub(crate) fn from_environment(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?;
    Some(
        value
            .parse()
            .unwrap_or_else(|_| panic!("{name}={value} is no number")),
    )
}

/// Enables the logging that `RUST_LOG` selects, for example `openraft=info`.
fn init_logging() {
    use tracing_subscriber::{filter::Targets, prelude::*};
    let wanted = std::env::var("RUST_LOG").unwrap_or("error".into());
    let wanted: Targets = wanted.parse().expect("RUST_LOG lists targets and levels");
    let printer = tracing_subscriber::fmt::layer()
        .without_time()
        .with_test_writer();
    // Another test may already have installed a subscriber.
    let _ = tracing_subscriber::registry()
        .with(printer)
        .with(wanted)
        .try_init();
}

/// Returns the seeds that the environment selects, or else the first `count`.
pub(crate) fn seeds(count: u64) -> Range<u64> {
    match from_environment("CLUSTER_SEED") {
        Some(seed) => {
            init_logging();
            seed..seed + 1
        }
        None => in_seed_set(0)..in_seed_set(from_environment("CLUSTER_SEEDS").unwrap_or(count)),
    }
}

/// This also covers scenarios R3, R5, R16, R18 and K8 in tests/README.md under random faults.
#[test]
fn r19_r20_random_faults_preserve_safety_and_liveness() {
    for seed in seeds(tier(2, SEEDS)) {
        match in_virtual_time(run(seed, nodes_of(seed), Mutation::Nothing)) {
            Ok(report) => println!("{report:?}"),
            Err(what) => panic!("CLUSTER_SEED={seed}: {what}"),
        }
    }
}

#[test]
fn same_seed_reproduces_the_cluster_run() {
    for seed in 2..tier(3, 4) {
        let run = || in_virtual_time(run(seed, nodes_of(seed), Mutation::Nothing));
        assert_eq!(run(), run(), "CLUSTER_SEED={seed}");
    }
}

/// A mutation test: each injected bug must be detected within 200 seeds.
#[test]
fn simulation_detects_each_injected_bug() {
    for mutation in [Mutation::Sync, Mutation::Swap] {
        let found = (0..200).find_map(|seed| {
            let run = in_virtual_time(run(seed, nodes_of(seed), mutation));
            run.err().map(|what| (seed, what))
        });
        let (seed, what) = found.unwrap_or_else(|| panic!("{mutation:?} was not detected"));
        let what = what.lines().next().unwrap_or_default();
        println!("{mutation:?} shows with seed {seed}: {what}");
    }
}
