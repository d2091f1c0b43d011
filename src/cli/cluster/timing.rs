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
    /// The longest round-trip time between nodes, such as 80ms. Needed beyond one data center.
    /// Replacing a failed leader takes about 20 times as long
    #[arg(long, value_name = "TIME", value_parser = rtt)]
    rtt: Option<Duration>,
}

impl Timing {
    pub(crate) fn profile(&self) -> RaftProfile {
        self.rtt.map_or_else(RaftProfile::lan, RaftProfile::wan)
    }

    /// Returns a lease that a chain's replica keeps through an election in the control plane.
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

/// Warns once if the node has no working leader while a member is too far away for `heartbeat`.
///
/// `first_members` are those of a cluster that is still to be created.
pub(crate) async fn warn_of_long_paths(
    node: &KvNode,
    first_members: &[u64],
    heartbeat: Duration,
    out: Output,
) -> Infallible {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let report = node.report();
        let members = report.status.nodes.iter().map(|(id, _)| id);
        let rtt_to = |id: &u64| Some((node.peer_health(*id)?.control.rtt?, *id));
        let longest = members.chain(first_members).filter_map(rtt_to).max();
        if let Some((rtt, id)) = longest.filter(|(rtt, _)| !report.is_serving && *rtt > heartbeat) {
            out.warn(&format!(
                "the round trip to node {id} takes {0} ms, but Raft waits only {1} ms for an answer. \
                 If that is normal for this path, restart every node with --rtt {0}ms",
                rtt.as_millis(),
                heartbeat.as_millis()
            ));
            return std::future::pending().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lease_grows_with_the_rtt() {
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
