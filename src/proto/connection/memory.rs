//! Bounds on memory: buffer auto-tuning, and eviction of stalled data.

pub(super) mod autotune;
pub(super) mod stall;
mod unsent;
