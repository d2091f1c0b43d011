//! Decides when unauthenticated reports prove that the peer is gone (docs/WIRE.md, "ICMP").
//!
//! A firewall's `reject` rule sends the same ICMP error as a closed port, so a report only starts a
//! *suspicion*. The connection then probes the peer. Any authentic packet ends the suspicion, and
//! enough further reports end the connection.
//!
//! Hosts limit the rate of such reports, so with many connections most get none. A driver therefore
//! passes each connection's reports on to its other connections to the same endpoint.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::handshake::Handshake;
use super::{Connection, Phase};
use crate::config::TIMEOUT_MAX;
use crate::error::{CloseReason, Unreachable};
use crate::time::{Time, Timer};
use crate::wire::{PacketNumber, TruncatedNumber};

/// The fewest reports that end a connection. At most one is counted per probe.
const REPORTS_MIN: u8 = 4;
/// The fewest reports that end a connection if the last one is about another connection.
const SHARED_REPORTS_MIN: u8 = 3;
/// The shortest suspicion that a report about another connection can confirm. This connection sends
/// about six probes in that time, so random loss does not make a live peer look silent.
const SHARED_SUSPICION_MIN: Duration = Duration::from_millis(1_750);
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
/// After the peer has appeared at a new address, a closed port is no proof for this long. The peer
/// may have closed an earlier socket, while its packets from the latest are being lost.
const AFTER_ADDRESS_CHANGE: Duration = Duration::from_secs(30);
/// How long a connect still waits for a SYNACK after another connect to the same address has
/// failed. The server may have started in between.
const SHARED_REFUSAL_DELAY: Duration = Duration::from_secs(1);

/// An unauthenticated report that a peer is not there.
#[doc(hidden)]
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Absence {
    /// The peer's host sent ICMP port unreachable for an open connection.
    PortClosed,
    /// The peer sent UNKNOWN.
    Forgotten,
    /// A connect was refused.
    Refused,
    /// A connect met a routing error.
    Unreachable(Unreachable),
}

/// Identifies the remote endpoint to which an [`Absence`] applies.
#[doc(hidden)]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum PeerId {
    /// The destination of a connect.
    Address(SocketAddr),
    /// The peer's IP address and INCARNATION. The latter is public, so it is not enough by itself.
    Incarnation(IpAddr, u64),
}

/// The reports that one connection has received.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Reports {
    suspicion: Option<Box<Suspicion>>,
    /// The latest report about this connection, until the driver takes it.
    unshared: Option<Absence>,
    /// See [`Connection::prefer_fast_failure`].
    fails_fast: bool,
}

#[derive(Debug, Serialize, Deserialize)]
struct Suspicion {
    /// The time of the first report, moved forward by the long gaps between reports.
    since: Time,
    counted_at: Time,
    count: u8,
    latest: Absence,
    /// The next report is counted only if it quotes at least this packet number, so that the many
    /// reports for one burst count once. `None` from a counted report until the next probe.
    counts_from: Option<PacketNumber>,
    /// Whether any report was about this connection itself.
    is_direct: bool,
}

impl Reports {
    #[inline]
    pub(super) fn has_unshared(&self) -> bool {
        self.unshared.is_some()
    }
}

impl Connection {
    /// Makes port-unreachable errors end the connection within four RTTs, unless the application
    /// has set [`Config::with_unreachable_timeout`](crate::Config::with_unreachable_timeout). For
    /// layers that fail over to another peer.
    #[doc(hidden)]
    pub fn prefer_fast_failure(&mut self) {
        self.reports.fails_fast = true;
    }

    /// Takes the latest report about this connection, for [`Connection::handle_shared_absence`].
    #[doc(hidden)]
    #[inline]
    pub fn take_absence(&mut self) -> Option<(PeerId, Absence)> {
        let absence = self.reports.unshared.take()?;
        let peer = match absence {
            Absence::PortClosed | Absence::Forgotten => self.peer_incarnation()?,
            Absence::Refused | Absence::Unreachable(_) => PeerId::Address(self.remote()),
        };
        Some((peer, absence))
    }

    /// Returns the endpoint whose absence would affect this connection.
    #[doc(hidden)]
    pub fn peer_id(&self) -> Option<PeerId> {
        match self.phase {
            // Each link brings its own reports, and those about UDP do not apply to it.
            _ if self.is_over_tcp() => None,
            Phase::Open => self.peer_incarnation(),
            Phase::Opening if self.rendezvous.is_none() && self.awaits_syn_ack() => {
                Some(PeerId::Address(self.remote()))
            }
            _ => None,
        }
    }

    /// Returns whether the connection is open, and an authentic packet has arrived after `time`.
    #[doc(hidden)]
    pub fn has_heard_since(&self, time: Time) -> bool {
        self.phase == Phase::Open && self.idle.last_received_at > time
    }

    /// Handles a report about another connection with the same [`Connection::peer_id`]. An idle
    /// connection ignores it unless `is_repeated`, so that a single report causes few probes.
    #[doc(hidden)]
    pub fn handle_shared_absence(&mut self, now: Time, absence: Absence, is_repeated: bool) {
        self.advance(now);
        if self.phase == Phase::Opening {
            self.reports.suspect(now, absence);
            let due = now + SHARED_REFUSAL_DELAY;
            return self.timers.set_if_stopped(Timer::Liveness, due);
        }
        let is_spaced = match &self.reports.suspicion {
            Some(suspicion) => now >= suspicion.counted_at + self.probe_interval_min(false),
            None => is_repeated || self.is_in_flight(),
        };
        if self.phase == Phase::Open && is_spaced {
            self.count_report(now, absence, false);
            self.close_if_finished(now);
        }
    }

    /// Handles a report that quotes the packet with this number.
    pub(super) fn on_absence_reported(
        &mut self,
        now: Time,
        number: TruncatedNumber,
        absence: Absence,
    ) {
        if !self.is_outstanding(number) || (absence == Absence::PortClosed && self.is_over_tcp()) {
            return;
        }
        self.reports.unshared = Some(absence);
        let number = number.expand(self.recovery.next_number());
        let suspicion = self.reports.suspicion.as_ref();
        if suspicion.is_none_or(|it| it.counts_from.is_some_and(|from| number >= from)) {
            self.count_report(now, absence, true);
        }
    }

    /// Handles an ICMP error for a SYN, which fails the connect unless TCP can still succeed.
    pub(super) fn on_syn_refused(&mut self, now: Time, absence: Absence) {
        self.reports.unshared = Some(absence);
        if !self.defer_refusal(now, absence) {
            self.fail(self.absence_reason(absence));
        }
    }

    /// Fails the connection on a report that needs no confirmation.
    pub(super) fn fail_as_absent(&mut self, absence: Absence) {
        self.reports.unshared = Some(absence);
        self.fail(self.absence_reason(absence));
    }

    /// Ends the suspicion, because an authentic packet has arrived.
    #[inline]
    pub(super) fn clear_suspicion(&mut self) {
        if self.reports.suspicion.take().is_some() {
            self.timers.stop(Timer::Liveness);
        }
    }

    /// Requests the next probe, or fails a connect that another one's failure has left unanswered.
    pub(super) fn fire_liveness(&mut self, now: Time) {
        let Some(mut suspicion) = self.reports.suspicion.take() else {
            return;
        };
        if matches!(suspicion.latest, Absence::Refused | Absence::Unreachable(_)) {
            if self.awaits_syn_ack() && !self.defer_refusal(now, suspicion.latest) {
                self.fail(self.absence_reason(suspicion.latest));
            }
            return;
        }
        let interval = self.probe_interval(now, &suspicion);
        if now < suspicion.counted_at + SUSPICION_LAPSE + interval * 3 {
            let next = self.recovery.next_number();
            suspicion.counts_from.get_or_insert(next);
            self.wants.liveness = true;
            self.timers.set(Timer::Liveness, now + interval);
            self.reports.suspicion = Some(suspicion);
        }
    }

    fn count_report(&mut self, now: Time, absence: Absence, is_direct: bool) {
        let reports_min = if is_direct {
            REPORTS_MIN
        } else {
            SHARED_REPORTS_MIN
        };
        let timeout = self.suspicion_timeout(now, absence, is_direct);
        let interval = self.probe_interval_min(is_direct);
        let is_moving = !self.absence_timeout(absence).is_zero()
            && self.path.has_changed_within(now, AFTER_ADDRESS_CHANGE);
        let known = self.reports.suspicion.as_ref();
        let expected = known.map(|it| self.probe_interval(it.counted_at, it) * 2);
        let suspicion = self.reports.suspect(now, absence);
        let gap = now - suspicion.counted_at;
        suspicion.since += gap.saturating_sub(expected.unwrap_or_default().max(GAP_MAX));
        suspicion.count = suspicion.count.saturating_add(1);
        (suspicion.counted_at, suspicion.latest) = (now, absence);
        if suspicion.count >= reports_min && now >= suspicion.since + timeout && !is_moving {
            return self.fail(self.absence_reason(absence));
        }
        if is_direct {
            (suspicion.counts_from, suspicion.is_direct) = (None, true);
            // Start probing quickly. Later probes keep their longer interval.
            if suspicion.count < REPORTS_MIN {
                self.timers.set(Timer::Liveness, now + interval);
            }
        } else if suspicion.count == 1 {
            suspicion.counts_from = Some(self.recovery.next_number());
            // Spread the probes of many connections, which would overflow the peer's socket.
            let jitter = SLOW_PROBE_INTERVAL * u32::from(self.random.next().to_be_bytes()[0]) / 255;
            self.timers.set(Timer::Liveness, now + jitter);
        }
    }

    /// Returns how long a suspicion must have lasted for this report to confirm it.
    fn suspicion_timeout(&mut self, now: Time, absence: Absence, is_direct: bool) -> Duration {
        let mut timeout = self.absence_timeout(absence);
        if !is_direct {
            timeout = timeout
                .max(SHARED_SUSPICION_MIN)
                .max(self.recovery.pto() * 4);
        }
        match absence {
            Absence::PortClosed if self.try_tcp_first(now) => TIMEOUT_MAX,
            Absence::PortClosed => timeout.max(self.rejection_timeout()),
            _ => timeout,
        }
    }

    /// Returns how long reports of this kind must persist, by the configuration alone.
    pub(super) fn absence_timeout(&self, absence: Absence) -> Duration {
        // No firewall reload is expected on loopback, where a killed peer is the usual cause.
        let fails_fast = self.reports.fails_fast || self.remote().ip().to_canonical().is_loopback();
        match (absence, self.config.unreachable_timeout) {
            (Absence::PortClosed, Some(chosen)) => chosen,
            (Absence::PortClosed, None) if !fails_fast => self.config.unreachable_timeout(),
            _ => Duration::ZERO,
        }
    }

    fn probe_interval_min(&self, is_direct: bool) -> Duration {
        self.recovery
            .pto()
            .max(match is_direct && !self.is_secure() {
                true => PROBE_INTERVAL,
                false => SLOW_PROBE_INTERVAL,
            })
    }

    fn probe_interval(&self, now: Time, suspicion: &Suspicion) -> Duration {
        let backoff = ((now - suspicion.since) / 8).min(PROBE_INTERVAL_MAX);
        backoff.max(self.probe_interval_min(suspicion.is_direct))
    }

    pub(super) fn awaits_syn_ack(&self) -> bool {
        matches!(self.handshake, Handshake::SynSent(_))
    }

    fn peer_incarnation(&self) -> Option<PeerId> {
        let ip = self.remote().ip().to_canonical();
        Some(PeerId::Incarnation(ip, self.peer?.incarnation?))
    }

    pub(super) fn absence_reason(&self, absence: Absence) -> CloseReason {
        match absence {
            Absence::PortClosed => self.reset_reason(CloseReason::Gone),
            Absence::Forgotten => self.reset_reason(CloseReason::Forgotten),
            Absence::Refused => CloseReason::Refused,
            Absence::Unreachable(error) => CloseReason::Unreachable(error),
        }
    }
}

impl Reports {
    /// Returns the suspicion, and starts one if there is none.
    fn suspect(&mut self, now: Time, absence: Absence) -> &mut Suspicion {
        self.suspicion.get_or_insert_with(|| {
            Box::new(Suspicion {
                since: now,
                counted_at: now,
                count: 0,
                latest: absence,
                counts_from: None,
                is_direct: false,
            })
        })
    }
}
