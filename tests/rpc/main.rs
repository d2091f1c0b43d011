//! Tests of RPC and of failure detection.

mod blocking;
mod simulated;
mod tokio;
