//! Bounds on memory: buffer auto-tuning, and eviction of stalled data.

pub(super) mod autotune;
mod gap_window;
pub(super) mod stall;
mod unsent;
