//! The settings of a node.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use aqueduct_proto::Config;
use aqueduct_proto::crypto::PeerKey;

use super::error::NodeError;
use crate::admission::identity::PeerIdentity;
use crate::local::MEMBERS_MAX;
use crate::timing::profile::RaftProfile;
use crate::types::address::port_of;

/// Settings for a [`RaftNode`](super::RaftNode).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NodeConfig {
    /// The node ID, which is unique in the cluster.
    pub id: u64,
    /// The `host:port` of each member, including this node. The one with the lowest ID creates a
    /// cluster of them, unless one exists. From then on, the nodes use the stored membership.
    pub members: BTreeMap<u64, String>,
    /// The data directory, which is created if it is missing.
    pub directory: PathBuf,
    /// The address to bind. The default is this node's address in `members`, unless that is a name
    /// which only this host maps to loopback.
    ///
    /// Set it to an address such as `0.0.0.0:7001` if this host maps the node's name to loopback,
    /// as Debian does, and another member is remote. The node does not start otherwise.
    pub listen: Option<String>,
    /// The transport's settings. The default is plaintext.
    pub transport: Config,
    /// The keys of each node ID, which a secure `transport` requires.
    pub keys: Vec<(u64, PeerKey)>,
    /// Tells apart clusters of the same state machine. It cannot change. The default is 0.
    pub cluster: u64,
    /// The shortest Raft timeouts. The default is [`RaftProfile::lan`].
    pub profile: RaftProfile,
    /// The longest time that a request takes. The default is 10 s.
    pub timeout: Duration,
    /// The number of log entries between snapshots.
    ///
    /// The default is 0, which follows the size of the state. A snapshot is then taken once there are
    /// 10,000 new entries, and they are larger than the last snapshot. A write thus costs the same with
    /// any state, and a restart replays about as many bytes as it loads. A fixed number shortens the
    /// replay, which helps if commands are slow to apply. It also frees the disk sooner after the state
    /// has shrunk, because the node knows the state's size only from its last snapshot.
    pub snapshot_after: u64,
    /// A snapshot is also taken after this many bytes of entries, or after as many as the last
    /// snapshot has if that is more. The default is 16 MiB.
    pub snapshot_after_bytes: u64,
    /// The largest snapshot that this node loads from another. The default is 2 GiB.
    pub snapshot_bytes_max: u64,
    /// Starts although the replay gives another state than the last run had, and keeps the replayed
    /// state. The default is `None`.
    ///
    /// Take the value from the `index` of [`NodeError::OtherState`]. It applies only to that entry.
    pub accept_other_state: Option<u64>,
    /// An ID that was given twice. Ignoring that would create a smaller cluster than was meant.
    repeated_id: Option<u64>,
}

impl NodeConfig {
    /// Returns the default settings for a node ID, the members' IDs and addresses, and a directory.
    pub fn new(
        id: u64,
        members: impl IntoIterator<Item = (u64, impl ToString)>,
        directory: impl Into<PathBuf>,
    ) -> Self {
        let (mut addresses, mut repeated_id) = (BTreeMap::new(), None);
        for (id, address) in members {
            if addresses.insert(id, address.to_string()).is_some() {
                repeated_id = Some(id);
            }
        }
        NodeConfig {
            id,
            members: addresses,
            directory: directory.into(),
            listen: None,
            transport: Config::new(),
            keys: Vec::new(),
            cluster: 0,
            profile: RaftProfile::lan(),
            timeout: Duration::from_secs(10),
            snapshot_after: 0,
            snapshot_after_bytes: 16 << 20,
            snapshot_bytes_max: 2 << 30,
            accept_other_state: None,
            repeated_id,
        }
    }

    pub(super) fn check(&self) -> Result<(), String> {
        if let Some(id) = self.repeated_id {
            return Err(format!("two members have the ID {id}"));
        } else if !self.members.contains_key(&self.id) {
            return Err(format!("node {} is not among the members", self.id));
        } else if self.members.len() > MEMBERS_MAX {
            return Err(format!("a cluster has at most {MEMBERS_MAX} members"));
        } else if self.timeout.is_zero() {
            return Err("`timeout` must not be zero".into());
        } else if self.transport.is_secure() == self.keys.is_empty() {
            return Err("`keys` and a secure `transport` require each other".into());
        }
        for (id, address) in &self.members {
            self.check_member(*id, address)?;
            if self.members.range(..id).any(|(_, other)| other == address) {
                return Err(format!("two members have the address {address}"));
            }
        }
        Ok(())
    }

    /// Refuses a member that this node could never reach.
    pub(super) fn check_member(&self, id: u64, address: &str) -> Result<(), String> {
        if port_of(address).is_none() {
            Err(format!("the address of node {id} is not `host:port`"))
        } else if !self.keys.is_empty() && self.keys.iter().all(|(owner, _)| *owner != id) {
            Err(format!("`keys` has no key of node {id}"))
        } else {
            Ok(())
        }
    }

    /// The cluster ID includes the state machine's name, so that the files and nodes of another state
    /// machine are refused.
    pub(super) fn identity(&self, name: &str) -> Result<PeerIdentity, NodeError> {
        let cluster = u128::from(crc32c::crc32c(name.as_bytes())) << 64 | u128::from(self.cluster);
        PeerIdentity::of(cluster, &self.id).map_err(NodeError::config)
    }
}
