//! Reads the process's memory, descriptor and thread counts from `/proc`. On systems without
//! `/proc`, the checks that need them are skipped.

use std::fmt::Display;
use std::fs;

/// A snapshot of the process's resource use.
#[derive(Clone, Copy, Debug)]
pub struct ResourceUsage {
    /// Resident memory in KiB.
    pub resident_kib: u64,
    /// The number of open file descriptors.
    pub descriptors: usize,
    /// The number of threads.
    pub threads: usize,
}

/// Returns the current resource use. Without `/proc`, reports a skipped check and returns `None`.
pub fn resource_usage() -> Option<ResourceUsage> {
    let usage = read_proc();
    if usage.is_none() {
        crate::skip("memory use cannot be read from /proc");
    }
    usage
}

/// Returns the resident memory of process `pid`, which may be `"self"`, in KiB. Returns `None` if
/// `/proc` does not list it.
pub fn resident_kib(pid: impl Display) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find(|line| line.starts_with("VmRSS:"))?;
    line.split_whitespace().nth(1)?.parse().ok()
}

fn read_proc() -> Option<ResourceUsage> {
    Some(ResourceUsage {
        resident_kib: resident_kib("self")?,
        descriptors: fs::read_dir("/proc/self/fd").ok()?.count(),
        threads: fs::read_dir("/proc/self/task").ok()?.count(),
    })
}

/// Returns the growth of resident memory since `before` in KiB, or 0 without `/proc`.
pub fn growth_kib(before: Option<ResourceUsage>) -> u64 {
    let now = resource_usage();
    now.zip(before).map_or(0, |(now, before)| {
        now.resident_kib.saturating_sub(before.resident_kib)
    })
}
