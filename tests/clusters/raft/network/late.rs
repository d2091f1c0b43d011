//! Appends that miss openraft's deadline because of a slow path, a silence or a stalled disk.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use aqueduct::tokio::Endpoint;
use aqueduct_raft::{RaftNet, RaftProfile};
use aqueduct_testkit::relay::{Impairments, Relay};
use openraft::EntryPayload;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::{
    TTL, append, fake, heartbeat, hello_of, is_heartbeat, large, net, peer_at, success, unreachable,
};
use crate::raft::node::STEP_TIMEOUT;
use crate::raft::{block_on, identity};

/// The link is cut for longer than an election timeout, which the size of the append excuses.
#[test]
fn large_append_outlasts_its_deadline_and_a_pause_without_resend() {
    block_on(async {
        let net = net(identity(1)).await;
        let (appends, may_respond) = (Arc::new(AtomicUsize::new(0)), Arc::new(Semaphore::new(0)));
        let seen = (appends.clone(), may_respond.clone());
        let addr = fake(hello_of(2).await, move |_, _| {
            let (appends, may_respond) = seen.clone();
            async move {
                appends.fetch_add(1, Ordering::SeqCst);
                drop(may_respond.acquire().await);
                Ok(success())
            }
        });
        let relay = Relay::start(addr.await, Impairments::default());
        let mut peer = peer_at(&net, relay.local_addr()).await;
        let mut entries = large();
        entries[0].payload = EntryPayload::Normal("x".repeat(4 << 20));
        let pause = async {
            while appends.load(Ordering::SeqCst) == 0 {
                sleep(Duration::from_millis(5)).await;
            }
            relay.cut(true);
            sleep(TTL).await;
            relay.cut(false);
            may_respond.add_permits(1);
        };
        tokio::join!(append(&mut peer, entries), pause)
            .0
            .unwrap()
            .unwrap();
        assert_eq!(appends.load(Ordering::SeqCst), 1, "sent once");
    });
}

/// The peer acknowledges all packets, but responds to neither entries nor heartbeats.
#[test]
fn connections_to_peer_with_stalled_disk_stay_open_until_it_is_silent() {
    block_on(async {
        let net = net(identity(1)).await;
        let addr = fake(hello_of(2).await, |_, _| std::future::pending());
        let relay = Relay::start(addr.await, Impairments::default());
        let mut log = peer_at(&net, relay.local_addr()).await;
        let mut control = peer_at(&net, relay.local_addr()).await;
        let cut = async {
            sleep(TTL * 3).await;
            let health = net.peer_health(&2).unwrap();
            assert!(health.log.is_open && health.control.is_open, "{health:?}");
            relay.cut(true);
        };
        let calls = async { tokio::join!(append(&mut log, large()), heartbeat(&mut control), cut) };
        let (appended, heard, ()) = timeout(TTL * 10, calls).await.expect("the calls end");
        unreachable(appended);
        unreachable(heard);
        let health = net.peer_health(&2).unwrap();
        assert!(!health.log.is_open && !health.control.is_open, "{health:?}");

        relay.cut(false);
        let _ = timeout(TTL * 2, append(&mut log, large())).await;
        assert_eq!(net.peer_health(&2).unwrap().log.opened, 2);
    });
}

/// A queue that fills causes such a pause. Reconnecting through that queue would take long enough
/// to cause an election.
#[test]
fn connections_outlast_a_pause_shorter_than_the_election_timeout() {
    block_on(async {
        let endpoint = Endpoint::bind("127.0.0.1:0").await.unwrap();
        let profile = RaftProfile::wan(Duration::from_secs(1));
        let builder = RaftNet::builder(endpoint, identity(1)).profile(&profile);
        let net = builder.build().unwrap();
        let addr = fake(hello_of(2).await, |_, _| async { Ok(success()) });
        let relay = Relay::start(addr.await, Impairments::default());
        let mut peer = peer_at(&net, relay.local_addr()).await;
        for entries in [Vec::new(), large()] {
            append(&mut peer, entries.clone()).await.unwrap().unwrap();
            relay.cut(true);
            let heal = async {
                sleep(TTL).await;
                relay.cut(false);
            };
            tokio::join!(append(&mut peer, entries), heal)
                .0
                .unwrap()
                .unwrap();
        }
        let health = net.peer_health(&2).unwrap();
        assert_eq!((health.control.opened, health.log.opened), (1, 1));
    });
}

/// A heartbeat may confirm a read, so the response to an earlier one must not count for it.
#[test]
fn a_heartbeat_is_repeated_within_a_limit_and_only_its_own_responses_count() {
    block_on(async {
        let net = net(identity(1)).await;
        let (copies, responses) = (Arc::new(AtomicUsize::new(0)), Arc::new(Semaphore::new(0)));
        let seen = (copies.clone(), responses.clone());
        let addr = fake(hello_of(2).await, move |_, body| {
            let (copies, responses) = seen.clone();
            async move {
                assert!(is_heartbeat(&body));
                match copies.fetch_add(1, Ordering::SeqCst) {
                    ..32 => responses.acquire().await.unwrap().forget(),
                    _ => std::future::pending().await,
                }
                Ok(success())
            }
        });
        let mut peer = peer_at(&net, addr.await).await;
        let respond = async {
            while copies.load(Ordering::SeqCst) < 32 {
                sleep(Duration::from_millis(5)).await;
            }
            sleep(TTL / 4).await;
            assert_eq!(copies.load(Ordering::SeqCst), 32);
            responses.add_permits(1);
        };
        let first = async { tokio::join!(heartbeat(&mut peer), respond).0 };
        timeout(STEP_TIMEOUT, first)
            .await
            .unwrap()
            .unwrap()
            .unwrap();
        responses.add_permits(31);
        assert!(timeout(TTL / 4, heartbeat(&mut peer)).await.is_err());
    });
}
