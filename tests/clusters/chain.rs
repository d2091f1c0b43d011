//! Chain replication: a model check and a simulation of the protocol, and clusters on loopback.

mod audit;
pub(crate) mod cluster;
mod control_plane;
mod directories;
mod failover;
mod goodput;
mod invariants;
pub(crate) mod journal;
mod keys;
mod model;
mod other_chain;
mod overload;
mod progress;
mod recovery;
mod requests;
mod restarts;
pub(crate) mod roles;
mod simulation;
mod stored;
mod tcp;
mod types;
mod world;

use aqueduct_clusters::{history, linearizability, mode, register};
