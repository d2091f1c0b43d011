//! A Raft node or a chain's replica whose state can differ. `.ci/full upgrade` compiles this with each
//! version of aqueduct.
//!
//! Usage: states raft|chain ID FACTOR CONTROL ADDRESS...
//!
//! It multiplies each amount by FACTOR, and prints its state five times a second. Node 1 leads, and adds
//! 1 once all ADDRESSES are members. Raft does not use the address CONTROL.

use std::error::Error;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use aqueduct::chain::{self, ChainClient, ChainNode};
use aqueduct::raft::{self, RaftNode, StateMachine};
use aqueduct::tokio::Endpoint;
use tokio::time::sleep;

const CLUSTER: u128 = 0x6b76_6578;
const PAUSE: Duration = Duration::from_millis(200);

static FACTOR: AtomicU64 = AtomicU64::new(1);

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Sum(u64);

impl StateMachine for Sum {
    const NAME: &str = "sum";
    type Command = u64;
    type Response = ();
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, _: u64, amount: u64) {
        self.0 += amount * FACTOR.load(Relaxed);
    }

    fn query(&self, (): &()) -> u64 {
        self.0
    }
}

async fn node(id: u64, addresses: &[String]) -> Result<(), Box<dyn Error>> {
    let members = (1..=id).zip(addresses);
    let config = raft::NodeConfig::new(id, members, format!("n{id}"));
    let node = RaftNode::<Sum>::start(config).await?;
    if id == 1 {
        node.leader_changed(None).await?;
        for (id, address) in (1..).zip(addresses).skip(1) {
            node.add_learner(id, address).await?;
        }
        node.submit(&1).await?;
    }
    loop {
        println!("{:?}", node.read_local(&()).await.ok());
        sleep(PAUSE).await;
    }
}

async fn replica(id: u64, control: &str, addresses: &[String]) -> Result<(), Box<dyn Error>> {
    let control = vec![control.to_owned()];
    let mut config = chain::NodeConfig::new(CLUSTER, control.clone(), "sum", id, format!("r{id}"));
    config.lease = Duration::from_secs(3);
    let endpoint = Endpoint::bind(&*addresses[id as usize - 1]).await?;
    let node = ChainNode::<Sum>::start(endpoint, config).await?;
    node.serving().await?;
    let client = ChainClient::<Sum>::connect(control, chain::ClientConfig::new(CLUSTER, "sum"));
    let (client, mut must_add) = (client.await?, id == 1);
    loop {
        if must_add && client.chain().members.len() == addresses.len() {
            client.execute(&1).await?;
            must_add = false;
        }
        let (sum, role) = (node.inspect(|it| it.0), node.status().role);
        println!("Some({sum}) {role}");
        sleep(PAUSE).await;
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let [kind, id, factor, control, addresses @ ..] = &arguments[..] else {
        return Err("usage: states raft|chain ID FACTOR CONTROL ADDRESS...".into());
    };
    FACTOR.store(factor.parse()?, Relaxed);
    match kind.as_str() {
        "raft" => node(id.parse()?, addresses).await,
        _ => replica(id.parse()?, control, addresses).await,
    }
}
