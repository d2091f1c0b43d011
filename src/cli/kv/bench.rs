//! Measures write throughput and latency.

use std::time::Duration;

use aqueduct_kv::KvError;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::cli::Nodes;
use crate::cluster::output::{Done, Output};

pub(crate) async fn run(clients: usize, seconds: u64, nodes: &Nodes, out: Output) -> Done {
    let connect = |nodes: Nodes| async move { nodes.connect().await };
    let connecting: JoinSet<_> = std::iter::repeat_n(nodes.clone(), clients)
        .map(connect)
        .collect();
    let connected: Result<Vec<_>, _> = connecting.join_all().await.into_iter().collect();
    let (start, duration) = (Instant::now(), Duration::from_secs(seconds));
    let mut writers = JoinSet::new();
    for (number, client) in connected?.into_iter().enumerate() {
        writers.spawn(async move {
            let mut times = Vec::new();
            while start.elapsed() < duration {
                let begin = Instant::now();
                let key = format!("bench/{number}/{}", times.len() % 100);
                client.put(key, vec![b'x'; 100]).await?;
                times.push(begin.elapsed());
            }
            client.close().await?;
            Ok::<_, KvError>(times)
        });
    }
    let mut times = Vec::new();
    for writer in writers.join_all().await {
        times.extend(writer?);
    }
    times.sort_unstable();
    let rate = u64::try_from(times.len())? / seconds.max(1);
    let [p50, p99] = [50, 99].map(|percent| {
        times
            .get(times.len() * percent / 100)
            .copied()
            .unwrap_or_default()
    });
    out.print(
        format!("{rate} writes/s, p50 {p50:.2?}, p99 {p99:.2?}"),
        json!({ "writes_per_second": rate, "p50_seconds": p50.as_secs_f64(), "p99_seconds": p99.as_secs_f64() }),
    )
}
