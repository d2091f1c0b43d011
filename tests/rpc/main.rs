//! Tests of RPC and of failure detection.

mod blocking;
mod shutdown;
mod simulated;
mod tokio;
