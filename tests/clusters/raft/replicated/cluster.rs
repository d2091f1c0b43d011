//! Up to four nodes, whose paths can be cut and whose logs lose unsynced data.

use std::collections::BTreeMap;
use std::net::{SocketAddr, UdpSocket};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use aqueduct::Config;
use aqueduct_clusters::faulty_disk::FaultyDisk;
use aqueduct_clusters::paths::LongPaths;
use aqueduct_raft::internal::start_on;
use aqueduct_raft::{NodeConfig, NodeStatus, RaftNode};
use aqueduct_secure::{PeerKey, PrivateKey, Security};
use aqueduct_testkit::in_seed_set;
use aqueduct_testkit::random::Random;
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::trap::{Held, Step, TRAP, Trap, Trapped};
use crate::chain::journal::Set;
use crate::chain::roles::certified;
use crate::raft::upgrades::once_upgraded;

pub(super) const PAUSE: Duration = Duration::from_millis(20);

pub(super) type Node = RaftNode<Trapped>;
/// The nodes that have power.
pub(super) type Nodes = Arc<Mutex<BTreeMap<u64, Arc<Node>>>>;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Trust {
    Plaintext,
    Keys,
    Certificates,
}

struct Host {
    /// Keeps the port across restarts.
    socket: UdpSocket,
    relay: String,
    disk: FaultyDisk,
    directory: TempDir,
    trap: Arc<Trap>,
    /// The application's runtime.
    runtime: Runtime,
}

pub(super) struct Cluster {
    pub(super) nodes: Nodes,
    pub(super) timeout: Duration,
    hosts: BTreeMap<u64, Host>,
    identities: BTreeMap<u64, (PeerKey, Config)>,
    paths: LongPaths,
    random: Random,
}

impl Cluster {
    pub(super) fn new(trust: Trust) -> Self {
        let mut paths = LongPaths::default();
        Cluster {
            nodes: Nodes::default(),
            timeout: Duration::from_secs(2),
            hosts: (1..=4).map(|id| (id, Host::new(&mut paths))).collect(),
            identities: (1..).zip(identities(trust)).collect(),
            paths,
            random: Random::new(in_seed_set(1)),
        }
    }

    pub(super) async fn start(trust: Trust) -> Self {
        let mut cluster = Cluster::new(trust);
        for id in 1..=3 {
            cluster.launch(id).await;
        }
        cluster
    }

    pub(super) fn config(&self, id: u64) -> NodeConfig {
        let members = (1..=id.max(3)).map(|id| (id, &self.hosts[&id].relay));
        let mut config = NodeConfig::new(id, members, self.hosts[&id].directory.path());
        (config.timeout, config.snapshot_after) = (self.timeout, 10);
        config.keys = self
            .identities
            .iter()
            .map(|(id, it)| (*id, it.0.clone()))
            .collect();
        if let Some((_, transport)) = self.identities.get(&id) {
            config.transport = transport.clone();
        }
        config
    }

    pub(super) async fn launch(&mut self, id: u64) {
        self.launch_with(self.config(id)).await;
    }

    pub(super) async fn launch_with(&mut self, config: NodeConfig) {
        let (id, host) = (config.id, &self.hosts[&config.id]);
        let (socket, disk) = (host.socket.try_clone().unwrap(), host.disk.clone());
        let trap = host.trap.clone();
        let starting = start_on(socket, disk, config, move || TRAP.set(trap.clone()));
        let starting = host.runtime.spawn(starting);
        let node = Arc::new(starting.await.unwrap().unwrap());
        self.nodes.lock().unwrap().insert(id, node);
    }

    pub(super) fn node(&self, id: u64) -> Node {
        Node::clone(&self.nodes.lock().unwrap()[&id])
    }

    pub(super) fn status(&self, id: u64) -> NodeStatus {
        self.node(id).status().unwrap()
    }

    /// Returns a node that a majority has just confirmed.
    pub(super) async fn leader(&self) -> u64 {
        loop {
            sleep(PAUSE).await;
            let nodes = self.nodes.lock().unwrap().clone();
            for (id, node) in nodes {
                let leads = || {
                    node.status()
                        .is_ok_and(|it| it.leader.is_some_and(|it| it.id == id))
                };
                if leads() && node.read(&0).await.is_ok() && leads() {
                    return id;
                }
            }
        }
    }

    pub(super) async fn submit_once_upgraded(&self, id: u64, command: &Set) {
        let node = self.node(id);
        assert_eq!(once_upgraded(|| node.submit(command)).await, Ok(()));
    }

    pub(super) async fn add_learner(&self, id: u64) {
        let address = &self.hosts[&id].relay;
        while let Err(error) = self
            .node(self.leader().await)
            .add_learner(id, address)
            .await
        {
            println!("adding node {id}: {error}");
        }
    }

    pub(super) async fn set_voters(&self, voters: &[u64]) {
        while let Err(error) = self
            .node(self.leader().await)
            .change_membership(voters.to_vec())
            .await
        {
            println!("setting the voters {voters:?}: {error}");
        }
    }

    pub(super) fn trap(&self, id: u64, step: Step) -> impl Future<Output = Held> + use<> {
        self.hosts[&id].trap.arm(step)
    }

    /// Runs `task` in the runtime that started a node, which has one worker thread.
    pub(super) fn spawn<T: Send + 'static>(
        &self,
        id: u64,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.hosts[&id].runtime.spawn(task)
    }

    pub(super) fn stall(&self, id: u64) -> mpsc::Sender<()> {
        self.hosts[&id].disk.stall()
    }

    pub(super) fn isolate(&self, id: u64) {
        let all = Vec::from_iter(self.hosts.values().map(Host::address));
        self.paths.cuts.between(&[self.hosts[&id].address()], &all);
    }

    pub(super) fn heal(&self) {
        self.paths.cuts.heal();
    }

    /// Isolates these nodes, and keeps what their disks would hold after a power loss at this moment.
    /// Only then are `held` and the nodes let go, so nothing that they still do has an effect.
    pub(super) async fn lose_power(&mut self, ids: &[u64], held: impl Send) {
        let mut old = Vec::new();
        for id in ids {
            let node = self.nodes.lock().unwrap().remove(id).unwrap();
            self.isolate(*id);
            old.push((
                node,
                self.hosts.get_mut(id).unwrap().crash(&mut self.random),
            ));
        }
        drop(held);
        for (node, _directory) in old {
            let ended = node.shutdown().await;
            assert!(
                matches!(ended, Ok(()) | Err(aqueduct_raft::NodeError::Refused(_))),
                "{ended:?}"
            );
        }
    }

    /// Gives a stopped node a new address, and returns it.
    pub(super) fn relocate(&mut self, id: u64) -> String {
        let host = self.hosts.get_mut(&id).unwrap();
        host.socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        host.relay = self.paths.to(host.address());
        host.relay.clone()
    }

    pub(super) fn erase(&mut self, id: u64) {
        let host = self.hosts.get_mut(&id).unwrap();
        (host.disk, host.directory) = (FaultyDisk::default(), TempDir::new().unwrap());
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for host in std::mem::take(&mut self.hosts).into_values() {
            host.runtime.shutdown_background();
        }
    }
}

impl Host {
    fn new(paths: &mut LongPaths) -> Self {
        let (socket, trap) = (
            UdpSocket::bind("127.0.0.1:0").unwrap(),
            Arc::<Trap>::default(),
        );
        let (mut runtime, shared) = (Builder::new_multi_thread(), trap.clone());
        runtime.on_thread_start(move || TRAP.set(shared.clone()));
        Host {
            relay: paths.to(socket.local_addr().unwrap()),
            socket,
            disk: FaultyDisk::default(),
            directory: TempDir::new().unwrap(),
            trap,
            runtime: runtime.worker_threads(1).enable_all().build().unwrap(),
        }
    }

    fn address(&self) -> SocketAddr {
        self.socket.local_addr().unwrap()
    }

    /// Replaces the disk and the directory with damaged copies, and returns the old directory.
    fn crash(&mut self, random: &mut Random) -> TempDir {
        self.disk = self.disk.crashed(random);
        let old = std::mem::replace(&mut self.directory, TempDir::new().unwrap());
        let state = self.directory.path().join("state");
        std::fs::create_dir(&state).unwrap();
        std::fs::write(state.join("unfinished-0"), random.bytes(100)).unwrap();
        if let Ok(snapshot) = std::fs::read(old.path().join("state/current.snap")) {
            std::fs::write(state.join("current.snap"), snapshot).unwrap();
        }
        old
    }
}

fn identities(trust: Trust) -> Vec<(PeerKey, Config)> {
    match trust {
        Trust::Plaintext => Vec::new(),
        Trust::Keys => {
            let keys = [(); 4].map(|()| PrivateKey::generate().unwrap());
            let security = |key| Security::new(key, keys.iter().map(PrivateKey::public_key));
            keys.iter()
                .map(|key| (key.public_key(), Config::new().with_security(security(key))))
                .collect()
        }
        Trust::Certificates => certified(),
    }
}
