//! The CPU time of this process, from `/proc`. It is zero on other systems.

use std::fs;
use std::time::Duration;

/// Returns the total CPU time of this process's live threads.
pub fn time() -> Duration {
    let tasks = fs::read_dir("/proc/self/task")
        .into_iter()
        .flatten()
        .flatten();
    let nanos = tasks.filter_map(|task| {
        let text = fs::read_to_string(task.path().join("schedstat")).ok()?;
        text.split_whitespace().next()?.parse::<u64>().ok()
    });
    Duration::from_nanos(nanos.sum())
}
