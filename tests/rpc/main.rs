//! Tests of RPC and of failure detection.

mod blocking;
mod example;
mod simulated;
mod tokio;
