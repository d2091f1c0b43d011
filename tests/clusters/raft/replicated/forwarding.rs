//! Writes and reads at members that do not lead.

use std::time::Duration;

use aqueduct::msg::tokio::RpcClient;
use aqueduct::msg::{ClientConfig, Codec, Hello, Postcard};
use aqueduct::tokio::Stream;
use aqueduct_raft::RequestError;
use aqueduct_raft::internal::WIRE_VERSION;
use aqueduct_testkit::tier;
use tokio::task::JoinSet;

use super::cluster::{Cluster, Trust};
use super::load::Load;
use super::trap::Step;
use crate::chain::journal::Set;
use crate::kv::cluster::{STEP_TIMEOUT, run, until};

/// Returns a command that succeeds only the first time that it is applied.
fn once(key: u64) -> Set {
    let (id, expect) = (key, Some(None));
    Set { id, key, expect }
}

async fn patient_cluster(trust: Trust) -> Cluster {
    let mut cluster = Cluster::new(trust);
    cluster.timeout = STEP_TIMEOUT;
    for id in 1..=3 {
        cluster.launch(id).await;
    }
    for id in 1..=3 {
        cluster.submit_once_upgraded(id, &once(100 + id)).await;
    }
    cluster
}

#[test]
fn forwarded_histories_survive_kills_partitions_and_lost_responses() {
    run(async {
        let mut cluster = patient_cluster(Trust::Keys).await;
        let load = Load::forwarding(&cluster);
        for _ in 0..tier(1, 8) {
            load.progress().await;
            let leader = cluster.leader().await;
            let held = cluster.trap(leader, Step::Apply).await;
            cluster.lose_power(&[leader], held).await;
            load.progress().await;
            cluster.launch(leader).await;
            cluster.heal();
            for is_leader in [false, true] {
                let leader = cluster.leader().await;
                let held = cluster.trap(leader, Step::Apply).await;
                cluster.isolate(if is_leader { leader } else { leader % 3 + 1 });
                drop(held);
                load.progress().await;
                cluster.heal();
            }
        }
        load.finish(&cluster).await;
    });
}

#[test]
fn a_write_whose_response_is_lost_is_applied_once_even_across_a_snapshot() {
    run(async {
        let mut cluster = patient_cluster(Trust::Plaintext).await;
        let leader = cluster.leader().await;
        let (follower, third) = (leader % 3 + 1, (leader + 1) % 3 + 1);
        let (node, applying) = (cluster.node(follower), cluster.trap(leader, Step::Apply));
        let submitting = tokio::spawn(async move { node.submit(&once(1)).await });
        let held = applying.await;
        cluster.isolate(follower);
        drop(held);
        let applied = cluster.status(leader).applied_index + 1;
        for key in 1_000.. {
            assert_eq!(cluster.node(third).submit(&once(key)).await, Ok(Ok(())));
            if [leader, third].map(|id| cluster.status(id).purged_index > applied) == [true; 2] {
                break;
            }
        }
        // The session now comes from a snapshot on every node.
        cluster.lose_power(&[leader, third], ()).await;
        cluster.launch(third).await;
        cluster.heal();
        assert_eq!(submitting.await.unwrap(), Ok(Ok(())));
        assert_eq!(cluster.node(follower).read(&1).await, Ok(Some(1)));
    });
}

#[test]
fn more_writes_and_reads_than_a_connection_carries_wait_for_their_turn() {
    run(async {
        let cluster = patient_cluster(Trust::Plaintext).await;
        let node = cluster.node(cluster.leader().await % 3 + 1);
        let calls = (1_000..1_300).map(|key| {
            let node = node.clone();
            async move {
                assert_eq!(node.submit(&once(key)).await, Ok(Ok(())));
                assert_eq!(node.read(&key).await, Ok(Some(key)));
            }
        });
        JoinSet::from_iter(calls).join_all().await;
    });
}

#[test]
fn a_forwarded_call_ends_at_its_timeout_or_with_its_node() {
    run(async {
        let mut cluster = patient_cluster(Trust::Plaintext).await;
        cluster.lose_power(&[1, 2], ()).await;
        let (node, mut config) = (cluster.node(3), cluster.config(1));
        config.timeout = Duration::from_millis(100);
        cluster.launch_with(config).await;
        let written = cluster.node(1).submit(&once(1)).await;
        assert!(
            matches!(written, Err(RequestError::Unavailable(_))),
            "{written:?}"
        );

        until(|| cluster.status(3).leader.is_none()).await;
        let command = once(2);
        let (written, read, ended) =
            tokio::join!(node.submit(&command), node.read(&2), node.shutdown());
        assert!(
            matches!(written, Err(RequestError::Stopped(_))),
            "{written:?}"
        );
        assert!(matches!(
            (read, ended),
            (Err(RequestError::Stopped(_)), Ok(()))
        ));
    });
}

#[test]
fn a_leader_refuses_a_proposal_with_the_wrong_key_or_that_would_stop_it() {
    const PROPOSE: u16 = 0x0300;
    run(async {
        let cluster = patient_cluster(Trust::Keys).await;
        let leader = cluster.leader().await;
        let (config, other) = (cluster.config(4), leader % 3 + 1);
        let propose = async |name: u64, operation: &'static [u8]| {
            let hello = Hello {
                cluster: u128::from(crc32c::crc32c(b"trapped")) << 64,
                node: Postcard.encode(&name).unwrap(),
                wire: WIRE_VERSION,
                ..Hello::default()
            };
            let stream = Stream::connect_with(&config.members[&leader], &config.transport).await;
            let client = RpcClient::over(stream.unwrap(), hello, ClientConfig::default()).await;
            match client.unwrap().call(PROPOSE, operation.into()).await {
                Ok(reply) => String::from_utf8_lossy(&reply).into_owned(),
                Err(error) => error.to_string(),
            }
        };
        // An opening, an upgrade, a command of one invalid byte, and one of a later version.
        for (name, operation, why) in [
            (other, &[1, 7][..], "does not belong to that node ID"),
            (4, &[0, 7], "only the leader upgrades"),
            (4, &[2, 0, 0, 1, 0xff], "cannot decode the command"),
            (4, &[2, 1, 0, 3, 1, 1, 0], "runs version 0"),
        ] {
            let reply = propose(name, operation).await;
            assert!(reply.contains(why), "{reply}");
        }
        assert_eq!(cluster.node(leader).submit(&once(1)).await, Ok(Ok(())));
    });
}
