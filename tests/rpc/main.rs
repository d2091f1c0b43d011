//! Tests of RPC and of failure detection.

mod blocking;
mod example;
mod shutdown;
mod simulated;
mod tokio;
