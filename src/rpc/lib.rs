//! RPC, failure detection and logical clocks over aqueduct streams.
//!
//! Applications use these modules through the `aqueduct` crate, with its `rpc` feature. Each
//! protocol is a sans-I/O state machine, and has a blocking API and a tokio API.

pub mod clock;
pub mod detect;
pub mod discovery;
#[doc(hidden)]
pub mod internal;
pub mod msg;
mod task_clock;
