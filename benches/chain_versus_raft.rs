//! Chain replication compared with the Raft store:
//! `cargo bench -p aqueduct-clusters --bench chain_versus_raft`.
//!
//! Both have three nodes in this process, with default settings and real disks. The Raft store is
//! also the chain's control plane. Where a link is impaired, every node is reached through a relay
//! of its own. Rounds are interleaved.

use std::error::Error;
use std::path::Path;
use std::time::Duration;

use aqueduct::tokio::Endpoint;
use aqueduct_benchkit::now;
use aqueduct_benchkit::records::{Output, Records};
use aqueduct_benchkit::statistics::{nanos, percentile};
use aqueduct_benchkit::summary::summary;
use aqueduct_chain::{ChainClient, ChainNode, ReadFrom, Store};
use aqueduct_kv::{Consistency, KvClient, KvNode};
use aqueduct_testkit::relay::{Cuts, Impairments, Relay};
use bytes::Bytes;
use clap::Parser;
use tokio::task::JoinSet;

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

const CLUSTER: u128 = 1;
const CHAIN: &str = "bench";

#[derive(Parser)]
struct Arguments {
    /// Runs of each kind
    #[arg(long, default_value_t = 5)]
    rounds: u64,
    /// Milliseconds per run
    #[arg(long, default_value_t = 2_000)]
    time_ms: u64,
    #[command(flatten)]
    output: Output,
    /// Passed by `cargo bench`
    #[arg(long, hide = true)]
    bench: bool,
}

#[derive(Clone, Copy)]
enum System {
    Raft,
    Chain(ReadFrom),
}

#[derive(Clone)]
enum Client {
    Raft(KvClient),
    Chain(ChainClient<Store>, ReadFrom),
}

struct Workload {
    title: &'static str,
    /// The systems to compare. The first is the baseline.
    systems: &'static [(&'static str, System)],
    link: Option<Impairments>,
    clients: usize,
    value_bytes: usize,
    writes: bool,
}

#[derive(Default)]
struct Cluster {
    control: Vec<String>,
    raft: Vec<KvNode>,
    chain: Vec<ChainNode<Store>>,
    relays: Vec<Relay>,
}

#[tokio::main]
async fn main() -> Outcome<()> {
    let arguments = Arguments::parse();
    let mut records = arguments.output.create()?;
    const RAFT: (&str, System) = ("Raft", System::Raft);
    const TAIL: (&str, System) = ("chain", System::Chain(ReadFrom::Tail));
    const ANY: (&str, System) = ("chain, any replica", System::Chain(ReadFrom::Any));
    let writes = |title, clients| Workload {
        title,
        systems: &[RAFT, TAIL],
        link: None,
        clients,
        value_bytes: 100,
        writes: true,
    };
    let distant = Impairments {
        delay: Duration::from_millis(5),
        ..Impairments::default()
    };
    let narrow = Impairments {
        rate: 2_500_000,
        ..Impairments::default()
    };
    for workload in [
        writes("writes, 64 clients", 64),
        writes("writes, 1 client", 1),
        Workload {
            link: Some(distant),
            ..writes("writes, 10 ms RTT", 1)
        },
        Workload {
            systems: &[RAFT, TAIL, ANY],
            link: Some(distant),
            writes: false,
            ..writes("reads, 10 ms RTT", 1)
        },
        Workload {
            systems: &[TAIL, ANY],
            link: Some(narrow),
            value_bytes: 1_000,
            writes: false,
            ..writes("1 kB reads, 20 Mbit/s each", 64)
        },
    ] {
        compare(&workload, &arguments, &mut records).await?;
    }
    println!("{}", summary(&records));
    Ok(())
}

async fn compare(workload: &Workload, arguments: &Arguments, records: &mut Records) -> Outcome<()> {
    let directory = tempfile::tempdir()?;
    let cluster = Cluster::start(workload.link, directory.path()).await?;
    let value = Bytes::from(vec![b'x'; workload.value_bytes]);
    let mut systems = Vec::new();
    for (name, system) in workload.systems {
        let mut clients = Vec::new();
        for _ in 0..workload.clients {
            clients.push(cluster.connect(*system).await?);
        }
        clients[0].put("read".into(), value.clone()).await?;
        systems.push((name, clients));
    }
    let time = Duration::from_millis(arguments.time_ms);
    for round in 1..=arguments.rounds {
        for (name, clients) in &systems {
            let (begin, mut tasks) = (now(), JoinSet::new());
            for (number, client) in clients.iter().enumerate() {
                tasks.spawn(
                    client
                        .clone()
                        .work(number, value.clone(), workload.writes, time),
                );
            }
            let mut times = tasks
                .join_all()
                .await
                .into_iter()
                .collect::<Outcome<Vec<_>>>()?
                .concat();
            let rate = times.len() as f64 / begin.elapsed().as_secs_f64();
            times.sort_unstable();
            let median = percentile(&times, 50) as f64 / 1e3;
            let metrics = [("Requests/s", rate), ("Median, µs", median)];
            records.add(workload.title, name, round, metrics)?;
        }
    }
    cluster.stop().await
}

impl Cluster {
    async fn start(link: Option<Impairments>, directory: &Path) -> Outcome<Cluster> {
        let mut cluster = Cluster::default();
        for id in 1..=3 {
            let (endpoint, address) = cluster.bind(link).await?;
            let config =
                aqueduct_kv::NodeConfig::new(CLUSTER, id, directory.join(format!("kv{id}")));
            cluster.raft.push(KvNode::start(endpoint, config).await?);
            cluster.control.push(address);
        }
        cluster.raft[0]
            .initialize((1..).zip(cluster.control.clone()).collect())
            .await?;
        for id in 1..=3 {
            let (endpoint, address) = cluster.bind(link).await?;
            let (control, data) = (cluster.control.clone(), directory.join(id.to_string()));
            let mut config = aqueduct_chain::NodeConfig::new(CLUSTER, control, CHAIN, id, data);
            config.advertise = Some(address);
            let node = ChainNode::start(endpoint, config).await?;
            node.serving().await?;
            cluster.chain.push(node);
        }
        Ok(cluster)
    }

    async fn bind(&mut self, link: Option<Impairments>) -> Outcome<(Endpoint, String)> {
        let endpoint = Endpoint::bind("127.0.0.1:0").await?;
        let mut address = endpoint.local_addr()?;
        if let Some(link) = link {
            let relay = Relay::spawn(address, link, Cuts::default())?;
            address = relay.local_addr();
            self.relays.push(relay);
        }
        Ok((endpoint, address.to_string()))
    }

    /// Connects a client. A Raft client reads from the leader, which is its fastest option.
    async fn connect(&self, system: System) -> Outcome<Client> {
        let control = self.control.clone();
        Ok(match system {
            System::Raft => {
                let config = aqueduct_kv::ClientConfig::new(CLUSTER);
                Client::Raft(KvClient::connect(control, config).await?)
            }
            System::Chain(from) => {
                let config = aqueduct_chain::ClientConfig::new(CLUSTER, CHAIN);
                Client::Chain(ChainClient::connect(control, config).await?, from)
            }
        })
    }

    async fn stop(self) -> Outcome<()> {
        if !self.chain.iter().all(|node| node.status().is_serving) {
            return Err("a replica has left the chain during the run".into());
        }
        for node in self.chain {
            node.shutdown().await?;
        }
        for node in self.raft {
            node.shutdown().await?;
        }
        Ok(())
    }
}

impl Client {
    /// Makes requests in a loop, and returns their latencies in nanoseconds.
    async fn work(
        self,
        number: usize,
        value: Bytes,
        writes: bool,
        time: Duration,
    ) -> Outcome<Vec<u64>> {
        let (start, mut times) = (now(), Vec::new());
        while start.elapsed() < time {
            let begin = now();
            if writes {
                self.put(format!("{number}/{}", times.len() % 100), value.clone())
                    .await?;
            } else if self.get("read").await?.as_ref() != Some(&value) {
                return Err("a read returned a wrong value".into());
            }
            times.push(nanos(begin.elapsed()));
        }
        Ok(times)
    }

    async fn put(&self, key: String, value: Bytes) -> Outcome<u64> {
        Ok(match self {
            Client::Raft(client) => client.put(key, value).await?,
            Client::Chain(client, _) => client.put(key, value).await?,
        })
    }

    async fn get(&self, key: &'static str) -> Outcome<Option<Bytes>> {
        let found = match self {
            Client::Raft(client) => client.get(key, Consistency::Linearizable).await?,
            Client::Chain(client, from) => client.get(key, *from).await?,
        };
        Ok(found.map(|it| it.value))
    }
}
