//! The process's clocks. No other module asks the system for the time.

#[cfg(not(model))]
use std::sync::OnceLock;
use std::time::Duration;
#[cfg(not(model))]
use std::time::SystemTime;

#[cfg(not(model))]
use aqueduct_proto::time::Time;

#[cfg(model)]
pub(crate) use super::model::now;

/// Returns the time since the first reading, which is monotonic across all threads.
#[cfg(all(not(target_os = "linux"), not(model)))]
#[expect(clippy::disallowed_methods, reason = "only this module reads a clock")]
pub fn now() -> Time {
    static ORIGIN: OnceLock<std::time::Instant> = OnceLock::new();
    let now = std::time::Instant::now();
    let origin = *ORIGIN.get_or_init(|| now);
    Time::ZERO + now.saturating_duration_since(origin)
}

/// Returns the time since the first reading, which is monotonic across all threads.
///
/// This is the clock of `Instant`, whose arithmetic takes longer than the reading.
#[cfg(all(target_os = "linux", not(model)))]
pub fn now() -> Time {
    use nix::time::{ClockId, clock_gettime};
    static ORIGIN: OnceLock<u64> = OnceLock::new();
    #[cfg(all(test, not(feature = "_portable")))]
    if let Some(now) = stepped::read() {
        return now;
    }
    let now = clock_gettime(ClockId::CLOCK_MONOTONIC).expect("Linux has a monotonic clock");
    let nanos = (now.tv_sec() as u64 * 1_000_000_000).wrapping_add(now.tv_nsec() as u64);
    Time::from_nanos(nanos.saturating_sub(*ORIGIN.get_or_init(|| nanos)))
}

/// Returns a time that continues during system sleep, for deadlines that another host also tracks.
#[cfg(all(target_os = "linux", not(model)))]
pub fn boot() -> Time {
    use nix::time::{ClockId, clock_gettime};
    // Linux has had this clock since 2.6.39. If a sandbox forbids it, use the monotonic clock.
    let Ok(since_boot) = clock_gettime(ClockId::CLOCK_BOOTTIME) else {
        return now();
    };
    Time::ZERO + Duration::from(since_boot)
}

/// Returns a time that continues during system sleep, unlike `Instant` on these systems.
#[cfg(all(any(target_os = "android", target_vendor = "apple"), not(model)))]
pub fn boot() -> Time {
    use rustix::time::{ClockId, clock_gettime};
    #[cfg(target_os = "android")]
    let since_boot = clock_gettime(ClockId::Boottime);
    #[cfg(target_vendor = "apple")]
    let since_boot = clock_gettime(ClockId::Monotonic);
    Time::ZERO + Duration::try_from(since_boot).unwrap_or_default()
}

/// Returns the monotonic time. On Windows, that is the performance counter, which includes sleep.
#[cfg(not(any(
    target_os = "linux",
    target_os = "android",
    target_vendor = "apple",
    model
)))]
pub fn boot() -> Time {
    now()
}

/// Returns the time since the Unix epoch, unless the system's clock is before it. It can jump.
#[cfg(not(model))]
#[expect(clippy::disallowed_methods, reason = "only this module reads a clock")]
pub fn wall() -> Option<Duration> {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    since.ok()
}

/// Returns `None`, because the simulated system of the model tests has no wall clock.
#[cfg(model)]
pub fn wall() -> Option<Duration> {
    None
}

/// A virtual clock for a test that drives all its event loops from one thread.
#[cfg(all(test, target_os = "linux", not(model), not(feature = "_portable")))]
pub(crate) mod stepped {
    use std::cell::Cell;

    use super::{Duration, Time};

    const STEP: Duration = Duration::from_micros(10);

    thread_local! {
        static NOW: Cell<Option<Time>> = const { Cell::new(None) };
    }

    /// Makes this thread's time advance only by a fixed step for each reading.
    pub(crate) fn start() {
        NOW.set(Some(super::now()));
    }

    pub(super) fn read() -> Option<Time> {
        NOW.replace(NOW.get().map(|now| now + STEP))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_does_not_run_backwards() {
        let readings: Vec<Time> = (0..1_000).map(|_| now()).collect();
        assert!(readings.is_sorted());
    }
}
