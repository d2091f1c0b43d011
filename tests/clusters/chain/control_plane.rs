//! A control plane that is restored or replaced at its address, beside running replicas and clients.

use std::path::Path;
use std::time::Duration;

use aqueduct_chain::internal::Wait;
use aqueduct_chain::{ChainClient, ChainError, NodeError, ReadFrom, Store};
use aqueduct_kv::{Consistency, KvNode, restore};
use aqueduct_raft::internal::retry_while_busy;

use crate::chain::cluster::{Cluster, client_config, control_config, run, until, value};
use crate::chain::directories::expect_wait;
use crate::chain::mode;

const BACKUP: u64 = 100;
const CONTROL: u64 = 101;

async fn start(replicas: u64) -> (Cluster, ChainClient<Store>) {
    let mut cluster = Cluster::new(1).await;
    cluster.lease = Duration::from_secs(3);
    cluster.add(1..=replicas).await;
    let client = cluster.client().await;
    client.put("k", "old").await.unwrap();
    (cluster, client)
}

async fn back_up(cluster: &Cluster) {
    let (kv, path) = (cluster.kv().await, cluster.directory(BACKUP));
    kv.backup(path, Consistency::Linearizable).await.unwrap();
}

async fn replace_control(cluster: &mut Cluster, backup: Option<&Path>) {
    cluster.control.remove(0).shutdown().await.unwrap();
    let (config, address) = (
        control_config(1, cluster.directory(CONTROL)),
        &cluster.addresses[0],
    );
    let members = || [(1, address.clone())].into();
    if let Some(backup) = backup {
        restore(backup, &config, members()).await.unwrap();
    }
    let endpoint = retry_while_busy(|| mode::bind(address.parse().ok()), |_| true).await;
    let node = KvNode::start(endpoint.unwrap(), config).await.unwrap();
    if backup.is_none() {
        node.initialize(members()).await.unwrap();
    }
    cluster.control.push(node);
}

#[test]
fn replicas_and_clients_return_after_a_restore_with_the_current_membership() {
    run(async {
        let (mut cluster, client) = start(2).await;
        back_up(&cluster).await;
        client.put("k", "new").await.unwrap();
        let (epoch, backup) = (client.chain().epoch, cluster.directory(BACKUP));
        replace_control(&mut cluster, Some(&backup)).await;
        until(|| client.chain().epoch > epoch && client.chain().members.len() == 2).await;
        assert_eq!(value(&client, "k").await.unwrap(), "new");
        client.put("k", "newest").await.unwrap();
    });
}

#[test]
fn a_restored_membership_that_lacks_the_last_member_restarts_nothing() {
    run(async {
        let (mut cluster, client) = start(1).await;
        cluster.stop(1).await;
        // The backup has a final watermark, and lists only replica 1.
        back_up(&cluster).await;
        cluster.add([1, 2]).await;
        cluster.stop(1).await;
        client.put("k", "new").await.unwrap();
        cluster.stop(2).await;
        let backup = cluster.directory(BACKUP);
        replace_control(&mut cluster, Some(&backup)).await;
        expect_wait(&mut cluster, 1, Wait::OldRecord).await;
        cluster.recover(cluster.config(2)).await;
        cluster.add([1]).await;
        assert_eq!(value(&client, "k").await.unwrap(), "new");
    });
}

#[test]
fn a_client_waits_for_its_own_chain_while_a_new_one_has_the_name() {
    run(async {
        let (mut cluster, patient) = start(1).await;
        let config = client_config(Duration::from_secs(2));
        let client = ChainClient::<Store>::connect(cluster.addresses.clone(), config).await;
        let client = client.unwrap();
        replace_control(&mut cluster, None).await;
        let error = cluster.nodes[&1].stopped().await;
        assert!(matches!(error, NodeError::Unregistered), "{error}");

        cluster.add([2]).await;
        loop {
            match client.get("k", ReadFrom::Tail).await {
                Err(ChainError::Unavailable(why)) if why.contains("another chain") => break,
                Err(ChainError::Unavailable(_)) => {}
                other => panic!("{other:?}"),
            }
        }
        cluster.stop(2).await;
        let record = cluster.kv().await.delete("chain/test/config").await;
        assert!(record.unwrap());
        cluster.recover(cluster.config(1)).await;
        assert_eq!(value(&patient, "k").await.unwrap(), "old");
    });
}
