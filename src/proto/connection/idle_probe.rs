//! Decides when to probe an idle connection.
//!
//! The probe refreshes NAT and firewall state. If the peer's process has ended, the probe triggers
//! an ICMP error or an UNKNOWN packet. Unlike with keep-alive, unanswered probes never end a
//! connection.
//!
//! | Situation | Delay before the next probe |
//! |---|---|
//! | Idle | The configured interval |
//! | A request awaits its response | 1 s, doubling up to the interval |
//! | A [`feed`] has stopped | 1.25 s, once |
//! | The last probe was not answered | 1 s, doubling up to four intervals |

mod feed;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use self::feed::Feed;
use super::{Connection, Phase};
use crate::time::{Deadline, Nanos, Time, Timer};

/// The delay before the first idle probe after this side has sent a request, or after a probe has
/// gone unanswered.
const FIRST_DELAY: Nanos = Nanos::of(Duration::from_secs(1));
/// While probes go unanswered, their delay doubles up to this multiple of the configured interval.
const BACKOFF_INTERVALS: u64 = 4;
/// Deadlines are rounded up to a grid with about this many steps per delay, so that connections
/// share wakeups. A coarser grid would send so many probes at once that they overflow a default
/// socket buffer.
const GRID_STEPS: u64 = 128;

/// The state of the idle probe of one connection.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct IdleProbe {
    /// The time until the next probe, including jitter. It counts from the last packet received or
    /// the last probe sent, whichever is later.
    delay: Nanos,
    /// The configured interval, including jitter.
    idle_delay: Nanos,
    sent_at: Time,
    /// The number of probes sent since the last packet from the peer.
    unanswered: u8,
    /// The number of probes sent since this side's last request, or `None` if no response is
    /// expected.
    since_request: Option<u8>,
    /// Whether data sent by this side is treated as a request that expects a response. This is true
    /// for the client, and for a server that sent data before it received any.
    is_requester: bool,
    feed: Feed,
}

impl IdleProbe {
    pub(super) fn new(is_client: bool) -> Self {
        IdleProbe {
            delay: Nanos::ZERO,
            idle_delay: Nanos::ZERO,
            sent_at: Time::ZERO,
            unanswered: 0,
            since_request: None,
            is_requester: is_client,
            feed: Feed::default(),
        }
    }

    /// Returns whether a probe has been sent since the last packet from the peer.
    pub(super) fn is_unanswered(&self) -> bool {
        self.unanswered > 0
    }

    /// Sets the delay to `interval` plus up to 10% of jitter. The jitter is never negative, because
    /// the default interval of 15 s is the minimum that RFC 8085 s3.5 allows.
    pub(super) fn randomize_delay(&mut self, interval: Duration, random: u64) {
        let interval = Nanos::of(interval);
        self.idle_delay = interval + interval / 10 * u64::from(random.to_be_bytes()[0]) / 255;
        self.update_delay();
    }

    pub(super) fn on_received(&mut self) {
        if std::mem::take(&mut self.unanswered) > 0 {
            self.update_delay();
        }
    }

    pub(super) fn on_data_sent(&mut self, has_received_data: bool) {
        self.is_requester |= !has_received_data;
        if self.is_requester && self.since_request.replace(0) != Some(0) {
            self.feed.on_request();
            self.update_delay();
        }
    }

    pub(super) fn on_data_received(&mut self, now: Time) {
        if self.since_request.take().is_some() {
            self.feed.on_response(now);
            self.update_delay();
        }
    }

    /// Records the end of one of the peer's writes. Call it after [`Self::on_data_received`].
    pub(super) fn on_push(&mut self, now: Time) {
        if self.feed.on_push(now) {
            self.update_delay();
        }
    }

    pub(super) fn on_outage(&mut self) {
        self.feed.on_outage();
    }

    fn update_delay(&mut self) {
        let doubled = |times: u8| FIRST_DELAY.min(self.idle_delay) * (1 << times.min(24));
        self.delay = match (self.unanswered, self.since_request) {
            (0, None) if self.feed.is_steady() => Nanos::of(feed::PAUSE_MAX).min(self.idle_delay),
            (0, None) => self.idle_delay,
            (0, Some(probes)) => doubled(probes).min(self.idle_delay),
            (probes, _) => doubled(probes - 1).min(self.idle_delay * BACKOFF_INTERVALS),
        };
    }

    /// Returns a time before which no idle probe is due.
    #[inline]
    pub(super) fn earliest(&self, last_received_at: Time) -> Time {
        last_received_at.plus(self.delay.min(self.idle_delay))
    }

    /// Returns when the next idle probe is due. While data is waiting to be sent, the delay is the
    /// full configured interval, because zero-window probes already monitor the peer.
    fn due(&self, last_received_at: Time, has_unsent_data: bool) -> Time {
        let delay = if has_unsent_data {
            self.idle_delay
        } else {
            self.delay
        };
        let due = last_received_at.max(self.sent_at).plus(delay).as_nanos();
        let step = (delay.0 / GRID_STEPS).next_power_of_two();
        Time::from_nanos(due.saturating_add(step - 1) & !(step - 1))
    }
}

impl Connection {
    /// Returns when the next idle probe is due, if this connection needs one.
    #[inline(never)]
    pub(super) fn idle_probe_deadline(&self) -> Option<Deadline> {
        self.config.idle_probe()?;
        // While data is in flight, the probe timeout already monitors the peer.
        let has_data = self.has_data_outstanding();
        if has_data && self.is_in_flight() {
            return None;
        }
        // After the peer's FIN, or once the stream is dropped, no reader is waiting, so a probe is
        // useless. Do not probe if an idle timeout is set either, because the responses would keep
        // that timeout from expiring.
        let is_useful =
            !self.recv_half.is_complete() && !self.released && self.idle.idle_timeout.is_none();
        (is_useful && self.is_confirmed()).then(|| Deadline {
            at: self
                .idle_probe
                .due(self.idle.last_received_at, has_data)
                .max(self.latest),
            why: Timer::KeepAlive,
        })
    }

    /// Returns whether no timer remains except for the idle probe, which never stops by itself.
    #[doc(hidden)]
    pub fn is_at_rest(&self) -> bool {
        let awaits_ack = self.is_in_flight() && !self.idle_probe.is_unanswered();
        let is_busy = awaits_ack || self.has_data_outstanding() || self.acks.is_pending();
        self.phase == Phase::Closed || (!is_busy && self.timers.next().is_none())
    }

    /// Requests an idle probe if one is due.
    pub(super) fn fire_idle_probe(&mut self, now: Time) {
        if self.idle_probe_deadline().is_none_or(|due| due.at > now) {
            return;
        }
        let probe = &mut self.idle_probe;
        probe.sent_at = now;
        probe.feed.on_probe();
        probe.unanswered = probe.unanswered.saturating_add(1);
        probe.since_request = probe.since_request.map(|probes| probes.saturating_add(1));
        self.randomize_idle_probe_delay();
        self.wants.liveness = true;
    }

    pub(super) fn randomize_idle_probe_delay(&mut self) {
        if let Some(interval) = self.config.idle_probe() {
            self.idle_probe
                .randomize_delay(interval, self.random.next());
        }
    }
}
