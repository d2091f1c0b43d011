//! Detects that a node is partitioned: a follower hears from no leader, or a leader from no quorum.

use std::time::Duration;

use aqueduct_raft::{RaftNet, quiet_for};
use openraft::Raft;
use tokio::sync::watch;

use super::machine::KvTypes;

/// Keeps `is_cut_off` up to date until Raft stops, and then sets it to true permanently.
pub(super) async fn run(
    raft: Raft<KvTypes>,
    net: RaftNet<KvTypes>,
    is_cut_off: watch::Sender<bool>,
) {
    let config = raft.config();
    let heartbeat = Duration::from_millis(config.heartbeat_interval);
    // Within this time the other nodes elect a new leader, if they can.
    let patience = Duration::from_millis(config.election_timeout_max) * 2;
    while let Ok(quiet) = quiet_for(&raft).await {
        let is = quiet > patience + net.timeout_extension();
        is_cut_off.send_if_modified(|was| std::mem::replace(was, is) != is);
        tokio::time::sleep(patience.saturating_sub(quiet).max(heartbeat)).await;
    }
    is_cut_off.send_replace(true);
}
