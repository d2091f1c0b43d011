//! A replica whose clients have used up its connections.

use aqueduct_chain::internal::limit_connections;
use aqueduct_chain::{ChainError, Store};

use crate::chain::cluster::{Cluster, run, value};

#[test]
fn replica_without_room_for_clients_admits_its_predecessor() {
    run(async {
        let mut cluster = Cluster::<Store>::new(1).await;
        cluster.add([1]).await;
        let mut config = cluster.config(2);
        limit_connections(&mut config, 0);
        cluster.launch(config).await.serving().await.unwrap();
        let client = cluster.client().await;
        client.put("a", "1").await.unwrap();
        assert_eq!(value(&client, "a").await, Some("1".into()));
        let refused = client.status(&client.chain().members[1]).await;
        assert!(
            matches!(refused, Err(ChainError::Unavailable(_))),
            "{refused:?}"
        );
    });
}
