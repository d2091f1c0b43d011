//! Fits Raft's timeouts to the path between the nodes.

use std::convert::Infallible;
use std::time::Duration;

use aqueduct_kv::KvNode;
use aqueduct_raft::RaftProfile;

use crate::cluster::output::Output;
use crate::units::parse_duration;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

#[derive(clap::Args)]
pub(crate) struct Timing {
    /// The longest round-trip time (RTT) between nodes, such as 80ms. Sets the minimum timeouts,
    /// which otherwise follow the measured latency. Replacing a failed leader takes about 20 RTTs
    #[arg(long, value_name = "TIME", value_parser = rtt)]
    rtt: Option<Duration>,
}

impl Timing {
    pub(crate) fn profile(&self) -> RaftProfile {
        self.rtt.map_or_else(RaftProfile::lan, RaftProfile::wan)
    }

    /// Returns a duration for a chain replica's lease, long enough that the lease does not expire
    /// while the control plane elects a leader.
    pub(crate) fn lease(&self) -> Duration {
        self.profile().election_max * 10 / 3
    }
}

fn rtt(text: &str) -> Result<Duration, String> {
    let rtt = parse_duration(text)?;
    let is_plausible = rtt <= Duration::from_secs(10);
    is_plausible
        .then_some(rtt)
        .ok_or("expected at most 10s".into())
}

/// Warns, once per cause, when a long RTT or a slow disk extends the node's timeouts.
///
/// `first_members` are the initial members of a cluster that has not been created yet.
pub(crate) async fn warn_of_long_paths(
    node: &KvNode,
    first_members: &[u64],
    heartbeat: Duration,
    out: Output,
) -> Infallible {
    let (mut is_path_named, mut is_disk_named) = (false, false);
    while !(is_path_named && is_disk_named) {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if node.timeout_extension().is_zero() {
            continue;
        }
        let report = node.report();
        let members = report.status.nodes.iter().map(|(id, _)| id);
        let rtt_to = |id: &u64| Some((node.peer_health(*id)?.control.rtt?, *id));
        let longest = members.chain(first_members).filter_map(rtt_to).max();
        let warn = |what: &str, time: Duration| {
            out.warn(&format!(
                "{what} takes {} ms, so Raft waits longer, also to replace a failed leader",
                time.as_millis()
            ));
        };
        if let Some((rtt, id)) = longest.filter(|(rtt, _)| !is_path_named && *rtt > heartbeat) {
            warn(&format!("the round trip to node {id}"), rtt);
            is_path_named = true;
        }
        if let Some(commit) = report
            .commit_p99
            .filter(|it| !is_disk_named && *it > heartbeat * 2)
        {
            warn("a write to this node's disk", commit);
            is_disk_named = true;
        }
    }
    std::future::pending().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chain_lease_duration_grows_with_the_rtt() {
        let lease = |ms: Option<u64>| {
            Timing {
                rtt: ms.map(Duration::from_millis),
            }
            .lease()
            .as_millis()
        };
        assert_eq!(
            [None, Some(80), Some(10_000)].map(lease),
            [1_000, 5_666, 667_000]
        );
    }
}
