//! The task that has a replica's checksums stored, and compares them with the head's.

use std::sync::Arc;
use std::time::Duration;

use aqueduct_net::system_clock;
use aqueduct_raft::internal::{Audit, Mismatch, Schema};
use aqueduct_rpc::msg::Postcard;
use tokio::time::{sleep, timeout};

use super::shared::{Job, Shared};
use crate::error::NodeError;
use crate::loss::Loss;
use crate::machine::StateMachine;
use crate::replica::{Auditor, Replica};
use crate::storage::{Storage, blocking};
use crate::store::is_store;
use crate::wire::CHECKSUMS;

const TICK: Duration = Duration::from_secs(1);

/// Continues from the stored checksums.
pub(super) fn open<S: StateMachine>(
    storage: &Storage,
    schema: &Schema,
) -> Result<Auditor, NodeError> {
    if is_store::<S>() {
        return Ok(Auditor::default());
    }
    let audit = Audit::open(storage.checksums().as_deref());
    let audit = audit.map_err(|why| storage.damaged_log(why))?;
    Ok(Auditor::new(audit, schema.layouts()[0], system_clock::boot))
}

/// Fails if the replay has given a wrong state, unless the operator has accepted that one.
pub(super) async fn check_replay<S: StateMachine>(
    replica: &mut Replica<S>,
    storage: &mut Storage,
    (id, accepted): (u64, Option<Loss>),
) -> Result<(), NodeError> {
    let Some(mismatch) = replica.mismatch() else {
        return Ok(());
    };
    match other_state(id, storage.stamp().chain, mismatch) {
        NodeError::OtherState { loss, .. } if accepted == Some(loss) => {}
        error => return Err(error),
    }
    // The next replay might give yet another state, so a snapshot replaces it.
    let (index, bytes) = blocking(storage.checkpoint(replica.state().clone())).await?;
    storage.on_checkpoint(index, bytes).await?;
    replica.accept_state();
    storage.save_checksums(replica.seal_audit()).await
}

/// Returns only at a mismatch.
pub(super) async fn run<S: StateMachine>(shared: Arc<Shared<S>>) -> Result<(), NodeError> {
    if is_store::<S>() {
        return std::future::pending().await;
    }
    loop {
        sleep(TICK).await;
        shared.run_job(Job::Audit).await;
        let _ = timeout(shared.config.lease, compare(&shared)).await;
        let core = shared.lock();
        if let Some(mismatch) = core.replica.mismatch() {
            return Err(other_state(shared.config.id, core.stamp.chain, mismatch));
        }
    }
}

async fn compare<S: StateMachine>(shared: &Shared<S>) -> Option<()> {
    if !shared.lock().replica.wants_comparison() {
        return None;
    }
    let (chain, _) = shared.membership.borrow().clone()?;
    let body = Postcard.encode_unchecked(&chain.epoch).ok()?;
    let call = shared.peers.call(chain.members.first()?, CHECKSUMS, body);
    let checksums = call.await.ok()?.ok()?;
    shared.with(|core| core.replica.compare(chain.epoch, checksums));
    Some(())
}

fn other_state(id: u64, chain: u64, mismatch: Mismatch) -> NodeError {
    NodeError::OtherState {
        index: mismatch.index,
        is_with_head: mismatch.is_with_leader,
        loss: Loss::of(&(id, chain, mismatch.index)),
    }
}
