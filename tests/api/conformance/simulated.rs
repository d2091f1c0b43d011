//! The async cases in the simulator.
#![allow(clippy::duplicate_mod, reason = "the cases get other types here")]

#[path = "asynchronous.rs"]
mod asynchronous;
#[path = "../tokio_api/simulated/harness.rs"]
mod harness;

use self::harness::{Stream, in_each_flavor, pair};
