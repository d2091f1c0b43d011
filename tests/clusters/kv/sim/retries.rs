//! Tests that a retried write is applied once, even if nodes crash between the attempts.

use aqueduct_kv::{Answer, Cmd, Expect};

use super::client::Client;
use super::recovery;
use super::scenarios::{
    all, elect, heal_and_verify, leader, others, put, run_scenario, set_auto_elections,
};

/// The number of concurrent copies of each write.
const COPIES: usize = 30;

/// Returns a compare-and-swap that increments the value. A second execution would get a different
/// response.
fn count_from(value: u64) -> Cmd {
    Cmd::Cas {
        key: "row".into(),
        expect: Expect::Value(value.to_string().into()),
        value: Some((value + 1).to_string().into()),
        lease: None,
    }
}

#[test]
fn concurrent_retries_apply_once_across_restarts() {
    run_scenario(3, async |world, mut client| {
        put(&mut client, 0).await?;
        for round in 0..6 {
            // The leader crashes in the middle of one of the disk writes that the copies cause.
            let leads = leader(&world).await?.id;
            world.kill(leads, round);
            let value = 2 * u64::try_from(round).unwrap();
            let answers = client.send_copies(count_from(value), COPIES).await;
            let first = answers[0].clone();
            assert!(matches!(first, Answer::Written { .. }), "{first:?}");
            assert!(answers.iter().all(|answer| *answer == first), "{answers:?}");
            // Restart all nodes, so that the cached response must come from disk.
            all(&world).into_iter().for_each(|id| world.kill(id, 0));
            world.heal().await;
            assert_eq!(client.retry().await, first);
            heal_and_verify(&world, &mut client, value + 1).await?;
        }
        Ok(())
    });
}

/// The new leader knows of a write only from a snapshot, and must not execute the write again when
/// the client retries.
#[test]
fn r18_retry_after_snapshot_and_election_applies_once() {
    run_scenario(3, async |world, mut client| {
        let mut other = Client::open(&world, 1).await;
        put(&mut client, 1).await?;
        let leads = leader(&world).await?.id;
        let behind = others(&world, leads)[0];
        world.kill(behind, 0);
        world.reap_crashed();
        let swap = Cmd::Cas {
            key: "row".into(),
            expect: Expect::Value("1".into()),
            value: Some("2".into()),
            lease: None,
        };
        let first = client.execute(swap).await;
        for value in 0..150 {
            let put = Cmd::Put {
                key: "other".into(),
                value: value.to_string().into(),
                lease: None,
            };
            other.execute(put).await;
        }
        world.start(behind).await;
        world.converged(recovery()).await?;
        set_auto_elections(&world, false);
        world.kill(leads, 0);
        world.reap_crashed();
        elect(&world, behind).await?;
        assert_eq!(client.retry().await, first);
        set_auto_elections(&world, true);
        heal_and_verify(&world, &mut client, 2).await
    });
}
