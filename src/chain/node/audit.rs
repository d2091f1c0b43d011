//! The task that takes a replica's checksums, and compares them with its predecessor's.
//!
//! A replica whose state is in doubt leaves the chain, and takes the tail's state when it joins again.

use std::sync::Arc;

use aqueduct_net::system_clock;
use aqueduct_raft::internal::{AUDIT_TICK, Audit, Machine, Report, Sample, Sampler, Schema};
use aqueduct_rpc::msg::Postcard;
use tokio::time::{sleep, timeout};

use super::config::NodeConfig;
use super::shared::{Job, Shared};
use crate::error::NodeError;
use crate::loss::Loss;
use crate::machine::StateMachine;
use crate::membership::Role;
use crate::replica::{Auditor, Replica};
use crate::storage::{Storage, blocking};
use crate::store::is_store;
use crate::wire::CHECKSUMS;

/// Continues from the stored checksum, with the state after the write `index`.
pub(super) fn open<S: StateMachine>(
    config: &NodeConfig,
    storage: &Storage,
    schema: &Schema,
    index: u64,
) -> Result<Auditor, NodeError> {
    if is_store::<S>() {
        return Ok(Auditor::default());
    }
    let audit = Audit::open(
        config.id,
        schema.layouts(),
        storage.checksum().as_deref(),
        system_clock::boot,
    );
    let audit = audit.map_err(|why| storage.damaged_log(why))?;
    // A clone holds up the renewal of the lease.
    let sampler = Sampler::new(index, config.lease / 4, system_clock::boot);
    Ok(Auditor::new(audit, sampler))
}

/// Fails if the replay has given another state, unless the operator has accepted that.
pub(super) async fn check_replay<S: StateMachine>(
    replica: &mut Replica<S>,
    storage: &mut Storage,
    config: &NodeConfig,
) -> Result<(), NodeError> {
    if let Some(index) = replica.wrong_replay() {
        let loss = Loss::of(&(config.id, storage.stamp().chain, index));
        if config.accept_loss != Some(loss) {
            return Err(NodeError::OtherState { index, loss });
        }
    }
    let unsaved = replica.audit_mut().and_then(|it| it.unsaved(true));
    storage.save_checksum(unsaved).await
}

/// Runs until the node stops.
pub(super) async fn run<S: StateMachine>(shared: Arc<Shared<S>>) -> Result<(), NodeError> {
    if is_store::<S>() {
        return std::future::pending().await;
    }
    loop {
        take_checksum(&shared, Sampler::poll).await?;
        if let Ok(Some(response)) = timeout(shared.config.lease, ask(&shared)).await {
            compare(&shared, response).await?;
        }
        shared.run_job(Job::Audit).await;
        shared.with(|core| {
            let role = core.replica.role();
            if role.is_member() && role != Role::Sole {
                let why = core.replica.doubt().map(Audit::describe);
                core.must_leave = core.must_leave.take().or(why);
            }
        });
        sleep(AUDIT_TICK).await;
    }
}

/// Takes the checksum of the sample that `take` returns, if it returns one.
pub(super) async fn take_checksum<S: StateMachine>(
    shared: &Shared<S>,
    take: fn(&mut Sampler, u64, &dyn Machine) -> Option<Sample>,
) -> Result<(), NodeError> {
    let sample = shared.with(|core| (!core.has_panicked).then(|| core.replica.sample(take))?);
    if let Some(sample) = sample {
        let checked = blocking(move || Ok(sample.check())).await?;
        shared.lock().replica.on_checked(checked);
    }
    Ok(())
}

/// Returns the epoch, and the ID and the report of the predecessor.
async fn ask<S: StateMachine>(shared: &Shared<S>) -> Option<(u64, u64, Report)> {
    let (chain, lease) = shared.membership.borrow().clone()?;
    let (peer, body) = (
        chain.predecessor(lease)?,
        Postcard.encode_unchecked(&chain.epoch).ok()?,
    );
    let report: Option<_> = shared.peers.call(peer, CHECKSUMS, body).await.ok()?.ok()?;
    Some((chain.epoch, peer.id, report?))
}

async fn compare<S: StateMachine>(
    shared: &Shared<S>,
    (epoch, peer, report): (u64, u64, Report),
) -> Result<(), NodeError> {
    let contradicted = shared.with(|core| {
        let differs = !core.has_panicked && core.replica.audit()?.contradicts(&report);
        differs.then(|| core.replica.state().machine().clone())
    });
    if let Some(state) = contradicted
        && blocking(move || Ok(Audit::varies(&state))).await?
    {
        shared.lock().replica.audit_mut().map(Audit::on_varied);
    }
    shared.lock().replica.compare(epoch, peer, &report);
    Ok(())
}
