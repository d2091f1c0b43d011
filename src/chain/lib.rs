//! Chain replication (van Renesse and Schneider, 2004) with CRAQ reads (Terrace and Freedman, 2009).
//!
//! ```text
//!   writes --> head --> middle --> tail      every replica serves reads
//!                   <--  acks  <--
//! ```
//!
//! Run a [`ChainNode`] on each server and connect with a [`ChainClient`]. Both are generic over a
//! [`StateMachine`]; [`Store`] is a key-value map. The membership and the replicas' leases are kept
//! in an [`aqueduct_kv`] cluster. `docs/cluster/CHAIN.md` has a quick start and the guarantees.

mod client;
mod control;
mod error;
mod history;
mod interface;
#[doc(hidden)]
pub mod internal;
mod loss;
mod machine;
mod membership;
mod node;
mod peers;
mod replica;
mod snapshot;
mod storage;
mod store;
mod value;
mod watchdog;
mod wire;

pub use client::{ChainClient, ClientConfig, ReadFrom};
pub use error::{ChainError, FormatError, NodeError};
pub use history::{Conflict, Position};
pub use loss::Loss;
pub use machine::StateMachine;
pub use membership::{Chain, MEMBERS_MAX, Member, Role};
pub use node::{ChainNode, NodeConfig};
pub use store::{Command, KEY_BYTES_MAX, Response, STORE_BYTES_MAX, Store, VALUE_BYTES_MAX};
pub use wire::NodeStatus;
