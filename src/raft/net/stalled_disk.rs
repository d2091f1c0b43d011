//! Makes a leader whose disk has stalled give way to voters whose disks work.
//!
//! openraft sends heartbeats without waiting for the disk, so the followers would never replace such
//! a leader. It cannot commit for long, because its state and new connections need the disk too.
//!
//! The leader asks the other voters to time a sync. If a quorum without it is much faster, it stops
//! sending, and they elect a successor. A cluster whose disks are all slow thus keeps its leader, and
//! so does a cluster of one. No step here waits for this node's disk or its Raft.
//!
//! The others may reach a voter that the leader cannot. If the quorum needs such a voter, the leader
//! only pauses now and then, because it can still serve reads if that voter is down.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::pending;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::ServerState;
use tokio::time::{sleep, timeout};

use super::Shared;
use super::peer::{Class, Peer, RESPONSE_TIMEOUT};
use crate::admission::log_handle::LogHandle;
use crate::monitor::Monitor;
use crate::timing::elections::is_quorum;
use crate::timing::latency::{EXTENSION_FACTOR, HUNG_AFTER};
use crate::types::{NetTypes, NodeAddr};
use crate::wire::{TIME_SYNC, decode_response};

/// A disk has stalled after this many maximum election timeouts without a completed write. The
/// followers commit without the leader's disk meanwhile, so a shorter stall is not worth an election.
const STALL_TIMEOUTS: u32 = 3;
/// The least time that counts as a stall. Working disks pause for a second or two, however short
/// the election timeouts are. With the default ones, writes still resume within 5 s of a hang.
const STALL_MIN: Duration = Duration::from_secs(3);
/// The round trips that opening a connection may take, with a retransmission.
const HANDSHAKE_RTTS: u32 = 6;

pub(super) async fn watch<C: NetTypes>(
    shared: &Shared<C>,
    log: &dyn LogHandle,
    monitor: Monitor<C>,
) -> Infallible {
    let (heartbeat, limit) = (
        shared.settings.heartbeat,
        STALL_MIN.max(shared.settings.election_max * STALL_TIMEOUTS),
    );
    let leads = || monitor.server().state == ServerState::Leader;
    let is_stalled = || leads() && log.disk_wait() >= limit;
    let stall_ends = || poll(heartbeat, || !is_stalled());
    loop {
        while !is_stalled() {
            sleep(limit.saturating_sub(log.disk_wait()).max(heartbeat)).await;
        }
        let is_outpaced = async {
            // The measurement is repeated, because the other disks may recover.
            loop {
                let theirs = quorum_sync_time(shared, log, &monitor).await;
                let limit = limit + theirs.time * EXTENSION_FACTOR;
                let passed = poll(heartbeat, || log.disk_wait() >= limit);
                if timeout(shared.settings.election_max, passed).await.is_ok() {
                    break theirs;
                }
            }
        };
        let theirs = tokio::select! {
            () = stall_ends() => continue,
            theirs = is_outpaced => theirs,
        };
        let millis = log.disk_wait().as_millis();
        let why = format!("this node's disk has not answered for {millis} ms, so it stops leading");
        tracing::warn!("{why}");
        shared.why_gave_way.send_replace(why);
        shared.gives_way.store(true, Ordering::Relaxed);
        // The election must have time to end, even if the disk answers right away.
        let election = shared.settings.election_max * 2;
        let _ = timeout(election, poll(heartbeat, || !leads())).await;
        match theirs.is_guess {
            true => _ = timeout(election + theirs.time * EXTENSION_FACTOR, stall_ends()).await,
            false => stall_ends().await,
        }
        shared.gives_way.store(false, Ordering::Relaxed);
        let _ = timeout(HUNG_AFTER, stall_ends()).await;
    }
}

/// How long a sync takes at some voters.
#[derive(Default)]
struct SyncTime {
    time: Duration,
    /// Whether one of them could not be reached.
    is_guess: bool,
}

async fn poll(interval: Duration, is_met: impl Fn() -> bool) {
    while !is_met() {
        sleep(interval).await;
    }
}

/// Returns how long a sync takes at a quorum that excludes this node. Waits while there is none.
async fn quorum_sync_time<C: NetTypes>(
    shared: &Shared<C>,
    log: &dyn LogHandle,
    monitor: &Monitor<C>,
) -> SyncTime {
    let members = monitor.server().membership_config.clone();
    let others = members.voter_ids().filter(|id| *id != shared.id);
    let mut responses = FuturesUnordered::from_iter(others.filter_map(|id| {
        let peer = shared.peer(&id, &members.get_node(&id)?.addr());
        Some(async move { (id, sync_time(shared, log, &peer).await) })
    }));
    let (mut working, mut slowest) = (BTreeSet::new(), SyncTime::default());
    while let Some((id, time)) = responses.next().await {
        working.insert(id);
        slowest.time = slowest.time.max(time.unwrap_or_default());
        slowest.is_guess |= time.is_none();
        if is_quorum::<C>(&members, &working) {
            return slowest;
        }
    }
    pending().await
}

/// Returns how long a sync takes at a voter, or `None` if this node's disk hangs and it cannot reach
/// that voter. Waits while that voter cannot vote or write.
async fn sync_time<C: NetTypes>(
    shared: &Shared<C>,
    log: &dyn LogHandle,
    peer: &Peer,
) -> Option<Duration> {
    let election_max = shared.settings.election_max;
    let request = shared.header().request(&()).unwrap_or_default();
    let limit = election_max * STALL_TIMEOUTS + peer.srtt(Class::Control) * HANDSHAKE_RTTS;
    loop {
        // Opening a usual connection would wait for this node's disk.
        match timeout(limit, peer.connection(Class::Control).unchecked()).await {
            Ok(Ok(client)) => {
                let calling = client.call(TIME_SYNC, request.clone());
                if let Ok(Ok(response)) = timeout(RESPONSE_TIMEOUT, calling).await
                    && let Ok(Ok(millis)) = decode_response::<u32>(response)
                {
                    return Some(Duration::from_millis(millis.into()));
                }
            }
            _ if log.disk_wait() >= HUNG_AFTER => return None,
            _ => {}
        }
        sleep(election_max).await;
    }
}
