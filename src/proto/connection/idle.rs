//! Keep-alive (RFC 1122 s4.2.3.6), the idle timeout, and the user timeout (RFC 5482).
//!
//! Packets only update timestamps, so that no timer is reset per packet. When a timer fires, it
//! checks those timestamps, and is set again if it is not really due.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::config::Keepalive;
use crate::error::CloseReason;
use crate::time::Time;

/// The timestamps and settings that decide when an unresponsive peer times out.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Idle {
    /// When the last valid packet arrived from the peer.
    pub last_received_at: Time,
    /// The last time that the peer acknowledged a new packet, or that this side sent a packet while
    /// no other was in flight.
    pub progress_at: Time,
    /// When the peer last acknowledged bytes of the stream.
    pub advanced_at: Time,
    /// When the connection opened, or last received data or sent a datagram.
    pub used_at: Time,
    /// A datagram was sent, and nothing has been acknowledged since.
    pub has_unacked_datagram: bool,
    /// Whether data was outstanding at the last poll for transmits.
    pub was_outstanding: bool,
    /// The idle timeout negotiated in the handshake.
    pub idle_timeout: Option<Duration>,
    pub user_timeout: Option<Duration>,
    pub keepalive: Option<Keepalive>,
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

impl Idle {
    /// Creates the state with all timestamps at `now`.
    pub(super) fn new(
        now: Time,
        user_timeout: Option<Duration>,
        keepalive: Option<Keepalive>,
    ) -> Self {
        Idle {
            last_received_at: now,
            progress_at: now,
            advanced_at: now,
            used_at: now,
            has_unacked_datagram: false,
            was_outstanding: false,
            idle_timeout: None,
            user_timeout,
            keepalive,
            probes: 0,
        }
    }

    /// Records a valid packet from the peer.
    pub(super) fn on_received(&mut self, now: Time) {
        self.last_received_at = now;
        self.probes = 0;
    }

    /// Handles the idle timer.
    pub(super) fn on_idle_timer(&self, now: Time) -> TimerAction {
        let Some(after) = self.idle_timeout else {
            return TimerAction::Stop;
        };
        let due = self.last_received_at + after;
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

    /// Handles the keep-alive timer. `unacked` is true if stream data is unacknowledged. Probing
    /// does not start in that case, because retransmissions and the user timeout already monitor
    /// the peer.
    pub(super) fn on_keepalive_timer(&mut self, now: Time, unacked: bool) -> TimerAction {
        let Some(keepalive) = self.keepalive else {
            return TimerAction::Stop;
        };
        let due = self.last_received_at + keepalive.idle;
        if now < due {
            return TimerAction::Rearm(due);
        }
        if self.probes >= keepalive.count {
            return TimerAction::Fail(CloseReason::KeepAlive {
                probes: self.probes,
            });
        }
        if unacked && self.probes == 0 {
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
    fn idle() -> Idle {
        let keepalive = Keepalive {
            idle: secs(10),
            interval: secs(2),
            count: 3,
        };
        let mut idle = Idle::new(Time::ZERO, Some(secs(60)), Some(keepalive));
        idle.idle_timeout = Some(secs(30));
        idle
    }

    #[test]
    fn keepalive_fails_after_configured_unanswered_probes() {
        let mut idle = idle();
        idle.on_received(at(5));
        assert_eq!(
            idle.on_keepalive_timer(at(10), false),
            TimerAction::Rearm(at(15))
        );
        for (now, next) in [(15, 17), (17, 19), (19, 21)] {
            assert_eq!(
                idle.on_keepalive_timer(at(now), false),
                TimerAction::Probe(at(next))
            );
        }
        let end = CloseReason::KeepAlive { probes: 3 };
        assert_eq!(
            idle.on_keepalive_timer(at(21), false),
            TimerAction::Fail(end)
        );
    }

    #[test]
    fn received_packet_restarts_keepalive() {
        let mut idle = idle();
        assert_eq!(
            idle.on_keepalive_timer(at(10), false),
            TimerAction::Probe(at(12))
        );
        idle.on_received(at(11));
        assert_eq!(
            idle.on_keepalive_timer(at(12), false),
            TimerAction::Rearm(at(21))
        );
        assert_eq!(
            idle.on_keepalive_timer(at(21), false),
            TimerAction::Probe(at(23))
        );
    }

    #[test]
    fn keepalive_does_not_probe_while_data_is_unacked() {
        let mut idle = idle();
        assert_eq!(
            idle.on_keepalive_timer(at(10), true),
            TimerAction::Rearm(at(12))
        );
        idle.keepalive = None;
        assert_eq!(idle.on_keepalive_timer(at(12), false), TimerAction::Stop);
    }

    #[test]
    fn user_timeout_counts_from_the_last_progress() {
        let mut idle = idle();
        idle.progress_at = at(7);
        assert_eq!(
            idle.on_user_timer(at(60), Some(idle.progress_at)),
            TimerAction::Rearm(at(67))
        );
        assert_eq!(idle.on_user_timer(at(60), None), TimerAction::Stop);
        let end = CloseReason::TimedOut { after: secs(60) };
        assert_eq!(
            idle.on_user_timer(at(67), Some(idle.progress_at)),
            TimerAction::Fail(end)
        );
    }

    #[test]
    fn idle_timeout_counts_from_the_last_packet() {
        let mut idle = idle();
        idle.on_received(at(3));
        assert_eq!(idle.on_idle_timer(at(30)), TimerAction::Rearm(at(33)));
        assert_eq!(
            idle.on_idle_timer(at(33)),
            TimerAction::Fail(CloseReason::Idle { after: secs(30) })
        );
        idle.idle_timeout = None;
        assert_eq!(idle.on_idle_timer(at(99)), TimerAction::Stop);
    }
}
