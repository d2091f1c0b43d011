//! Raft, built on [openraft](https://docs.rs/openraft/0.9) 0.9.
//!
//! [`RaftNode`] replicates a [`StateMachine`] of yours, and is all that most programs need.
//! `docs/RAFT.md` shows how to use it.
//!
//! # Using openraft directly
//!
//! Use the parts of [`RaftNode`] yourself for a state that does not fit in memory, or for several
//! Raft groups. You then supply the type configuration and openraft's state machine. [`RaftNet`]
//! has a complete example, and the rules for snapshots.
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
//! ## Waiting for a proposal
//!
//! **In openraft 0.9, `client_write`, `add_learner` and `change_membership` may never return.** If
//! a deposed leader catches up by snapshot, the proposals that the snapshot replaces get no
//! response (openraft#1761). The same holds for the receiver from `client_write_ff`. A lock or
//! permit that the caller holds is then never released.
//!
//! Read the vote from `Raft::server_metrics` before you propose, and stop waiting when the vote
//! changes or the state is no longer `Leader`. The outcome is then unknown, because a later leader
//! may commit the entry. Check each command first, too. The log refuses an entry that it could not
//! read back, and openraft stops after any error of its log.
//!
//! ```no_run
//! # mod aqueduct { pub use aqueduct_rpc::*; }
//! use aqueduct::msg::Postcard;
//! use openraft::{Raft, ServerState};
//! use std::{error::Error, io::Cursor, time::Duration};
//!
//! openraft::declare_raft_types!(pub Types: D = String, R = String);
//!
//! /// After any error but the check's, the command may still be applied.
//! async fn write(raft: &Raft<Types>, command: String) -> Result<String, Box<dyn Error>> {
//!     Postcard.encode_checked(&command)?;
//!     let mut metrics = raft.server_metrics();
//!     let vote = metrics.borrow().vote;
//!     let deposed = metrics.wait_for(|it| it.state != ServerState::Leader || it.vote != vote);
//!     let waiting = tokio::time::timeout(Duration::from_secs(10), deposed);
//!     tokio::select! {
//!         biased;
//!         written = raft.client_write(command) => Ok(written?.data),
//!         _ = waiting => Err("unknown outcome".into()),
//!     }
//! }
//! ```
//!
//! ## Removing a leader
//!
//! **Do not remove a leader if the old voters have no majority without it.** If it crashes while it
//! alone has the final membership entry, openraft 0.9 can never elect another. [`RaftNode`] and the
//! key-value store refuse such a change.
//!
//! # Features of openraft
//!
//! aqueduct enables openraft's `serde` and `storage-v2` features. It works with
//! `generic-snapshot-data` and `single-term-leader` but leaves them to you, because they affect the
//! whole build. It supports neither `singlethreaded` nor a codec other than postcard.
//!
//! With `single-term-leader` a term has one leader, as in the Raft paper. Without it, a node with a
//! higher ID may take over within a term. The feature changes what a node sends and stores, so all
//! nodes must agree on it. Choose before the first start, and check with
//! `cargo tree -e features -i openraft` that no new dependency enables it. The `aqueduct` command
//! has it.
//!
//! | Data of a build that differs in the feature | Result |
//! |---|---|
//! | A [`RedbLog`], or the directory of a [`RaftNode`] or a store | It is refused, and kept |
//! | The backup of a [`RaftNode`] or a store | It can be restored, which converts the data |
//! | The directory of a chain's replica | It opens, but the chain's control plane is a store |

#![expect(
    clippy::result_large_err,
    reason = "the error types are defined by openraft"
)]

mod admission;
mod applied;
mod audit;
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
mod large_requests;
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
mod scratch;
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
