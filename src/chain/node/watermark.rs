//! The head's task that keeps the chain's [`Watermark`] in the control plane.
//!
//! Under writes, the watermark trails the chain. After a lease without writes it becomes final, and
//! the next response then waits until the watermark is replaced. So a chain adds the latency of the
//! control plane to at most one write in each lease.

use std::time::Duration;

use aqueduct_kv::KvError;
use tokio::time::{sleep, timeout};

use super::shared::{Core, Shared};
use crate::control::{Control, RETRY, needs_new_client};
use crate::machine::StateMachine;
use crate::membership::{Stamp, Watermark};

/// The time between two watermarks of a busy chain, unless the lease is shorter. Each is a write to
/// the control plane, which many chains may share.
const INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Returns the error with which the control plane's client has become useless.
pub(super) async fn run<S: StateMachine>(
    shared: &Shared<S>,
    control: &Control,
    lease: u64,
) -> KvError {
    // A head stays the head until its lease ends.
    let mut memberships = shared.membership.subscribe();
    let _ = memberships
        .wait_for(|it| it.as_ref().is_some_and(|it| it.0.role(lease).is_head()))
        .await;
    let interval = INTERVAL_MAX.min(shared.config.lease);
    let (mut stored, mut revision) = (None, None);
    let (mut committed, mut changed_at) = (0, shared.now());
    loop {
        let watermark = shared.with(|core| {
            let mut watermark = current(core, lease);
            if std::mem::replace(&mut committed, watermark.committed) != committed {
                changed_at = shared.now();
            }
            let is_idle =
                core.writers.is_empty() && shared.now() - changed_at >= shared.config.lease;
            watermark.is_final &= is_idle;
            core.holds_responses |= watermark.is_final;
            watermark
        });
        // After an error, either value may be stored.
        if stored.take() != Some(watermark) {
            match control.store_watermark(&watermark, &mut revision).await {
                Ok(()) => {}
                Err(error) if needs_new_client(&error) => return error,
                Err(_) => {
                    sleep(RETRY).await;
                    continue;
                }
            }
        }
        stored = Some(watermark);
        if watermark.is_final {
            let written = shared.until(|core| core.replica.committed() > watermark.committed);
            let _ = timeout(interval, written).await;
        } else {
            shared.with(|core| core.holds_responses = false);
            sleep(interval).await;
        }
    }
}

/// Returns the watermark of a head that sends no further response.
pub(super) fn current<S: StateMachine>(core: &Core<S>, lease: u64) -> Watermark {
    let (replica, chain) = (&core.replica, core.stamp.chain);
    Watermark {
        stamp: Stamp {
            chain,
            epoch: replica.epoch(),
        },
        head: lease,
        committed: replica.committed(),
        // An earlier head may have acknowledged any write in the log.
        is_final: replica.committed() == replica.last(),
    }
}
