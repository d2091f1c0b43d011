//! A failover demonstration: starts three node processes, and repeatedly kills the leader while a
//! client writes.

use std::collections::BTreeMap;
use std::time::Duration;

use aqueduct_kv::{Consistency, KvClient};
use serde_json::json;
use tokio::time::Instant;

use super::cli::Nodes;
use crate::cluster::demo::{Demo, address};
use crate::cluster::output::{Done, Output};

/// The timeout for each step of the demonstration.
const TIMEOUT: Duration = Duration::from_secs(30);
const IDS: [u16; 3] = [1, 2, 3];

#[derive(Clone, Copy)]
struct Cluster {
    first_port: u16,
    fast: bool,
}

pub(crate) async fn run(rounds: u32, first_port: u16, fast: bool, out: Output) -> Done {
    let cluster = Cluster { first_port, fast };
    let steps = async |demo: &mut Demo| demonstrate(demo, cluster, rounds, out).await;
    Demo::run((first_port, 3), TIMEOUT, steps).await
}

async fn demonstrate(demo: &mut Demo, cluster: Cluster, rounds: u32, out: Output) -> Done {
    IDS.into_iter().try_for_each(|id| cluster.start(demo, id))?;
    let nodes = Nodes {
        nodes: IDS.map(|id| address(cluster.port(id))).into(),
        timeout: Some(TIMEOUT.as_secs()),
        keys: Default::default(),
    };
    let client = nodes.connect().await?;
    let writer = client.clone();
    demo.add_writer(move |key, value| {
        let client = writer.clone();
        async move { client.put(key, value).await }
    });
    let mut outages = Vec::new();
    for round in 1..=rounds {
        demo.await_writes(100).await?;
        let mut leader = 0;
        demo.until(async |_| {
            cluster
                .leader(&client)
                .await
                .map(|id| leader = id)
                .is_some()
        })
        .await?;
        let begin = Instant::now();
        demo.kill(cluster.port(leader))?;
        // Time a new write. The leader may have answered the writer's before it was killed.
        client.put("demo/round", round.to_string()).await?;
        let outage = begin.elapsed();
        out.print(
            format!(
                "round {round}: leader {leader} killed, next acknowledged write after {} ms",
                outage.as_millis()
            ),
            json!({ "round": round, "id": leader, "seconds": outage.as_secs_f64() }),
        )?;
        outages.push(outage);
        cluster.start(demo, leader)?;
    }
    let written = demo.stop_writers().await.concat();
    let found = nodes
        .connect()
        .await?
        .list("demo/", Consistency::Linearizable)
        .await?;
    let found = BTreeMap::from_iter(found.records);
    for (key, value) in written {
        if found.get(key.as_bytes()).is_none_or(|it| it.value != value) {
            return Err(format!("{key} is lost or altered").into());
        }
    }
    demo.report("time to the next acknowledged write", outages, out)
}

impl Cluster {
    fn port(self, id: u16) -> u16 {
        self.first_port + (id - 1)
    }

    fn start(self, demo: &mut Demo, id: u16) -> Done {
        let members = IDS
            .map(|id| format!("{id}={}", address(self.port(id))))
            .join(",");
        let (name, listen) = (id.to_string(), address(self.port(id)));
        let mut arguments = vec![
            "kv", "node", "--id", &name, "--listen", &listen, "--join", &members,
        ];
        arguments.extend(self.fast.then_some("--fast"));
        demo.spawn(self.port(id), &arguments)
    }

    /// Returns the node that reports that it is the leader and has a quorum, if one does.
    async fn leader(self, client: &KvClient) -> Option<u16> {
        for id in IDS {
            let status = client.status(&address(self.port(id))).await;
            if status.is_ok_and(|it| it.leader == Some(id.into()) && it.has_quorum) {
                return Some(id);
            }
        }
        None
    }
}
