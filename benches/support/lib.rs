//! The server processes, test data, records and statistics that the benchmarks share.

#![expect(missing_debug_implementations, reason = "not a published library")]

pub mod figure;
pub mod machine;
pub mod pattern;
pub mod peer;
pub mod placement;
pub mod records;
pub mod statistics;
pub mod summary;

use std::time::Instant;

/// Returns the current real time.
#[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
pub fn now() -> Instant {
    Instant::now()
}
