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
//!
//! A write counts as a request only while the peer tends to respond, or if the application then
//! starts to wait for data. A sensor's readings would otherwise cost three probes each. If a read is
//! pending all the time, nothing tells a request from the readings before it.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::feed::{self, Feed};
use crate::reach::context::{Context, Situation, Stage};
use crate::time::{Nanos, Time};

/// The delay before the first idle probe after this side has sent a request, or after a probe has
/// gone unanswered.
const FIRST_DELAY: Nanos = Nanos::of(Duration::from_secs(1));
/// While probes go unanswered, their delay doubles up to this multiple of the configured interval.
const BACKOFF_INTERVALS: u64 = 4;
/// How many requests may go without a response on a new connection, before its writes no longer count
/// as requests. Each response allows one more, up to the maximum.
const CREDIT_INITIAL: u8 = 2;
const CREDIT_MAX: u8 = 8;
/// Deadlines are rounded up to a grid with about this many steps per delay, so that connections
/// share wakeups. A coarser grid would send so many probes at once that they overflow a default
/// socket buffer.
const GRID_STEPS: u64 = 128;

/// The state of the idle probe of one connection.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::reach) struct IdleProbe {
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
    /// How many more requests get early probes if none gets a response. A request has gone without
    /// one if a probe separates it from the next, so the writes of one request count once.
    credit: u8,
    /// Whether data sent by this side is treated as a request that expects a response. This is true
    /// for the client, and for a server that sent data before it received any.
    is_requester: bool,
    /// Whether a read has found nothing since data last arrived.
    is_waiting: bool,
    feed: Feed,
}

impl IdleProbe {
    pub(in crate::reach) fn new(is_client: bool) -> Self {
        IdleProbe {
            delay: Nanos::ZERO,
            idle_delay: Nanos::ZERO,
            sent_at: Time::ZERO,
            unanswered: 0,
            since_request: None,
            credit: CREDIT_INITIAL,
            is_requester: is_client,
            is_waiting: false,
            feed: Feed::default(),
        }
    }

    /// Returns whether a probe has been sent since the last packet from the peer.
    pub(in crate::reach) fn is_unanswered(&self) -> bool {
        self.unanswered > 0
    }

    /// Sets the delay to the configured interval plus up to 10% of jitter. The jitter is never
    /// negative, because the default of 15 s is the minimum that RFC 8085 s3.5 allows.
    pub(in crate::reach) fn randomize_delay(&mut self, cx: &mut Context<'_>) {
        if let Some(interval) = cx.is.idle_probe.map(Nanos::of) {
            let jitter = u64::from(cx.random.next().to_be_bytes()[0]);
            self.idle_delay = interval + interval / 10 * jitter / 255;
            self.update_delay();
        }
    }

    pub(in crate::reach) fn on_probe(&mut self, cx: &mut Context<'_>) {
        self.sent_at = cx.is.now;
        self.feed.on_probe();
        self.unanswered = self.unanswered.saturating_add(1);
        self.since_request = self.since_request.map(|probes| probes.saturating_add(1));
        self.randomize_delay(cx);
    }

    /// Returns when the next idle probe is due, if the connection needs one.
    pub(in crate::reach) fn deadline(&self, heard_at: Time, is: &Situation) -> Option<Time> {
        is.idle_probe?;
        // While data is in flight, the probe timeout already monitors the peer.
        let is_monitored = is.has_data && is.packets_in_flight > 0;
        // After the peer's FIN, or once the stream is dropped, no reader is waiting.
        let has_reader = !is.inbound.is_complete && !is.is_released;
        let is_useful = has_reader && !is_monitored && is.stage == Stage::Confirmed;
        is_useful.then(|| self.due(heard_at, is.has_data).max(is.now))
    }

    #[inline]
    pub(in crate::reach) fn on_received(&mut self) {
        if std::mem::take(&mut self.unanswered) > 0 {
            self.update_delay();
        }
    }

    /// Records a DATA packet. One with `is_fin` is always a request, because no write follows it.
    pub(in crate::reach) fn on_data_sent(&mut self, has_received_data: bool, is_fin: bool) {
        self.is_requester |= !has_received_data;
        if !self.is_requester {
            return;
        }
        let earlier = self.since_request.replace(0);
        if earlier != Some(0) {
            self.feed.on_request();
        } else if !is_fin {
            return;
        }
        let is_ignored = earlier.is_some_and(|probes| probes > 0);
        self.credit = (self.credit.saturating_sub(is_ignored.into())).max(is_fin.into());
        self.update_delay();
    }

    /// Records a read that has found no data. The request before it may still be waiting to be sent.
    #[inline]
    pub(in crate::reach) fn on_read_blocked(&mut self) {
        if !std::mem::replace(&mut self.is_waiting, true) && self.credit < CREDIT_INITIAL {
            self.credit = CREDIT_INITIAL;
            self.update_delay();
        }
    }

    #[inline]
    pub(in crate::reach) fn on_data_received(&mut self, now: Time) {
        self.is_waiting = false;
        if self.since_request.take().is_some() {
            self.credit = CREDIT_MAX.min(self.credit + 1);
            self.feed.on_response(now);
            self.update_delay();
        }
    }

    /// Records the end of one of the peer's writes. Call it after [`Self::on_data_received`].
    pub(in crate::reach) fn on_push(&mut self, now: Time) {
        if self.feed.on_push(now) {
            self.update_delay();
        }
    }

    pub(in crate::reach) fn on_outage(&mut self) {
        self.feed.on_outage();
    }

    fn update_delay(&mut self) {
        let doubled = |times: u8| FIRST_DELAY.min(self.idle_delay) * (1 << times.min(24));
        let since_request = self.since_request.filter(|_| self.credit > 0);
        self.delay = match (self.unanswered, since_request) {
            (0, None) if self.feed.is_steady() => Nanos::of(feed::PAUSE_MAX).min(self.idle_delay),
            (0, None) => self.idle_delay,
            (0, Some(probes)) => doubled(probes).min(self.idle_delay),
            (probes, _) => doubled(probes - 1).min(self.idle_delay * BACKOFF_INTERVALS),
        };
    }

    /// Returns a time before which no idle probe is due.
    #[inline]
    pub(in crate::reach) fn earliest(&self, heard_at: Time) -> Time {
        heard_at.plus(self.delay.min(self.idle_delay))
    }

    /// Returns when the next idle probe is due. While data is waiting to be sent, the delay is the
    /// full configured interval, because zero-window probes already monitor the peer.
    fn due(&self, heard_at: Time, has_unsent_data: bool) -> Time {
        let delay = if has_unsent_data {
            self.idle_delay
        } else {
            self.delay
        };
        let due = heard_at.max(self.sent_at).plus(delay).as_nanos();
        let step = (delay.0 / GRID_STEPS).next_power_of_two();
        Time::from_nanos(due.saturating_add(step - 1) & !(step - 1))
    }
}
