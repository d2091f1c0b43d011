//! Restarts of a chain whose members have all stopped, and the losses that an operator names.

use std::time::Duration;

use aqueduct_chain::internal::{StoredWatermark, Wait, decode_value};
use aqueduct_chain::{NodeConfig, NodeError, Role};
use aqueduct_kv::Consistency;
use aqueduct_testkit::relay::{Impairments, Relay};
use tokio::time::{sleep, timeout};

use crate::chain::cluster::{CHAIN, Cluster, run, until, value};
use crate::chain::directories::{copy, expect_wait};

/// It outlasts the tests, so no watermark becomes final unless its head shuts down.
const LONG_LEASE: Duration = Duration::from_secs(600);
const SHORT_LEASE: Duration = Duration::from_secs(1);
/// The directory with an older copy.
const OLD: u64 = 9;

/// Starts replicas 1 to `count`, writes "old", and copies the last one's directory.
async fn scene(count: u64, lease: Duration) -> Cluster {
    let mut cluster = Cluster::new(1).await;
    cluster.lease = lease;
    cluster.add(1..=count).await;
    cluster.client().await.put("k", "old").await.unwrap();
    copy(&cluster.directory(count), &cluster.directory(OLD));
    cluster
}

async fn until_final(cluster: &Cluster, index: u64) {
    let (kv, key) = (cluster.kv().await, format!("chain-watermark/{CHAIN}"));
    loop {
        let stored = kv.get(key.clone(), Consistency::Linearizable).await;
        let watermark = stored.unwrap().map(|it| decode_value(&it.value).unwrap());
        if watermark.is_some_and(|(it, _): StoredWatermark| it.is_final && it.committed >= index) {
            return;
        }
        sleep(Duration::from_millis(20)).await;
    }
}

async fn expect(cluster: &Cluster, expected: &str) {
    assert_eq!(value(&cluster.client().await, "k").await.unwrap(), expected);
}

fn from_old_copy(cluster: &Cluster, id: u64) -> NodeConfig {
    let mut config = cluster.config(id);
    config.directory = cluster.directory(OLD);
    config
}

#[test]
fn a_copy_from_just_before_the_last_write_waits_for_the_other_members() {
    run(async {
        let mut cluster = scene(3, LONG_LEASE).await;
        cluster.client().await.put("k", "new").await.unwrap();
        cluster.crash().await;
        let node = cluster.launch(from_old_copy(&cluster, 3)).await;
        until(|| node.loss_to_recover().is_some() || node.status().is_serving).await;
        assert!(!node.status().is_serving);
        expect_wait(&mut cluster, 1, Wait::Unconfirmed(vec![2])).await;
        cluster.launch(cluster.config(1)).await;
        cluster.add([2]).await;
        until(|| cluster.nodes.values().all(|it| it.status().is_serving)).await;
        expect(&cluster, "new").await;
    });
}

#[test]
fn any_current_member_restarts_an_idle_chain_alone_but_no_old_copy_does() {
    run(async {
        let mut cluster = scene(2, SHORT_LEASE * 2).await;
        let index = cluster.client().await.put("k", "new").await.unwrap();
        until_final(&cluster, index).await;
        cluster.crash().await;
        let node = cluster.launch(from_old_copy(&cluster, 2)).await;
        let is_behind = |it: String| it.starts_with(&Wait::NoSource(vec![1]).to_string());
        until(|| node.status().is_serving || node.status().problem.is_some_and(is_behind)).await;
        assert!(!node.status().is_serving);
        cluster.stop(2).await;
        cluster.add([2]).await;
        expect(&cluster, "new").await;
    });
}

#[test]
fn a_write_after_a_final_watermark_is_acknowledged_only_once_that_is_replaced() {
    run(async {
        let mut cluster: Cluster = Cluster::new(1).await;
        let control = cluster.addresses[0].parse().unwrap();
        let (relay, mut config) = (
            Relay::start(control, Impairments::default()),
            cluster.config(1),
        );
        (config.control, config.lease) = (vec![relay.local_addr().to_string()], SHORT_LEASE * 3);
        cluster.launch(config).await.serving().await.unwrap();
        let client = cluster.client().await;
        until_final(&cluster, client.put("k", "old").await.unwrap()).await;
        copy(&cluster.directory(1), &cluster.directory(OLD));
        relay.cut(true);
        let mut writing = Box::pin(client.put("k", "new"));
        assert!(timeout(SHORT_LEASE / 3, &mut writing).await.is_err());
        relay.cut(false);
        writing.await.unwrap();
        cluster.crash().await;
        copy(&cluster.directory(OLD), &cluster.directory(1));
        expect_wait(&mut cluster, 1, Wait::DataLost).await;
    });
}

#[test]
fn a_member_that_shuts_down_outdates_all_its_copies() {
    run(async {
        let mut cluster = scene(1, LONG_LEASE).await;
        cluster.client().await.put("k", "new").await.unwrap();
        cluster.stop(1).await;
        copy(&cluster.directory(OLD), &cluster.directory(1));
        expect_wait(&mut cluster, 1, Wait::DataLost).await;
    });
}

#[test]
fn a_running_process_restarts_the_chain_alone_after_all_leases_have_ended() {
    run(async {
        let mut cluster = scene(2, SHORT_LEASE * 6).await;
        cluster.nodes.remove(&1);
        cluster.end_leases().await;
        cluster.find(Role::Sole).await;
        expect(&cluster, "old").await;
    });
}

#[test]
fn a_named_recovery_applies_once_and_to_one_replica() {
    run(async {
        let mut cluster = scene(3, LONG_LEASE).await;
        cluster.stop(3).await;
        cluster.stop(2).await;
        cluster.client().await.put("k", "lost").await.unwrap();
        cluster.stop(1).await;
        let loss = cluster.loss_to_recover(cluster.config(3)).await;

        let mut other = cluster.config(2);
        other.recover = Some(loss);
        assert_ne!(cluster.loss_to_recover(other).await, loss);

        let mut config = cluster.config(3);
        config.recover = Some(loss);
        copy(&cluster.directory(3), &cluster.directory(OLD));
        cluster
            .launch(config.clone())
            .await
            .serving()
            .await
            .unwrap();
        cluster.client().await.put("k", "new").await.unwrap();
        cluster.stop(3).await;
        // Even the same data does not make the name apply again.
        config.directory = cluster.directory(OLD);
        assert_ne!(cluster.loss_to_recover(config).await, loss);
        cluster.add([3]).await;
        expect(&cluster, "new").await;
    });
}

#[test]
fn an_accepted_loss_accepts_no_later_one() {
    run(async {
        let mut cluster = scene(2, LONG_LEASE).await;
        let mut config = cluster.config(2);
        for _ in 0..2 {
            cluster.stop(1).await;
            cluster.client().await.put("k", "only on 2").await.unwrap();
            cluster.stop(2).await;
            cluster.recover(cluster.config(1)).await;
            let refused = cluster.launch(config.clone()).await.serving().await;
            let Err(NodeError::Conflict(conflict)) = refused else {
                panic!("{refused:?}")
            };
            config.accept_loss = Some(conflict.loss());
            cluster
                .launch(config.clone())
                .await
                .serving()
                .await
                .unwrap();
            expect(&cluster, "old").await;
        }
    });
}
