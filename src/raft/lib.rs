//! Raft, built on [openraft](https://docs.rs/openraft/0.10) 0.10.
//!
//! [`RaftNode`] replicates a [`StateMachine`] of yours, and is all that most programs need.
//! `docs/cluster/RAFT.md` shows how to use it.
//!
//! # Using openraft directly
//!
//! Use the parts of [`RaftNode`] yourself for a state that does not fit in memory, or for several
//! Raft groups. You then supply the type configuration and openraft's state machine. [`RaftNet`]
//! has an example, and the rules for snapshots.
//!
//! * [`RedbLog`] stores the log and vote, with checksums.
//! * [`RaftNet`] calls other nodes, and [`RaftService`] and [`RaftServer`] respond.
//! * [`RaftProfile`] sets the shortest timeouts. They grow on slow disks and long paths.
//! * [`elections`] starts elections at those times, and [`QuorumGuard`] pauses a leader without a quorum.
//! * [`ReadBatcher`] batches linearizable reads.
//! * [`PeerIdentity`] ties files and connections to one cluster and node.
//! * [`RaftNetBuilder::log`] keeps out nodes that return with missing, older or foreign data.
//! * [`RaftNet::initialize`] creates a cluster, and [`RaftNet::hand_over`] transfers leadership.
//!
//! ## Proposals
//!
//! Check each command with `Postcard.encode` before you propose it. The log refuses an entry
//! that it could not read back, and openraft stops after any error of its log.
//!
//! Give each proposal a timeout. A leader that is cut off or removed never learns what has become of
//! its last entries, which a later leader may commit.
//!
//! # Leaders per term
//!
//! With aqueduct's feature `single-term-leader`, a term of a [`RaftNode`] or a store has one leader, as
//! in the Raft paper. Without it, a node with a higher ID may take over within a term. The feature
//! changes what a node sends and stores, so all nodes must agree on it. Choose before the first start.
//! The `aqueduct` command has it. If you use openraft directly, your type `LeaderId` decides instead.
//!
//! | Data of a build that differs in the feature | Result |
//! |---|---|
//! | A [`RedbLog`], or the directory of a [`RaftNode`] or a store | It is refused, and kept |
//! | The backup of a [`RaftNode`] or a store | It can be restored, which converts the data |
//! | The directory of a chain's replica | It opens, but the chain's control plane is a store |
//!
//! aqueduct enables openraft's features `serde` and `tokio-rt`. It supports neither `single-threaded`
//! nor a codec other than postcard.

#![cfg_attr(
    not(feature = "node"),
    allow(dead_code, unused_imports, reason = "some parts serve only `RaftNode`")
)]

mod admission;
mod directory;
mod files;
#[doc(hidden)]
pub mod internal;
mod local;
mod log;
mod machine;
mod monitor;
mod net;
#[cfg(feature = "node")]
mod node;
mod timing;
mod types;
mod wire;

pub use admission::identity::PeerIdentity;
pub use admission::refusal::{Refusal, RefusalCause};
pub use directory::restore::Restored;
pub use local::Leader;
pub use log::{CorruptionLocation, LogConfig, OpenError, RedbLog};
pub use machine::{Previous, StateMachine, Upgrade};
pub use net::reads::{ReadBatcher, ReadError};
pub use net::server::{RaftServer, RaftService};
pub use net::{ClassHealth, PeerHealth, RaftNet, RaftNetBuilder, RaftPeer};
#[cfg(feature = "node")]
pub use node::{NodeConfig, NodeError, NodeStatus, RaftNode, RequestError, RestoreError};
pub use timing::elections::{PreVoteTransport, elections, would_vote};
pub use timing::guard::QuorumGuard;
pub use timing::leader_lease::handle_vote;
pub use timing::profile::RaftProfile;
pub use types::{NetTypes, NodeAddr, RaftOf, ReceiveSnapshot, StandardTypes};
