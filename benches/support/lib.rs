//! Workloads, baselines and the comparison harness that the benchmarks share.
//!
//! A benchmark is the client, and starts itself again as the server of each transport. The receiver
//! checks every byte, so a transport that loses or reorders data fails the benchmark.

#![expect(missing_debug_implementations, reason = "not a published library")]

#[cfg(all(feature = "workloads", target_os = "linux"))]
pub mod bare_udp;
#[cfg(feature = "workloads")]
pub mod carrier;
#[cfg(feature = "workloads")]
pub mod core_pair;
pub mod cpu;
pub mod figure;
#[cfg(feature = "workloads")]
pub mod harness;
#[cfg(feature = "workloads")]
pub mod latency;
pub mod machine;
pub mod pattern;
pub mod peer;
pub mod placement;
pub mod records;
pub mod statistics;
pub mod summary;
#[cfg(feature = "workloads")]
pub mod transport;
#[cfg(feature = "workloads")]
pub mod works;

use std::time::Instant;

/// Returns the current real time.
#[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
pub fn now() -> Instant {
    Instant::now()
}
