//! Stops busy polling while the CPU time is needed elsewhere.
//!
//! A thread that loses its CPU between two polls competes with a busy thread, or has used up a CPU
//! quota. It then misses a whole time slice, whereas a sleeping thread would have been woken at once.
//!
//! Invariant: lost time slices take at most 1/[`BACKOFF_FACTOR`] of the elapsed time.

use std::time::Duration;

use aqueduct_proto::config::BusyPoll;
use aqueduct_proto::time::Time;

/// A peer on the same CPU takes less than this to send its response.
const RESPONSE_MAX: Duration = Duration::from_micros(700);
/// The longest plausible time slice. A longer gap means that the process was stopped.
const SLICE_MAX: Duration = Duration::from_millis(30);
/// After losing a time slice, the thread does not poll for the lost time multiplied by this.
const BACKOFF_FACTOR: u32 = 32;

#[derive(Clone, Debug, Default)]
pub(crate) struct Contention {
    until: Time,
}

impl Contention {
    /// Returns the mode for a wait that begins now.
    pub(crate) fn restrict(&self, mode: BusyPoll, now: Time) -> BusyPoll {
        match mode {
            BusyPoll::Adaptive if !self.is_over(now) => BusyPoll::Off,
            mode => mode,
        }
    }

    pub(crate) fn is_over(&self, now: Time) -> bool {
        now >= self.until
    }

    /// Records the times of two consecutive polls of one wait.
    pub(crate) fn on_polls(&mut self, earlier: Time, later: Time) {
        let gap = later - earlier;
        if gap > RESPONSE_MAX {
            self.until = later + gap.min(SLICE_MAX) * BACKOFF_FACTOR;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_lost_to_cpu_bound_threads_is_bounded() {
        let (wait, slice) = (Duration::from_micros(50), Duration::from_millis(3));
        let (mut contention, mut now, mut lost) =
            (Contention::default(), Time::ZERO, Duration::ZERO);
        for _ in 0..1_000_000 {
            if contention.is_over(now) {
                contention.on_polls(now, now + slice);
                (now, lost) = (now + slice, lost + slice);
            }
            now += wait;
        }
        assert!(
            lost > slice && lost * BACKOFF_FACTOR <= now - Time::ZERO,
            "{lost:?} of {now:?}"
        );
    }

    #[test]
    fn a_lost_time_slice_stops_polling_for_a_bounded_time() {
        let mut contention = Contention::default();
        contention.on_polls(Time::ZERO, Time::ZERO + RESPONSE_MAX);
        assert!(contention.is_over(Time::ZERO + RESPONSE_MAX));
        for (gap, resumes) in [(3, 99), (60_000, 60_960)] {
            contention.on_polls(Time::ZERO, Time::from_millis(gap));
            let mode = |it| contention.restrict(it, Time::from_millis(resumes - 1));
            assert_eq!(mode(BusyPoll::Adaptive), BusyPoll::Off);
            assert_eq!(mode(BusyPoll::Always), BusyPoll::Always);
            assert!(contention.is_over(Time::from_millis(resumes)));
        }
    }
}
