//! The shared cases, in the simulator.
#![allow(clippy::duplicate_mod, reason = "the cases get other types here")]

#[path = "cancel.rs"]
mod cancel;
#[path = "datagrams.rs"]
mod datagrams;
mod harness;
#[path = "readiness.rs"]
mod readiness;

use self::harness::{Listener, Stream, in_each_flavor, pair};
