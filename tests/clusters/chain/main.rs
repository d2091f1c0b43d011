//! Chain replication: a model check and a simulation of the protocol, and clusters on loopback.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod cluster;
mod directories;
mod failover;
#[path = "../kv/history.rs"]
mod history;
mod invariants;
mod journal;
mod keys;
#[path = "../kv/linearizability.rs"]
mod linearizability;
#[path = "../kv/mode.rs"]
mod mode;
mod model;
mod progress;
mod recovery;
#[path = "../kv/register.rs"]
#[expect(dead_code, reason = "a chain has no write-once keys")]
mod register;
mod requests;
mod roles;
mod simulation;
mod stored;
mod tcp;
mod world;
