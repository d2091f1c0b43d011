//! The task that takes a replica's checksums, and compares them with its predecessor's.
//!
//! A replica whose state is in doubt leaves the chain, and takes the tail's state when it joins again.

use std::sync::Arc;

use aqueduct_net::system_clock;
use aqueduct_raft::internal::{AUDIT_TICK, Audit, Machine, Sample, Sampler, Schema};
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
        let _ = timeout(shared.config.lease, compare(&shared)).await;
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

async fn compare<S: StateMachine>(shared: &Shared<S>) -> Option<()> {
    let (chain, lease) = shared.membership.borrow().clone()?;
    let (peer, body) = (
        chain.predecessor(lease)?,
        Postcard.encode_unchecked(&chain.epoch),
    );
    let report: Option<_> = shared
        .peers
        .call(peer, CHECKSUMS, body.ok()?)
        .await
        .ok()?
        .ok()?;
    shared
        .lock()
        .replica
        .compare(chain.epoch, peer.id, &report?);
    Some(())
}
