//! The replicated store: openraft's storage suite, clusters on loopback and in virtual time, and the judges of what their clients saw.
//!
//! Histories are judged twice, by `todc-utils` (the search of Wing, Gong and Lowe) and by a checker of our own that goes through the
//! history once with all states that are possible. The two share no code and no idea. `porcupine-rs` agrees with
//! both on 40,000 histories made as in `histories`; it is no third judge here, for it brings `paste` with it, which nobody maintains any more
//! (RUSTSEC-2024-0436), and criterion with all its features.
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
#[path = "../../../examples/kv/learner.rs"]
mod learner;
mod members;
mod processes;
mod register;
mod relay;
mod scripted;
mod sim;
mod store;
#[path = "../../support/mod.rs"]
mod support;

use aqueduct::raft::PeerIdentity;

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
