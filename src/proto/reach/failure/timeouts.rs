//! Keep-alive (RFC 1122 s4.2.3.6), the peer and idle timeouts, and the user timeout (RFC 5482).
//!
//! Packets only update timestamps, so that no timer is reset per packet. When a timer fires, it
//! checks those timestamps, and is set again if it is not really due.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::config::{Config, Keepalive};
use crate::error::CloseReason;
use crate::time::{Time, Timer};
use crate::timers::Timers;

/// The settings that decide when an unresponsive peer times out.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::reach) struct Timeouts {
    /// The idle timeout negotiated in the handshake.
    pub idle_timeout: Option<Duration>,
    pub user_timeout: Option<Duration>,
    keepalive: Option<Keepalive>,
    /// Whether `keepalive` stands for the peer timeout. That counts probes too, so a pause of this
    /// process is not taken for the peer's silence.
    is_peer_timeout: bool,
    probes: u32,
}

/// The action to take after a timer has fired.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum TimerAction {
    /// Set the timer again for this time.
    Rearm(Time),
    /// Send a probe, and set the timer again for this time.
    Probe(Time),
    /// Leave the timer stopped.
    Stop,
    /// Fail the connection with this reason.
    Fail(CloseReason),
}

impl Timeouts {
    pub(super) fn new(config: &Config) -> Self {
        let probing = config.peer_timeout().map(|timeout| Keepalive {
            idle: timeout - timeout / 16 * 8,
            interval: timeout / 16,
            count: 8,
        });
        Timeouts {
            idle_timeout: None,
            user_timeout: config.user_timeout(),
            keepalive: probing.or(config.keepalive()),
            is_peer_timeout: probing.is_some(),
            probes: 0,
        }
    }

    pub(in crate::reach) fn set_keepalive(&mut self, keepalive: Option<Keepalive>) {
        if !self.is_peer_timeout {
            self.keepalive = keepalive;
        }
    }

    pub(in crate::reach) fn keepalive(&self) -> Option<Keepalive> {
        self.keepalive
    }

    pub(in crate::reach) fn peer_timeout(&self) -> Option<Duration> {
        let probing = self.keepalive.filter(|_| self.is_peer_timeout)?;
        Some(probing.idle + probing.interval * probing.count)
    }

    /// Starts the idle and keep-alive timers, unless they are running.
    pub(in crate::reach) fn arm_idle(&self, now: Time, heard_at: Time, timers: &mut Timers) {
        if let Some(after) = self.idle_timeout {
            timers.set_if_stopped(Timer::Idle, now + after);
        }
        if let Some(keepalive) = self.keepalive {
            timers.set_if_stopped(Timer::KeepAlive, now.max(heard_at + keepalive.idle));
        }
    }

    /// Starts the timer of the user timeout from `since`, unless it is running.
    #[inline]
    pub(in crate::reach) fn arm_user(&self, since: Time, timers: &mut Timers) {
        if let Some(after) = self.user_timeout {
            timers.set_if_stopped(Timer::User, since + after);
        }
    }

    /// Returns whether a keep-alive probe is unanswered.
    pub(in crate::reach) fn is_probing(&self) -> bool {
        self.probes > 0
    }

    /// Records a valid packet from the peer.
    #[inline]
    pub(in crate::reach) fn on_heard(&mut self) {
        self.probes = 0;
    }

    /// Handles the idle timer.
    pub(super) fn on_idle_timer(&self, now: Time, heard_at: Time) -> TimerAction {
        let Some(after) = self.idle_timeout else {
            return TimerAction::Stop;
        };
        let due = heard_at + after;
        if now < due {
            TimerAction::Rearm(due)
        } else {
            TimerAction::Fail(CloseReason::Idle { after })
        }
    }

    /// Handles the timer of the user timeout. `waiting` is when data started waiting for an ACK, or
    /// `None` if no data is waiting.
    pub(super) fn on_user_timer(&self, now: Time, waiting: Option<Time>) -> TimerAction {
        let (Some(after), Some(since)) = (self.user_timeout, waiting) else {
            return TimerAction::Stop;
        };
        let due = since + after;
        if now < due {
            TimerAction::Rearm(due)
        } else {
            TimerAction::Fail(CloseReason::TimedOut { after })
        }
    }

    /// Handles the keep-alive timer. `unacked` is true if stream data is unacknowledged. Keep-alive
    /// does not start in that case, because retransmissions and the user timeout already monitor
    /// the peer.
    pub(super) fn on_keepalive_timer(
        &mut self,
        now: Time,
        heard_at: Time,
        unacked: bool,
    ) -> TimerAction {
        let Some(keepalive) = self.keepalive else {
            return TimerAction::Stop;
        };
        let due = heard_at + keepalive.idle;
        if now < due {
            return TimerAction::Rearm(due);
        }
        if self.probes >= keepalive.count {
            let probes = self.probes;
            return TimerAction::Fail(match self.peer_timeout() {
                Some(after) => CloseReason::Silent { after },
                None => CloseReason::KeepAlive { probes },
            });
        }
        if unacked && self.probes == 0 && !self.is_peer_timeout {
            return TimerAction::Rearm(now + keepalive.interval);
        }
        self.probes += 1;
        TimerAction::Probe(now + keepalive.interval)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn secs(secs: u64) -> Duration {
        Duration::from_secs(secs)
    }
    fn at(secs: u64) -> Time {
        Time::from_millis(secs * 1_000)
    }
    fn idle() -> Timeouts {
        let keepalive = Keepalive {
            idle: secs(10),
            interval: secs(2),
            count: 3,
        };
        let config = Config::new().with_user_timeout(Some(secs(60)));
        let mut idle = Timeouts::new(&config.with_keepalive(Some(keepalive)));
        idle.idle_timeout = Some(secs(30));
        idle
    }

    #[test]
    fn keepalive_fails_after_configured_unanswered_probes() {
        let mut idle = idle();
        idle.on_heard();
        assert_eq!(
            idle.on_keepalive_timer(at(10), at(5), false),
            TimerAction::Rearm(at(15))
        );
        for (now, next) in [(15, 17), (17, 19), (19, 21)] {
            assert_eq!(
                idle.on_keepalive_timer(at(now), at(5), false),
                TimerAction::Probe(at(next))
            );
        }
        let end = CloseReason::KeepAlive { probes: 3 };
        assert_eq!(
            idle.on_keepalive_timer(at(21), at(5), false),
            TimerAction::Fail(end)
        );
    }

    #[test]
    fn received_packet_restarts_keepalive() {
        let mut idle = idle();
        assert_eq!(
            idle.on_keepalive_timer(at(10), at(0), false),
            TimerAction::Probe(at(12))
        );
        idle.on_heard();
        assert_eq!(
            idle.on_keepalive_timer(at(12), at(11), false),
            TimerAction::Rearm(at(21))
        );
        assert_eq!(
            idle.on_keepalive_timer(at(21), at(11), false),
            TimerAction::Probe(at(23))
        );
    }

    #[test]
    fn keepalive_does_not_probe_while_data_is_unacked() {
        let mut idle = idle();
        assert_eq!(
            idle.on_keepalive_timer(at(10), at(0), true),
            TimerAction::Rearm(at(12))
        );
        idle.keepalive = None;
        assert_eq!(
            idle.on_keepalive_timer(at(12), at(0), false),
            TimerAction::Stop
        );
    }

    #[test]
    fn user_timeout_counts_from_the_last_progress() {
        let idle = idle();
        assert_eq!(
            idle.on_user_timer(at(60), Some(at(7))),
            TimerAction::Rearm(at(67))
        );
        assert_eq!(idle.on_user_timer(at(60), None), TimerAction::Stop);
        let end = CloseReason::TimedOut { after: secs(60) };
        assert_eq!(
            idle.on_user_timer(at(67), Some(at(7))),
            TimerAction::Fail(end)
        );
    }

    #[test]
    fn idle_timeout_counts_from_the_last_packet() {
        let mut idle = idle();
        idle.on_heard();
        assert_eq!(
            idle.on_idle_timer(at(30), at(3)),
            TimerAction::Rearm(at(33))
        );
        assert_eq!(
            idle.on_idle_timer(at(33), at(3)),
            TimerAction::Fail(CloseReason::Idle { after: secs(30) })
        );
        idle.idle_timeout = None;
        assert_eq!(idle.on_idle_timer(at(99), at(3)), TimerAction::Stop);
    }
}
