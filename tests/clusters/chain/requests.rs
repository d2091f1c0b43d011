//! What clients can ask, and the errors that they get.

use std::time::Duration;

use aqueduct_chain::{
    ChainClient, ChainError, ClientConfig, NodeError, ReadFrom, Role, StateMachine, Store,
    VALUE_BYTES_MAX,
};
use aqueduct_kv::Expect;
use aqueduct_testkit::tier;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use crate::chain::cluster::{CHAIN, CLUSTER, Cluster, run, until};
use crate::unreadable::{Careless, Command, Value, misread};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Counter(u64);

impl StateMachine for Counter {
    const NAME: &str = "counter";
    type Command = u64;
    type Response = u64;
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, _: u64, amount: u64) -> u64 {
        self.0 = self
            .0
            .checked_add(amount)
            .expect("a bug in the application");
        self.0
    }

    fn query(&self, (): &()) -> u64 {
        self.0
    }
}

#[test]
fn every_command_works_and_bad_requests_get_clear_errors() {
    run(async {
        let mut cluster = Cluster::<Store>::new(1).await;
        cluster.add(1..=3).await;
        let client = cluster.client().await;
        let rev = client.put("a", "1").await.unwrap();
        for from in [
            ReadFrom::Tail,
            ReadFrom::Any,
            ReadFrom::Replica(1),
            ReadFrom::Replica(9),
        ] {
            let found = client.get("a", from).await.unwrap().unwrap();
            assert_eq!((found.value, found.mod_rev), ("1".into(), rev));
        }
        let swapped = client
            .cas("a", Expect::Rev(rev), Some("2".into()))
            .await
            .unwrap();
        assert!(swapped.unwrap() > rev);
        let refused = client.cas("a", Expect::Absent, None).await.unwrap();
        assert_eq!(refused.unwrap_err().unwrap().value, "2");
        assert_eq!(
            (client.delete("a").await, client.delete("a").await),
            (Ok(true), Ok(false))
        );
        let status = client.status(&client.chain().members[1]).await.unwrap();
        assert_eq!(
            (status.id, status.role, status.is_serving),
            (2, Role::Middle, true)
        );

        let error = client
            .put("a", vec![0; VALUE_BYTES_MAX + 1])
            .await
            .unwrap_err();
        assert_eq!(
            error.to_string(),
            "the value exceeds the limit of 1048576 bytes"
        );
        assert!(matches!(
            client.get("", ReadFrom::Tail).await,
            Err(ChainError::Invalid(_))
        ));
        let (control, config) = (&cluster.addresses, |name| ClientConfig::new(CLUSTER, name));
        let unknown = ChainClient::<Store>::connect(control.clone(), config("tes")).await;
        assert_eq!(unknown.unwrap_err(), ChainError::UnknownChain("tes".into()));
        let malformed = ChainClient::<Store>::connect(control.clone(), config("a/b")).await;
        assert!(matches!(malformed, Err(ChainError::Invalid(_))));
        let other = ChainClient::<Counter>::connect(control.clone(), config(CHAIN)).await;
        assert!(matches!(other, Err(ChainError::Incompatible(_))));
    });
}

#[test]
fn concurrent_commands_apply_exactly_once_although_the_head_crashes() {
    const TASKS: u64 = 300;
    let rounds = tier(3, 10);
    run(async {
        let mut cluster = Cluster::<Counter>::new(1).await;
        cluster.lease = Duration::from_secs(1);
        cluster.add(1..=3).await;
        let (client, mut tasks) = (cluster.client().await, JoinSet::new());
        for _ in 0..TASKS {
            let client = client.clone();
            tasks.spawn(async move {
                let mut counts = Vec::new();
                for _ in 0..rounds {
                    counts.push(client.execute(&1).await.unwrap());
                }
                counts
            });
        }
        let head = cluster.find(Role::Head).await;
        until(|| cluster.nodes[&head].status().committed > 100).await;
        cluster.nodes.remove(&head);
        let mut counts = tasks.join_all().await.concat();
        counts.sort_unstable();
        assert!(counts.into_iter().eq(1..=TASKS * rounds));
        assert_eq!(client.query(&(), ReadFrom::Any).await, Ok(TASKS * rounds));
    });
}

#[test]
fn a_panic_of_the_state_machine_stops_the_node() {
    run(async {
        let mut cluster = Cluster::<Counter>::new(1).await;
        cluster.add([1]).await;
        let client = cluster.client().await;
        client.execute(&1).await.unwrap();
        tokio::select! {
            error = cluster.nodes[&1].stopped() => assert!(matches!(error, NodeError::Panicked(_))),
            result = client.execute(&u64::MAX) => panic!("{result:?}"),
        }
        assert!(!cluster.nodes[&1].status().is_serving);
    });
}

#[test]
fn a_chain_neither_misreads_nor_stores_unreadable_values() {
    run(async {
        let mut cluster = Cluster::<Careless>::new(1).await;
        let mut config = cluster.config(1);
        config.snapshot_after_bytes = 10_000;
        let node = cluster.launch(config).await;
        until(|| node.status().is_serving).await;
        let client = cluster.client().await;
        let names_field = |it| matches!(it, ChainError::Invalid(why) if why.contains("`ttl`"));
        assert!(
            client
                .execute(&Command::Echo(misread()))
                .await
                .is_err_and(names_field)
        );
        assert!(
            client
                .query(&false, ReadFrom::Tail)
                .await
                .is_err_and(names_field)
        );
        let response = client.execute(&Command::RespondUnreadably).await;
        assert!(
            matches!(response, Err(ChainError::Unknown(_))),
            "{response:?}"
        );
        assert_eq!(
            client.execute(&Command::BecomeUnreadable).await,
            Ok(Value::Plain)
        );

        // This write starts a snapshot.
        let padding = Command::Pad("x".repeat(20_000));
        let writing = tokio::spawn(async move { client.execute(&padding).await });
        let error = cluster.nodes[&1].stopped().await.to_string();
        writing.abort();
        assert!(error.contains("serde_json::Value"), "{error}");
        let _ = cluster.nodes.remove(&1).unwrap().shutdown().await;
        let mut config = cluster.config(1);
        config.snapshot_after_bytes = 1 << 20;
        cluster.launch(config).await;
        assert_eq!(
            cluster.client().await.query(&true, ReadFrom::Tail).await,
            Ok(Ok(3))
        );
    });
}
