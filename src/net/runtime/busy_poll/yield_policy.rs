//! Decides when a busy-polling thread yields its CPU.
//!
//! The scheduler tends to run a thread on the CPU of the thread that woke it. A thread that polls
//! for a response then occupies the CPU that the responding thread needs. Polling never succeeds,
//! so both threads sleep, and they stay on one CPU. Yielding lets the response be sent and keeps
//! both threads runnable, so the scheduler soon moves them apart.
//!
//! However, yielding to a CPU-bound thread loses a whole time slice, whereas a sleeping thread
//! would have been woken at once.
//!
//! Invariant: lost time slices take at most 1/[`BACKOFF_FACTOR`] of the elapsed time.

use std::time::Duration;

use aqueduct_proto::time::Time;

/// The number of empty polls before the thread yields its CPU. By then, a peer on another CPU has
/// usually responded.
const POLLS_PER_YIELD: u32 = 16;
/// If a yield takes longer than this, another thread must have run. The system call alone is
/// faster.
const UNCONTENDED_MAX: Duration = Duration::from_micros(4);
/// If another thread keeps the CPU for longer than this after a yield, it is taken to be CPU-bound,
/// not a peer that is sending a response.
const RESPONSE_MAX: Duration = Duration::from_micros(700);
/// The longest plausible time slice. A longer yield means that the process was stopped.
const SLICE_MAX: Duration = Duration::from_millis(30);
/// After losing a time slice, the thread does not yield for the lost time multiplied by this.
const BACKOFF_FACTOR: u32 = 32;

/// The outcome of a shard's recent yields.
#[derive(Clone, Debug, Default)]
pub(crate) struct YieldPolicy {
    /// The last yield let another thread run briefly, so the peer probably shares this CPU.
    is_shared: bool,
    not_before: Time,
}

impl YieldPolicy {
    /// Whether to yield before poll number `attempt` of a wait, counting from 1.
    pub(crate) fn is_due(&self, now: Time, attempt: u32) -> bool {
        now >= self.not_before && (self.is_shared || attempt % POLLS_PER_YIELD == 0)
    }

    /// Records a yield that was called at `start` and returned at `end`.
    pub(crate) fn on_yield(&mut self, start: Time, end: Time) {
        let elapsed = end - start;
        self.is_shared = UNCONTENDED_MAX < elapsed && elapsed <= RESPONSE_MAX;
        if elapsed > RESPONSE_MAX {
            self.not_before = end + elapsed.min(SLICE_MAX) * BACKOFF_FACTOR;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of the first poll that yields, after a yield that took `micros`.
    fn first_after(micros: u64) -> Option<u32> {
        let (mut yield_policy, end) = (YieldPolicy::default(), Time::from_micros(micros));
        yield_policy.on_yield(Time::ZERO, end);
        (1..1_000).find(|attempt| yield_policy.is_due(end, *attempt))
    }

    #[test]
    fn duration_of_last_thread_yield_sets_yield_frequency() {
        assert_eq!(first_after(1), Some(POLLS_PER_YIELD));
        assert_eq!(first_after(20), Some(1));
        assert_eq!(first_after(3_000), None);
    }

    #[test]
    fn time_lost_to_cpu_bound_threads_is_bounded() {
        let (wait, slice) = (Duration::from_micros(50), Duration::from_millis(3));
        let (mut yield_policy, mut now, mut lost) =
            (YieldPolicy::default(), Time::ZERO, Duration::ZERO);
        for _ in 0..1_000_000 {
            if yield_policy.is_due(now, POLLS_PER_YIELD) {
                yield_policy.on_yield(now, now + slice);
                (now, lost) = (now + slice, lost + slice);
            }
            now += wait;
        }
        assert!(
            lost > slice && lost * BACKOFF_FACTOR <= now - Time::ZERO,
            "{lost:?} of {now:?}"
        );
    }
}
