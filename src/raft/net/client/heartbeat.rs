//! Sends a heartbeat, and repeats it until it has a response.
//!
//! openraft has one heartbeat in flight, so a distant follower would hear its leader only once per
//! round trip, and start an election. Every copy is sent after openraft has asked for the heartbeat,
//! so the response to any of them may confirm a read.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::sleep;

use crate::net::Shared;
use crate::net::peer::{Called, Peer};
use crate::types::NetTypes;
use crate::wire::{APPEND, AppendResponse};

/// The limit on copies in flight. It allows an RTT of more than 1 s, and bounds the calls to a hung peer.
const COPIES_MAX: usize = 32;

pub(super) async fn send<C: NetTypes>(
    shared: Arc<Shared<C>>,
    peer: Arc<Peer>,
    body: Bytes,
) -> Called<AppendResponse<C>> {
    // A queue that fills also causes a silence, and no heartbeat would arrive during the round trips
    // that reconnecting takes. So only an election timeout of silence closes the connection.
    let copy = || peer.call_while_alive(APPEND, body.clone(), shared.settings.election_max);
    let mut copies = FuturesUnordered::from_iter([copy()]);
    loop {
        tokio::select! {
            biased;
            Some(result) = copies.next() => return result,
            () = sleep(shared.settings.heartbeat), if copies.len() < COPIES_MAX => {
                if shared.may_send() {
                    copies.push(copy());
                }
            }
        }
    }
}
