//! The task that takes a replica's checksums, and compares them with those of the other members.

use std::collections::BTreeSet;
use std::sync::Arc;

use aqueduct_net::system_clock;
use aqueduct_raft::internal::{AUDIT_TICK, Audit, Machine, Sample, Sampler, Split};
use aqueduct_rpc::msg::{Postcard, RpcError, code};
use tokio::time::{sleep, timeout};

use super::config::NodeConfig;
use super::shared::{Job, Shared};
use crate::error::NodeError;
use crate::loss::Loss;
use crate::machine::StateMachine;
use crate::membership::{Chain, Member};
use crate::replica::{Auditor, Replica};
use crate::storage::{Storage, blocking};
use crate::store::is_store;
use crate::wire::{COMPARE, RETIRED_CHECKSUMS};

/// Continues from the stored checksum, with the state after the write `index`.
pub(super) fn open<S: StateMachine>(
    config: &NodeConfig,
    storage: &Storage,
    index: u64,
) -> Result<Auditor, NodeError> {
    if is_store::<S>() {
        return Ok(Auditor::default());
    }
    let audit = Audit::open(config.id, storage.checksum().as_deref());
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
        let membership = shared.membership.borrow().clone();
        match membership.map(|(chain, lease)| (chain.role(lease), chain)) {
            Some((role, chain)) if role.is_head() => lead(&shared, &chain).await?,
            Some((role, chain)) if role.is_member() => {
                let _ = timeout(shared.config.lease, follow(&shared, &chain)).await;
            }
            _ => {}
        }
        shared.run_job(Job::Audit).await;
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

/// Sends this replica's checksums to the head, and takes its split.
async fn follow<S: StateMachine>(shared: &Shared<S>, chain: &Chain) -> Option<()> {
    let own = shared.lock().replica.audit()?.own().clone();
    let request = Postcard.encode_unchecked(&(chain.epoch, shared.config.id, own));
    let calling = shared
        .peers
        .call(chain.members.first()?, COMPARE, request.ok()?);
    let split = match calling.await {
        Ok(split) => split.ok()?,
        // A head of 0.4.0 compares nothing with this replica.
        Err(RpcError::Remote(it)) if it.code == code::UNKNOWN_METHOD => Split::default(),
        Err(_) => return None,
    };
    shared.lock().replica.audit_mut()?.follow(split);
    Some(())
}

/// Compares the members' checksums.
async fn lead<S: StateMachine>(shared: &Shared<S>, chain: &Chain) -> Result<(), NodeError> {
    let members = BTreeSet::from_iter(chain.members.iter().map(|it| it.id));
    let compared = shared.with(|core| {
        let audit = core.replica.audit_mut().filter(|_| !core.has_panicked)?;
        let split = audit.compare(&members);
        let is_news = audit.is_news(&split);
        Some((
            split,
            is_news.then(|| core.replica.state().machine().clone()),
        ))
    });
    let Some((mut split, state)) = compared else {
        return Ok(());
    };
    if let Some(state) = state
        && blocking(move || Ok(Audit::varies(&state))).await?
    {
        shared.lock().replica.on_varied();
        split = Split::default();
    }
    if let Some(audit) = shared.lock().replica.audit_mut() {
        audit.adopt(split);
    }
    Ok(())
}

/// Returns whether a joiner that asks for the whole state would overwrite its own because of a checksum,
/// as a replica of 0.4.0 does.
pub(super) async fn would_overwrite_its_state<S: StateMachine>(
    shared: &Shared<S>,
    epoch: u64,
    joiner: &Member,
) -> Result<bool, RpcError> {
    /// Its third field says whether the replica's state has differed.
    type Report = (u64, Vec<u64>, bool, Vec<(u64, u64)>, Option<(u64, u64)>);
    let request = Postcard.encode_unchecked(&epoch);
    let request = request.map_err(|it| RpcError::NotSent(it.to_string()))?;
    let calling = shared
        .peers
        .call::<Option<Report>>(joiner, RETIRED_CHECKSUMS, request);
    match calling.await {
        Ok(Ok(report)) => Ok(report.is_some_and(|it| it.2)),
        Ok(Err(rejection)) => Err(RpcError::NotSent(rejection.to_string())),
        Err(RpcError::Remote(it)) if it.code == code::UNKNOWN_METHOD => Ok(false),
        Err(error) => Err(error),
    }
}
