//! Workloads, baselines and the comparison harness that the benchmarks share.
//!
//! A benchmark is the client, and starts itself again as the server of each transport. The receiver
//! checks every byte, so a transport that loses or reorders data fails the benchmark.

#![expect(missing_debug_implementations, reason = "not a published library")]

#[cfg(target_os = "linux")]
pub mod bare_udp;
pub mod carrier;
pub mod core_pair;
pub mod cpu;
pub mod harness;
pub mod latency;
pub mod pattern;
pub mod peer;
pub mod placement;
pub mod records;
pub mod statistics;
pub mod transport;
pub mod works;

use std::time::Instant;

/// Returns the current real time.
#[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
pub fn now() -> Instant {
    Instant::now()
}
