//! Cluster tests. They share one binary, so that openraft is instantiated once and their waits overlap.

mod accidents;
mod chain;
mod directories;
mod kv;
mod open_loop;
mod raft;
mod shutdown;
mod solo;
mod spans;
mod unreadable;

use aqueduct_raft::PeerIdentity;

fn identity(node: u64) -> PeerIdentity {
    PeerIdentity::of(0xA9_u128 << 100, &node).unwrap()
}

/// Runs a future on a new single-threaded runtime.
fn block_on<F: Future>(future: F) -> F::Output {
    let _shared = solo::share_machine();
    block_on_unguarded(future)
}

/// Like [`block_on`], for a caller that has the machine to itself.
fn block_on_unguarded<F: Future>(future: F) -> F::Output {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().build().unwrap().block_on(future)
}
