//! `RaftNode` under faults, with clients whose histories must be linearizable.

mod cluster;
mod forwarding;
mod load;
mod requests;
mod trap;

use std::time::Duration;

use aqueduct_raft::{NodeError, RefusalCause, RequestError};
use aqueduct_testkit::tier;

use self::cluster::{Cluster, Trust};
use self::load::Load;
use self::trap::Step;
use crate::chain::journal::Set;
use crate::kv::cluster::{run, until};

const SET: Set = Set {
    id: 0,
    key: 99,
    expect: None,
};

#[test]
fn histories_survive_power_loss_during_a_snapshot_and_on_all_nodes() {
    run(async {
        let mut cluster = Cluster::start(Trust::Plaintext).await;
        let load = Load::start(&cluster);
        for _ in 0..tier(1, 8) {
            load.progress().await;
            let leader = cluster.leader().await;
            let held = cluster.trap(leader, Step::Encode).await;
            cluster.lose_power(&[leader], held).await;
            cluster.launch(leader).await;
            cluster.heal();
            load.progress().await;
            cluster.lose_power(&[1, 2, 3], ()).await;
            for id in 1..=3 {
                cluster.launch(id).await;
            }
            cluster.heal();
        }
        load.finish(&cluster).await;
    });
}

#[test]
fn a_node_restarts_after_power_loss_while_it_installs_a_snapshot() {
    run(async {
        let mut cluster = Cluster::start(Trust::Plaintext).await;
        let load = Load::start(&cluster);
        until(|| (1..=3).all(|id| cluster.status(id).purged_index > 0)).await;
        load.pause(true);
        cluster.launch(4).await;
        let reached = cluster.trap(4, Step::Decode);
        cluster.add_learner(4).await;
        cluster.lose_power(&[4], reached.await).await;
        cluster.launch(4).await;
        assert_eq!(cluster.status(4).applied_index, 0);

        let reached = cluster.trap(4, Step::Replace);
        cluster.heal();
        let held = reached.await;
        let purged = (1..=3)
            .map(|id| cluster.status(id).purged_index)
            .min()
            .unwrap();
        cluster.lose_power(&[4], held).await;
        cluster.launch(4).await;
        assert!(cluster.status(4).applied_index >= purged);
        cluster.heal();
        load.pause(false);
        load.finish(&cluster).await;
    });
}

#[test]
fn a_partitioned_leader_serves_only_local_reads() {
    run(async {
        let cluster = Cluster::start(Trust::Certificates).await;
        let load = Load::start(&cluster);
        for _ in 0..tier(1, 8) {
            load.progress().await;
            let id = cluster.leader().await;
            let node = cluster.node(id);
            cluster.isolate(id);
            while let Some(leader) = cluster.status(id).leader {
                node.leader_changed(Some(leader.id)).await.unwrap();
            }
            load.progress().await;
            assert!(matches!(
                node.read(&0).await,
                Err(RequestError::Unavailable(_))
            ));
            assert!(node.read_local(&0).await.unwrap().is_some());
            cluster.heal();
            node.leader_changed(None).await.unwrap();
        }
        load.finish(&cluster).await;
    });
}

#[test]
fn an_emptied_member_is_refused_until_it_is_replaced() {
    run(async {
        let mut cluster = Cluster::start(Trust::Keys).await;
        let load = Load::start(&cluster);
        load.progress().await;
        // Node 1 is the one that would create a cluster.
        cluster.lose_power(&[1], ()).await;
        cluster.erase(1);
        cluster.launch(1).await;
        cluster.heal();
        let error = cluster.node(1).stopped().await;
        assert!(
            matches!(&error, NodeError::Refused(it) if it.cause == RefusalCause::Replaced),
            "{error}"
        );
        cluster.lose_power(&[1], ()).await;
        cluster.erase(1);
        cluster.set_voters(&[2, 3]).await;
        cluster.add_learner(1).await;
        cluster.launch(1).await;
        cluster.heal();
        cluster.set_voters(&[1, 2, 3]).await;
        cluster.lose_power(&[2], ()).await;
        load.finish(&cluster).await;
    });
}

#[test]
fn a_node_with_the_key_of_another_gets_no_data() {
    run(async {
        let mut cluster = Cluster::start(Trust::Keys).await;
        let mut config = cluster.config(4);
        config.transport = cluster.config(3).transport;
        cluster.launch_with(config).await;
        cluster.add_learner(4).await;
        let names_key = |id| {
            cluster
                .status(id)
                .problems
                .get(&4)
                .is_some_and(|it| it.contains("key"))
        };
        until(|| (1..=3).any(names_key)).await;
        let read = cluster.node(4).read_local(&0).await;
        assert!(read.unwrap_err().to_string().contains("not a member"));
        let keyless = cluster.node(1).add_learner(5, "127.0.0.1:1").await;
        assert_eq!(
            keyless,
            Err(RequestError::Invalid("`keys` has no key of node 5".into()))
        );
    });
}

#[test]
fn a_follower_names_the_leader_and_a_deposed_leader_ends_its_writes() {
    run(async {
        let mut cluster = Cluster::new(Trust::Plaintext);
        cluster.timeout = Duration::MAX;
        for id in 1..=3 {
            cluster.launch(id).await;
        }
        // A busy host can cause an election at any point, which only repeats the attempt.
        loop {
            let id = cluster.leader().await;
            let Err(RequestError::NotLeader(leader)) = cluster.node(id % 3 + 1).write(&SET).await
            else {
                continue;
            };
            assert_eq!(leader.address, cluster.config(1).members[&leader.id]);
            cluster.isolate(id);
            let node = cluster.node(id);
            let (written, ()) = tokio::join!(node.write(&SET), async {
                until(|| {
                    cluster
                        .status(id % 3 + 1)
                        .leader
                        .is_some_and(|it| it.id != id)
                })
                .await;
                cluster.heal();
            });
            if matches!(written, Err(RequestError::Unknown(_))) {
                break;
            }
        }
    });
}

#[test]
fn a_corrupt_snapshot_is_rebuilt_and_an_oversized_one_is_refused() {
    run(async {
        let mut cluster = Cluster::new(Trust::Plaintext);
        let mut config = cluster.config(1);
        config.members.retain(|id, _| *id == 1);
        let path = config.directory.join("state/current.snap");
        cluster.launch_with(config).await;
        let node = cluster.node(cluster.leader().await);
        while cluster.status(1).purged_index == 0 {
            assert_eq!(node.write(&SET).await, Ok(Ok(())));
        }
        let mut config = cluster.config(4);
        config.snapshot_bytes_max = 10;
        cluster.launch_with(config).await;
        cluster.add_learner(4).await;
        let names_cause = |id| {
            cluster
                .status(id)
                .problems
                .get(&4)
                .is_some_and(|it| it.contains("`snapshot_bytes_max` is 10"))
        };
        until(|| names_cause(1) && names_cause(4)).await;
        assert_eq!(cluster.status(4).applied_index, 0);
        cluster.lose_power(&[4], ()).await;
        let mut bytes = std::fs::read(&path).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        std::fs::write(&path, bytes).unwrap();
        cluster.launch(4).await;
        cluster.heal();
        until(|| cluster.status(4).applied_index == cluster.status(1).applied_index).await;
        assert_eq!(cluster.node(4).read_local(&SET.key).await, Ok(Some(SET.id)));
        until(|| {
            [1, 4]
                .into_iter()
                .all(|id| cluster.status(id).problems.is_empty())
        })
        .await;
    });
}

#[test]
fn a_snapshot_that_a_member_refuses_is_sent_again_only_after_a_pause() {
    run(async {
        let mut cluster = Cluster::new(Trust::Plaintext);
        let mut config = cluster.config(1);
        config.members.retain(|id, _| *id == 1);
        cluster.launch_with(config).await;
        let node = cluster.node(cluster.leader().await);
        while cluster.status(1).purged_index == 0 {
            assert_eq!(node.write(&SET).await, Ok(Ok(())));
        }
        cluster.launch(4).await;
        let decoding = cluster.trap(4, Step::Decode);
        cluster.add_learner(4).await;
        let mut held = decoding.await;
        for pause in [250, 500].map(Duration::from_millis) {
            let (decoding, refused) = (cluster.trap(4, Step::Decode), tokio::time::Instant::now());
            held.send(()).unwrap();
            held = decoding.await;
            assert!(refused.elapsed() >= pause);
        }
    });
}

#[test]
fn writes_to_a_hung_disk_time_out_and_are_limited_in_number() {
    run(async {
        let mut cluster = Cluster::new(Trust::Plaintext);
        let mut config = cluster.config(1);
        config.members.retain(|id, _| *id == 1);
        (config.timeout, config.snapshot_after) = (Duration::from_secs(2), u64::MAX);
        // The node must not conclude that it has lost its quorum.
        config.profile.election_max = Duration::from_secs(60);
        cluster.launch_with(config).await;
        let node = cluster.node(cluster.leader().await);
        node.write(&SET).await.unwrap().unwrap();
        // The membership, the leader's blank entry and the upgrade of the format come first. The status
        // lags behind the response.
        let before = 3;
        until(|| cluster.status(1).applied_index == before).await;
        let stall = cluster.stall(1);
        let writes =
            std::iter::repeat_n(node.clone(), 1_100).map(|it| async move { it.write(&SET).await });
        let results = tokio::task::JoinSet::from_iter(writes).join_all().await;
        let errors = results.into_iter().map(Result::unwrap_err);
        assert_eq!(errors.filter(RequestError::maybe_applied).count(), 1_024);
        assert!(matches!(
            node.write(&SET).await,
            Err(RequestError::Unavailable(_))
        ));
        drop(stall);
        // A single node applies the entries one by one, which takes long on a busy host.
        until(|| cluster.status(1).applied_index >= before + tier(16, 1_024)).await;
        match node.write(&SET).await {
            Err(RequestError::Unknown(_)) if tier(true, false) => {}
            written => assert_eq!(written, Ok(Ok(()))),
        }
    });
}

#[test]
fn node_at_another_address_says_where_the_cluster_expects_it() {
    run(async {
        let mut cluster = Cluster::new(Trust::Plaintext);
        for id in 1..=3 {
            cluster.launch(id).await;
        }
        cluster.heal();
        let id = cluster.leader().await % 3 + 1;
        until(|| cluster.status(id).applied_index > 0).await;
        cluster.lose_power(&[1, 2, 3], ()).await;
        let mut config = cluster.config(id);
        let known = config.members.insert(id, "127.0.0.1:0".into()).unwrap();
        cluster.launch_with(config).await;
        until(|| {
            cluster
                .status(id)
                .problems
                .get(&id)
                .is_some_and(|it| it.contains(&known))
        })
        .await;
    });
}

#[test]
fn a_leader_that_restarts_elsewhere_votes_again_after_set_address() {
    run(async {
        let mut cluster = Cluster::start(Trust::Plaintext).await;
        let load = Load::start(&cluster);
        load.progress().await;
        let moved = cluster.leader().await;
        cluster.lose_power(&[moved], ()).await;
        let address = cluster.relocate(moved);
        cluster.launch(moved).await;
        loop {
            let leader = cluster.node(cluster.leader().await);
            match leader.set_address(moved, &address).await {
                Ok(()) => break,
                Err(error) => println!("setting the address: {error}"),
            }
        }
        until(|| cluster.status(moved).members[&moved] == address).await;
        cluster.lose_power(&[moved % 3 + 1], ()).await;
        load.finish(&cluster).await;
    });
}

#[test]
fn a_slow_query_does_not_delay_heartbeats() {
    run(async {
        let mut cluster = Cluster::new(Trust::Plaintext);
        for id in 1..=3 {
            // Followers start an election after about 1 s, which a busy host does not cause.
            let mut config = cluster.config(id);
            config.profile.election_min = Duration::from_millis(400);
            config.profile.election_max = Duration::from_millis(500);
            cluster.launch_with(config).await;
        }
        for is_local in [false, true] {
            let leader = cluster.leader().await;
            let (node, held) = (cluster.node(leader), cluster.trap(leader, Step::Query));
            let reading = cluster.spawn(leader, async move {
                match is_local {
                    true => node.read_local(&SET.key).await,
                    false => node.read(&SET.key).await,
                }
            });
            let held = held.await;
            let follower = cluster.node(leader % 3 + 1);
            follower.leader_changed(None).await.unwrap();
            let changed = follower.leader_changed(Some(leader));
            let changed = tokio::time::timeout(Duration::from_secs(2), changed).await;
            assert!(changed.is_err(), "the leader is now {changed:?}");
            drop(held);
            assert_eq!(reading.await.unwrap(), Ok(None));
        }
    });
}
