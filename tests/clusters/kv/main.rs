//! Tests of the replicated store: openraft's storage suite, and clusters on loopback, in separate
//! processes and in virtual time.
//!
//! Two checkers must agree that each client history is linearizable: `porcupine-rs`, which uses the
//! search of Wing, Gong and Lowe, and our own, which tracks all possible states in one pass.
#![expect(
    clippy::unwrap_used,
    reason = "a test ends where something unexpected happens"
)]

mod clients;
mod cluster;
mod conformance;
mod contention;
mod deposed;
mod histories;
mod members;
mod operations;
mod overload;
mod processes;
mod recovery;
mod scripted;
mod sim;
mod store;
mod stored;
mod tcp;
mod wrong_data;

use aqueduct_clusters::{faulty_disk, history, linearizability, mode, register};
use aqueduct_raft::PeerIdentity;

fn identity(node: u64) -> PeerIdentity {
    PeerIdentity::of(0xA9_u128 << 100, &node).unwrap()
}

/// Runs a future on a new single-threaded runtime.
fn block_on<F: Future>(future: F) -> F::Output {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(future)
}
