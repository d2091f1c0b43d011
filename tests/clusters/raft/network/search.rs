//! A new leader finds out which entries a follower has.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use aqueduct_testkit::relay::{Impairments, Relay};
use aqueduct_testkit::tier;
use openraft::network::RPCOption;
use openraft::raft::AppendEntriesRequest;
use openraft::raft::AppendEntriesResponse::{Conflict, HigherVote, PartialSuccess, Success};
use openraft::testing::log_id;
use openraft::{Entry, EntryPayload, RaftNetwork, Vote};

use super::{TTL, decode_append, encode_response, fake, hello_of, net, peer_at};
use crate::raft::node::STEP_TIMEOUT;
use crate::raft::{Types, block_on, identity};

/// The first entry of the new leader.
const LAST: u64 = 20;

/// Returns a request with up to 8 entries, as if a byte limit had cut it short.
fn request(prev: u64, committed: u64) -> AppendEntriesRequest<Types> {
    let entry = |index| Entry {
        log_id: log_id(1 + u64::from(index == LAST), 1, index),
        payload: EntryPayload::Normal("x".repeat(10_000)),
    };
    AppendEntriesRequest {
        vote: Vote::new_committed(2, 1),
        prev_log_id: Some(log_id(1, 1, prev)),
        entries: (prev + 1..=LAST).take(8).map(entry).collect(),
        leader_commit: Some(log_id(1, 1, committed)),
    }
}

/// Replicates to a follower whose log ends at `end`, and returns the entries that it received.
async fn replicate(end: u64, committed: u64, delay: Duration, ttl: Duration) -> Vec<u64> {
    let follower = Arc::new(Mutex::new((end, Vec::new())));
    let state = follower.clone();
    let addr = fake(hello_of(2).await, move |_, body| {
        let (request, (end, received)) = (decode_append(&body), &mut *state.lock().unwrap());
        received.extend(request.entries.iter().map(|it| it.log_id.index));
        let follows = request.prev_log_id.unwrap().index <= *end;
        if let Some(last) = request.entries.last().filter(|_| follows) {
            *end = last.log_id.index.max(*end);
        }
        std::future::ready(Ok(encode_response(if follows {
            Success
        } else {
            Conflict
        })))
    });
    let relay = Relay::start(
        addr.await,
        Impairments {
            delay,
            ..Impairments::default()
        },
    );
    let mut peer = peer_at(&net(identity(1)).await, relay.local_addr()).await;
    let mut prev = 4;
    while prev < LAST {
        match peer
            .append_entries(request(prev, committed), RPCOption::new(ttl))
            .await
        {
            Ok(Success) => prev = LAST.min(prev + 8),
            Ok(PartialSuccess(upto)) => prev = upto.unwrap().index,
            Ok(Conflict) => {
                assert!(prev > follower.lock().unwrap().0, "a false conflict");
                prev /= 2;
                continue;
            }
            Ok(HigherVote(vote)) => panic!("{vote}"),
            Err(_) => continue,
        }
        assert!(prev <= follower.lock().unwrap().0, "a false success");
    }
    follower.lock().unwrap().1.clone()
}

#[test]
fn a_new_leader_sends_only_the_entries_that_a_follower_lacks() {
    block_on(async {
        let near = (0..LAST).flat_map(|end| [2, 12, 19].map(|it| (end, it, Duration::ZERO, TTL)));
        // On this path, every response is later than the deadline of its call.
        let far = (15, 17, TTL / 16, TTL / 8);
        for (end, committed, delay, ttl) in near.step_by(tier(4, 1)).chain([far]) {
            let replicated = replicate(end, committed, delay, ttl);
            let received = tokio::time::timeout(STEP_TIMEOUT, replicated).await;
            assert_eq!(
                received.unwrap(),
                Vec::from_iter(end + 1..=LAST),
                "{committed} are committed"
            );
        }
    });
}
