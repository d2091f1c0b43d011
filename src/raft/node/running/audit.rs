//! The task that takes a node's checksums, and compares them with those of the other members.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use aqueduct_rpc::msg::{Codec, Postcard, RpcError, code};
use tokio::time::timeout;

use crate::local::{Leader, Leadership};
use crate::machine::audit::{AUDIT_TICK, Sampler, Split};
use crate::net::Errand;
use crate::node::leading::Leading;
use crate::node::protocol::COMPARE;

/// How long the task waits for the leader's response.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs until Raft stops, and stops it if the checksum cannot be stored.
pub(super) async fn run(node: Arc<Leading>) {
    let failed = tokio::select! {
        () = node.local.stopped() => return,
        Err(error) = tick(&node) => error,
    };
    // A state machine that has failed stops Raft itself, and only that error has the cause.
    if node.store.state().await.is_ok() {
        tracing::error!("this node stops: {failed}");
        let _ = node.local.raft.shutdown().await;
    }
}

async fn tick(node: &Leading) -> io::Result<Infallible> {
    loop {
        let mut changes = node.local.monitor.subscribe();
        node.store.take_checksum(Sampler::poll).await?;
        match node.local.leader() {
            Leadership::At(leader) => _ = timeout(COMPARE_TIMEOUT, follow(node, &leader)).await,
            Leadership::Here => lead(node).await?,
            Leadership::Unknown => {}
        }
        node.store.save_audit(false).await?;
        let _ = timeout(AUDIT_TICK, changes.changed()).await;
    }
}

/// Sends this node's checksums to the leader, and takes its split.
pub(super) async fn follow(node: &Leading, leader: &Leader) -> Result<(), String> {
    let net = &node.local.net;
    let link = net.link(&leader.id, &leader.address, Errand::Read).await?;
    let own = Postcard.encode_unchecked(node.store.audit().own());
    let split = match link.call(COMPARE, own.map_err(|it| it.to_string())?).await {
        Ok(response) => Postcard.decode(&response).map_err(|it| it.to_string())?,
        // A leader of 0.4.0 compares nothing with this node.
        Err(RpcError::Remote(it)) if it.code == code::UNKNOWN_METHOD => Split::default(),
        Err(error) => return Err(error.to_string()),
    };
    node.store.audit().follow(split);
    Ok(())
}

/// Compares the members' checksums, and hands over to a majority that does not agree with this node.
async fn lead(node: &Leading) -> io::Result<()> {
    let (local, members) = (&node.local, node.local.members());
    let ids = BTreeSet::from_iter(members.nodes().map(|it| *it.0));
    let split = node.store.compare(&ids).await?;
    // A successor that knew of no difference would let the members answer from their own states.
    let informed = node.store.audit().informed().clone();
    let majority = split.groups().find(|it| local.is_quorum(it));
    if let Some(majority) = majority.filter(|it| !it.contains(&local.id))
        && let Some(successor) = local
            .hand_over_to(|id| majority.contains(id) && informed.contains(id))
            .await
    {
        tracing::warn!("a majority has another state, so node {successor} has taken over");
    }
    Ok(())
}
