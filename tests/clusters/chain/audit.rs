//! Replicas whose `apply` has changed, or differs from the head's.

use aqueduct_chain::{ChainClient, ChainNode, Loss, NodeConfig, NodeError, ReadFrom, StateMachine};

use super::cluster::{Cluster, endpoint, run};
use crate::raft::audit::{Account, UNSTEADY};

async fn start<S: StateMachine>(config: NodeConfig) -> Result<ChainNode<S>, NodeError> {
    let node = ChainNode::start(endpoint().await, config).await?;
    node.serving().await.map(|()| node)
}

async fn refuse_a_withdrawal(client: &ChainClient<Account<0>>) {
    assert_eq!(client.execute(&100).await, Ok(Ok(())));
    assert_eq!(client.execute(&-130).await, Ok(Err("no funds".into())));
}

#[track_caller]
fn loss_of(error: NodeError, of_head: bool) -> Loss {
    match error {
        NodeError::OtherState {
            is_with_head, loss, ..
        } if is_with_head == of_head => loss,
        other => panic!("{other}"),
    }
}

#[test]
fn a_changed_apply_does_not_rewrite_a_replicas_writes() {
    run(async {
        let mut cluster = Cluster::<Account<0>>::new(1).await;
        cluster.add([1]).await;
        refuse_a_withdrawal(&cluster.client().await).await;
        cluster.stop(1).await;
        loss_of(
            start::<Account<50>>(cluster.config(1)).await.unwrap_err(),
            false,
        );
        let reworded = start::<Account<0, true>>(cluster.config(1)).await.unwrap();
        assert_eq!(reworded.inspect(|it| it.query(&())), 100);
    });
}

#[test]
fn a_replica_whose_state_differs_from_the_heads_stops_until_its_program_agrees() {
    run(async {
        let mut cluster = Cluster::<Account<0>>::new(1).await;
        cluster.add([1]).await;
        let changed = start::<Account<50>>(cluster.config(2)).await.unwrap();
        let client = cluster.client().await;
        refuse_a_withdrawal(&client).await;
        loss_of(changed.stopped().await, true);
        assert_eq!(client.query(&(), ReadFrom::Tail).await, Ok(100));

        loss_of(
            start::<Account<50>>(cluster.config(2)).await.unwrap_err(),
            true,
        );
        cluster.add([2]).await;
        assert_eq!(cluster.nodes[&2].inspect(|it| it.query(&())), 100);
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
            false,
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
        loss_of(start::<Unsteady>(config).await.unwrap_err(), false);
    });
}
