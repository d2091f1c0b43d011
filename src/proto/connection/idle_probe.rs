//! Decides when to probe an idle connection.
//!
//! The probe refreshes NAT and firewall state, and draws an ICMP error or UNKNOWN from a host whose
//! process has ended. Unlike keep-alive, it never ends a connection because of silence.
//!
//! | Situation | Delay before the next probe |
//! |---|---|
//! | Idle | The configured interval |
//! | A request awaits its response | 1 s, doubling up to the interval |
//! | The last probe was not answered | 1 s, doubling up to four intervals |

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Connection;
use crate::time::{Deadline, Time, Timer};

/// The first delay after a request or an unanswered probe.
const FIRST_DELAY: Duration = Duration::from_secs(1);
/// Unanswered probes back off to this many intervals.
const BACKOFF_INTERVALS: u32 = 4;
/// Deadlines are rounded up to this fraction of the delay, so that connections share wakeups. A
/// coarser grid would make bursts that overflow a default socket buffer.
const GRID_STEPS: u64 = 256;

/// The state of the idle probe of one connection.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct IdleProbe {
    /// The delay from the last packet received or probe sent, including jitter.
    delay: Duration,
    /// The same for an idle connection.
    idle_delay: Duration,
    sent_at: Time,
    /// Probes sent since the peer was last heard.
    unanswered: u8,
    /// Probes sent since a request, or `None` if no response is expected.
    since_request: Option<u8>,
    /// Whether data from this side counts as a request: it connected, or it sent data first.
    is_requester: bool,
}

impl IdleProbe {
    pub(super) fn new(is_client: bool) -> Self {
        IdleProbe {
            delay: Duration::ZERO,
            idle_delay: Duration::ZERO,
            sent_at: Time::ZERO,
            unanswered: 0,
            since_request: None,
            is_requester: is_client,
        }
    }

    /// Whether a probe has been sent since the peer was last heard.
    pub(super) fn is_unanswered(&self) -> bool {
        self.unanswered > 0
    }

    /// Scales `interval` by a random factor from 0.9 to 1.1.
    pub(super) fn draw_delay(&mut self, interval: Duration, random: u64) {
        self.idle_delay = super::handshake::jittered(interval, random.to_be_bytes()[0]);
        self.update_delay();
    }

    pub(super) fn on_heard(&mut self) {
        if std::mem::take(&mut self.unanswered) > 0 {
            self.update_delay();
        }
    }

    pub(super) fn on_data_sent(&mut self, has_received_data: bool) {
        self.is_requester |= !has_received_data;
        if self.is_requester && self.since_request.replace(0) != Some(0) {
            self.update_delay();
        }
    }

    pub(super) fn on_data_received(&mut self) {
        if self.since_request.take().is_some() {
            self.update_delay();
        }
    }

    fn update_delay(&mut self) {
        let doubled = |times: u8| FIRST_DELAY.min(self.idle_delay) * (1 << times.min(24));
        self.delay = match (self.unanswered, self.since_request) {
            (0, None) => self.idle_delay,
            (0, Some(probes)) => doubled(probes).min(self.idle_delay),
            (probes, _) => doubled(probes - 1).min(self.idle_delay * BACKOFF_INTERVALS),
        };
    }

    fn due(&self, heard_at: Time) -> Time {
        let due = (heard_at.max(self.sent_at) + self.delay).as_nanos();
        let step = ((Time::ZERO + self.delay).as_nanos() / GRID_STEPS).next_power_of_two();
        Time::from_nanos(due.saturating_add(step - 1) & !(step - 1))
    }
}

impl Connection {
    /// Returns when the next idle probe is due, if this connection needs one.
    pub(super) fn idle_probe_deadline(&self) -> Option<Deadline> {
        self.config.idle_probe()?;
        // The probe timeout already watches a peer that owes an acknowledgement of data.
        let is_idle = !(self.is_in_flight() && self.has_data_outstanding());
        // After the peer's FIN or a drop, no reader waits. Responses would defeat an idle timeout.
        let is_useful =
            !self.recv_half.is_complete() && !self.released && self.idle.idle_timeout.is_none();
        (is_idle && is_useful && self.is_confirmed()).then(|| Deadline {
            at: self.idle_probe.due(self.idle.heard_at).max(self.latest),
            why: Timer::KeepAlive,
        })
    }

    /// Requests an idle probe if one is due.
    pub(super) fn fire_idle_probe(&mut self, now: Time) {
        if self.idle_probe_deadline().is_none_or(|due| due.at > now) {
            return;
        }
        let probe = &mut self.idle_probe;
        probe.sent_at = now;
        probe.unanswered = probe.unanswered.saturating_add(1);
        probe.since_request = probe.since_request.map(|probes| probes.saturating_add(1));
        self.draw_idle_probe_delay();
        self.wants.liveness = true;
    }

    pub(super) fn draw_idle_probe_delay(&mut self) {
        if let Some(interval) = self.config.idle_probe() {
            self.idle_probe.draw_delay(interval, self.random.next());
        }
    }
}
