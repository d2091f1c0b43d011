//! Lifts a new thread to the scheduling of its process, which is that of the main thread.
//!
//! On Linux, a thread inherits these settings from the thread that starts it. That is whichever
//! caller first needed it, although it then serves all others. A setting is changed only if it
//! is worse than the main thread's. That one may do background work, and a seccomp filter may forbid
//! the change.

use rustix::process::{getpid, getpriority_process, setpriority_process};
use rustix::thread::{CpuSet, gettid, sched_getaffinity, sched_setaffinity};
use thread_priority::{
    NormalThreadSchedulePolicy, ThreadPriority, ThreadSchedulePolicy,
    set_thread_priority_and_policy, thread_native_id, thread_schedule_policy,
};

/// Lifts the calling thread's CPUs, policy and nice value, as far as it has the privilege.
pub(super) fn reset() {
    let [Ok(own), Ok(main)] = [gettid(), getpid()].map(|it| getpriority_process(Some(it))) else {
        return;
    };
    let nice = own.min(main);
    let _ = add_cpus();
    let normal = ThreadSchedulePolicy::Normal(NormalThreadSchedulePolicy::Other);
    let is_lower = |it| matches!(it, ThreadSchedulePolicy::Normal(_)) && it != normal;
    // In this order, an ordinary thread opens no file, which could take the last free descriptor.
    if thread_schedule_policy().is_ok_and(is_lower) && is_main_normal() == Some(true) {
        // The call also sets a nice value. The lowest one either fails or can be raised again.
        let _ = set_thread_priority_and_policy(thread_native_id(), ThreadPriority::Max, normal);
    }
    if getpriority_process(Some(gettid())) != Ok(nice) {
        let _ = setpriority_process(Some(gettid()), nice);
    }
}

/// Adds the main thread's CPUs. The inherited ones stay, because the main thread may be pinned to a
/// core that it keeps busy.
fn add_cpus() -> rustix::io::Result<()> {
    let (own, main) = (sched_getaffinity(None)?, sched_getaffinity(Some(getpid()))?);
    let mut both = own;
    for cpu in (0..CpuSet::MAX_CPU).filter(|it| main.is_set(*it)) {
        both.set(cpu);
    }
    match both == own {
        true => Ok(()),
        false => sched_setaffinity(None, &both),
    }
}

/// Returns whether the main thread has the policy `SCHED_OTHER`.
fn is_main_normal() -> Option<bool> {
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    // The policy is field 41, and the name is field 2 (proc_pid_stat(5)).
    Some(stat.rsplit_once(") ")?.1.split(' ').nth(41 - 3)? == "0")
}
