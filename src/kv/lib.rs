//! A replicated key-value store on Raft.
//!
//! Run a [`KvNode`] on each server and connect with a [`KvClient`]. `docs/cluster/KV.md` has a quick start
//! and the guarantees.
//!
//! ```text
//!   Request --> log --> StateMachine --> Applied { answer, changes }      the same on every node
//!                            |
//!                            +--> snapshot <--> file
//! ```
//!
//! [`StateMachine`] deterministically applies writes, transactions, leases and sessions.
//! [`KvStore`] persists it, next to a [`RedbLog`](aqueduct_raft::RedbLog).
//!
//! Time stays outside the state machine: the leader tracks the deadlines of leases, and each holder
//! tracks its own. [`Mutex`] builds locks and elections from commands, and [`fence`] rejects stale
//! holders.
//!
//! [`KvClient::backup`], [`restore`] and [`recover_with`] handle the loss of a cluster.

mod access;
mod address_change;
#[cfg_attr(not(test), warn(clippy::as_conversions))]
mod answer;
mod backup;
mod client;
mod clock;
#[cfg_attr(not(test), warn(clippy::as_conversions))]
mod command;
mod config;
mod directory;
mod disk;
mod events;
pub mod fence;
#[doc(hidden)]
pub mod internal;
mod lease;
#[cfg_attr(not(test), warn(clippy::as_conversions))]
mod limits;
mod machine;
mod node;
mod proposer;
mod protocol;
mod recipe;
mod restore;
mod service;
#[cfg_attr(not(test), warn(clippy::as_conversions))]
mod session;
mod shared;
#[cfg_attr(not(test), warn(clippy::as_conversions))]
mod snapshot;
#[cfg_attr(not(test), warn(clippy::as_conversions))]
mod state;

pub use access::Access;
pub use answer::{Answer, OpAnswer, Refusal, Versioned};
pub use backup::{Backup, BackupError, read_backup};
pub use client::{ClientConfig, KvClient, KvError, Lease, LockGuard, Probe, WriteOnce};
pub use clock::SESSION_TTL;
pub use command::{Cmd, Compare, Expect, Op, Request, Txn};
pub use config::{NodeConfig, NodeError};
pub use disk::StoreError;
pub use events::{Event, Watched};
pub use limits::Limits;
pub use machine::KvStore;
pub use node::KvNode;
pub use protocol::{Consistency, Found, NodeReport, NodeStatus, PeerProblem};
pub use recipe::{LockState, Mutex};
pub use restore::{RecoverOptions, RestoreError, Restored, recover_with, restore};
pub use snapshot::SnapshotError;
pub use state::{Position, StateMachine};

#[cfg(test)]
mod tests;
