//! Decides when unauthenticated reports prove that the peer is gone (docs/spec/WIRE.md, "ICMP").
//!
//! A firewall's `reject` rule sends the same ICMP error as a closed port, so a report only starts a
//! *suspicion*. The connection then probes the peer. Any authentic packet ends the suspicion, and
//! enough further reports end the connection.
//!
//! Hosts limit the rate of such reports, so with many connections most get none. A driver therefore
//! passes each connection's reports on to its other connections to the same endpoint.
//!
//! Processes at one address cannot do that, and each gets only a few errors, far apart. A suspicion
//! is *sparse* if no report closely follows another, and several of those in one silence end the
//! connection too. A firewall that rejects for a moment answers a run of probes, so it starts the
//! count again.
//!
//! Invariant: only a report ends a connection, and never the silence after one.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::reach::context::{Context, Situation};
use crate::time::{Time, Timer};
use crate::wire::PacketNumber;

/// The fewest reports that end a connection. At most one is counted per probe.
const REPORTS_MIN: u8 = 4;
/// The fewest sparse suspicions that end a connection. A firewall may reject both when it stops and
/// when it starts.
const SPARSE_MIN: u8 = 4;
/// In secure mode, the least time from the first report to the last. Shared reports and a
/// connection's own are not spaced from each other, so their count does not ensure it.
const SECURE_SUSPICION_MIN: Duration = Duration::from_millis(900);
/// The fewest reports that end a connection if the last one is about another connection.
const SHARED_REPORTS_MIN: u8 = 3;
/// The shortest suspicion that a report about another connection can confirm. This connection sends
/// about six probes in that time, so random loss does not make a live peer look silent.
const SHARED_SUSPICION_MIN: Duration = Duration::from_millis(1_750);
/// A report is shared only if it follows its packet within this time. Behind a longer queue, the
/// first probe of a healthy connection could not be answered before its suspicion is confirmed.
pub(super) const SHARED_DELAY_MAX: Duration =
    SHARED_SUSPICION_MIN.saturating_sub(SLOW_PROBE_INTERVAL);

/// The minimum time between probes. A report may only mean that the peer's NAT port has changed. In
/// that case the peer sends a probe from its new port after this long without data, and the
/// interval lets that probe arrive before repeated reports end the connection.
const PROBE_INTERVAL: Duration = Duration::from_millis(10);
/// The minimum time between probes in secure mode, where forged reports must not end a connection
/// whose peer is only slow. It also applies after a report about another connection.
const SLOW_PROBE_INTERVAL: Duration = Duration::from_millis(300);
/// The interval between probes grows with the age of the suspicion, up to this.
const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(15);
/// A suspicion ends if no report arrives for this long, plus three probe intervals.
const SUSPICION_LAPSE: Duration = Duration::from_secs(5);
/// A gap between two reports counts toward the unreachable timeout for at most this long, or two
/// probe intervals. Linux sends one error per second, so a longer gap is no evidence of a closed port.
const GAP_MAX: Duration = Duration::from_millis(1_250);

/// The connection that a report is about.
#[derive(Clone, Copy, Debug)]
pub(in crate::reach) enum Source {
    /// This one. The report quotes the packet with this number.
    Own(PacketNumber),
    /// Another one to the same peer.
    Shared { is_repeated: bool },
}

impl Source {
    /// Returns whether the report is new evidence. An idle connection ignores a single shared
    /// report, so that one causes few probes.
    pub(super) fn counts(self, suspicion: Option<&Suspicion>, is: &Situation) -> bool {
        match (self, suspicion) {
            (Source::Own(_), None) => true,
            (Source::Own(number), Some(it)) => it.counts_from.is_some_and(|from| number >= from),
            (Source::Shared { is_repeated }, None) => is_repeated || is.packets_in_flight > 0,
            (Source::Shared { .. }, Some(it)) => is.now >= it.counted_at + interval_min(false, is),
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Suspicion {
    /// The time of the first report, moved forward by the long gaps between reports.
    since: Time,
    counted_at: Time,
    count: u8,
    /// The next report is counted only if it quotes at least this packet number, so that the many
    /// reports for one burst count once. `None` from a counted report until the next probe.
    counts_from: Option<PacketNumber>,
    /// Whether any report was about this connection itself.
    is_direct: bool,
    /// Whether a report has followed another within [`GAP_MAX`].
    has_run: bool,
    earlier: Option<Sparse>,
}

/// The sparse suspicions that have lapsed in a row.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Sparse {
    since: Time,
    count: u8,
}

impl Suspicion {
    pub(super) fn new(now: Time, earlier: Option<Sparse>) -> Self {
        Suspicion {
            since: now,
            counted_at: now,
            count: 0,
            counts_from: None,
            is_direct: false,
            has_run: false,
            earlier,
        }
    }

    pub(super) fn is_confirmed(&self) -> bool {
        self.count >= REPORTS_MIN && self.counted_at >= self.since + SECURE_SUSPICION_MIN
    }

    /// Returns whether the next timer sends a probe. After a sparse suspicion, one follows each report.
    /// More would take the errors that other processes wait for.
    pub(super) fn wants_probe(&self) -> bool {
        self.has_run || self.earlier.is_none() || self.counts_from.is_none()
    }

    /// Returns what remains of a suspicion that has lapsed.
    pub(super) fn into_sparse(self) -> Option<Sparse> {
        let (since, count) = self
            .earlier
            .map_or((self.since, 0), |it| (it.since, it.count));
        let count = count.saturating_add(1);
        (!self.has_run).then_some(Sparse { since, count })
    }

    /// Counts a report, and schedules the next probe. Returns true if enough reports have persisted
    /// for `limit`.
    pub(super) fn count(
        &mut self,
        source: Source,
        limit: Option<Duration>,
        cx: &mut Context<'_>,
    ) -> bool {
        let (is, now) = (&cx.is, cx.is.now);
        let gap_max = (self.interval(self.counted_at, is) * 2).max(GAP_MAX);
        self.has_run |= self.count > 0 && now <= self.counted_at + GAP_MAX;
        self.since += (now - self.counted_at).saturating_sub(gap_max);
        (self.count, self.counted_at) = (self.count.saturating_add(1), now);
        let (reports_min, time_min) = match source {
            Source::Own(_) => {
                (self.counts_from, self.is_direct) = (None, true);
                // Start probing quickly. Later probes keep their longer interval.
                if self.earlier.is_some() && !self.has_run {
                    // Even a short rejection must show its run, also in secure mode.
                    (cx.timers).set(Timer::Liveness, now + is.pto.max(PROBE_INTERVAL));
                } else if self.count < REPORTS_MIN {
                    cx.timers.set(Timer::Liveness, now + interval_min(true, is));
                }
                (REPORTS_MIN, SECURE_SUSPICION_MIN * u32::from(is.is_secure))
            }
            Source::Shared { .. } => {
                if self.count == 1 {
                    self.counts_from = Some(is.next_number);
                    // Spread the probes of many connections, which would overflow the peer's socket.
                    let share = u32::from(cx.random.next().to_be_bytes()[0]);
                    (cx.timers).set(Timer::Liveness, now + SLOW_PROBE_INTERVAL * share / 255);
                }
                (SHARED_REPORTS_MIN, SHARED_SUSPICION_MIN.max(is.pto * 4))
            }
        };
        let since = match self.earlier {
            Some(earlier) if earlier.count >= SPARSE_MIN - 1 => earlier.since,
            _ if self.count >= reports_min => self.since,
            _ => return false,
        };
        limit.is_some_and(|it| now >= since + it.max(time_min))
    }

    /// Handles the time for a probe. Returns false if the suspicion has lapsed instead.
    pub(super) fn on_timer(&mut self, cx: &mut Context<'_>) -> bool {
        let (now, interval) = (cx.is.now, self.interval(cx.is.now, &cx.is));
        let lasts = now < self.counted_at + SUSPICION_LAPSE + interval * 3;
        if lasts {
            self.counts_from.get_or_insert(cx.is.next_number);
            cx.timers.set(Timer::Liveness, now + interval);
        }
        lasts
    }

    fn interval(&self, at: Time, is: &Situation) -> Duration {
        let backoff = ((at - self.since) / 8).min(PROBE_INTERVAL_MAX);
        backoff.max(interval_min(self.is_direct, is))
    }
}

fn interval_min(is_direct: bool, is: &Situation) -> Duration {
    is.pto.max(match is_direct && !is.is_secure {
        true => PROBE_INTERVAL,
        false => SLOW_PROBE_INTERVAL,
    })
}
