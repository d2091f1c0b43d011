//! Feeds the watchdog, and checks which replicas can reach each other.

use std::convert::Infallible;

use aqueduct_rpc::msg::Postcard;
use tokio::time::{sleep, timeout};

use super::shared::Shared;
use crate::machine::StateMachine;
use crate::membership::Member;
use crate::wire::REACH;

/// The watchdog's resolution.
const TICKS_PER_LEASE: u32 = 10;

/// Returns why the replica must leave although it has a lease.
pub(super) async fn until_failure<S: StateMachine>(shared: &Shared<S>) -> String {
    tokio::select! {
        why = tick(shared) => why,
        never = probe_bypass(shared) => match never {},
    }
}

async fn tick<S: StateMachine>(shared: &Shared<S>) -> String {
    loop {
        sleep(shared.config.lease / TICKS_PER_LEASE).await;
        let (mut core, now) = (shared.lock(), shared.now());
        let replica = &core.replica;
        let disk = core.is_disk_busy.then(|| shared.disk_steps.count());
        let committed = Some(replica.committed()).filter(|it| *it < replica.last());
        let has_lease = replica.has_lease(now);
        core.watchdog.tick(now, has_lease, disk, committed);
        let verdict = core.watchdog.verdict(now).map(|it| it.to_string());
        if let Some(why) = core.must_leave.take().or(verdict) {
            return why;
        }
    }
}

async fn probe_bypass<S: StateMachine>(shared: &Shared<S>) -> Infallible {
    loop {
        sleep(shared.config.lease / TICKS_PER_LEASE).await;
        let bypass = shared.lock().watchdog.bypass(shared.now()).cloned();
        if let Some(member) = bypass
            && reaches(shared, &member).await
        {
            shared.lock().watchdog.on_bypass(shared.now());
        }
    }
}

/// Returns whether a replica responds within a lease.
pub(super) async fn reaches<S: StateMachine>(shared: &Shared<S>, member: &Member) -> bool {
    timeout(shared.config.lease, shared.peers.reaches(member)).await == Ok(true)
}

/// Returns whether the tail and this replica can call each other.
pub(super) async fn is_reached_by<S: StateMachine>(
    shared: &Shared<S>,
    tail: &Member,
    me: &Member,
) -> bool {
    let body = Postcard.encode_unchecked(me).unwrap_or_default();
    let call = shared.peers.call(tail, REACH, body);
    matches!(
        timeout(shared.config.lease * 2, call).await,
        Ok(Ok(Ok(true)))
    )
}
