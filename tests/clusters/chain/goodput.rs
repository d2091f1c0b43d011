//! A chain whose clients keep starting more calls than the path to its tail carries.

use aqueduct_chain::{ChainClient, ChainNode, ReadFrom, Store};

use crate::chain::cluster::{Cluster, client_config, endpoint};
use crate::open_loop::{TIMEOUT, VALUE, check_cases, keeps_goodput, slow_path};

#[test]
#[ignore = "runs in the full tier"]
fn chain_writes_succeed_under_a_lasting_overload() {
    check_cases(|case| overload(case, false));
}

#[test]
#[ignore = "runs in the full tier"]
fn chain_reads_succeed_under_a_lasting_overload() {
    check_cases(|case| overload(case, true));
}

async fn overload((count, percent): (usize, u32), reads: bool) -> bool {
    let mut cluster = Cluster::<Store>::new(1).await;
    // Reads would fail over to a head on a fast path.
    if !reads {
        cluster.add([1]).await;
    }
    let (endpoint, mut config) = (endpoint().await, cluster.config(2));
    let path = slow_path(endpoint.local_addr().unwrap());
    config.advertise = Some(path.local_addr().to_string());
    let tail = ChainNode::<Store>::start(endpoint, config).await.unwrap();
    tail.serving().await.unwrap();
    let mut clients = Vec::new();
    // On a busy host, connecting can outlast the short timeout.
    while clients.len() < count {
        let client =
            ChainClient::<Store>::connect(cluster.addresses.clone(), client_config(TIMEOUT));
        clients.extend(client.await.ok());
    }
    while clients[0].put("a", VALUE).await.is_err() {}
    keeps_goodput(&clients, percent, |client, number| async move {
        match reads {
            true => client.get("a", ReadFrom::Tail).await.is_ok(),
            false => client.put(number.to_string(), VALUE).await.is_ok(),
        }
    })
    .await
}
