//! Crashes and partitions of real replicas, under load.

use std::sync::{Mutex, mpsc};
use std::time::Duration;

use aqueduct_chain::internal::Fault;
use aqueduct_chain::{
    ChainClient, ChainError, ChainNode, ReadFrom, Role, StateMachine, Store, VALUE_BYTES_MAX,
};
use aqueduct_testkit::relay::{Impairments, Relay};
use aqueduct_testkit::tier;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::chain::cluster::{Cluster, Load, client_config, endpoint, run, until, value};

const LEASE: Duration = Duration::from_secs(1);

async fn with_short_leases(control_nodes: u64) -> Cluster {
    let mut cluster = Cluster::new(control_nodes).await;
    cluster.lease = LEASE;
    cluster
}

#[test]
fn histories_are_linearizable_while_replicas_crash_and_return() {
    use Role::{Head, Middle, Tail};
    run(async {
        let mut cluster = with_short_leases(1).await;
        cluster.add(1..=3).await;
        let load = Load::start(&cluster).await;
        let cases: [&[Role]; 5] = [
            &[Head],
            &[Middle],
            &[Tail],
            &[Head, Middle, Tail],
            &[Head, Tail],
        ];
        for roles in cases.into_iter().take(tier(4, 5)) {
            until(|| cluster.nodes.values().all(|it| it.status().is_serving)).await;
            let mut crashed = Vec::new();
            for role in roles {
                crashed.push(cluster.find(*role).await);
            }
            crashed.dedup();
            cluster.nodes.retain(|id, _| !crashed.contains(id));
            if !cluster.nodes.is_empty() {
                load.progress().await;
            }
            for id in crashed {
                cluster.launch(cluster.config(id)).await;
            }
        }
        load.finish(&cluster).await;
    });
}

#[test]
fn an_isolated_replica_stops_serving_before_its_removal() {
    run(async {
        let mut cluster = with_short_leases(1).await;
        let relay = Relay::start(
            cluster.addresses[0].parse().unwrap(),
            Impairments::default(),
        );
        let relayed = vec![relay.local_addr().to_string()];
        cluster.add([1]).await;
        for role in [Role::Tail, Role::Head] {
            if role == Role::Tail {
                let mut config = cluster.config(2);
                config.control = relayed.clone();
                cluster.launch(config).await;
            }
            cluster.nodes[&2].serving().await.unwrap();
            if role == Role::Head {
                cluster.stop(1).await;
                cluster.add([1]).await;
            }
            let (client, timeout) = (cluster.client().await, Duration::from_secs(2));
            client.put("k", "old").await.unwrap();
            let stale = ChainClient::<Store>::connect(relayed.clone(), client_config(timeout));
            let stale = stale.await.unwrap();
            relay.cut(true);
            cluster.find(Role::Sole).await;
            assert!(!cluster.nodes[&2].status().is_serving);
            client.put("k", "new").await.unwrap();
            let found = stale.get("k", ReadFrom::Replica(2)).await.unwrap();
            assert_eq!(found.unwrap().value, "new");
            if role == Role::Head {
                let refused = stale.put("k", "late").await;
                assert!(
                    matches!(refused, Err(ChainError::Unavailable(_))),
                    "{refused:?}"
                );
            }
            relay.cut(false);
            until(|| cluster.nodes[&2].status().is_serving).await;
            assert_eq!(value(&client, "k").await.unwrap(), "new");
        }
    });
}

#[test]
fn replicas_join_under_load_although_their_source_crashes() {
    run(async {
        let mut cluster = with_short_leases(1).await;
        cluster.add(1..=2).await;
        let (client, large) = (cluster.client().await, vec![7; VALUE_BYTES_MAX]);
        client.put("large", large.clone()).await.unwrap();
        let load = Load::start(&cluster).await;
        // The transfer cannot finish while the relay is cut.
        let (endpoint, mut config) = (endpoint().await, cluster.config(3));
        let relay = Relay::start(endpoint.local_addr().unwrap(), Impairments::default());
        relay.cut(true);
        config.advertise = Some(relay.local_addr().to_string());
        cluster
            .nodes
            .insert(3, ChainNode::start(endpoint, config).await.unwrap());
        cluster.find(Role::Joining).await;
        load.progress().await;
        let source = cluster.find(Role::Tail).await;
        cluster.nodes.remove(&source);
        relay.cut(false);
        cluster.nodes[&3].serving().await.unwrap();
        load.finish(&cluster).await;
        cluster.stop(3 - source).await;
        assert!(value(&client, "large").await.unwrap() == large);
    });
}

#[test]
fn failover_survives_losing_the_control_plane_leader() {
    run(async {
        let mut cluster = with_short_leases(3).await;
        cluster.add(1..=3).await;
        let load = Load::start(&cluster).await;
        let head = cluster.find(Role::Head).await;
        cluster.nodes.remove(&head);
        let leader = || {
            cluster
                .control
                .iter()
                .position(|it| it.status().state == "Leader")
        };
        until(|| leader().is_some()).await;
        let leader = cluster.control.remove(leader().unwrap_or(0));
        leader.raft().shutdown().await.unwrap();
        drop(leader);
        load.progress().await;
        cluster.add([head]).await;
        load.finish(&cluster).await;
    });
}

#[test]
fn a_replica_that_only_the_control_plane_can_hear_leaves_the_chain() {
    run(async {
        let mut cluster = with_short_leases(1).await;
        cluster.add([1]).await;
        let (endpoint, mut config) = (endpoint().await, cluster.config(2));
        let relay = Relay::start(endpoint.local_addr().unwrap(), Impairments::default());
        config.advertise = Some(relay.local_addr().to_string());
        let node = ChainNode::<Store>::start(endpoint, config).await.unwrap();
        node.serving().await.unwrap();
        relay.cut(true);
        let (client, head) = (cluster.client().await, &cluster.nodes[&1]);
        let problem = Some(Fault::Successor(2).to_string());
        let (written, ()) = tokio::join!(
            client.put("k", "v"),
            until(|| head.status().problem == problem)
        );
        written.unwrap();
        assert!(!node.status().is_serving);
        // The removed replica does not ask to join while the tail cannot reach it.
        let epoch = head.status().epoch;
        let is_waiting = |it: String| it.contains("cannot reach each other");
        until(|| node.status().problem.is_some_and(is_waiting) || head.status().epoch > epoch)
            .await;
        assert_eq!(head.status().epoch, epoch);
        relay.cut(false);
        node.serving().await.unwrap();
        assert_eq!(
            node.inspect(Store::clone),
            cluster.nodes[&1].inspect(Store::clone)
        );
    });
}

#[test]
fn a_removed_head_sets_its_uncommitted_writes_aside() {
    run(async {
        let mut cluster = Cluster::<Store>::new(1).await;
        cluster.add([1]).await;
        let (endpoint, mut config) = (endpoint().await, cluster.config(2));
        let relay = Relay::start(endpoint.local_addr().unwrap(), Impairments::default());
        config.advertise = Some(relay.local_addr().to_string());
        let tail = ChainNode::<Store>::start(endpoint, config).await.unwrap();
        tail.serving().await.unwrap();
        let client = cluster.client().await;
        client.put("k", "committed").await.unwrap();
        relay.cut(true);
        assert!(
            timeout(LEASE, client.put("k", "uncommitted"))
                .await
                .is_err()
        );
        cluster.stop(1).await;
        until(|| tail.status().role == Role::Sole).await;
        relay.cut(false);
        cluster.add([1]).await;
        let aside = std::fs::read(cluster.nodes[&1].last_set_aside().unwrap()).unwrap();
        assert!(String::from_utf8_lossy(&aside).contains("uncommitted"));
        let commands = cluster.nodes[&1].last_set_aside_commands();
        assert_eq!(commands[0].value, Some("uncommitted".into()));
        assert_eq!(value(&client, "k").await.unwrap(), "committed");
    });
}

/// The next replica that reads a snapshot takes this receiver, and hangs until the sender is
/// dropped.
static HANG: Mutex<Option<mpsc::Receiver<()>>> = Mutex::new(None);

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(from = "()")]
struct Hanging;

impl From<()> for Hanging {
    fn from((): ()) -> Self {
        let hang = HANG.lock().unwrap().take();
        let _ = hang.map(|it| it.recv());
        Hanging
    }
}

impl StateMachine for Hanging {
    const NAME: &str = "hanging";
    type Command = ();
    type Response = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _: u64, (): ()) {}

    fn query(&self, (): &()) {}
}

#[test]
fn a_joiner_that_hangs_leaves_until_it_recovers() {
    run(async {
        let mut cluster = Cluster::<Hanging>::new(1).await;
        cluster.add([1]).await;
        let (release, hang) = mpsc::channel();
        *HANG.lock().unwrap() = Some(hang);
        cluster.lease = LEASE;
        cluster.launch(cluster.config(2)).await;
        until(|| HANG.lock().unwrap().is_none()).await;
        timeout(LEASE * 20, cluster.add([3])).await.unwrap();
        let hung = &cluster.nodes[&2];
        until(|| hung.status().problem == Some(Fault::Disk.to_string())).await;
        assert_eq!(hung.status().role, Role::Waiting);
        drop(release);
        cluster.nodes[&2].serving().await.unwrap();
    });
}
