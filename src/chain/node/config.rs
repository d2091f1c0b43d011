//! A replica's settings.

use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use aqueduct_net::tokio::Endpoint;
use aqueduct_proto::Config;
use aqueduct_proto::crypto::PeerKey;
use aqueduct_raft::internal::port_of;

use crate::error::NodeError;
use crate::loss::Loss;
use crate::wire::ChainName;

/// The connections at which a replica refuses clients.
const CONNECTIONS_MAX: usize = 8_192;
const LEASES: RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_hours(1);

/// Settings for a [`ChainNode`](crate::ChainNode).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NodeConfig {
    /// The cluster ID of the control plane.
    pub cluster: u128,
    /// The addresses of the control plane's nodes.
    pub control: Vec<String>,
    /// The chain's name: 1 to 48 ASCII letters, digits, `-`, `_` or `.`.
    pub chain: String,
    /// The replica ID, which is unique in the chain.
    pub id: u64,
    /// The data directory. It is created if it is missing.
    pub directory: PathBuf,
    /// The `HOST:PORT` at which others reach this replica. The default is the endpoint's address.
    pub advertise: Option<String>,
    /// The duration of its lease, from 100 ms to 1 h. Default 1 s.
    ///
    /// Writes pause for about this long when a replica fails. It should be the same on all
    /// replicas. It should last at least ten RTTs to the control plane, and at least three of the
    /// control plane's election timeouts.
    pub lease: Duration,
    /// The bytes of writes after which a snapshot replaces the log. If the state is larger, its
    /// size is used instead. The same amount of committed writes, up to 64 MiB, stays in memory for
    /// returning replicas. Default 16 MiB.
    pub snapshot_after_bytes: u64,
    /// The largest snapshot that it accepts when it joins. Default 2 GiB.
    pub snapshot_bytes_max: u64,
    /// Restarts a chain that is down from this directory, even if the directory is out of date.
    /// **The chain loses the writes that this directory lacks**, and replicas that have them refuse
    /// to join. Default `None`.
    ///
    /// Start the replica without it first, and take the value from
    /// [`ChainNode::loss_to_recover`](crate::ChainNode::loss_to_recover). It applies only to that
    /// replica and its data, and only until the chain has restarted.
    pub recover: Option<Loss>,
    /// Joins the chain even if the chain lacks writes that this directory has committed. The
    /// directory's data is then moved below `aside`. Default `None`.
    ///
    /// Take the value from the [`Conflict`](crate::Conflict::loss) with which the replica has
    /// stopped. It applies only to those writes. The value in a [`NodeError::OtherState`] instead
    /// lets the replica start. It keeps the state that its program has rebuilt.
    pub accept_loss: Option<Loss>,
    /// The key of each replica, which a secure endpoint requires. Only the holder of a replica's key
    /// can replicate under its ID. An ID may have several keys, for rotation. Every other
    /// trusted key may read and write, and a client without a certificate may do nothing.
    pub replica_keys: Vec<(u64, PeerKey)>,
    /// The settings of the connections to the control plane. In secure mode, they should trust only
    /// its nodes' keys.
    pub control_transport: Config,
    pub(crate) connections: usize,
}

impl NodeConfig {
    /// Returns the default settings for replica `id` of a chain.
    pub fn new(
        cluster: u128,
        control: Vec<String>,
        chain: impl Into<String>,
        id: u64,
        directory: impl Into<PathBuf>,
    ) -> Self {
        NodeConfig {
            cluster,
            control,
            chain: chain.into(),
            id,
            directory: directory.into(),
            advertise: None,
            lease: Duration::from_secs(1),
            snapshot_after_bytes: 16 << 20,
            snapshot_bytes_max: 2 << 30,
            recover: None,
            accept_loss: None,
            replica_keys: Vec::new(),
            control_transport: Config::default(),
            connections: CONNECTIONS_MAX,
        }
    }

    /// Returns the chain's name and the address to publish.
    pub(super) fn check(&self, endpoint: &Endpoint) -> Result<(ChainName, String), NodeError> {
        let (local, is_secure) = (endpoint.local_addr()?, endpoint.config().is_secure());
        let name = ChainName::new(self.cluster, &self.chain).map_err(NodeError::Config)?;
        let address = self.advertise.clone().unwrap_or_else(|| local.to_string());
        let malformed = self
            .control
            .iter()
            .chain([&address])
            .find(|it| port_of(it).is_none_or(|port| port == 0));
        let why = if let Some(malformed) = malformed {
            format!("{malformed:?} is not HOST:PORT")
        } else if address
            .parse()
            .is_ok_and(|it: SocketAddr| it.ip().is_unspecified())
        {
            format!("others cannot reach {address}; set an address to advertise")
        } else if is_secure == self.replica_keys.is_empty() {
            "replica keys and a secure endpoint require each other".to_owned()
        } else if is_secure && !self.control_transport.is_secure() {
            "a secure replica needs secure connections to the control plane".to_owned()
        } else if self.control.is_empty() {
            "no address of the control plane is given".to_owned()
        } else if !LEASES.contains(&self.lease) {
            format!(
                "the lease is {:?}; it must be from 100 ms to 1 h",
                self.lease
            )
        } else {
            return Ok((name, address));
        };
        Err(NodeError::Config(why))
    }
}
