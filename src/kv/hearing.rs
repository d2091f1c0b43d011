//! Whether a node is cut off from what happens: no leader speaks to it, or it leads and no quorum answers.

use std::time::Duration;

use aqueduct_raft::{RaftNet, quiet_for};
use openraft::Raft;
use tokio::sync::watch;

use super::machine::KvTypes;

/// Keeps `is_cut_off` up to date until Raft stops; then it is so for good.
pub(super) async fn run(
    raft: Raft<KvTypes>,
    net: RaftNet<KvTypes>,
    is_cut_off: watch::Sender<bool>,
) {
    let config = raft.config();
    let heartbeat = Duration::from_millis(config.heartbeat_interval);
    // By then another leader has been elected, if there can be one.
    let patience = Duration::from_millis(config.election_timeout_max) * 2;
    while let Ok(quiet) = quiet_for(&raft).await {
        let is = quiet > patience + net.timeout_extension();
        is_cut_off.send_if_modified(|was| std::mem::replace(was, is) != is);
        tokio::time::sleep(patience.saturating_sub(quiet).max(heartbeat)).await;
    }
    is_cut_off.send_replace(true);
}
