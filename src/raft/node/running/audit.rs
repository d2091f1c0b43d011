//! The task that stores a node's checksums, and compares them with the leader's.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use aqueduct_rpc::msg::{Codec, Postcard};
use bytes::Bytes;
use tokio::time::sleep;

use crate::local::Leadership;
use crate::machine::audit::Checksum;
use crate::net::Errand;
use crate::node::leading::Leading;
use crate::node::protocol::CHECKSUMS;

const TICK: Duration = Duration::from_secs(1);

/// Runs until Raft stops, and stops it at a mismatch.
pub(super) async fn run(node: Arc<Leading>) {
    let failed = tokio::select! {
        () = node.local.stopped() => return,
        Err(error) = store(&node) => error,
        Err(error) = compare(&node) => error,
    };
    // A state machine that has failed stops Raft itself, and only that error has the cause.
    if node.store.mismatch().is_none() && node.store.state().await.is_err() {
        return;
    }
    tracing::error!("this node stops: {failed}");
    let _ = node.local.raft.shutdown().await;
}

async fn store(node: &Leading) -> io::Result<Infallible> {
    loop {
        node.store.tick().await?;
        sleep(TICK).await;
    }
}

async fn compare(node: &Leading) -> io::Result<Infallible> {
    loop {
        sleep(TICK).await;
        if node.store.wants_comparison().await
            && let Some(checksums) = leaders_checksums(node).await
        {
            node.store.compare(checksums).await?;
        }
    }
}

async fn leaders_checksums(node: &Leading) -> Option<Vec<Checksum>> {
    let Leadership::At(leader) = node.local.leader() else {
        return None;
    };
    let link = node
        .local
        .net
        .link(&leader.id, &leader.address, Errand::Read)
        .await
        .ok()?;
    Postcard
        .decode(&link.call(CHECKSUMS, Bytes::new()).await.ok()?)
        .ok()
}
