//! Tests members that are removed or moved without taking part in it.

use std::time::Duration;

use aqueduct_kv::{
    ClientConfig, Consistency, KvClient, KvError, RecoverOptions, recover_with, restore,
};

use super::foundings::reader;
use crate::kv::cluster::{CLUSTER, Cluster, run, until, value};
use crate::kv::mode;

#[test]
fn a_node_that_missed_its_removal_serves_no_read_until_it_is_added_again() {
    run(async {
        let mut cluster = Cluster::start().await;
        let client = cluster.client().await;
        cluster.start_node(4).await;
        client.add_learner(4, &cluster.members()[&4]).await.unwrap();
        cluster.settle(&client).await;
        for id in [3, 4] {
            cluster.stop_node(id).await;
        }
        let why = "node 5 is not a member; add it as a learner first";
        let unknown = client.change_membership(vec![1, 2, 5]).await;
        assert_eq!(unknown, Err(KvError::Invalid(why.into())));
        client.change_membership(vec![1, 2]).await.unwrap();
        client.remove_learner(4).await.unwrap();
        client.put("settled", "later").await.unwrap();

        for id in [3, 4] {
            cluster.start_node(id).await;
            let (node, address) = (&cluster.nodes[&id], &cluster.members()[&id]);
            let is_removed = || node.report().problems.iter().any(|it| it.id == id);
            until(is_removed).await;
            let reader = reader(vec![address.clone()], Duration::from_secs(1));
            let read = reader.get("settled", Consistency::Eventual).await;
            assert!(matches!(read, Err(KvError::Unavailable { .. })), "{read:?}");

            client.add_learner(id, address).await.unwrap();
            until(|| !is_removed()).await;
            let reader = cluster.client_near(Some(id)).await;
            node.store().wait_applied(reader.token()).await;
            let read = reader.get("settled", Consistency::Eventual).await.unwrap();
            assert_eq!(read.unwrap().value, "later");
        }
    });
}

#[test]
fn a_removed_node_tells_its_clients_so() {
    run(async {
        let mut cluster = Cluster::of(1).await;
        let client = cluster.client().await;
        cluster.start_node(2).await;
        let address = cluster.members()[&2].clone();
        client.add_learner(2, &address).await.unwrap();
        cluster.settle(&client).await;
        client.remove_learner(2).await.unwrap();
        let report = || cluster.nodes[&2].report();
        let knows =
            || report().status.nodes.len() == 1 || report().problems.iter().any(|it| it.id == 2);
        until(|| knows() && !report().is_serving).await;
        // The client would otherwise find the leader through the removed node.
        cluster.stop_node(1).await;

        let mut config = ClientConfig::new(CLUSTER);
        (config.transport, config.timeout) = (mode::client(), Duration::from_secs(2));
        let reader = reader(vec![address.clone()], config.timeout);
        let (read, session) = tokio::join!(
            reader.get("settled", Consistency::Linearizable),
            KvClient::connect(vec![address], config)
        );
        for error in [read.unwrap_err(), session.unwrap_err()] {
            let says = |why: &str| why.contains("node 2 is not a member; it was removed");
            assert!(
                matches!(&error, KvError::Unavailable { why, .. } if says(why)),
                "{error}"
            );
        }
    });
}

#[test]
fn a_removed_leader_that_keeps_running_does_not_claim_to_lead() {
    run(async {
        let cluster = Cluster::start().await;
        let client = cluster.client().await;
        cluster.settle(&client).await;
        let leader = cluster.leader().await;
        let others = Vec::from_iter((1..=3).filter(|id| *id != leader));
        client.change_membership(others).await.unwrap();
        let status = || cluster.nodes[&leader].status();
        until(|| status().state != "Leader").await;
        assert_ne!(status().leader, Some(leader));
        cluster.client().await.put("later", "yes").await.unwrap();
    });
}

#[test]
fn a_leader_whose_address_is_changed_before_it_moves_hands_over() {
    run(async {
        let cluster = Cluster::start().await;
        let client = cluster.client().await;
        cluster.settle(&client).await;
        let leader = cluster.leader().await;
        let unused = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = unused.local_addr().unwrap().to_string();
        client.set_address(leader, &address).await.unwrap();
        let follower = cluster.members()[&(leader % 3 + 1)].clone();
        let outside = reader(vec![follower], Duration::from_secs(20));
        assert_eq!(value(&outside, "settled").await, Some("yes".into()));
        client.put("settled", "still").await.unwrap();
    });
}

#[test]
fn an_address_at_which_another_node_runs_is_refused() {
    run(async {
        let mut cluster = Cluster::start().await;
        let client = cluster.client().await;
        cluster.start_node(5).await;
        let address = &cluster.members()[&5];
        for (id, result) in [
            (4, client.add_learner(4, address).await),
            (3, client.set_address(3, address).await),
        ] {
            let why = format!("{address} is the address of node 5, not of node {id}");
            assert_eq!(result, Err(KvError::Invalid(why)));
        }
    });
}

#[test]
fn an_address_with_more_than_a_host_and_a_port_enters_no_membership() {
    const ADDRESS: &str = "x;touch marker #:1";
    run(async {
        let mut cluster = Cluster::of(1).await;
        let (client, backup) = (cluster.client().await, cluster.path("backup"));
        let (members, mut config) = (|| [(1, ADDRESS.to_owned())].into(), cluster.config(1));
        let mut errors = vec![
            client
                .add_learner(1, ADDRESS)
                .await
                .unwrap_err()
                .to_string(),
            client
                .set_address(1, ADDRESS)
                .await
                .unwrap_err()
                .to_string(),
        ];
        let initialized = cluster.nodes[&1].initialize(members()).await;
        errors.push(initialized.unwrap_err().to_string());
        let saved = client.backup(&backup, Consistency::Linearizable).await;
        saved.unwrap();
        cluster.stop_all().await;
        let recovered = recover_with(&config, Some(members()), &RecoverOptions::default()).await;
        errors.push(recovered.unwrap_err().to_string());
        config.folder = cluster.path("new");
        let restored = restore(&backup, &config, members()).await;
        errors.push(restored.unwrap_err().to_string());
        config.moved = members();
        errors.push(cluster.try_start(config).await.unwrap_err().to_string());
        for error in errors {
            assert!(error.ends_with("node 1 is not `host:port`"), "{error}");
        }
    });
}
