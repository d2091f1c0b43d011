//! The command line.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use aqueduct_kv::{ClientConfig, Consistency, KvClient, KvError};
use aqueduct_raft::internal::port_of;
use clap::{Args, Parser, Subcommand};

use crate::cluster::keys::{ClientKeys, NodeKeys, OptionalKeys};
use crate::cluster::timing::Timing;

/// The cluster ID that all nodes and clients of this program use.
pub(crate) const CLUSTER: u128 = 0x6b76_6578;

#[derive(Parser)]
#[command(
    name = "kv",
    about = "A replicated key-value store on Raft over aqueduct"
)]
pub(crate) struct Arguments {
    /// Print results and errors as JSON, one object per line. Usage errors stay text
    #[arg(long, global = true)]
    pub(crate) json: bool,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// How a client reaches the cluster.
#[derive(Args, Clone)]
pub(crate) struct Nodes {
    /// Comma-separated addresses of the cluster's nodes
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003"
    )]
    pub(crate) nodes: Vec<String>,
    /// Seconds to keep retrying a request [default: 10]
    ///
    /// A command that changes the membership ends within this time. By default, `add-learner` and
    /// `replace-member` wait for up to 600 s.
    #[arg(long)]
    pub(crate) timeout: Option<u64>,
    #[command(flatten)]
    pub(crate) keys: ClientKeys,
}

impl Nodes {
    pub(crate) fn timeout(&self) -> Duration {
        Duration::from_secs(self.timeout.unwrap_or(10))
    }

    fn config(&self) -> Result<ClientConfig, String> {
        let mut config = ClientConfig::new(CLUSTER);
        config.timeout = self.timeout();
        config.transport = self.keys.config().map_err(|error| error.to_string())?;
        Ok(config)
    }

    /// Creates a client with a session. Writes require a session.
    pub(crate) async fn connect(&self) -> Result<KvClient, String> {
        let connected = KvClient::connect(self.nodes.clone(), self.config()?).await;
        connected.map_err(|error| match error {
            // No write was sent yet, so do not report that one may have been applied.
            KvError::Unknown => {
                "cluster unavailable: no majority confirmed a session in time".into()
            }
            error => error.to_string(),
        })
    }

    pub(crate) fn without_session(&self) -> Result<KvClient, String> {
        KvClient::without_session(self.nodes.clone(), self.config()?)
            .map_err(|error| error.to_string())
    }
}

#[derive(Args, Clone, Copy)]
pub(crate) struct Freshness {
    /// Read from the first node contacted, even without a majority. The result may be stale
    #[arg(long)]
    eventual: bool,
}

impl From<Freshness> for Consistency {
    fn from(freshness: Freshness) -> Self {
        match freshness.eventual {
            true => Consistency::Eventual,
            false => Consistency::Linearizable,
        }
    }
}

/// A node's ID and data directory.
#[derive(Args)]
pub(crate) struct Directory {
    /// The node's ID, unique in the cluster
    #[arg(long)]
    pub(crate) id: u64,
    /// The directory for the node's log and state; created if missing
    #[arg(long)]
    pub(crate) data: PathBuf,
}

#[derive(Args)]
pub(crate) struct NodeArguments {
    #[command(flatten)]
    pub(crate) directory: Directory,
    /// The UDP address to listen on, such as 127.0.0.1:7001
    #[arg(long)]
    pub(crate) listen: String,
    /// The cluster's initial members, as ID=ADDRESS,... The member with the lowest ID creates the
    /// cluster if needed. Without --join, a new node waits to be added with `add-learner`
    ///
    /// That member waits until all the others have answered, and creates no cluster if one of them
    /// already has data. A list that differs from the stored members is
    /// ignored with a warning. If two nodes try to create the cluster at once, with different lists
    /// that share a running node, at least one of them exits with an error.
    #[arg(long, value_delimiter = ',')]
    pub(crate) join: Vec<String>,
    /// Replace the stored addresses of the members with those in --join
    ///
    /// Each address applies once, so the flag does not undo a later `set-address`. To apply the same
    /// address again, first start the node without the flag.
    #[arg(long, requires = "join")]
    pub(crate) readdress: bool,
    /// Serve /health and Prometheus /metrics on this TCP address, such as 127.0.0.1:9001
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) http: Option<String>,
    /// Replace a failed leader after about 120 ms instead of 350 ms. Needs a LAN and fast disks
    #[arg(long, conflicts_with = "rtt")]
    pub(crate) fast: bool,
    #[command(flatten)]
    pub(crate) timing: Timing,
    #[command(flatten)]
    pub(crate) keys: NodeKeys,
    /// Files of the public keys that may also change the membership and take backups
    #[arg(long, value_name = "FILES", value_delimiter = ',', requires = "key")]
    pub(crate) admin: Vec<PathBuf>,
    /// Files of the public keys that may only read. A key that is also in --allow is refused
    ///
    /// A bad entry could hide such a key, so a node with --allow does not start with one.
    #[arg(long, value_name = "FILES", value_delimiter = ',', requires = "key")]
    pub(crate) reader: Vec<PathBuf>,
}

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Run a node until Ctrl-C, at which a leader first hands over to another voter
    Node(NodeArguments),
    #[command(flatten)]
    Read(Read),
    #[command(flatten)]
    Write(Write),
    /// Print the Raft state of each node in --nodes. Fails if none answers
    Status {
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Succeed only if a majority confirms a leader
    Health {
        #[command(flatten)]
        nodes: Nodes,
    },
    #[command(flatten)]
    Members(Members),
    #[command(flatten)]
    Recovery(Recovery),
    /// Measure write throughput and latency
    Bench {
        /// Number of concurrent clients
        #[arg(long, default_value_t = 16)]
        clients: usize,
        /// Duration in seconds
        #[arg(long, default_value_t = 5)]
        seconds: u64,
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Start three local nodes and kill the leader repeatedly while a client writes
    Demo {
        /// Number of leaders to kill
        #[arg(long, default_value_t = 5)]
        rounds: u32,
        /// The first of three consecutive UDP ports
        #[arg(long, default_value_t = 7101)]
        port: u16,
        /// Replace a failed leader after about 120 ms instead of 350 ms
        #[arg(long)]
        fast: bool,
    },
}

#[derive(Subcommand)]
pub(crate) enum Read {
    /// Print the value of a key
    Get {
        key: String,
        /// Print exactly the value's bytes, without a newline
        #[arg(long, conflicts_with = "json")]
        raw: bool,
        #[command(flatten)]
        freshness: Freshness,
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Print the keys with a prefix and their values at one revision, one per line
    List {
        #[arg(default_value = "")]
        prefix: String,
        /// Print only the keys
        #[arg(long)]
        keys: bool,
        /// Print each page as it arrives, although later pages may be from later revisions. This
        /// needs less memory, and keeps up with any rate of writes
        #[arg(long)]
        by_page: bool,
        #[command(flatten)]
        freshness: Freshness,
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Print each change to the keys with a prefix
    Watch {
        prefix: String,
        /// Start after this revision instead of now
        #[arg(long, value_name = "REVISION")]
        after: Option<u64>,
        #[command(flatten)]
        nodes: Nodes,
    },
}

#[derive(Subcommand)]
pub(crate) enum Write {
    /// Set a key to a value
    Put {
        key: String,
        /// The value. Without it, standard input is read
        value: Option<String>,
        /// Delete the key when this lease ends
        #[arg(long, value_name = "ID")]
        lease: Option<u64>,
        #[command(flatten)]
        guard: ChainGuard,
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Delete a key
    Delete {
        key: String,
        #[command(flatten)]
        guard: ChainGuard,
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Set a key only if it has the expected value (compare-and-swap)
    Cas {
        key: String,
        /// The expected value, or "" if the key must not exist
        expect: String,
        /// The value. Without it, standard input is read
        value: Option<String>,
        #[command(flatten)]
        guard: ChainGuard,
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Create a key that can never be changed or deleted
    #[command(name = "write-once")]
    Once {
        key: String,
        /// The value. Without it, standard input is read
        value: Option<String>,
        #[command(flatten)]
        guard: ChainGuard,
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Acquire a lock and hold it until Ctrl-C. Releasing it then takes up to --timeout
    ///
    /// The command exits with 1 as soon as it learns that it has lost the lock.
    Lock {
        name: String,
        /// Seconds until the lock is released if this process dies
        #[arg(long, default_value_t = 10)]
        ttl: u64,
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Run for leader of a named election, and lead until Ctrl-C. Resigning then takes up to --timeout
    ///
    /// The command exits with 1 as soon as it learns that it no longer leads.
    Elect {
        name: String,
        /// The name to publish as the leader
        me: String,
        /// Seconds until another candidate takes over if this process dies
        #[arg(long, default_value_t = 10)]
        ttl: u64,
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Grant, renew or revoke a lease, whose keys are deleted when it ends
    #[command(subcommand)]
    Lease(Lease),
}

#[derive(Subcommand)]
pub(crate) enum Lease {
    /// Create a lease, and print its ID
    Grant {
        /// Seconds until it expires unless renewed
        ttl: u64,
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Restart the time to live of a lease
    Renew {
        id: u64,
        #[command(flatten)]
        nodes: Nodes,
    },
    /// End a lease, and delete its keys
    Revoke {
        id: u64,
        #[command(flatten)]
        guard: ChainGuard,
        #[command(flatten)]
        nodes: Nodes,
    },
}

#[derive(Subcommand)]
pub(crate) enum Members {
    /// Add a non-voting node, and wait until it has caught up
    AddLearner {
        /// The ID that the node was started with
        id: u64,
        /// The address that it listens on
        address: String,
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Remove a non-voting node from the cluster
    RemoveLearner {
        id: u64,
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Choose the voters among the current nodes. Voters not listed leave the cluster
    ChangeMembership {
        /// The IDs of the voters, such as 1,2,4
        #[arg(value_delimiter = ',', required = true)]
        voters: Vec<u64>,
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Let a member start over with an empty directory, and wait until it has caught up
    ///
    /// The command refuses a voter that still answers the leader. Start the node only when this
    /// command says that it is added, because it is refused until then. If you interrupt the command,
    /// run it again, and then restore the voters with change-membership.
    ReplaceMember {
        id: u64,
        /// The address of the replacement node [default: the member's current address]
        address: Option<String>,
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Change the address of one member. To move most or all members, see `node --readdress`
    SetAddress {
        id: u64,
        address: String,
        #[command(flatten)]
        nodes: Nodes,
    },
}

#[derive(Subcommand)]
pub(crate) enum Recovery {
    /// Write a backup of the running cluster to a file. Replaces only an earlier backup of the same
    /// cluster
    ///
    /// The backup is verified before it replaces the old file. The command refuses to replace a
    /// backup with a higher revision, or one of another cluster. A restored or recovered cluster
    /// counts as another. On Unix, each backup has mode 0600, so if another user collects it,
    /// change the mode after each run.
    ///
    /// A symbolic link is followed. If the node fails during the transfer, another of --nodes
    /// starts again. Standard output gets the backup only once it is complete and verified, so the
    /// temporary directory (TMPDIR) needs room for it. Outside Linux, and on file systems such as
    /// NFS, a killed backup leaves a file whose name ends in .part.
    Backup {
        /// The file, or - for standard output
        file: PathBuf,
        #[command(flatten)]
        freshness: Freshness,
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Restore a backup into the directory of ONE node of a new cluster. The other nodes start
    /// empty
    ///
    /// A damaged backup is refused before anything is written, and an interrupted restore can be
    /// repeated. Records keep their revisions. New revisions, lease IDs and fencing tokens continue
    /// from the Unix time in microseconds, so they exceed those of every earlier cluster, provided
    /// that the clock is right.
    ///
    /// A node of the old cluster stops when it meets the new one. If instead the old cluster has a
    /// leader that was started before the new one first ran, the new one stops for good.
    Restore {
        file: PathBuf,
        #[command(flatten)]
        directory: Directory,
        /// The members of the new cluster, as ID=ADDRESS,...
        #[arg(long, value_delimiter = ',', required = true)]
        join: Vec<String>,
    },
    /// Start a new cluster from one stopped node after a majority is lost for good. Writes that
    /// this node never received are lost
    ///
    /// The command refuses if the cluster still works, or if a node of another cluster runs in a
    /// member's place. It names another survivor if that has newer data.
    /// Neither silence nor a closed port proves that a member has stopped, because a firewall
    /// can cause both. An interrupted recovery can be repeated.
    ///
    /// If the cluster uses keys, add --key and --peer. If no key is left, stop the other survivors
    /// and name them in --lost. Their data is then not compared.
    #[command(mut_arg("data", |it| it.help("The surviving node's directory")))]
    Recover {
        #[command(flatten)]
        directory: Directory,
        /// The members of the new cluster, as ID=ADDRESS,... All but the recovered node start
        /// empty. By default, the recovered node is the only member
        #[arg(long, value_delimiter = ',')]
        join: Vec<String>,
        /// The IDs of members that are lost for good. Every other member must answer
        #[arg(long, value_name = "IDS", value_delimiter = ',')]
        lost: Vec<u64>,
        #[command(flatten)]
        keys: OptionalKeys,
    },
}

/// Parses members of the form `ID=ADDRESS`, such as `1=127.0.0.1:7001`.
pub(crate) fn parse_members(join: &[String]) -> Result<BTreeMap<u64, String>, String> {
    let mut members = BTreeMap::new();
    for member in join {
        let (id, address) = member
            .split_once('=')
            .ok_or_else(|| format!("`{member}` is not ID=ADDRESS"))?;
        let id = (id.trim().parse())
            .map_err(|error| format!("invalid node ID in `{member}`: {error}"))?;
        let address = address.trim();
        check_address(address)?;
        if members
            .iter()
            .any(|(other, known)| (*other == id) != (known == address))
        {
            return Err(format!(
                "`{member}` repeats an ID or an address of another member"
            ));
        }
        members.insert(id, address.to_owned());
    }
    Ok(members)
}

pub(crate) fn check_address(address: &str) -> Result<(), String> {
    match port_of(address) {
        Some(1..) => Ok(()),
        _ => Err(format!("`{address}` is not HOST:PORT")),
    }
}

/// Formats members as `--join` takes them.
pub(crate) fn format_members(members: &BTreeMap<u64, String>) -> String {
    let members = members
        .iter()
        .map(|(id, address)| format!("{id}={}", inert(address)));
    members.collect::<Vec<_>>().join(",")
}

/// Returns a stored address as a word that a shell passes on. An earlier release may have stored any
/// text, whose special bytes become `%XX`.
pub(crate) fn inert(address: &str) -> String {
    let encode = |byte: u8| match byte.is_ascii_alphanumeric() || b"-.:_".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    match port_of(address) {
        Some(_) => address.to_owned(),
        None => address.bytes().map(encode).collect(),
    }
}

#[derive(Args)]
pub(crate) struct ChainGuard {
    /// Proceed even if this changes the keys or leases of a running chain, which can stop it
    ///
    /// Without this flag, a change of such a key first waits up to --timeout for the leases of
    /// stopped replicas to end. The check guards against mistakes. It is no access control, because
    /// the library's client does not make it.
    #[arg(long)]
    pub(crate) force: bool,
}
