//! Pings an idle peer to find out whether it is alive.

use std::collections::VecDeque;
use std::time::Duration;

use aqueduct_proto::time::Time;

use super::detector::{Detector, Liveness};
use super::guard::PauseGuard;

/// The maximum number of outstanding pings. A pong for an older ping is ignored.
const OUTSTANDING_MAX: usize = 8;

/// An action or status change from a [`Pinger`].
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum PingEvent {
    /// The caller must send a ping with this number, which the peer echoes.
    Ping(u64),
    /// The peer is reachable, for the first time or again.
    Up,
    /// The peer has been silent for longer than usual. The value is the suspicion level.
    Suspect(f64),
    /// The peer is considered dead. Pings continue in case it returns.
    Down,
}

/// The status that was last reported for the peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Reported {
    Nothing,
    Up,
    Suspect,
    Down,
}

/// Pings a peer in each interval without other traffic, and reports its status.
///
/// ```
/// # mod aqueduct { pub use aqueduct_proto as protocol; pub use {aqueduct_proto::*, aqueduct_rpc::*}; }
/// use aqueduct::detect::{Deadline, PingEvent, Pinger};
/// use aqueduct::protocol::time::Time;
/// use std::time::Duration;
///
/// let second = Duration::from_secs(1);
/// let mut pinger = Pinger::new(Duration::from_millis(100), Deadline::new(second));
/// let mut now = Time::from_millis(1);
/// let Some(PingEvent::Ping(number)) = pinger.poll(now) else { panic!("a ping is due") };
/// now += Duration::from_millis(30);
/// assert_eq!(pinger.on_pong(now, number), Some(Duration::from_millis(30)));
/// assert_eq!(pinger.poll(now), Some(PingEvent::Up));
/// assert_eq!(pinger.poll(now), None);
/// ```
#[derive(Clone, Debug)]
pub struct Pinger<D> {
    interval: Duration,
    detector: D,
    guard: PauseGuard,
    next_ping: Option<Time>,
    next_number: u64,
    outstanding: VecDeque<(u64, Time)>,
    reported: Reported,
}

impl<D: Detector> Pinger<D> {
    /// Creates a pinger whose first ping is due immediately.
    pub fn new(interval: Duration, detector: D) -> Self {
        Pinger {
            interval,
            detector,
            guard: PauseGuard::new(interval),
            next_ping: None,
            next_number: 1,
            outstanding: VecDeque::new(),
            reported: Reported::Nothing,
        }
    }

    /// Records a pong and returns its RTT. Unexpected and duplicate pongs are ignored.
    pub fn on_pong(&mut self, now: Time, number: u64) -> Option<Duration> {
        let at = self
            .outstanding
            .iter()
            .position(|(outstanding, _)| *outstanding == number)?;
        let (_, sent) = self.outstanding.remove(at)?;
        self.detector.heard(now);
        self.postpone(now);
        Some(now - sent)
    }

    /// Records other traffic from the peer, which postpones the next ping.
    pub fn evidence(&mut self, now: Time) {
        self.detector.evidence(now);
        self.postpone(now);
    }

    /// Restarts the timeout at `at`, without postponing the next ping.
    pub(crate) fn restart_timeout(&mut self, at: Time) {
        self.detector.evidence(at);
    }

    fn postpone(&mut self, now: Time) {
        self.next_ping = self.next_ping.max(Some(now + self.interval));
    }

    /// Returns the next event. Call it until it returns `None`.
    pub fn poll(&mut self, now: Time) -> Option<PingEvent> {
        if let Some(paused) = self.guard.on_wakeup(now) {
            self.detector.forgive(now, paused);
        }
        if let Some(event) = self.status_change(now) {
            return Some(event);
        }
        if self.next_ping.is_some_and(|at| at > now) {
            return None;
        }
        let number = self.next_number;
        self.next_number += 1;
        self.next_ping = Some(now + self.interval);
        if self.outstanding.len() >= OUTSTANDING_MAX {
            self.outstanding.pop_front();
        }
        self.outstanding.push_back((number, now));
        Some(PingEvent::Ping(number))
    }

    fn status_change(&mut self, now: Time) -> Option<PingEvent> {
        let (reported, event) = match self.detector.liveness(now) {
            Liveness::Unknown => return None,
            Liveness::Alive => (Reported::Up, PingEvent::Up),
            Liveness::Suspect { .. } if self.reported == Reported::Down => return None,
            Liveness::Suspect { level, .. } => (Reported::Suspect, PingEvent::Suspect(level)),
            Liveness::Dead { .. } => (Reported::Down, PingEvent::Down),
        };
        (std::mem::replace(&mut self.reported, reported) != reported).then_some(event)
    }

    /// Returns the latest time at which to call [`Pinger::poll`] again.
    pub fn next_check(&self, now: Time) -> Option<Time> {
        let ping = self.next_ping.unwrap_or(now);
        let check = self.detector.next_check(now).unwrap_or(ping);
        // The first poll is due at once, even if traffic has postponed the ping. The `PauseGuard`
        // cannot detect a pause until it has been polled once.
        Some(ping.min(check).min(self.guard.due().unwrap_or(now)))
    }
}
