//! Replicas whose `apply` has changed, or differs from their predecessor's.

use std::time::Duration;

use aqueduct_chain::{ChainClient, ChainNode, Loss, NodeConfig, NodeError, ReadFrom, StateMachine};

use super::cluster::{Cluster, endpoint, run, until};
use crate::raft::audit::{Account, UNSTEADY};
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

/// Starts a cluster whose replicas soon join again after they have left.
async fn cluster<S: StateMachine>() -> Cluster<S> {
    let mut cluster = Cluster::new(1).await;
    cluster.lease = Duration::from_secs(2);
    cluster.add([1]).await;
    cluster
}

fn has_differed<S: StateMachine>(node: &ChainNode<S>) -> bool {
    (node.status().problem).is_some_and(|it| it.starts_with("its state after entry"))
}

#[test]
fn a_changed_apply_does_not_rewrite_a_replicas_writes_and_the_advice_takes_the_chains_state() {
    run(async {
        let mut cluster = cluster::<Account<0>>().await;
        cluster.add([2]).await;
        refuse_a_withdrawal(&cluster.client().await).await;
        cluster.stop(2).await;
        let mut config = cluster.config(2);
        let refused = start::<Account<50>>(config.clone()).await.unwrap_err();
        config.accept_loss = Some(loss_of(refused));
        let changed = start::<Account<50>>(config).await.unwrap();
        assert_eq!(changed.inspect(|it| it.query(&())), 100);
    });
}

#[test]
fn a_replica_whose_state_differs_joins_again_with_a_copy_and_its_successor_stays() {
    run(async {
        let mut cluster = cluster::<Account<0>>().await;
        let changed = start::<Account<50>>(cluster.config(2)).await.unwrap();
        cluster.add([3]).await;
        let client = cluster.client().await;
        refuse_a_withdrawal(&client).await;
        until(|| changed.status().is_serving && changed.inspect(|it| it.query(&())) == 100).await;
        assert!(has_differed(&changed) && !has_differed(&cluster.nodes[&3]));
        assert_eq!(changed.last_set_aside(), None);

        cluster.stop(1).await;
        cluster.stop(3).await;
        changed.shutdown().await.unwrap();
        let _alone = start::<Account<50>>(cluster.config(2)).await.unwrap();
        assert_eq!(client.query(&(), ReadFrom::Tail).await, Ok(100));
    });
}

#[test]
fn replicas_in_two_time_zones_take_one_copy_and_survive_the_loss_of_their_head() {
    run(async {
        let mut cluster = cluster::<Refunds<0>>().await;
        let abroad = start::<Refunds<9>>(cluster.config(2)).await.unwrap();
        let client = cluster.client().await;
        client.execute(&refund(1)).await.unwrap();
        until(|| has_differed(&abroad)).await;
        until(|| abroad.status().is_serving && abroad.status().problem.is_none()).await;
        client.execute(&refund(2)).await.unwrap();
        tokio::time::sleep(COMPARED_WITHIN).await;
        assert!(!has_differed(&abroad));

        cluster.stop(1).await;
        assert_eq!(
            client.query(&(), ReadFrom::Tail).await,
            Ok(vec![refund(1), refund(2)])
        );
    });
}

#[test]
fn a_map_that_is_written_as_a_sequence_costs_the_chain_no_member() {
    run(async {
        let mut cluster = cluster::<Roots>().await;
        cluster.add([2]).await;
        cluster.client().await.execute(&100).await.unwrap();
        for _ in 0..20 {
            tokio::time::sleep(COMPARED_WITHIN / 20).await;
            assert!(!has_differed(&cluster.nodes[&2]));
        }
    });
}

/// The tail would otherwise give its own state back to the replica that has left.
#[test]
fn two_replicas_that_differ_from_their_head_do_not_copy_each_other_for_ever() {
    run(async {
        let mut cluster = cluster::<Account<0>>().await;
        let mut changed = Vec::new();
        for id in [2, 3] {
            changed.push(start::<Account<50>>(cluster.config(id)).await.unwrap());
        }
        refuse_a_withdrawal(&cluster.client().await).await;
        let is_right = |it: &ChainNode<_>| {
            it.status().is_serving && it.inspect(|it| Account::query(it, &())) == 100
        };
        until(|| changed.iter().all(is_right)).await;
        cluster.stop(1).await;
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
        let balance = client.query(&(), ReadFrom::Tail).await.unwrap();
        cluster.stop(1).await;
        cluster.add([1]).await;
        assert_eq!(client.query(&(), ReadFrom::Tail).await, Ok(balance));

        client.execute(&0).await.unwrap().unwrap();
        cluster.stop(1).await;
        loss_of(start::<Unsteady>(config).await.unwrap_err());
    });
}
