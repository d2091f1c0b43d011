//! A replica's address leads to a replica of another chain, with the same name and ID.

use std::time::Duration;

use aqueduct_chain::{ChainClient, ChainError, ReadFrom, Store};

use crate::chain::cluster::{Cluster, client_config, run, value};

#[test]
fn client_never_uses_another_chain_at_a_members_address() {
    run(async {
        let mut other = Cluster::<Store>::new(1).await;
        other.add([1]).await;
        let bystander = other.client().await;
        bystander.put("a", "other").await.unwrap();

        let mut cluster = Cluster::<Store>::new(1).await;
        let mut config = cluster.config(1);
        config.advertise = Some(bystander.chain().members[0].address.clone());
        cluster.launch(config).await.serving().await.unwrap();
        let config = client_config(Duration::from_secs(3));
        let client = ChainClient::<Store>::connect(cluster.addresses.clone(), config);
        let client = client.await.unwrap();
        let (put, get) = tokio::join!(client.put("a", "ours"), client.get("a", ReadFrom::Tail));
        for result in [put.map(drop), get.map(drop)] {
            let is_named = |why: &str| why.contains("another chain");
            assert!(
                matches!(&result, Err(ChainError::Unavailable(why)) if is_named(why)),
                "{result:?}"
            );
        }
        assert_eq!(value(&bystander, "a").await, Some("other".into()));
    });
}
