//! The task that takes a node's checksums, compares them with the leader's, and ends a doubt.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use aqueduct_rpc::msg::{Codec, Postcard};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::local::{Leader, Leadership};
use crate::machine::audit::{AUDIT_TICK, Audit, Digest, Report, Sampler};
use crate::net::Errand;
use crate::node::leading::Leading;
use crate::node::protocol::{CHECKSUMS, COPY};

/// How long a member may take to send its checksums.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs until Raft stops, and stops it if the state cannot be stored.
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

async fn tick(node: &Arc<Leading>) -> io::Result<Infallible> {
    let store = &node.store;
    loop {
        let mut changes = node.local.monitor.subscribe();
        if store.doubt().is_none() {
            store.take_checksum(Sampler::poll).await?;
        }
        match node.local.leader() {
            Leadership::At(leader) => follow(node, &leader).await?,
            Leadership::Here if store.doubt().is_some() => give_way(node).await?,
            _ => {}
        }
        store.save_audit(false).await?;
        let _ = timeout(AUDIT_TICK, changes.changed()).await;
    }
}

/// Compares the state with the leader's, and takes a copy if it is in doubt.
async fn follow(node: &Leading, leader: &Leader) -> io::Result<()> {
    let store = &node.store;
    let Some(report) = ask(node, leader).await.filter(|it| !it.is_in_doubt) else {
        return Ok(());
    };
    if store.audit(|it| it.contradicts(&report)) && store.varies().await? {
        store.audit(Audit::on_varied);
    }
    store.audit(|it| it.compare(leader.id, &report));
    if !store.audit(|it| it.doubt().is_some() && it.may_copy()) {
        return Ok(());
    }
    store.save_audit(false).await?;
    store.audit(Audit::on_copy_begun);
    if let Err(error) = copy(node, leader, report).await {
        tracing::warn!(%error, "cannot copy the state of node {}", leader.id);
    }
    let members = node.local.members().nodes().count();
    store.audit(|it| it.on_copy_ended(members));
    Ok(())
}

async fn copy(node: &Leading, leader: &Leader, mut report: Report) -> io::Result<()> {
    let (local, store) = (&node.local, &node.store);
    let receiving = async {
        let link = local.net.link(&leader.id, &leader.address, Errand::Copy);
        let link = link.await.map_err(io::Error::other)?;
        let body = link.download(COPY, store.received_bytes_max).await;
        let mut body = body.map_err(io::Error::other)?;
        let digest = Digest(bytes::Buf::try_get_u64(&mut body)?);
        let (state, ours) = store.read_copy(body).await?;
        local.wait_applied(ours.0).await;
        Ok::<_, io::Error>((state, ours, digest))
    };
    let deposed = |it: &openraft::metrics::RaftServerMetrics<_>| {
        (it.current_leader != Some(leader.id)).then_some(())
    };
    let (state, ours, theirs) = tokio::select! {
        received = receiving => received?,
        _ = local.monitor.until(deposed) => return Err(io::Error::other("it no longer leads")),
    };
    store.take_copy(state).await?;
    report.sent = Some((ours.0, theirs));
    store.audit(|audit| {
        audit.on_copied(ours.0);
        audit.record(ours);
        audit.compare(leader.id, &report);
    });
    Ok(())
}

/// Hands the leadership to a voter whose state is not in doubt. If none takes it, this node's state counts.
async fn give_way(node: &Arc<Leading>) -> io::Result<()> {
    let (local, members) = (&node.local, node.local.members());
    // A node that was the leader before its restart may only believe that it still is.
    if local.read_index().await.is_err() {
        return Ok(());
    }
    let mut asking = JoinSet::new();
    for (&id, member) in members.nodes().filter(|it| *it.0 != local.id) {
        let (node, address) = (node.clone(), member.addr.clone());
        asking.spawn(async move {
            let report = ask(&node, &Leader { id, address }).await?;
            (!report.is_in_doubt).then_some(id)
        });
    }
    let trusted = BTreeSet::from_iter(asking.join_all().await.into_iter().flatten());
    local.hand_over_to(|id| trusted.contains(id)).await;
    if local.read_index().await.is_ok() {
        node.store.keep_state().await?;
        node.store.audit(Audit::on_kept);
    }
    Ok(())
}

/// Asks a member for its checksums, and tells it of this node's problem.
async fn ask(node: &Leading, member: &Leader) -> Option<Report> {
    let asking = async {
        let link = node
            .local
            .net
            .link(&member.id, &member.address, Errand::Read);
        let problem = Postcard.encode_unchecked(&node.store.audit(|it| it.problem()));
        let response = link.await.ok()?.call(CHECKSUMS, problem.ok()?).await;
        Postcard.decode(&response.ok()?).ok()
    };
    timeout(REPORT_TIMEOUT, asking).await.ok()?
}
