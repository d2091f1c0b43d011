//! Tests routine operation: restarts, address changes, long watches and disk use.

use std::fs;
use std::path::Path;

use aqueduct_kv::internal::pending_addresses;
use aqueduct_kv::{KvError, NodeConfig, Op, Txn};
use aqueduct_testkit::tier;

use crate::kv::cluster::{Cluster, run, until, value};

#[test]
fn leader_transfers_leadership_on_shutdown() {
    run(async {
        let mut cluster = Cluster::start().await;
        let client = cluster.client().await;
        cluster.settle(&client).await;
        let writer = tokio::spawn(async move {
            for number in 0..40 {
                client.put("count", number.to_string()).await.unwrap();
            }
        });
        let old = cluster.leader().await;
        cluster
            .nodes
            .remove(&old)
            .unwrap()
            .shutdown()
            .await
            .unwrap();
        let leaders = cluster
            .nodes
            .values()
            .filter_map(|node| node.status().leader);
        assert!(leaders.into_iter().any(|leader| leader != old));
        writer.await.unwrap();
    });
}

#[test]
fn node_addresses_can_be_changed_online_or_at_restart() {
    run(async {
        let mut cluster = Cluster::start().await;
        let client = cluster.client().await;
        cluster.settle(&client).await;
        let taken = client.set_address(2, &cluster.members()[&3]).await;
        assert!(matches!(taken, Err(KvError::Invalid(_))), "{taken:?}");
        cluster.stop_node(2).await;
        cluster.addresses.remove(&2);
        cluster.start_node(2).await;
        client.set_address(2, &cluster.members()[&2]).await.unwrap();
        cluster.settle(&client).await;

        cluster.stop_all().await;
        // Move to another loopback address, and reuse the ports, which are free now.
        cluster
            .addresses
            .values_mut()
            .for_each(|it| it.set_ip([127, 0, 0, 2].into()));
        for id in 1..=3 {
            let mut config = cluster.config(id);
            config.moved = cluster.members();
            cluster.try_start(config).await.unwrap();
        }
        let members = Vec::from_iter(cluster.members());
        until(|| {
            cluster
                .nodes
                .values()
                .all(|node| node.status().nodes == members)
        })
        .await;
        cluster.stop_all().await;
        for id in 1..=2 {
            cluster.start_node(id).await;
        }
        assert_eq!(
            value(&cluster.client().await, "settled").await,
            Some("yes".into())
        );
    });
}

/// Restarts node 1, and returns the address of node 2 once no entry of `moved` is pending.
async fn restart(cluster: &mut Cluster, config: NodeConfig) -> String {
    cluster.stop_all().await;
    cluster.try_start(config).await.unwrap();
    let node = &cluster.nodes[&1];
    until(|| pending_addresses(node).is_empty()).await;
    node.status().nodes[1].1.clone()
}

#[test]
fn moved_address_that_stays_in_the_settings_does_not_undo_a_later_change() {
    run(async {
        let mut cluster = Cluster::of(1).await;
        let client = cluster.client().await;
        let sockets = [(); 2].map(|()| std::net::UdpSocket::bind("127.0.0.1:0").unwrap());
        let [first, second] = [0, 1].map(|it| sockets[it].local_addr().unwrap().to_string());
        client.add_learner(2, &first).await.unwrap();
        let mut moved = cluster.config(1);
        moved.moved.insert(2, second.clone());
        let plain = cluster.config(1);
        assert_eq!(restart(&mut cluster, moved.clone()).await, second);
        client.set_address(2, &first).await.unwrap();
        assert_eq!(restart(&mut cluster, moved.clone()).await, first);
        assert_eq!(restart(&mut cluster, moved.clone()).await, first);
        assert_eq!(restart(&mut cluster, plain).await, first);
        assert_eq!(restart(&mut cluster, moved).await, second);
    });
}

#[test]
fn idle_watch_survives_unrelated_writes_and_restarts() {
    run(async {
        let mut cluster = Cluster::of(1).await;
        let client = cluster.client().await;
        client.put("gone/key", "1").await.unwrap();
        let after = client.put("quiet/key", "1").await.unwrap();
        client.delete("gone/key").await.unwrap();
        for batch in 0..80 {
            let put = |number| Op::Put {
                key: format!("busy/{batch}/{number}").into(),
                value: "x".into(),
                lease: None,
            };
            let then = (0..128).map(put).collect();
            client
                .txn(Txn {
                    then,
                    ..Txn::default()
                })
                .await
                .unwrap();
        }
        let check = async |prefix: &'static str| {
            let rev = client.put(format!("{prefix}new"), "2").await.unwrap();
            let (events, _) = client.watch(prefix, after).await.unwrap();
            assert_eq!(Vec::from_iter(events.iter().map(|it| it.rev)), [rev]);
            for changed in ["gone/", "busy/0/", ""] {
                assert_eq!(client.watch(changed, after).await, Err(KvError::Compacted));
            }
        };
        check("quiet/").await;
        cluster.stop_all().await;
        cluster.start_node(1).await;
        check("calm/").await;
    });
}

#[test]
fn watch_fails_over_when_node_has_compacted_its_events() {
    run(async {
        let mut cluster = Cluster::start().await;
        let client = cluster.client().await;
        let rev = client.put("w/key", "1").await.unwrap();
        cluster.catch_up(&client).await;
        for id in [1, 2] {
            cluster.stop_node(id).await;
            cluster.start_node(id).await;
        }
        let (events, _) = cluster
            .client_near(Some(1))
            .await
            .watch("w/", rev - 1)
            .await
            .unwrap();
        assert_eq!(Vec::from_iter(events.iter().map(|it| it.rev)), [rev]);
    });
}

fn bytes_in(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|it| bytes_in(&it.path())).sum(),
        Err(_) => fs::metadata(path).map_or(0, |file| file.len()),
    }
}

#[test]
fn overwrites_and_deletes_free_disk_space() {
    const MIB: u64 = 1 << 20;
    run(async {
        let mut cluster = Cluster::empty();
        let mut config = cluster.config(1);
        (config.snapshot_after, config.snapshot_after_bytes) = (10_000, 2 * MIB);
        cluster.try_start(config).await.unwrap();
        cluster.nodes[&1]
            .initialize(cluster.members())
            .await
            .unwrap();
        let client = cluster.client().await;
        let size = || bytes_in(&cluster.path(1));
        for _ in 0..tier(60, 1_000) {
            client.put("key", vec![1; 1_000_000]).await.unwrap();
        }
        until(|| size() < 40 * MIB).await;
        for number in 0..50 {
            client
                .put(format!("key/{number}"), vec![2; 1_000_000])
                .await
                .unwrap();
        }
        assert!(size() > 50 * MIB);
        for number in 0..50 {
            client.delete(format!("key/{number}")).await.unwrap();
        }
        until(|| size() < 40 * MIB).await;
        cluster.stop_all().await;
        cluster.start_node(1).await;
        assert_eq!(value(&client, "key").await, Some(vec![1; 1_000_000].into()));
        assert_eq!(cluster.nodes[&1].status().records, 1);
    });
}
