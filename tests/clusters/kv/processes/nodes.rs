//! [`Processes`], a cluster whose nodes are child processes that run this test binary.

use std::env;
use std::io::Read;
use std::net::{SocketAddr, UdpSocket};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use aqueduct::tokio::Endpoint;
use aqueduct_kv::{ClientConfig, KvClient, KvNode, NodeConfig};
use aqueduct_raft::RaftProfile;
use aqueduct_testkit::relay::{Cuts, Impairments, Relay};
use tempfile::TempDir;

use crate::kv::cluster::{CLUSTER, STEP_TIMEOUT};

/// The environment variable with a child's node ID, directory and listen address, followed by the
/// addresses of all members.
const NODE: &str = "AQUEDUCT_TEST_NODE";
const FAST: &str = "KV_FAST";

/// The entry point of a node's child process. It does nothing in a normal test run.
#[test]
fn child() {
    let Ok(node) = env::var(NODE) else { return };
    let mut words = node.split(' ');
    let id: u64 = words.next().unwrap().parse().unwrap();
    let directory = words.next().unwrap().to_owned();
    let listen = words.next().unwrap().to_owned();
    let addresses: Vec<String> = words.map(str::to_owned).collect();
    // Exit when the parent does. Standard input then reaches EOF, even if the parent was killed.
    std::thread::spawn(|| {
        let _ = std::io::stdin().read_to_end(&mut Vec::new());
        std::process::exit(1);
    });
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let endpoint = Endpoint::bind(listen).await.unwrap();
        let mut config = NodeConfig::new(CLUSTER, id, directory);
        config.snapshot_after = 2_000;
        if env::var(FAST).is_ok() {
            config.profile = RaftProfile::fast();
        }
        let node = KvNode::start(endpoint, config).await.unwrap();
        if id == 1 {
            node.initialize((1..).zip(addresses).collect())
                .await
                .unwrap();
        }
        std::future::pending::<()>().await;
    });
}

/// The node processes, indexed by node ID minus one. They are killed on drop.
pub(super) struct Processes {
    directories: TempDir,
    /// The addresses on which the nodes listen.
    pub(super) listen: Vec<SocketAddr>,
    /// The addresses that peers and clients use, which may be those of relays.
    pub(super) addresses: Vec<String>,
    pub(super) nodes: Vec<Child>,
    relays: Vec<Relay>,
}

impl Processes {
    pub(super) fn start(count: usize) -> Self {
        let listen = free_addresses(count);
        let addresses = listen.iter().map(SocketAddr::to_string).collect();
        Processes::launch_all(listen, addresses, Vec::new())
    }

    /// Starts nodes that peers and clients reach only through relays, whose links can be cut.
    pub(super) fn behind_relays(count: usize, cuts: &Cuts) -> Self {
        let listen = free_addresses(count);
        let (mut addresses, mut relays) = (Vec::new(), Vec::new());
        for node in &listen {
            let relay = Relay::spawn(*node, Impairments::default(), cuts.clone()).unwrap();
            addresses.push(relay.local_addr().to_string());
            relays.push(relay);
        }
        Processes::launch_all(listen, addresses, relays)
    }

    fn launch_all(listen: Vec<SocketAddr>, addresses: Vec<String>, relays: Vec<Relay>) -> Self {
        let all = 0..listen.len();
        let mut processes = Processes {
            directories: tempfile::tempdir().unwrap(),
            listen,
            addresses,
            nodes: Vec::new(),
            relays,
        };
        processes.nodes = all.map(|at| processes.launch(at)).collect();
        processes
    }

    /// Starts another node, which is not yet a member.
    pub(super) fn add(&mut self) {
        let address = free_addresses(1)[0];
        self.listen.push(address);
        self.addresses.push(address.to_string());
        self.nodes.push(self.launch(self.nodes.len()));
    }

    /// Restarts a node that was killed.
    pub(super) fn restart(&mut self, at: usize) {
        self.nodes[at] = self.launch(at);
    }

    /// Waits until a node has applied everything that this client has seen.
    pub(super) async fn wait_caught_up(&self, at: usize, client: &KvClient) {
        let known = client.token();
        loop {
            let status = client.status(&self.addresses[at]).await;
            if status.is_ok_and(|status| status.applied_index >= known) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    fn launch(&self, at: usize) -> Child {
        let directory = self.directories.path().join(at.to_string());
        std::fs::create_dir_all(&directory).unwrap();
        let node = format!(
            "{} {} {} {}",
            at + 1,
            directory.display(),
            self.listen[at],
            self.addresses.join(" ")
        );
        Command::new(env::current_exe().unwrap())
            .args([
                "--exact",
                "kv::processes::nodes::child",
                "--nocapture",
                "--test-threads=1",
            ])
            .env(NODE, node)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .unwrap()
    }

    pub(super) async fn client(&self) -> KvClient {
        let mut config = ClientConfig::new(CLUSTER);
        config.timeout = STEP_TIMEOUT;
        KvClient::connect(self.addresses.clone(), config)
            .await
            .unwrap()
    }

    /// Waits for a leader that has a quorum, and returns its index.
    pub(super) async fn leader(&self, client: &KvClient) -> usize {
        loop {
            for (at, address) in self.addresses.iter().enumerate() {
                let status = client.status(address).await;
                if status.is_ok_and(|status| status.leader == Some(status.id) && status.has_quorum)
                {
                    return at;
                }
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    pub(super) fn signal(&self, at: usize, signal: &str) {
        let id = self.nodes[at].id().to_string();
        assert!(
            Command::new("kill")
                .args([signal, &id])
                .status()
                .unwrap()
                .success()
        );
    }

    /// Kills a node with SIGKILL, and waits for it to exit.
    pub(super) fn kill(&mut self, at: usize) {
        self.nodes[at].kill().unwrap();
        self.nodes[at].wait().unwrap();
    }
}

/// Returns free addresses with ports below the ephemeral range, so that a restarted node can bind
/// its port again.
fn free_addresses(count: usize) -> Vec<SocketAddr> {
    /// Counts the ports tried, so that this process never uses one twice.
    static TRIED: AtomicU16 = AtomicU16::new(0);
    let first = 20_000 + u16::try_from(std::process::id() % 100).unwrap() * 100;
    let ports = std::iter::repeat_with(|| first + TRIED.fetch_add(1, Ordering::Relaxed));
    let addresses = ports.map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    let free = addresses.filter(|address| UdpSocket::bind(address).is_ok());
    free.take(count).collect()
}

impl Drop for Processes {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            let _ = node.kill();
            let _ = node.wait();
        }
        self.relays.clear();
    }
}
