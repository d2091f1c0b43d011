//! When to try which carrier during an outage.
//!
//! ```text
//! seconds:   0       1       2       3       4       5       6       (on a short path)
//! timeouts:  pp p p       p               p               p          on the carrier in use
//! trials:            t       t               t                       then 4 s later, then every 6 s
//! fallback:            f       f               f                     250 ms after each round
//! ```
//!
//! A trial is one packet, and each unanswered timeout allows one more. It does not wait for a further
//! timeout, so that a stream with a user timeout of two seconds can still fail over. If the peer has
//! several addresses, each `t` is a round that tries all of them, one step apart.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::backoff::DOUBLED_MAX;
use crate::reach::carrier::{Carriers, Trial, TrialError};
use crate::reach::context::Situation;
use crate::time::Time;

/// The limits of a step.
const STEP_MIN: Duration = Duration::from_secs(1);
const STEP_MAX: Duration = Duration::from_secs(3);
/// The time between probes after [`LONG_OUTAGE`], if no data is waiting. The peer is probably gone,
/// so the rate stays below the one packet in 3 s of RFC 8085 s3.1.3.
const SLOW_PROBE_INTERVAL: Duration = Duration::from_secs(4);
const LONG_OUTAGE: Duration = Duration::from_mins(15);
/// The time between the starts of two rounds doubles this many times, from one step. Each trial
/// takes a NAT mapping, and one of the address changes that the peer allows.
const DOUBLINGS_MAX: u8 = 3;
/// The doubling stops here, which leaves time to validate the path within 10 s of its return.
const ROUND_INTERVAL_MAX: Duration = Duration::from_secs(6);
/// The head start of the carrier in use over a new UDP socket, and of that over the other transport
/// (RFC 8305 s5).
pub(super) const HEAD_START: Duration = Duration::from_millis(250);

/// Returns the time from the first probe timeout to the first trial. That is three probe timeouts,
/// unless an earlier queue or stall has inflated them far beyond the minimum RTT.
pub(in crate::reach) fn step(is: &Situation) -> Duration {
    // Without an RTT sample, the probe timeout has already waited a second.
    let pto = is.srtt.map_or(Duration::ZERO, |_| is.pto);
    let min_rtt = is.min_rtt.unwrap_or_default();
    let margin = (pto.saturating_mul(2)).min(min_rtt.saturating_mul(4));
    pto.saturating_add(margin).clamp(STEP_MIN, STEP_MAX)
}

/// The timers of one outage.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::reach) struct Schedule {
    began: Time,
    step: Duration,
    /// The first timeout. An outage that an ICMP error has started may be much older.
    first_timeout: Option<Time>,
    timed_out_at: Time,
    bare_probe_from: Option<Time>,
    /// The time of the next trial, unless that waits for a timeout.
    trial_at: Option<Time>,
    earliest_trial: Time,
    /// When to try the other transport, and how often that was done before.
    fallback: (Time, u8),
    /// The carrier to try next.
    carrier: usize,
    /// When the current round began, and how many came before it.
    round: (Time, u8),
    /// How many trials have been due.
    pub(super) trials: usize,
    /// No answer to a trial starts a search before this time.
    pub(super) earliest_search: Time,
    /// The route in use leads to another process, and a search has missed the server.
    pub(super) is_missed: bool,
}

impl Schedule {
    pub(super) fn new(now: Time, step: Duration) -> Self {
        Schedule {
            began: now,
            step,
            first_timeout: None,
            timed_out_at: now,
            bare_probe_from: Some(now + step / 6),
            trial_at: Some(now + step),
            earliest_trial: now,
            fallback: (now + step + HEAD_START, 0),
            carrier: 0,
            round: (now, 0),
            trials: 0,
            earliest_search: now,
            is_missed: false,
        }
    }

    pub(super) fn began(&self) -> Time {
        self.began
    }

    /// Lets one round follow this timeout. Returns true if the timeout must send a bare PROBE.
    ///
    /// One does so before the first trial, which is such a packet. A path that drops only large packets
    /// would otherwise make every trial look better than the carrier in use.
    pub(in crate::reach) fn on_timeout(&mut self, now: Time) -> bool {
        self.first_timeout.get_or_insert(now);
        self.timed_out_at = now;
        self.trial_at
            .get_or_insert(self.earliest_trial.max(now + HEAD_START));
        self.bare_probe_from.take_if(|at| *at <= now).is_some()
    }

    /// Returns whether the outage has lasted until its bare PROBE.
    pub(super) fn has_lasted(&self) -> bool {
        self.bare_probe_from.is_none()
    }

    pub(super) fn restart_at(&self) -> Time {
        self.timed_out_at + self.step / 3
    }

    /// Returns the limit of the backoff, which bounds the delay after the network returns.
    pub(super) fn longest_wait(&self, is: &Situation) -> Duration {
        // Three timeouts precede the first trial, so that random loss rarely causes one.
        if is.now < self.first_timeout.unwrap_or(self.began) + self.step / 2 {
            return self.step / 4;
        }
        let is_slow = !is.has_data && is.now >= self.began + LONG_OUTAGE;
        let usual = if is_slow {
            SLOW_PROBE_INTERVAL
        } else {
            DOUBLED_MAX
        };
        usual.max(is.min_rtt.unwrap_or_default().saturating_mul(2))
    }

    pub(super) fn trial_at(&self) -> Option<Time> {
        self.trial_at
    }

    pub(super) fn fallback_at(&self) -> Time {
        self.fallback.0
    }

    /// Returns whether to try the other transport now, and if so schedules the next time.
    pub(super) fn take_due_fallback(&mut self, now: Time) -> bool {
        let (at, before) = self.fallback;
        if at <= now {
            self.fallback = (now + self.interval(before), (before + 1).min(DOUBLINGS_MAX));
        }
        at <= now
    }

    /// Makes the next trial at `at`, and keeps the backoff.
    pub(in crate::reach) fn advance_trial(&mut self, at: Time) {
        self.trial_at = Some(at);
    }

    /// Makes the first attempt at the other transport no later than `at`.
    pub(in crate::reach) fn advance_fallback(&mut self, at: Time) {
        if let (first, 0) = &mut self.fallback {
            *first = at.min(*first);
        }
    }

    /// Tries the other transport at `at`, and resets the backoff.
    pub(in crate::reach) fn restart_fallback(&mut self, at: Time) {
        self.fallback = (at, 0);
    }

    /// Makes `until` the next deadline.
    pub(in crate::reach) fn suspend(&mut self, until: Time) {
        (self.trial_at, self.bare_probe_from) = (Some(until), Some(until + self.step / 6));
        self.fallback.0 = self.fallback.0.max(until);
    }

    pub(in crate::reach) fn resume(&mut self, now: Time, trial_after: Option<Duration>) {
        let at = now + trial_after.unwrap_or(self.step);
        (self.trial_at, self.fallback.0) = (Some(at), at + HEAD_START);
    }

    /// Repeats an attempt for which the driver had no descriptor.
    pub(in crate::reach) fn retry_fallback(&mut self, now: Time) {
        self.fallback.0 = now + self.step;
    }

    /// Returns the time between a round and the next, if `before` rounds have preceded it.
    fn interval(&self, before: u8) -> Duration {
        self.step
            .saturating_mul(1 << before)
            .min(ROUND_INTERVAL_MAX)
    }

    /// Opens the next carrier that can be opened, if a trial is due or the route has changed. A round
    /// has at most `count_max` carriers.
    pub(super) fn open_due_trial(
        &mut self,
        now: Time,
        count_max: usize,
        carriers: &mut impl Carriers,
    ) -> Option<Trial> {
        if carriers.has_new_route() {
            self.restart_trials(now);
        }
        self.trial_at.take_if(|at| *at <= now)?;
        (self.earliest_trial, self.trials) = (now + self.step, self.trials + 1);
        if self.carrier == 0 {
            self.round.0 = now;
        }
        let (count, mut trial) = (carriers.count().min(count_max), None);
        while trial.is_none() && self.carrier < count {
            match carriers.open_trial(self.carrier) {
                Err(TrialError::Busy) => return None,
                opened => trial = opened.ok(),
            }
            self.carrier += 1;
        }
        if self.carrier >= count {
            self.end_round();
        } else {
            self.trial_at = Some(self.earliest_trial);
        }
        trial
    }

    /// Starts a round now, and resets the backoff.
    pub(super) fn restart_trials(&mut self, now: Time) {
        (self.trial_at, self.carrier, self.round) = (Some(now), 0, (now, 0));
    }

    fn end_round(&mut self) {
        let (began, before) = self.round;
        self.earliest_trial = self.earliest_trial.max(began + self.interval(before));
        self.carrier = 0;
        self.round.1 = (before + 1).min(DOUBLINGS_MAX);
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;

    /// Carriers that open or fail as listed.
    struct Scripted {
        errors: Vec<Option<TrialError>>,
        has_new_route: bool,
    }

    impl Carriers for Scripted {
        fn count(&self) -> usize {
            self.errors.len()
        }

        fn has_new_route(&mut self) -> bool {
            std::mem::take(&mut self.has_new_route)
        }

        fn open_trial(&mut self, index: usize) -> Result<Trial, TrialError> {
            let trial = Trial {
                remote: SocketAddr::from(([192, 0, 2, 1], u16::try_from(index).unwrap())),
                is_new_path: false,
            };
            self.errors[index].map_or(Ok(trial), Err)
        }

        fn close_spare(&mut self) {}
    }

    /// Returns the second and the carrier of each trial in the first 25 s, with a timeout in each
    /// second. `change` may modify the carriers after 9 s.
    fn trials(errors: &[Option<TrialError>], change: fn(&mut Scripted)) -> Vec<(u64, u16)> {
        let mut carriers = Scripted {
            errors: errors.to_vec(),
            has_new_route: false,
        };
        let mut schedule = Schedule::new(Time::ZERO, STEP_MIN);
        let (mut trials, mut change) = (Vec::new(), Some(change));
        for now in (1..25).map(|it| Time::from_millis(it * 1_000)) {
            schedule.on_timeout(now - HEAD_START);
            if let Some(change) = change.take_if(|_| now > Time::from_millis(9_000)) {
                change(&mut carriers);
            }
            let trial = schedule.open_due_trial(now, usize::MAX, &mut carriers);
            trials.extend(trial.map(|it| ((now - Time::ZERO).as_secs(), it.remote.port())));
        }
        trials
    }

    #[test]
    fn trials_back_off_to_six_seconds() {
        let expected = [1, 2, 4, 8, 14, 20].map(|at| (at, 0));
        assert_eq!(trials(&[None], |_| ()), expected);
        assert_eq!(trials(&[], |_| ()), []);
    }

    #[test]
    fn round_skips_unreachable_carriers() {
        let trials = trials(&[None, Some(TrialError::Unreachable), None], |_| ());
        assert_eq!(trials[..4], [(1, 0), (2, 2), (3, 0), (4, 2)]);
    }

    #[test]
    fn one_timeout_allows_one_trial_of_each_address() {
        let mut carriers = Scripted {
            errors: vec![None; 3],
            has_new_route: false,
        };
        let mut schedule = Schedule::new(Time::ZERO, STEP_MIN);
        let tried = [1, 2, 3, 4, 20].map(|second| {
            let trial = schedule.open_due_trial(
                Time::from_millis(second * 1_000),
                usize::MAX,
                &mut carriers,
            );
            trial.map(|it| it.remote.port())
        });
        assert_eq!(tried, [Some(0), Some(1), Some(2), None, None]);
    }

    #[test]
    fn new_route_restarts_the_backoff() {
        let trials = trials(&[None], |it| it.has_new_route = true);
        assert_eq!(trials[3..7], [8, 10, 11, 13].map(|at| (at, 0)));
    }

    #[test]
    fn refused_trial_is_retried_at_each_step() {
        let trials = trials(&[Some(TrialError::Busy)], |it| it.errors[0] = None);
        assert_eq!(trials[..2], [(10, 0), (11, 0)]);
    }
}
