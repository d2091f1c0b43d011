//! RPC, failure detection and logical clocks over aqueduct streams.
//!
//! Applications use these modules through the `aqueduct` crate, with its `rpc` feature. Each
//! protocol is a sans-I/O state machine with a blocking driver and a tokio driver.

#![cfg_attr(docsrs, feature(doc_cfg))]

pub mod clock;
pub mod detect;
pub mod discovery;
#[doc(hidden)]
pub mod internal;
pub mod msg;
#[cfg(feature = "tokio")]
mod task_clock;
