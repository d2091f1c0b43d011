//! [`RaftProfile`]: the heartbeat interval and election timeouts of a cluster.

use std::time::Duration;

use openraft::{Config, ConfigError};

use crate::timing::leader_lease;

/// The lower bound for a heartbeat interval derived from measurements. Below it, scheduling delays
/// look like failures.
const HEARTBEAT_MIN: Duration = Duration::from_millis(50);
/// The assumed `fsync` latency of a disk that has not been measured.
const FSYNC: Duration = Duration::from_millis(10);
/// The minimum timeout for installing a snapshot.
const INSTALL_MIN: Duration = Duration::from_secs(10);

/// The shortest timeouts of a cluster. [`RaftNet`](crate::RaftNet) extends them when one RTT plus
/// an `fsync` exceeds the heartbeat interval.
///
/// ```
/// # mod aqueduct { pub use aqueduct_raft as raft; }
/// use aqueduct::raft::RaftProfile;
/// use std::time::Duration;
///
/// let profile = RaftProfile::wan(Duration::from_millis(100));
/// assert_eq!(profile.heartbeat, Duration::from_millis(210));
/// assert_eq!(profile.election_max, Duration::from_millis(2_100));
/// let config = profile.config("orders")?;
/// assert_eq!(config.heartbeat_interval, 210);
/// # Ok::<(), openraft::ConfigError>(())
/// ```
///
/// # Safety when timeouts differ
///
/// Nodes may have different profiles and extensions, or not adapt at all. Timeouts decide only when
/// a node campaigns or stops waiting:
///
/// * The leader lease only makes followers refuse votes. A node with a shorter one may cause a
///   needless election, but the winner still needs a quorum and an up-to-date log. `hand_over` ends
///   that lease early, and starts an ordinary election.
/// * Reads use no lease. They count only responses to heartbeats that were sent after the read
///   began. Any quorum that had elected a newer leader by then includes a node that rejects the
///   heartbeat.
/// * The key-value store renews its leases only after such a read. A later leader is therefore
///   elected after the holder sent its request, and restarts the whole TTL, while the holder counts
///   from sending.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct RaftProfile {
    /// The heartbeat interval.
    pub heartbeat: Duration,
    /// The minimum election timeout.
    pub election_min: Duration,
    /// The maximum election timeout, which is also the leader lease.
    pub election_max: Duration,
    /// The timeout for installing a received snapshot.
    pub install: Duration,
    /// The maximum number of entries in one `AppendEntries`. The byte limit per append also
    /// applies.
    pub payload_entries: u64,
}

impl RaftProfile {
    /// Returns a profile for one data center: 50 ms heartbeats and 150 to 300 ms election timeouts.
    pub fn lan() -> Self {
        RaftProfile::with_heartbeat(HEARTBEAT_MIN, 3, 6)
    }

    /// Returns a profile with 20 ms heartbeats and 60 to 100 ms election timeouts. A 100 ms stall
    /// causes an election.
    pub fn fast() -> Self {
        let heartbeat = Duration::from_millis(20);
        RaftProfile::with_heartbeat(heartbeat, 3, 5)
    }

    /// Returns a profile for the given RTT and a 10 ms disk.
    pub fn wan(rtt: Duration) -> Self {
        RaftProfile::from_measured(rtt, FSYNC)
    }

    /// Returns a profile for the measured 99th percentiles of the RTT and of the time that a commit
    /// to disk takes.
    ///
    /// See [`ClassHealth::rtt`](crate::ClassHealth::rtt), which is a mean, and
    /// [`RedbLog::commit_p99`](crate::RedbLog::commit_p99). The heartbeat is two RTTs plus a
    /// commit, and the election timeout is 5 to 10 heartbeats.
    pub fn from_measured(rtt_p99: Duration, fsync_p99: Duration) -> Self {
        let heartbeat = (rtt_p99 * 2 + fsync_p99).max(HEARTBEAT_MIN);
        RaftProfile::with_heartbeat(heartbeat, 5, 10)
    }

    fn with_heartbeat(heartbeat: Duration, min: u32, max: u32) -> Self {
        RaftProfile {
            heartbeat,
            election_min: heartbeat * min,
            election_max: heartbeat * max,
            install: INSTALL_MIN.max(heartbeat * 50),
            payload_entries: 1_024,
        }
    }

    /// Returns the openraft configuration for a cluster with this name, with fixed timeouts. Its
    /// leader refuses writes if a quorum takes about half of `election_max` to respond.
    ///
    /// # Errors
    /// An openraft configuration error if the timeouts are inconsistent.
    pub fn config(&self, cluster_name: &str) -> Result<Config, ConfigError> {
        let config = Config {
            cluster_name: cluster_name.to_owned(),
            heartbeat_interval: millis(self.heartbeat),
            election_timeout_min: millis(self.election_min),
            election_timeout_max: millis(self.election_max),
            install_snapshot_timeout: millis(self.install),
            max_payload_entries: self.payload_entries,
            // A restarted leader would depose its successor.
            enable_leader_restore: Some(false),
            ..Config::default()
        };
        config.validate()
    }

    /// Returns an openraft configuration whose timeouts grow on slow disks and long paths. Every node
    /// must run [`elections`](crate::elections), because no other timer starts one.
    ///
    /// It disables openraft's leader lease by adding an hour to `election_timeout_max`. So read with
    /// [`RaftNet::read_batcher`](crate::RaftNet::read_batcher), and never with `ReadPolicy::LeaseRead`.
    ///
    /// # Errors
    /// As [`RaftProfile::config`].
    pub fn growing_config(&self, cluster_name: &str) -> Result<Config, ConfigError> {
        let mut config = self.config(cluster_name)?;
        config.election_timeout_max =
            millis(self.election_max.saturating_add(leader_lease::UNUSED));
        config.enable_elect = false;
        Ok(config)
    }
}

/// Converts to whole milliseconds, with a minimum of 1.
fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::RaftProfile;

    #[test]
    fn every_profile_gives_valid_openraft_config() {
        let measured = [0, 1, 30, 500, 5_000].map(Duration::from_millis);
        let wan = measured.map(RaftProfile::wan);
        for profile in [RaftProfile::lan(), RaftProfile::fast()].iter().chain(&wan) {
            let config = profile.config("c").expect("valid");
            assert!(
                config.heartbeat_interval * 2 < config.election_timeout_min,
                "{profile:?}"
            );
            assert!(config.install_snapshot_timeout >= 10_000);
        }
    }

    #[test]
    fn heartbeat_interval_allows_for_rtt_and_fsync_time() {
        for (rtt, fsync) in [(0, 0), (1, 80), (50, 10), (300, 40)] {
            let (rtt, fsync) = (Duration::from_millis(rtt), Duration::from_millis(fsync));
            let profile = RaftProfile::from_measured(rtt, fsync);
            assert!(
                profile.heartbeat * 3 / 4 >= rtt + fsync * 3 / 4,
                "{profile:?}"
            );
            assert!(profile.heartbeat >= Duration::from_millis(50));
            assert_eq!(profile.election_min, profile.heartbeat * 5);
            assert_eq!(profile.election_max, profile.heartbeat * 10);
        }
    }
}
