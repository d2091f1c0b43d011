//! Helpers that the tests, examples and benchmarks of aqueduct share.

pub mod memory;
pub mod random;
pub mod relay;
pub mod statistics;
mod tiers;
pub mod wait;

pub use tiers::{cases, expect_speed, in_seed_set, skip, tier};
