//! Remembers where aqueduct has failed, and decides which protocol a connect tries first.
//!
//! One failure may be a burst of loss, so it changes little. Each further one in a row gives TCP the
//! head start for longer. Connections that began before a failure was recorded share its cause, and
//! do not count again.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use aqueduct_proto::time::Time;

const REMEMBERED_MAX: usize = 1_024;
/// After lost races. Trying again costs at most 250 ms, and finds a server that has upgraded.
const RACE_HOLDS: &[Hold] = &[hold(0, 0), hold(2, 0), hold(8, 0), hold(30, 0)];
/// After failed streams. Trying again may cost a request.
const STREAM_HOLDS: &[Hold] = &[hold(2, 0), hold(30, 8), hold(120, 32), hold(600, 128)];
/// How long other connects wait for the outcome of a trial, which is the first stream after a hold.
const TRIAL_TIME: Duration = Duration::from_secs(15);
/// Failures are forgotten once aqueduct has been back in use for this long.
const FORGET_AFTER: Duration = Duration::from_mins(10);

pub(super) static FAILURES: Mutex<Failures> = Mutex::new(Failures(VecDeque::new()));

/// The addresses with failures, ordered by their latest one.
#[derive(Default)]
pub(super) struct Failures(VecDeque<Record>);

impl Failures {
    /// Counts a connect, and returns whether it should try TCP first.
    pub(super) fn on_connect(&mut self, addr: SocketAddr, now: Time) -> bool {
        let holds = |it: &mut Option<Streak>| it.as_mut().is_some_and(|it| it.on_connect(now));
        self.find(addr)
            .is_some_and(|it| holds(&mut it.races) || holds(&mut it.streams))
    }

    /// Records that TCP has opened first, although aqueduct had the head start.
    pub(super) fn on_race_lost(&mut self, addr: SocketAddr, began: Time, now: Time) {
        self.update(addr, |it| {
            Streak::extend(&mut it.races, RACE_HOLDS, began, now)
        });
    }

    /// A handshake does not show that the path carries a stream, so failed streams still count.
    pub(super) fn on_race_won(&mut self, addr: SocketAddr) {
        if let Some(record) = self.find(addr) {
            record.races = None;
        }
    }

    pub(super) fn on_stream_failed(
        &mut self,
        addr: SocketAddr,
        bytes: u64,
        began: Time,
        now: Time,
    ) {
        self.update(addr, |it| {
            Streak::extend(&mut it.streams, STREAM_HOLDS, began, now);
            it.failed_bytes = bytes;
        });
    }

    /// Some firewalls pass the start of each flow, so a smaller stream disproves no failure.
    pub(super) fn on_stream_finished(&mut self, addr: SocketAddr, bytes: u64, began: Time) {
        if let Some(record) = self.find(addr).filter(|it| bytes >= it.failed_bytes.max(1)) {
            record.streams.take_if(|it| began >= it.failed_at);
        }
    }

    fn find(&mut self, addr: SocketAddr) -> Option<&mut Record> {
        self.0.iter_mut().rfind(|it| it.addr == addr)
    }

    fn update(&mut self, addr: SocketAddr, change: impl FnOnce(&mut Record)) {
        let at = self.0.iter().rposition(|it| it.addr == addr);
        let mut record = at.and_then(|at| self.0.remove(at)).unwrap_or(Record {
            addr,
            races: None,
            streams: None,
            failed_bytes: 0,
        });
        change(&mut record);
        if self.0.len() == REMEMBERED_MAX {
            self.0.pop_front();
        }
        self.0.push_back(record);
    }
}

struct Record {
    addr: SocketAddr,
    races: Option<Streak>,
    streams: Option<Streak>,
    /// The bytes that the last failed stream had written and received.
    failed_bytes: u64,
}

/// TCP comes first for this time, and for at least this many connects. Time alone would not help a
/// client that seldom connects.
#[derive(Clone, Copy)]
struct Hold {
    time: Duration,
    connects: u32,
}

const fn hold(seconds: u64, connects: u32) -> Hold {
    Hold {
        time: Duration::from_secs(seconds),
        connects,
    }
}

/// Consecutive failures of one kind.
struct Streak {
    /// The index of `hold` in its table.
    level: usize,
    hold: Hold,
    failed_at: Time,
    /// The connects since then.
    connects: u32,
    /// When aqueduct first had the head start again.
    retried_at: Option<Time>,
}

impl Streak {
    fn extend(streak: &mut Option<Streak>, holds: &[Hold], began: Time, now: Time) {
        let level = match streak {
            Some(last) if began < last.failed_at => return,
            Some(last) if last.retried_at.is_none_or(|at| now < at + FORGET_AFTER) => {
                (last.level + 1).min(holds.len() - 1)
            }
            _ => 0,
        };
        *streak = Some(Streak {
            level,
            hold: holds[level],
            failed_at: now,
            connects: 0,
            retried_at: None,
        });
    }

    /// Counts a connect, and returns whether the hold applies to it.
    fn on_connect(&mut self, now: Time) -> bool {
        if let Some(at) = self.retried_at {
            // The holds that count connects are those after which a request is likely to fail.
            return self.hold.connects > 0 && now < at + TRIAL_TIME;
        }
        let holds = now < self.failed_at + self.hold.time || self.connects < self.hold.connects;
        self.connects = self.connects.saturating_add(1);
        self.retried_at = (!holds).then_some(now);
        holds
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};

    use super::*;

    const ADDR: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 1);

    fn at(seconds: u64) -> Time {
        Time::from_millis(seconds * 1_000)
    }

    /// Connects at each of these seconds, where each stream fails after five. Returns those that do.
    fn failing(failures: &mut Failures, seconds: impl Iterator<Item = u64>) -> Vec<u64> {
        let (mut tried, mut recorded) = (Vec::new(), 0);
        for now in seconds {
            while let Some(&began) = tried.get(recorded).filter(|it| **it + 5 <= now) {
                failures.on_stream_failed(ADDR, 1_000, at(began), at(began + 5));
                recorded += 1;
            }
            if !failures.on_connect(ADDR, at(now)) {
                failures.on_race_won(ADDR);
                tried.push(now);
            }
        }
        tried
    }

    #[test]
    fn a_broken_path_gets_single_trials_at_growing_intervals() {
        let tried = failing(&mut Failures::default(), 0..1_400);
        assert_eq!(tried, [0, 1, 2, 3, 4, 7, 8, 9, 10, 11, 42, 167, 772, 1_377]);
    }

    #[test]
    fn a_client_that_connects_hourly_learns_too() {
        let tried = failing(&mut Failures::default(), (0..100).map(|it| it * 3_600));
        assert_eq!(tried, [0, 1, 10, 43].map(|it| it * 3_600));
    }

    #[test]
    fn only_a_later_stream_of_the_same_size_disproves_a_failure() {
        let failures = &mut Failures::default();
        failing(failures, 0..43);
        for (bytes, began, holds) in [(999, 42, true), (1_000, 11, true), (1_000, 42, false)] {
            failures.on_stream_finished(ADDR, bytes, at(began));
            assert_eq!(failures.on_connect(ADDR, at(43)), holds);
        }
    }

    #[test]
    fn a_trial_that_stays_open_ends_the_hold_and_later_the_streak() {
        let failures = &mut Failures::default();
        failing(failures, 0..43);
        assert!(failures.on_connect(ADDR, at(56)));
        assert!(!failures.on_connect(ADDR, at(57)));
        failures.on_stream_failed(ADDR, 1_000, at(42), at(642));
        assert!(!failures.on_connect(ADDR, at(644)));
    }

    #[test]
    fn concurrent_lost_races_count_once() {
        let (mut failures, mut tried) = (Failures::default(), Vec::new());
        for now in 0..100 {
            if !failures.on_connect(ADDR, at(now)) {
                (0..50).for_each(|_| failures.on_race_lost(ADDR, at(now), at(now + 1)));
                tried.push(now);
            }
        }
        assert_eq!(tried, [0, 1, 4, 13, 44, 75]);
    }

    #[test]
    fn remembered_servers_are_bounded_in_number() {
        let (mut failures, addr) = (Failures::default(), |it| SocketAddr::new(ADDR.ip(), it));
        (0..=1_024).for_each(|port| failures.on_stream_failed(addr(port), 0, at(0), at(1)));
        assert!(!failures.on_connect(addr(0), at(1)));
        assert!(failures.on_connect(addr(1), at(1)));
    }
}
