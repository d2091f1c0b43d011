//! Three processes replicate a counter with Raft, and survive the loss of their leader.
//!
//! `cargo run --features raft --example counter` runs all three and kills the leader. To run one
//! yourself, add `-- ID DIRECTORY ADDRESS_1 ADDRESS_2 ADDRESS_3`.

use std::io::{BufRead, BufReader};
use std::{collections::BTreeSet, env, net::UdpSocket, process::Command, time::Duration};

use aqueduct::raft::{NodeConfig, RaftNode, StateMachine};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Counter(u64);

impl StateMachine for Counter {
    const NAME: &str = "counter";
    type Command = u64;
    type Response = u64;
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, _index: u64, amount: u64) -> u64 {
        self.0 = self.0.saturating_add(amount);
        self.0
    }

    fn query(&self, (): &()) -> u64 {
        self.0
    }
}

/// Runs one node, which counts whether or not it leads.
#[tokio::main]
async fn node(id: u64, directory: &str, addresses: &[String]) -> Result<()> {
    let config = NodeConfig::new(id, (1..).zip(addresses), directory);
    let node = RaftNode::<Counter>::start(config).await?;
    loop {
        let count = node.submit(&1).await?;
        let leader = node.status()?.leader.map_or(0, |it| it.id);
        println!("{id} counted to {count} with leader {leader}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

fn main() -> Result<()> {
    if let [_, id, directory, addresses @ ..] = &Vec::from_iter(env::args())[..] {
        return node(id.parse()?, directory, addresses);
    }
    let free = || UdpSocket::bind("127.0.0.1:0")?.local_addr();
    let addresses = [free()?, free()?, free()?].map(|it| it.to_string());
    let (directory, (output, input)) = (tempfile::tempdir()?, std::io::pipe()?);
    let mut nodes = Vec::new();
    for id in ["1", "2", "3"] {
        let mut node = Command::new(env::current_exe()?);
        node.arg(id).arg(directory.path().join(id)).args(&addresses);
        nodes.push(node.stdout(input.try_clone()?).spawn()?);
    }
    drop(input);
    let (mut lines, mut counts) = (BufReader::new(output).lines(), BTreeSet::new());
    while counts.len() < 15 {
        let line = lines.next().ok_or("all nodes have exited")??;
        println!("node {line}");
        let numbers = Vec::from_iter(line.split(' ').filter_map(|it| it.parse::<usize>().ok()));
        assert!(counts.insert(numbers[1]), "a write was lost");
        if counts.len() == 6 && numbers[2] > 0 {
            println!("killing node {}", numbers[2]);
            nodes[numbers[2] - 1].kill()?;
        }
    }
    for node in &mut nodes {
        node.kill().and_then(|()| node.wait())?;
    }
    Ok(())
}
