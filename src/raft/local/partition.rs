//! Detects that a node is partitioned: a follower hears from no leader, or a leader from no quorum.

use std::time::Duration;

use tokio::sync::watch;

use super::BasicTypes;
use crate::net::RaftNet;
use crate::timing::elections::quiet_for;
use crate::timing::leader_lease::lease_of;
use crate::types::RaftOf;

/// Keeps `is_partitioned` up to date until Raft stops, and then sets it to true permanently.
pub(super) async fn run<C: BasicTypes>(
    raft: RaftOf<C>,
    net: RaftNet<C>,
    is_partitioned: watch::Sender<bool>,
) {
    let config = raft.config();
    let heartbeat = Duration::from_millis(config.heartbeat_interval);
    // Within this time the other nodes elect a new leader, if they can.
    let timeout = lease_of(config) * 2;
    while let Some(Ok(quiet)) = net.until_closing(quiet_for(&raft)).await {
        let is = quiet > timeout + net.timeout_extension();
        is_partitioned.send_if_modified(|was| std::mem::replace(was, is) != is);
        tokio::time::sleep(timeout.saturating_sub(quiet).max(heartbeat)).await;
    }
    is_partitioned.send_replace(true);
}
