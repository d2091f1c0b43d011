//! Bounds on memory: the endpoint's budget, buffer auto-tuning and eviction of stalled data.

pub(super) mod autotune;
pub(super) mod budget;
mod gap_window;
pub(super) mod stall;
mod unsent;
