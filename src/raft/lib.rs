//! Raft, built on [openraft](https://docs.rs/openraft/0.9) 0.9.
//!
//! [`RaftNode`] replicates a [`StateMachine`] of yours. Its parts also serve a program that uses
//! openraft directly:
//!
//! * [`RedbLog`] stores the log and vote, with checksums.
//! * [`RaftNet`] calls other nodes, and [`RaftService`] and [`RaftServer`] respond.
//! * [`RaftProfile`] sets the shortest timeouts. They grow on slow disks and long paths.
//! * [`elections`] adds pre-vote, and [`QuorumGuard`] pauses a leader without a quorum.
//! * [`ReadBatcher`] batches linearizable reads.
//! * [`PeerIdentity`] ties files and connections to one cluster and node.
//! * [`RaftNetBuilder::log`] keeps out nodes that return with missing, older or foreign data.
//! * [`RaftNet::initialize`] creates a cluster, and [`RaftNet::hand_over`] transfers leadership.
//!
//! openraft's `generic-snapshot-data` and `single-term-leader` features are supported but not
//! enabled. `singlethreaded` is not supported. See `docs/RAFT.md`.

#![expect(
    clippy::result_large_err,
    reason = "the error types are defined by openraft"
)]

mod admission;
mod backup;
mod durable;
mod elections;
mod gate;
mod guard;
mod history;
mod identify;
mod identity;
#[doc(hidden)]
pub mod internal;
mod keys;
mod latency;
mod leader_mode;
mod ledger;
mod local;
mod log;
mod machine;
mod net;
mod node;
mod private;
mod profile;
mod reads;
mod refusal;
mod restore;
mod schema;
mod server;
mod sessions;
mod settings;
mod snapshots;
mod wire;

pub use elections::{PreVoteTransport, elections, would_vote};
pub use guard::QuorumGuard;
pub use identity::PeerIdentity;
pub use local::Leader;
pub use log::{CorruptionLocation, LogConfig, OpenError, RedbLog};
pub use machine::{Previous, StateMachine, Upgrade};
pub use net::{ClassHealth, NodeAddr, PeerHealth, RaftNet, RaftNetBuilder, RaftPeer};
pub use node::{NodeConfig, NodeError, NodeStatus, RaftNode, RequestError, RestoreError};
pub use profile::RaftProfile;
pub use reads::{ReadBatcher, ReadError};
pub use refusal::{Refusal, RefusalCause};
pub use restore::Restored;
pub use server::{RaftServer, RaftService};
