//! Decides how long a waiting thread busy-polls before it sleeps.
//!
//! A wait that ends during busy polling is a *hit*, because it saved a wakeup. The polling time, or
//! *budget*, of the next wait depends on the share of recent hits:
//!
//! * Half or more: the maximum. Then an occasional slower wait, as when the peer was preempted, can
//!   still end without a sleep. Sleeping would cost two extra wakeups.
//! * A quarter or more: twice the mean duration of the waits that ended within [`BUDGET_MAX`].
//! * Fewer: zero. After a *pause*, a *trial* of a few waits polls again. The pause doubles after
//!   each trial without a hit.
//!
//! Invariant: a wait polls for at most [`BUDGET_MAX`] before it sleeps.

pub(super) mod contention;

use std::sync::OnceLock;
use std::thread;
use std::time::Duration;

use aqueduct_proto::config::BusyPoll;

/// The longest polling time of one wait. It is about the worst-case cost of waking a thread.
const BUDGET_MAX: Duration = Duration::from_micros(50);
/// The number of waits whose outcome is kept, one for each bit of [`Spin::hits`].
const HISTORY_LEN: u32 = u16::BITS;
/// Busy polling pauses if fewer than this many of the recent waits were hits, that is, ended while
/// polling.
const HITS_MIN: u32 = HISTORY_LEN / 4;
/// If at least this many of the recent waits ended while polling, misses are rare enough to allow
/// the maximum polling time.
const HITS_MANY: u32 = HISTORY_LEN / 2;
/// The length of a trial: the number of waits that get the maximum polling time after a pause in
/// busy polling. If one of them ends while polling, busy polling resumes.
const TRIAL: u32 = 4;
/// The length of the first pause in busy polling, in waits. The trial of polling that follows takes
/// at most 200 µs, which averages 3 µs per wait of the pause.
const PAUSE_MIN: u32 = 64;
/// The length of the longest pause in busy polling, in waits. The trial of polling that follows
/// costs a thousandth of what polling in all those waits would.
const PAUSE_MAX: u32 = 4_096;

/// The busy-polling history of a background thread or a direct reader.
#[derive(Clone, Debug)]
pub(crate) struct Spin {
    /// The moving average duration of the waits that ended within [`BUDGET_MAX`]. A new sample has
    /// weight 1/8.
    mean: Duration,
    /// One bit for each recent wait that polled, set if the wait ended without a sleep. The lowest
    /// bit is the newest.
    hits: u16,
    /// The number of waits left in the current pause in busy polling.
    pause: u32,
    /// The length of the next pause in busy polling, in waits.
    next_pause: u32,
    /// The number of waits left in the trial of busy polling that follows a pause.
    trial: u32,
}

impl Spin {
    /// Creates a history that gives the first waits the maximum polling time.
    pub(crate) fn new() -> Self {
        Spin {
            mean: BUDGET_MAX / 2,
            hits: u16::MAX,
            pause: 0,
            next_pause: PAUSE_MIN,
            trial: 0,
        }
    }

    /// Returns how long the next wait may poll. Zero means that it sleeps at once.
    pub(crate) fn budget(&self, mode: BusyPoll) -> Duration {
        match mode {
            BusyPoll::Off => Duration::ZERO,
            BusyPoll::Always => BUDGET_MAX,
            BusyPoll::Adaptive if self.pause > 0 => Duration::ZERO,
            BusyPoll::Adaptive if self.trial > 0 || self.hits.count_ones() >= HITS_MANY => {
                BUDGET_MAX
            }
            BusyPoll::Adaptive => BUDGET_MAX.min(2 * self.mean),
        }
    }

    /// Records a finished wait: its polling budget, its duration, and whether it had to sleep.
    pub(crate) fn on_wait(&mut self, budget: Duration, waited: Duration, slept: bool) {
        if waited <= BUDGET_MAX {
            self.mean = (7 * self.mean + waited) / 8;
        }
        if self.pause > 0 {
            self.pause -= 1;
            self.trial = if self.pause == 0 { TRIAL } else { 0 };
            return;
        }
        if budget.is_zero() {
            return;
        }
        self.hits = (self.hits << 1) | u16::from(!slept);
        if self.trial > 0 {
            self.trial -= 1;
            self.evaluate_trial();
        } else if self.hits.count_ones() < HITS_MIN {
            self.start_pause();
        }
    }

    /// Resumes busy polling if one of the trial waits after a pause ended while polling. If the
    /// trial is over and none did, starts a longer pause.
    fn evaluate_trial(&mut self) {
        let recent = self.hits & ((1 << TRIAL) - 1);
        if recent.count_ones() * HISTORY_LEN >= HITS_MIN * TRIAL {
            (self.trial, self.next_pause) = (0, PAUSE_MIN);
            self.hits = u16::MAX;
        } else if self.trial == 0 {
            self.start_pause();
        }
    }

    fn start_pause(&mut self) {
        self.pause = self.next_pause;
        self.next_pause = (2 * self.next_pause).min(PAUSE_MAX);
    }
}

/// Returns the effective mode. `AQUEDUCT_BUSY_POLL` overrides the configured one. Adaptive polling
/// is off on a single CPU, where it would keep the peer from running.
pub(crate) fn mode(configured: BusyPoll) -> BusyPoll {
    /// The mode set in the environment, and whether there are at least two CPUs.
    static PROCESS: OnceLock<(Option<BusyPoll>, bool)> = OnceLock::new();
    let (forced, has_many) = *PROCESS.get_or_init(|| {
        let forced = std::env::var("AQUEDUCT_BUSY_POLL").ok();
        (forced.as_deref().and_then(parse_mode), has_multiple_cpus())
    });
    match forced.unwrap_or(configured) {
        BusyPoll::Adaptive if !has_many => BusyPoll::Off,
        mode => mode,
    }
}

/// Whether a peer can run while this thread polls. This is true even for a thread that is
/// restricted to one CPU, if the machine has other CPUs for the peer.
fn has_multiple_cpus() -> bool {
    thread::available_parallelism().map_or(1, usize::from) >= 2 || is_pinned_on_multicore()
}

#[cfg(all(target_os = "linux", not(model)))]
fn is_pinned_on_multicore() -> bool {
    use nix::sched::{CpuSet, sched_getaffinity};
    use nix::unistd::{Pid, SysconfVar, sysconf};

    let is_allowed = |allowed: &CpuSet, at| allowed.is_set(at).unwrap_or(false);
    let count = |allowed: CpuSet| {
        let all = 0..CpuSet::count();
        all.filter(|at| is_allowed(&allowed, *at)).count()
    };
    let is_bound = sched_getaffinity(Pid::from_raw(0)).is_ok_and(|allowed| count(allowed) == 1);
    let online = sysconf(SysconfVar::_NPROCESSORS_ONLN).ok().flatten();
    is_bound && online.is_some_and(|online| online >= 2)
}

#[cfg(any(not(target_os = "linux"), model))]
fn is_pinned_on_multicore() -> bool {
    false
}

fn parse_mode(name: &str) -> Option<BusyPoll> {
    match name {
        "off" => Some(BusyPoll::Off),
        "adaptive" => Some(BusyPoll::Adaptive),
        "always" => Some(BusyPoll::Always),
        _ => {
            let name = name.to_owned();
            aqueduct_proto::log!(
                WARN,
                name,
                "ignoring AQUEDUCT_BUSY_POLL: expected off, adaptive or always"
            );
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADAPTIVE: BusyPoll = BusyPoll::Adaptive;

    fn micros(micros: u64) -> Duration {
        Duration::from_micros(micros)
    }

    /// Simulates a wait for an event whose delay is `after`. Returns the time spent polling.
    fn wait(spin: &mut Spin, after: Duration) -> Duration {
        let budget = spin.budget(ADAPTIVE);
        let slept = after > budget;
        // A thread that slept sees the event only after the wakeup latency.
        let waited = if slept { after + micros(40) } else { after };
        spin.on_wait(budget, waited, slept);
        budget.min(after)
    }

    #[test]
    fn polling_time_is_twice_the_mean_of_short_waits() {
        let mut spin = Spin::new();
        assert_eq!(spin.budget(ADAPTIVE), BUDGET_MAX);
        for round in 0..300 {
            // Long waits must not affect the mean.
            wait(&mut spin, micros(if round % 3 == 0 { 6 } else { 900 }));
        }
        let settled = spin.budget(ADAPTIVE);
        assert!(settled > micros(11) && settled < micros(13), "{settled:?}");
    }

    #[test]
    fn polling_time_is_maximal_when_most_waits_are_short() {
        let mut spin = Spin::new();
        for round in 0..300 {
            wait(&mut spin, micros(if round % 4 == 0 { 900 } else { 6 }));
            assert_eq!(spin.budget(ADAPTIVE), BUDGET_MAX);
        }
    }

    #[test]
    fn polling_pauses_when_few_waits_are_short() {
        let mut spins = [Spin::new(), Spin::new()];
        let mut polled = [0, 0];
        for round in 0..10_000 {
            for (index, every) in [5, 3].into_iter().enumerate() {
                let after = if round % every == 0 { 5 } else { 1_000 };
                polled[index] += u32::from(!wait(&mut spins[index], micros(after)).is_zero());
            }
        }
        assert!(polled[0] < 2_500, "polled {} times of 10000", polled[0]);
        assert_eq!(polled[1], 10_000);
    }

    #[test]
    fn long_waits_spend_little_time_polling() {
        let mut spin = Spin::new();
        let spent: Duration = (0..100_000).map(|_| wait(&mut spin, micros(200))).sum();
        // The waits add up to 20 s.
        assert!(spent < Duration::from_millis(20), "{spent:?}");
    }

    #[test]
    fn polling_resumes_when_waits_become_short() {
        let mut spin = Spin::new();
        for _ in 0..100_000 {
            wait(&mut spin, micros(200));
        }
        let until = (0..).position(|_| wait(&mut spin, micros(5)) > micros(4) && spin.pause == 0);
        assert!(until.is_some_and(|waits| waits <= 4_200), "{until:?}");
        assert!((0..1_000).all(|_| !wait(&mut spin, micros(5)).is_zero()));
    }

    #[test]
    fn off_and_always_modes_ignore_past_wait_times() {
        let mut spin = Spin::new();
        for _ in 0..100 {
            wait(&mut spin, micros(200));
        }
        assert_eq!(spin.budget(BusyPoll::Off), Duration::ZERO);
        assert_eq!(spin.budget(ADAPTIVE), Duration::ZERO);
        assert_eq!(spin.budget(BusyPoll::Always), BUDGET_MAX);
    }

    #[test]
    fn parses_busy_poll_mode_names() {
        let modes = [BusyPoll::Off, BusyPoll::Adaptive, BusyPoll::Always];
        assert_eq!(
            ["off", "adaptive", "always"].map(parse_mode),
            modes.map(Some)
        );
        assert_eq!(parse_mode("on"), None);
    }
}
