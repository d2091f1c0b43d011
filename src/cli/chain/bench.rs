//! Measures throughput and latency.

use aqueduct_chain::{ChainClient, Store};

use super::cli::BenchArguments;
use super::client::check_member;
use crate::cluster::bench::{self, VALUE};
use crate::cluster::output::{Done, Output};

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
    let call = move |client: ChainClient<Store>, number, key| async move {
        match read {
            Some(from) => client
                .get(format!("bench/{number}/0"), from)
                .await
                .map(drop),
            None => client.put(key, VALUE).await.map(drop),
        }
    };
    let kind = if read.is_some() { "reads" } else { "writes" };
    bench::run(&connected, (seconds.into(), kind), call, out).await
}
