//! Three processes replicate a counter with Raft, and survive the loss of their leader.
//!
//! `cargo run --example counter` runs all three and kills the leader. To run one yourself, add
//! `-- ID DIRECTORY ADDRESS_1 ADDRESS_2 ADDRESS_3`.

use std::io::{BufRead, BufReader};
use std::{env, net::UdpSocket, process::Command, time::Duration};

use aqueduct::raft::{NodeConfig, RaftNode, RequestError, StateMachine};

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

/// Runs one node, which counts while it leads.
#[tokio::main]
async fn node(id: u64, directory: &str, addresses: &[String]) -> Result<()> {
    let config = NodeConfig::new(id, (1..).zip(addresses), directory);
    let node = RaftNode::<Counter>::start(config).await?;
    loop {
        match node.write(&1).await {
            Ok(count) => println!("{id} counted to {count}"),
            Err(RequestError::NotLeader(_) | RequestError::Unavailable(_)) => {}
            Err(error) if error.maybe_applied() => eprintln!("{error}"),
            Err(error) => return Err(error.into()),
        }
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
    let (mut lines, mut counts) = (BufReader::new(output).lines(), Vec::<u64>::new());
    while counts.len() < 10 {
        let line = lines.next().ok_or("all nodes have exited")??;
        println!("node {line}");
        let (id, count) = line.split_once(" counted to ").ok_or("unexpected output")?;
        counts.push(count.parse()?);
        if counts.len() == 5 {
            println!("killing node {id}");
            nodes[id.parse::<usize>()? - 1].kill()?;
        }
    }
    for node in &mut nodes {
        node.kill().and_then(|()| node.wait())?;
    }
    assert!(counts.is_sorted_by(|a, b| a < b), "a write was lost");
    Ok(())
}
