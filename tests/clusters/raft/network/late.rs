//! Appends that miss their deadline because of a slow path, a lost call or a stalled disk.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use aqueduct::tokio::Endpoint;
use aqueduct_raft::{RaftNet, RaftProfile};
use aqueduct_testkit::relay::{Impairments, Relay};
use openraft::EntryPayload;
use openraft::error::RPCError;
use openraft::raft::AppendEntriesResponse;
use openraft::testing::log_id;
use tokio::sync::Semaphore;

use super::{
    TTL, append, fake, heartbeat, hello_of, is_heartbeat, large, net, peer_at, success, unreachable,
};
use crate::raft::{block_on, identity};

/// A heartbeat and its append both conflict. openraft then sends a snapshot through another client,
/// and repeats the request. The old conflict would now mean that the peer has lost entries.
#[test]
fn conflict_from_before_a_snapshot_is_not_reported_after_it() {
    block_on(async {
        let (heartbeats, first_heartbeat) = (AtomicUsize::new(0), Arc::new(Semaphore::new(0)));
        let (appends, installed) = (AtomicUsize::new(0), Arc::new(Semaphore::new(0)));
        let gates = (first_heartbeat, installed.clone());
        let addr = fake(hello_of(2).await, move |_, body| {
            let (first_heartbeat, installed) = gates.clone();
            let count = if is_heartbeat(&body) {
                &heartbeats
            } else {
                &appends
            };
            let is_first = count.fetch_add(1, Ordering::SeqCst) == 0;
            async move {
                if !is_first {
                    std::future::pending().await
                } else if is_heartbeat(&body) {
                    first_heartbeat.add_permits(1);
                    drop(installed.acquire().await);
                } else {
                    drop(first_heartbeat.acquire().await);
                }
                Ok(super::encode_response(AppendEntriesResponse::Conflict))
            }
        });
        let mut peer = peer_at(&net(identity(1)).await, addr.await).await;
        let before = loop {
            if let Ok(response) = append(&mut peer, large(), TTL).await {
                break response;
            }
        };
        assert!(before.is_conflict(), "{before:?}");
        installed.add_permits(1);
        let after = append(&mut peer, large(), TTL).await;
        assert!(after.is_err(), "{after:?}");
    });
}

/// An entry that misses openraft's deadline still arrives exactly once, while heartbeats continue.
#[test]
fn append_that_misses_its_deadline_completes_without_resend() {
    block_on(async {
        let net = net(identity(1)).await;
        let appends = Arc::new(AtomicUsize::new(0));
        let heartbeats = Arc::new(AtomicUsize::new(0));
        let counts = (appends.clone(), heartbeats.clone());
        let addr = fake(hello_of(2).await, move |_, body| {
            let (appends, heartbeats) = counts.clone();
            async move {
                if is_heartbeat(&body) {
                    heartbeats.fetch_add(1, Ordering::SeqCst);
                    return Ok(success());
                }
                appends.fetch_add(1, Ordering::SeqCst);
                // Simulate a slow path by waiting for three heartbeats.
                while heartbeats.load(Ordering::SeqCst) < 3 {
                    tokio::task::yield_now().await;
                }
                Ok(success())
            }
        });
        let mut peer = peer_at(&net, addr.await).await;
        let mut partial_successes = 0;
        while let AppendEntriesResponse::PartialSuccess(upto) =
            append(&mut peer, large(), TTL).await.unwrap()
        {
            assert_eq!(
                upto,
                Some(log_id(1, 1, 6)),
                "the entry before the one in flight"
            );
            partial_successes += 1;
        }
        assert!(partial_successes >= 2, "{partial_successes}");
        assert_eq!(appends.load(Ordering::SeqCst), 1, "sent once");
    });
}

/// openraft cancels the first call, as on a busy host. The log connection is then silent for several
/// deadlines, and one heartbeat fails.
#[test]
fn large_append_outlasts_a_pause_and_a_failed_heartbeat() {
    block_on(async {
        let net = net(identity(1)).await;
        let counts = Arc::new([(); 2].map(|()| AtomicUsize::new(0)));
        let seen = counts.clone();
        let addr = fake(hello_of(2).await, move |_, body| {
            let ([appends, heartbeats], is_append) = (&*seen, !is_heartbeat(&body));
            let has_begun = appends.fetch_add(is_append.into(), Ordering::SeqCst) > 0;
            let fails = !is_append && has_begun && heartbeats.fetch_add(1, Ordering::SeqCst) == 0;
            async move {
                if is_append && !has_begun {
                    tokio::time::sleep(Duration::from_millis(600)).await;
                }
                Ok(if fails { "malformed".into() } else { success() })
            }
        });
        let mut peer = peer_at(&net, addr.await).await;
        let mut entries = large();
        entries[0].payload = EntryPayload::Normal("x".repeat(2 << 20));
        let deadline = Duration::from_millis(100);
        tokio::select! {
            result = append(&mut peer, entries.clone(), deadline * 100) => panic!("{result:?}"),
            () = async {
                while counts[0].load(Ordering::SeqCst) == 0 {
                    tokio::task::yield_now().await;
                }
            } => {}
        }
        while !matches!(
            append(&mut peer, entries.clone(), deadline).await,
            Ok(AppendEntriesResponse::Success)
        ) {}
        assert_eq!(counts[0].load(Ordering::SeqCst), 1, "sent once");
    });
}

#[test]
fn lost_append_is_resent_on_new_connection() {
    block_on(async {
        let net = net(identity(1)).await;
        let appends = Arc::new(AtomicUsize::new(0));
        let count = appends.clone();
        let addr = fake(hello_of(2).await, move |cx, body| {
            let is_lost = !is_heartbeat(&body) && count.fetch_add(1, Ordering::SeqCst) == 0;
            async move {
                if is_lost {
                    cx.cancelled().await;
                }
                Ok(success())
            }
        });
        let mut peer = peer_at(&net, addr.await).await;
        let mut aborted = 0;
        loop {
            match append(&mut peer, large(), TTL / 4).await {
                Ok(AppendEntriesResponse::Success) => break,
                Ok(AppendEntriesResponse::PartialSuccess(_)) | Err(RPCError::Timeout(_)) => {}
                Err(RPCError::Unreachable(_)) => aborted += 1,
                other => panic!("{other:?}"),
            }
        }
        assert!(aborted > 0);
        assert_eq!(appends.load(Ordering::SeqCst), 2);
        assert_eq!(net.peer_health(&2).unwrap().log.opened, 2);
    });
}

/// The peer acknowledges all packets, but responds to neither entries nor heartbeats.
#[test]
fn connections_to_peer_with_stalled_disk_stay_open() {
    block_on(async {
        let net = net(identity(1)).await;
        let addr = fake(hello_of(2).await, |_, _| std::future::pending());
        let relay = Relay::start(addr.await, Impairments::default());
        let mut peer = peer_at(&net, relay.local_addr()).await;
        for _ in 0..2 {
            let late = append(&mut peer, large(), TTL * 2).await;
            assert!(matches!(late, Err(RPCError::Timeout(_))), "{late:?}");
        }
        let health = net.peer_health(&2).unwrap();
        assert!(health.log.is_open && health.control.is_open, "{health:?}");
        relay.cut(true);
        // Packets that were in flight may still arrive during this call.
        let _ = append(&mut peer, large(), TTL / 4).await;
        unreachable(append(&mut peer, large(), TTL / 4).await);
    });
}

/// A queue that fills causes such a pause. Reconnecting through that queue would take long enough
/// to cause an election.
#[test]
fn control_connection_outlasts_a_pause_shorter_than_the_election_timeout() {
    block_on(async {
        let endpoint = Endpoint::bind("127.0.0.1:0").await.unwrap();
        let profile = RaftProfile::wan(Duration::from_secs(1));
        let builder = RaftNet::builder(endpoint, identity(1)).profile(&profile);
        let net = builder.build().unwrap();
        let addr = fake(hello_of(2).await, |_, _| async { Ok(success()) });
        let relay = Relay::start(addr.await, Impairments::default());
        let mut peer = peer_at(&net, relay.local_addr()).await;
        append(&mut peer, Vec::new(), TTL * 10).await.unwrap();
        let mut small = large();
        small[0].payload = EntryPayload::Blank;
        for entries in [Vec::new(), small] {
            relay.cut(true);
            for _ in 0..4 {
                append(&mut peer, entries.clone(), TTL / 10)
                    .await
                    .unwrap_err();
            }
            relay.cut(false);
            append(&mut peer, Vec::new(), TTL * 10).await.unwrap();
            assert_eq!(net.peer_health(&2).unwrap().control.opened, 1);
        }
    });
}

#[test]
fn heartbeats_close_a_connection_that_stays_silent() {
    block_on(async {
        let net = net(identity(1)).await;
        let addr = fake(hello_of(2).await, |_, _| async { Ok(success()) });
        let relay = Relay::start(addr.await, Impairments::default());
        let mut peer = peer_at(&net, relay.local_addr()).await;
        append(&mut peer, Vec::new(), TTL * 10).await.unwrap();
        relay.cut(true);
        let closed = async {
            while net.peer_health(&2).unwrap().control.is_open {
                append(&mut peer, Vec::new(), TTL / 10).await.unwrap_err();
            }
        };
        tokio::time::timeout(TTL * 5, closed)
            .await
            .expect("the connection is closed");
    });
}

/// openraft confirms each read through a new client. A late response to another client's earlier
/// heartbeat must not count as that confirmation.
#[test]
fn delayed_heartbeat_response_reaches_only_the_requesting_client() {
    block_on(async {
        let net = net(identity(1)).await;
        let responses = Arc::new(Semaphore::new(0));
        let allowed = responses.clone();
        let addr = fake(hello_of(2).await, move |_, _| {
            let allowed = allowed.clone();
            async move {
                allowed.acquire().await.unwrap().forget();
                Ok(success())
            }
        });
        let addr = addr.await;
        let mut stream = peer_at(&net, addr).await;
        heartbeat(&mut stream).await.unwrap_err();
        responses.add_permits(1);
        heartbeat(&mut peer_at(&net, addr).await).await.unwrap_err();
        assert!(heartbeat(&mut stream).await.unwrap().is_success());
        heartbeat(&mut stream).await.unwrap_err();
    });
}
