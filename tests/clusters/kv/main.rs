//! The replicated store: openraft's storage suite, clusters on loopback and in virtual time, and the judges of what their clients saw.
//!
//! Histories have three judges, which must agree: `porcupine-rs` and `todc-utils`, each with the search of Wing, Gong and Lowe, and a
//! checker of our own that goes through the history once with all states that are possible.
#![expect(
    clippy::unwrap_used,
    reason = "a test ends where something unexpected happens"
)]

mod clients;
mod cluster;
#[path = "../raft/faulty_disk.rs"]
#[allow(dead_code, reason = "the tests of the log use all of it")]
mod faulty_disk;
mod histories;
mod history;
mod judges;
mod members;
mod operations;
mod processes;
mod recovery;
mod register;
mod scripted;
mod sim;
mod store;
mod stored;
mod wrong_data;

use aqueduct_raft::PeerIdentity;

fn identity(node: u64) -> PeerIdentity {
    PeerIdentity::of(0xA9_u128 << 100, &node).unwrap()
}

/// Runs a future on a runtime of its own.
fn block_on<F: Future>(future: F) -> F::Output {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(future)
}
