//! Bounds on memory: buffer auto-tuning, and eviction of stalled data.

mod autotune;
pub(super) mod stall;
