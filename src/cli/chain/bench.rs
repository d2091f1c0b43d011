//! Measures throughput and latency.

use std::time::Duration;

use aqueduct_chain::ChainError;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::cli::BenchArguments;
use super::client::check_member;
use crate::cluster::output::{Done, Output};

const VALUE: &[u8] = &[b'x'; 100];

pub(crate) async fn run(arguments: BenchArguments, out: Output) -> Done {
    let BenchArguments {
        clients,
        seconds,
        read,
        target,
    } = arguments;
    let mut connected = Vec::new();
    for number in 0..clients {
        let client = target.connect().await?;
        check_member(&client, read.unwrap_or_default())?;
        client.put(format!("bench/{number}/0"), VALUE).await?;
        connected.push(client);
    }
    let (start, duration) = (Instant::now(), Duration::from_secs(seconds.into()));
    let mut tasks = JoinSet::new();
    for (number, client) in connected.into_iter().enumerate() {
        tasks.spawn(async move {
            let mut times = Vec::new();
            while start.elapsed() < duration {
                let begin = Instant::now();
                match read {
                    Some(from) => _ = client.get(format!("bench/{number}/0"), from).await?,
                    None => {
                        _ = client
                            .put(format!("bench/{number}/{}", times.len() % 100), VALUE)
                            .await?
                    }
                }
                times.push(begin.elapsed());
            }
            Ok::<_, ChainError>(times)
        });
    }
    let mut times = Vec::new();
    for task in tasks.join_all().await {
        times.extend(task?);
    }
    times.sort_unstable();
    let rate = u64::try_from(times.len())? / u64::from(seconds);
    let percentile = |percent| times.get(times.len() * percent / 100).copied();
    let [p50, p99] = [50, 99].map(|percent| percentile(percent).unwrap_or_default());
    let kind = if read.is_some() { "reads" } else { "writes" };
    let object = json!({
        format!("{kind}_per_second"): rate,
        "p50_seconds": p50.as_secs_f64(),
        "p99_seconds": p99.as_secs_f64(),
    });
    out.print(
        format!("{rate} {kind}/s, p50 {p50:.2?}, p99 {p99:.2?}"),
        object,
    )
}
