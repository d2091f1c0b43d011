//! Tests of RPC and of failure detection.

mod blocking;
mod example;
#[path = "../api/isolation.rs"]
mod isolation;
mod shutdown;
mod simulated;
mod tokio;
