//! Parses the requests that a `RaftNode` forwards. Every proposal that a leader accepts must be applicable.

#![no_main]

use aqueduct::chain::Store;
use aqueduct::raft::internal::apply_proposals;

libfuzzer_sys::fuzz_target!(|proposals: Vec<&[u8]>| {
    apply_proposals::<Store>(proposals.into_iter());
});
