//! When does a thread that looks again and again let others have its processor?
//!
//! A scheduler likes to run a thread where its waker ran. Then who looks for an answer keeps the one from running who would
//! give it: looking never pays, both sleep, and stay on one processor for good. A thread that yields gets its answer, and
//! as both stay runnable the scheduler soon parts them.
//!
//! But who yields to a thread that computes waits for a whole time slice, where a sleeper would have been woken at once.
//!
//! Invariant: time slices that are given away cost at most one part in [`RESTRAINT`] of the time.

use std::time::Duration;

use aqueduct_proto::time::Time;

/// Looks in vain before a yield: by then a peer on another processor has mostly answered.
const POLLS_PER_YIELD: u32 = 16;
/// A yield that took longer has let somebody run: a system call alone does not take so long.
const ALONE_MAX: Duration = Duration::from_micros(4);
/// Who kept the processor for longer was not answering, but using up his time slice.
const ANSWER_MAX: Duration = Duration::from_micros(700);
/// What took longer still was no time slice: the process was stopped.
const SLICE_MAX: Duration = Duration::from_millis(30);
/// After a time slice nobody yields for so many times as long.
const RESTRAINT: u32 = 32;

/// What the yields of a shard have found.
#[derive(Clone, Debug, Default)]
pub(crate) struct YieldPolicy {
    /// The latest one let somebody run.
    is_shared: bool,
    not_before: Time,
}

impl YieldPolicy {
    /// Whether to yield before this look of a wait; the first is number 1.
    pub(crate) fn is_due(&self, now: Time, attempt: u32) -> bool {
        now >= self.not_before && (self.is_shared || attempt % POLLS_PER_YIELD == 0)
    }

    /// A thread has yielded at `left`, and went on at `back`.
    pub(crate) fn on_yield(&mut self, left: Time, back: Time) {
        let away = back - left;
        self.is_shared = ALONE_MAX < away && away <= ANSWER_MAX;
        if away > ANSWER_MAX {
            self.not_before = back + away.min(SLICE_MAX) * RESTRAINT;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first look before which it yields, after a yield of so many microseconds.
    fn first_after(micros: u64) -> Option<u32> {
        let (mut yield_policy, back) = (YieldPolicy::default(), Time::from_micros(micros));
        yield_policy.on_yield(Time::ZERO, back);
        (1..1_000).find(|attempt| yield_policy.is_due(back, *attempt))
    }

    #[test]
    fn it_yields_late_when_alone_at_once_beside_a_peer_and_not_beside_who_computes() {
        assert_eq!(first_after(1), Some(POLLS_PER_YIELD));
        assert_eq!(first_after(20), Some(1));
        assert_eq!(first_after(3_000), None);
    }

    #[test]
    fn a_thread_that_computes_takes_little_of_the_time() {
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
            lost > slice && lost * RESTRAINT <= now - Time::ZERO,
            "{lost:?} of {now:?}"
        );
    }
}
