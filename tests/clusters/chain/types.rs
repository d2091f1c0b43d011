//! Replicas and clients whose types would misread those of the chain.

use aqueduct_chain::{ChainClient, ChainError, ChainNode, NodeError, ReadFrom, StateMachine};

use super::cluster::{Cluster, client_config, endpoint, run, until};
use crate::kv::cluster::STEP_TIMEOUT;
use crate::raft::types::{Account, Appended, First, Inserted, MOVED, SIGNED};

/// A counter whose answer has the type `A`.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Counter<A>(u8, std::marker::PhantomData<A>);

impl<A> StateMachine for Counter<A>
where
    A: From<u8> + Clone + Default + serde::Serialize + serde::de::DeserializeOwned + Send + 'static,
{
    const NAME: &str = "counter";
    type Command = u8;
    type Response = ();
    type Query = ();
    type Answer = A;

    fn apply(&mut self, _: u64, amount: u8) {
        self.0 += amount;
    }

    fn query(&self, (): &()) -> A {
        self.0.into()
    }
}

async fn join<S: StateMachine>(
    cluster: &Cluster<impl StateMachine>,
    id: u64,
) -> Result<ChainNode<S>, NodeError> {
    let node = ChainNode::start(endpoint().await, cluster.config(id)).await?;
    node.serving().await.map(|()| node)
}

#[test]
fn a_replica_or_client_that_would_misread_the_chain_is_refused() {
    run(async {
        let mut cluster = Cluster::<Account<First>>::new(1).await;
        cluster.add([1, 2]).await;
        let client = cluster.client().await;
        client.execute(&First::Withdraw(29)).await.unwrap();
        cluster.stop(2).await;
        // Replica 2 has data, and the others have none.
        for (ids, cause) in [([2, 2], "the stored data"), ([3, 4], "replica 1")] {
            let moved = join::<Account<Inserted>>(&cluster, ids[0]).await;
            let signed = join::<Account<First, i64>>(&cluster, ids[1]).await;
            for (error, why) in [(moved.unwrap_err(), MOVED), (signed.unwrap_err(), SIGNED)] {
                let error = error.to_string();
                assert!(error.contains(cause) && error.contains(why), "{error}");
            }
        }
        let (control, config) = (cluster.addresses.clone(), client_config(STEP_TIMEOUT));
        let other = ChainClient::<Account<Inserted>>::connect(control, config).await;
        assert!(matches!(other, Err(ChainError::Incompatible(why)) if why.contains(MOVED)));

        let _tail = join::<Account<Appended>>(&cluster, 2).await.unwrap();
        assert_eq!(client.query(&(), ReadFrom::Replica(2)).await, Ok(-29));
    });
}

#[test]
fn a_client_reads_only_from_members_whose_answers_it_understands() {
    run(async {
        let mut cluster = Cluster::<Counter<u64>>::new(1).await;
        cluster.add([1]).await;
        let unsigned = cluster.client().await;
        let (control, config) = (cluster.addresses.clone(), client_config(STEP_TIMEOUT));
        let signed = ChainClient::<Counter<i64>>::connect(control, config)
            .await
            .unwrap();
        signed.execute(&70).await.unwrap();
        let misread = signed.query(&(), ReadFrom::Tail).await;
        assert!(
            matches!(misread, Err(ChainError::Incompatible(_))),
            "{misread:?}"
        );

        let _tail = join::<Counter<i64>>(&cluster, 2).await.unwrap();
        until(|| {
            [unsigned.chain(), signed.chain()]
                .iter()
                .all(|it| it.members.len() == 2)
        })
        .await;
        for from in [ReadFrom::Tail, ReadFrom::Replica(1)] {
            assert_eq!(unsigned.query(&(), from).await, Ok(70));
            assert_eq!(signed.query(&(), from).await, Ok(70));
        }
        cluster.stop(1).await;
        let misread = unsigned.query(&(), ReadFrom::Tail).await;
        assert!(
            matches!(misread, Err(ChainError::Incompatible(_))),
            "{misread:?}"
        );
    });
}
