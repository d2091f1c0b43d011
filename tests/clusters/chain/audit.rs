//! Replicas whose `apply` has changed, or differs from the head's.

use aqueduct_chain::{ChainClient, ChainNode, Loss, NodeConfig, NodeError, ReadFrom, StateMachine};

use super::cluster::{Cluster, endpoint, run, until};
use crate::raft::audit::{
    Account, Charged, FIRST_DIFFERS, OpenOrClosed, OrFrozen, SECOND_DIFFERS, UNSTEADY, groups,
};
use crate::raft::spelling::{COMPARED_WITHIN, Refunds, Roots, refund};

async fn start<S: StateMachine>(config: NodeConfig) -> Result<ChainNode<S>, NodeError> {
    let node = ChainNode::start(endpoint().await, config).await?;
    node.serving().await.map(|()| node)
}

async fn refuse_a_withdrawal(client: &ChainClient<Account<0>>) {
    assert_eq!(client.execute(&100).await, Ok(Ok(())));
    assert_eq!(client.execute(&-130).await, Ok(Err("no funds".into())));
}

#[track_caller]
fn loss_of(error: NodeError) -> Loss {
    match error {
        NodeError::OtherState { loss, .. } => loss,
        other => panic!("{other}"),
    }
}

/// Starts a cluster whose head is replica 1.
async fn cluster<S: StateMachine>() -> Cluster<S> {
    let mut cluster = Cluster::new(1).await;
    cluster.add([1]).await;
    cluster
}

/// Returns who agrees with whom, as a replica reports it.
fn difference<S: StateMachine>(node: &ChainNode<S>) -> Option<String> {
    groups(&node.status().problem?)
}

/// Waits until a replica reports these groups, and checks that it has served since `epoch`.
async fn until_reported<S: StateMachine>(node: &ChainNode<S>, groups: &str, epoch: u64) {
    until(|| difference(node).is_some_and(|it| it == groups)).await;
    let status = node.status();
    assert!(status.is_serving && status.epoch == epoch, "{status:?}");
}

fn balance<S: StateMachine<Query = ()>>(node: &ChainNode<S>) -> S::Answer {
    node.inspect(|it| it.query(&()))
}

#[test]
fn a_changed_apply_does_not_rewrite_a_replicas_writes_even_with_a_new_variant() {
    run(async {
        let mut cluster = cluster::<Charged<OpenOrClosed, 0>>().await;
        cluster.add([2]).await;
        cluster.client().await.execute(&100).await.unwrap();
        cluster.stop(2).await;
        let mut config = cluster.config(2);
        let refused = start::<Charged<OpenOrClosed, 1>>(config.clone()).await;
        let loss = loss_of(refused.unwrap_err());
        let refused = start::<Charged<OrFrozen, 1>>(config.clone()).await;
        assert_eq!(loss_of(refused.unwrap_err()), loss);
        let appended = start::<Charged<OrFrozen, 0>>(config.clone()).await.unwrap();
        assert_eq!(balance(&appended), 100);
        appended.shutdown().await.unwrap();
        config.accept_loss = Some(loss);
        let changed = start::<Charged<OrFrozen, 1>>(config).await.unwrap();
        assert_eq!(balance(&changed), 99);
    });
}

#[test]
fn a_replica_whose_state_differs_keeps_it_and_sends_its_readers_to_the_head() {
    run(async {
        let mut cluster = cluster::<Account<0>>().await;
        let changed = start::<Account<50>>(cluster.config(2)).await.unwrap();
        cluster.add([3]).await;
        let (client, epoch) = (cluster.client().await, cluster.nodes[&3].status().epoch);
        refuse_a_withdrawal(&client).await;
        until_reported(&changed, SECOND_DIFFERS, epoch).await;
        for node in cluster.nodes.values() {
            until_reported(node, SECOND_DIFFERS, epoch).await;
        }
        // It is the tail from now on.
        cluster.stop(3).await;
        for (deposits, from) in (1..).zip([ReadFrom::Tail, ReadFrom::Replica(2), ReadFrom::Any]) {
            client.execute(&1).await.unwrap().unwrap();
            for _ in 0..2 {
                assert_eq!(client.query(&(), from).await, Ok(100 + deposits));
            }
        }
        assert_eq!((balance(&changed), changed.last_set_aside()), (-27, None));
    });
}

/// It follows the steps of CHAIN.
#[test]
fn a_wrong_head_changes_no_other_state_and_is_replaced() {
    run(async {
        let mut cluster = Cluster::<Account<0>>::new(1).await;
        let canary = start::<Account<50>>(cluster.config(1)).await.unwrap();
        cluster.add([2, 3]).await;
        let (client, epoch) = (cluster.client().await, cluster.nodes[&3].status().epoch);
        for change in [100, -130] {
            client.execute(&change).await.unwrap().unwrap();
        }
        until_reported(&canary, FIRST_DIFFERS, epoch).await;
        for (id, node) in &cluster.nodes {
            until_reported(node, FIRST_DIFFERS, epoch).await;
            assert_eq!(client.query(&(), ReadFrom::Replica(*id)).await, Ok(-30));
            assert_eq!(balance(node), 100);
        }

        canary.shutdown().await.unwrap();
        std::fs::rename(cluster.directory(1), cluster.directory(11)).unwrap();
        cluster.add([1]).await;
        for (id, node) in &cluster.nodes {
            until(|| node.status().problem.is_none()).await;
            assert_eq!(client.query(&(), ReadFrom::Replica(*id)).await, Ok(100));
        }
    });
}

/// Adds a right replica behind a wrong head, and lets it fall behind and take a snapshot. The
/// directories `earlier` are put below its `aside` first.
async fn replace_the_right_state(
    cluster: &Cluster<Account<50>>,
    earlier: &[&str],
) -> ChainNode<Account<0>> {
    let right = start::<Account<0>>(cluster.config(2)).await.unwrap();
    let (client, epoch) = (cluster.client().await, right.status().epoch);
    for change in [100, -130] {
        client.execute(&change).await.unwrap().unwrap();
    }
    let groups = "member 1 agrees with no other; member 2 agrees with no other";
    until_reported(&right, groups, epoch).await;
    right.shutdown().await.unwrap();
    for name in earlier {
        std::fs::create_dir_all(cluster.directory(2).join("aside").join(name)).unwrap();
    }
    // These are more writes than the tail retains.
    for _ in 0..20 {
        let writes = (0..32).map(|_| client.execute(&0));
        futures_util::future::try_join_all(writes).await.unwrap();
    }
    let replaced = start::<Account<0>>(cluster.config(2)).await.unwrap();
    assert_eq!(balance(&replaced), -30);
    replaced
}

#[test]
fn a_state_that_has_differed_is_set_aside_before_the_tails_replaces_it() {
    run(async {
        let cluster = cluster().await;
        let earlier = ["1-differed", "2-overwritten", "3-differed"];
        let replaced = replace_the_right_state(&cluster, &earlier).await;
        let aside = replaced.last_set_aside().expect("the right state is kept");

        let mut config = cluster.config(2);
        config.directory = aside;
        config.control = vec![endpoint().await.local_addr().unwrap().to_string()];
        let kept = ChainNode::<Account<0>>::start(endpoint().await, config).await;
        assert_eq!(balance(&kept.unwrap()), 100);
    });
}

#[test]
fn a_replica_keeps_only_the_first_states_that_it_sets_aside() {
    run(async {
        let cluster = cluster().await;
        let earlier = ["1-differed", "2-differed", "3-differed"];
        let replaced = replace_the_right_state(&cluster, &earlier).await;
        assert_eq!(replaced.last_set_aside(), None);
        let aside = cluster.directory(2).join("aside");
        assert!(earlier.iter().all(|it| aside.join(it).exists()));
        assert_eq!(std::fs::read_dir(aside).unwrap().count(), earlier.len());
    });
}

#[test]
fn replicas_in_other_time_zones_stay_members_and_survive_the_loss_of_their_head() {
    run(async {
        let mut cluster = cluster::<Refunds<0>>().await;
        let mut abroad = Vec::new();
        for id in [2, 3] {
            abroad.push(start::<Refunds<9>>(cluster.config(id)).await.unwrap());
        }
        let (client, epoch) = (cluster.client().await, abroad[1].status().epoch);
        client.execute(&refund(1)).await.unwrap();
        for node in &abroad {
            until_reported(node, FIRST_DIFFERS, epoch).await;
        }
        client.execute(&refund(2)).await.unwrap();
        cluster.stop(1).await;
        let refunds = client.query(&(), ReadFrom::Tail).await;
        assert_eq!(refunds, Ok(vec![refund(1), refund(2)]));
        until(|| abroad.iter().all(|it| it.status().problem.is_none())).await;
    });
}

#[test]
fn a_map_that_is_written_as_a_sequence_is_no_difference() {
    run(async {
        let mut cluster = cluster::<Roots>().await;
        cluster.add([2]).await;
        cluster.client().await.execute(&100).await.unwrap();
        for _ in 0..20 {
            tokio::time::sleep(COMPARED_WITHIN / 10).await;
            assert_eq!(difference(&cluster.nodes[&2]), None);
        }
    });
}

#[test]
fn a_state_that_no_program_gives_again_can_be_accepted_once() {
    type Unsteady = Account<UNSTEADY>;
    run(async {
        let mut cluster = Cluster::<Unsteady>::new(1).await;
        cluster.add([1]).await;
        let client = cluster.client().await;
        client.execute(&0).await.unwrap().unwrap();
        cluster.stop(1).await;
        let mut config = cluster.config(1);
        config.accept_loss = Some(loss_of(
            start::<Unsteady>(config.clone()).await.unwrap_err(),
        ));
        cluster
            .launch(config.clone())
            .await
            .serving()
            .await
            .unwrap();
        client.execute(&0).await.unwrap().unwrap();
        cluster.stop(1).await;
        loss_of(start::<Unsteady>(config).await.unwrap_err());
    });
}
