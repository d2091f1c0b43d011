//! Decides when evidence proves that the peer is gone.
//!
//! | Evidence | Other possible cause | Must persist for |
//! |---|---|---|
//! | UNKNOWN | In a pool, another server; in secure mode, a forgery | In a pool, a client's search; in secure mode, four probes |
//! | ICMP port unreachable | A firewall's reload; in a pool, another server | The unreachable timeout, and a client's search |
//! | A FIN on the link, and no new link | A restart | The unreachable timeout |
//! | Only resets of links | A firewall | 30 s, or a chosen unreachable timeout |
//! | Silence | Anything | The peer, user, idle or keep-alive timeout |
//!
//! A NAT that has lost its table rejects a server's packets until the client sends one. So unless the
//! application has chosen a time, a server also waits until the client has missed an idle probe.
//!
//! If both sides allow TCP, ICMP errors count at a client only once a link has failed too. A server
//! waits longer for them and for resets, because an idle client notices a block late. After the end
//! of a link, UNKNOWN on a new one or a FIN needs at least 2 s, except at a plaintext client that
//! never uses UDP. Where the unreachable timeout defaults to zero, resets need no time either.
//!
//! Any valid packet from the peer clears all evidence. Invariant: what happens on a candidate counts
//! only once the carrier in use has ended.

mod absence;
mod suspicion;
mod timeouts;

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::absence::{Absence, PeerId};
pub(super) use self::suspicion::Source;
use self::suspicion::{SHARED_DELAY_MAX, Sparse, Suspicion};
use self::timeouts::{Timeouts, TimerAction};
use super::carrier::LinkError;
use super::context::{Action, Context, Situation, Stage};
use super::progress::Progress;
use crate::config::Config;
use crate::error::{CloseReason, Unreachable};
use crate::time::{Time, Timer};
use crate::timers::Timers;

/// How long a peer gets to use the other transport or a new link. It covers one lost SYN.
const SWITCH_MIN: Duration = Duration::from_secs(2);
/// How long resets alone are tolerated. A busy process that is killed has unread data, so its
/// kernel sends no FIN, and this is also the time to notice that.
const RESETS_DEFAULT: Duration = Duration::from_secs(30);
/// How long a server waits for an idle client, which notices a block or a NAT's new port only at its
/// next idle probe. It covers the default interval, its jitter and two lost probes.
const IDLE_CLIENT_DEFAULT: Duration = Duration::from_secs(20);
/// The same on loopback, and the minimum if the application has chosen a time.
const IDLE_CLIENT_MIN: Duration = Duration::from_secs(3);
/// How long a connect still waits for a SYNACK after another connect to the same address has
/// failed. The server may have started in between.
const WAIT_AFTER_OTHER_CONNECT_FAILS: Duration = Duration::from_secs(1);
/// How many links may fail for lack of descriptors before TCP counts as failed.
const BUSY_TRIES: u8 = 8;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Evidence {
    Unknown,
    Icmp,
    Fin,
    Resets,
}

/// Why a report may not mean that the peer is gone.
#[derive(Clone, Copy, Debug)]
pub(super) struct Excuses {
    /// This client can fall back to TCP.
    pub may_fall_back: bool,
    /// The client of this server can.
    pub peer_may_fall_back: bool,
    /// The peer has recently appeared at a new address, and may have closed an earlier socket.
    pub has_moved: bool,
    /// When the peer was last heard. An idle one sends nothing until its next probe.
    pub heard_at: Time,
    /// This client may yet find its server in a pool.
    pub is_searching: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Failure {
    pub(super) timeouts: Timeouts,
    /// A closed port needs no time, unless the application has chosen one.
    pub(super) fails_fast: bool,
    pub(super) is_client: bool,
    /// The latest report about this connection, until the driver passes it to the others.
    pub(super) unshared: Option<Absence>,
    record: Option<Box<Record>>,
}

/// The evidence since the last valid packet from the peer.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Record {
    suspicion: Option<Suspicion>,
    /// What the suspicions that have lapsed leave to the next.
    sparse: Option<Sparse>,
    /// The latest routing error, which replaces `TimedOut` if the user timeout expires.
    soft_error: Option<Unreachable>,
    /// The error of another connect to the same address.
    shared_refusal: Option<Absence>,
    /// The error of this connect over UDP, and when to stop waiting for TCP.
    refusal: Option<(Absence, Time)>,
    /// Since when a client's new links have been refused.
    refused_since: Option<Time>,
    /// Since when a server has had no link.
    missing_since: Option<Time>,
    /// The peer has closed the link in use with a FIN, which a firewall does not send.
    has_fin: bool,
    has_tcp_failed: bool,
    tcp_port: TcpPort,
    busy_links: u8,
}

/// What a connect has learned about the TCP port, without a valid packet from it.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
enum TcpPort {
    #[default]
    Unknown,
    Accepts,
    /// It has accepted a link, and then closed it or sent something else.
    Rejects,
}

impl Failure {
    pub(super) fn new(config: &Config) -> Self {
        Failure {
            timeouts: Timeouts::new(config),
            fails_fast: false,
            is_client: false,
            unshared: None,
            record: None,
        }
    }

    /// Returns how long this sign of the peer's absence must persist before the connection fails.
    fn limit(&self, evidence: Evidence, is: &Situation) -> Duration {
        match evidence {
            Evidence::Unknown => Duration::ZERO,
            _ if is.is_timeout_chosen => is.unreachable_timeout,
            // No firewall reload is expected on loopback, where a killed peer is the usual cause.
            _ if self.fails_fast || is.is_loopback => Duration::ZERO,
            Evidence::Icmp | Evidence::Fin => is.unreachable_timeout,
            Evidence::Resets => RESETS_DEFAULT,
        }
    }

    fn record(&mut self) -> &mut Record {
        self.record.get_or_insert_default()
    }

    #[inline]
    pub(super) fn on_heard(&mut self, timers: &mut Timers) {
        self.timeouts.on_heard();
        if self.record.is_some() {
            self.record = None;
            timers.stop(Timer::Liveness);
        }
    }

    /// Handles a packet on any route, because even a trial shows that the peer is there. It says
    /// nothing about the route in use, so a probe that is scheduled there is still sent.
    pub(super) fn on_heard_elsewhere(&mut self) {
        self.timeouts.on_heard();
        if let Some(record) = &mut self.record {
            **record = Record::default();
        }
    }

    // --- silence ---

    pub(super) fn on_soft_error(&mut self, error: Unreachable) {
        self.record().soft_error = Some(error);
    }

    /// Handles the keep-alive, idle or user timer. Returns true if a probe is due.
    ///
    /// While the application holds the stream, it may wait indefinitely for a closed window. A
    /// dropped stream times out unless its data keeps being acknowledged.
    pub(super) fn on_silence(
        &mut self,
        timer: Timer,
        progress: &Progress,
        cx: &mut Context<'_>,
    ) -> bool {
        let (is, timeouts) = (&cx.is, &mut self.timeouts);
        let waiting = match is.is_released {
            true => (!is.is_all_acked).then_some(progress.advanced_at),
            false => (is.has_data && is.packets_in_flight > 0).then_some(progress.waiting_since),
        };
        let action = match timer {
            Timer::KeepAlive => {
                timeouts.on_keepalive_timer(is.now, progress.heard_at, !is.is_all_acked)
            }
            Timer::Idle => timeouts.on_idle_timer(is.now, progress.heard_at),
            _ => timeouts.on_user_timer(is.now, waiting),
        };
        let wants_probe = matches!(action, TimerAction::Probe(_));
        let soft_error = self.record.as_ref().and_then(|it| it.soft_error);
        match action {
            TimerAction::Rearm(at) | TimerAction::Probe(at) => cx.timers.set(timer, at),
            TimerAction::Stop => {}
            TimerAction::Fail(reason) => cx.actions.push(match (timer, soft_error) {
                // The peer applies the idle timeout too, and needs no RST.
                (Timer::Idle, _) => Action::Fail(reason),
                (Timer::User, Some(error)) => Action::TimeOut(CloseReason::Unreachable(error)),
                _ => Action::TimeOut(reason),
            }),
        }
        wants_probe
    }

    // --- reports ---

    pub(super) fn is_suspicious(&self) -> bool {
        self.record
            .as_ref()
            .is_some_and(|it| it.suspicion.is_some())
    }

    /// Returns whether enough reports have arrived to rule out a forgery.
    pub(super) fn is_confirmed(&self) -> bool {
        let suspicion = self.record.as_ref().and_then(|it| it.suspicion.as_ref());
        suspicion.is_some_and(Suspicion::is_confirmed)
    }

    /// Handles an ICMP error or an UNKNOWN packet that needs confirmation. Returns whether it counts.
    pub(super) fn on_report(
        &mut self,
        absence: Absence,
        source: Source,
        excuses: Excuses,
        cx: &mut Context<'_>,
    ) -> bool {
        let known = self.record.as_ref().and_then(|it| it.suspicion.as_ref());
        if !source.counts(known, &cx.is) {
            return false;
        }
        let limit = match absence {
            _ if absence == Absence::Displaced || excuses.is_searching => None,
            Absence::PortClosed => self.icmp_limit(excuses, &cx.is),
            _ => Some(self.limit(Evidence::Unknown, &cx.is)),
        };
        let record = self.record();
        let new = Suspicion::new(cx.is.now, record.sparse);
        let suspicion = record.suspicion.get_or_insert(new);
        if suspicion.count(source, limit, cx) {
            absence.fail(cx);
        }
        true
    }

    pub(super) fn withhold_late_report(&mut self, now: Time, sent_at: Option<Time>) {
        if sent_at.is_none_or(|it| now > it + SHARED_DELAY_MAX) {
            self.unshared = None;
        }
    }

    /// Returns how long ICMP errors must persist, or `None` if they prove nothing yet.
    fn icmp_limit(&self, excuses: Excuses, is: &Situation) -> Option<Duration> {
        let limit = match self.limit(Evidence::Icmp, is) {
            _ if self.awaits_idle_client(excuses.heard_at, is) => return None,
            _ if excuses.may_fall_back && !self.has_tcp_failed() => return None,
            limit if !excuses.has_moved => limit,
            Duration::ZERO => is.unreachable_timeout,
            _ => return None,
        };
        Some(match excuses.peer_may_fall_back {
            true if is.is_loopback || is.is_timeout_chosen => limit.max(IDLE_CLIENT_MIN),
            true => limit.max(idle_client_wait(is)),
            false => limit,
        })
    }

    fn awaits_idle_client(&self, heard_at: Time, is: &Situation) -> bool {
        let is_exempt = self.is_client || self.fails_fast || is.is_loopback || is.is_timeout_chosen;
        !is_exempt && is.now < heard_at + idle_client_wait(is)
    }

    /// Handles the timer of a suspicion. Returns true if a probe is due.
    pub(super) fn on_suspicion_timer(&mut self, cx: &mut Context<'_>) -> bool {
        let record = self.record();
        let wants_probe = (record.suspicion.as_ref()).is_none_or(Suspicion::wants_probe);
        let Some(lapsed) = record.suspicion.take_if(|it| !it.on_timer(cx)) else {
            return wants_probe;
        };
        record.sparse = lapsed.into_sparse();
        false
    }

    // --- connects ---

    pub(super) fn on_shared_refusal(&mut self, absence: Absence, cx: &mut Context<'_>) {
        self.record().shared_refusal.get_or_insert(absence);
        (cx.timers).set_if_stopped(Timer::Liveness, cx.is.now + WAIT_AFTER_OTHER_CONNECT_FAILS);
    }

    pub(super) fn take_shared_refusal(&mut self) -> Option<Absence> {
        self.record.as_mut()?.shared_refusal.take()
    }

    /// Keeps the error of a connect over UDP while TCP is tried. Returns false if it had one.
    pub(super) fn defer_refusal(&mut self, absence: Absence, now: Time) -> bool {
        let refusal = &mut self.record().refusal;
        let is_first = refusal.is_none();
        refusal.get_or_insert((absence, now + SWITCH_MIN));
        is_first
    }

    /// Records what has happened to a link during a connect.
    pub(super) fn on_first_link(&mut self, event: Result<(), LinkError>) {
        let port = &mut self.record().tcp_port;
        *port = match (*port, event) {
            (TcpPort::Unknown, Ok(())) => TcpPort::Accepts,
            (TcpPort::Accepts, Err(LinkError::Refused | LinkError::Closed)) => TcpPort::Rejects,
            (known, _) => known,
        };
    }

    /// Replaces the error of a connect that has met another kind of TCP server. Silence on both
    /// transports stays a timeout, because the kernel of a paused server accepts links too.
    pub(super) fn explain(&self, reason: CloseReason) -> CloseReason {
        match (self.record.as_ref().map(|it| it.tcp_port), reason) {
            (Some(TcpPort::Accepts | TcpPort::Rejects), CloseReason::Refused)
            | (Some(TcpPort::Rejects), CloseReason::ConnectTimedOut { .. }) => {
                CloseReason::OtherServer
            }
            (_, reason) => reason,
        }
    }

    // --- links ---

    pub(super) fn has_tcp_failed(&self) -> bool {
        (self.record.as_ref()).is_some_and(|it| it.has_tcp_failed || it.busy_links > BUSY_TRIES)
    }

    /// Handles the end of the link in use.
    pub(super) fn on_link_lost(&mut self, error: LinkError) {
        self.record().has_fin = error == LinkError::Closed;
    }

    pub(super) fn on_link_busy(&mut self) {
        let record = self.record();
        record.busy_links = record.busy_links.saturating_add(1);
    }

    /// Handles a new link that got no answer. Silence is no evidence of a closed port.
    pub(super) fn on_link_unanswered(&mut self) {
        let record = self.record();
        (record.has_tcp_failed, record.refused_since) = (true, None);
    }

    /// Handles a new link that has failed while the carrier in use may still work.
    pub(super) fn on_link_failed(&mut self, cx: &mut Context<'_>) {
        self.record().has_tcp_failed = true;
        if let Some((absence, _)) = self.record().refusal {
            absence.fail(cx);
        }
    }

    /// Handles a new link that has failed after the link in use. Returns whether that proves the
    /// peer absent.
    pub(super) fn on_last_link_failed(
        &mut self,
        absence: Absence,
        is_only: bool,
        is: &Situation,
    ) -> bool {
        let limit = match absence {
            _ if is.stage == Stage::SynSent => return true,
            Absence::Unreachable(error) => {
                self.on_soft_error(error);
                return false;
            }
            Absence::Forgotten | Absence::Displaced => self.limit(Evidence::Unknown, is),
            Absence::PortClosed | Absence::Refused => self.limit(self.lost_link_evidence(), is),
        };
        let least = SWITCH_MIN * u32::from(is.is_secure || !is_only);
        is.now >= *self.record().refused_since.get_or_insert(is.now) + limit.max(least)
    }

    fn lost_link_evidence(&self) -> Evidence {
        match self.record.as_ref().is_some_and(|it| it.has_fin) {
            true => Evidence::Fin,
            false => Evidence::Resets,
        }
    }

    /// Records whether a server lacks the link that it needs.
    pub(super) fn set_link_missing(&mut self, is_missing: bool, now: Time) {
        if is_missing {
            self.record().missing_since.get_or_insert(now);
        } else if let Some(record) = &mut self.record {
            record.missing_since = None;
        }
    }

    /// Returns the verdict that follows unless a link helps, and its time.
    pub(super) fn pending_verdict(&self, is: &Situation) -> Option<(Absence, Time)> {
        let record = self.record.as_ref()?;
        let Some(since) = record.missing_since.filter(|_| needs_peer(is)) else {
            return record.refusal;
        };
        let evidence = self.lost_link_evidence();
        let mut limit = self.limit(evidence, is);
        if evidence == Evidence::Resets && !limit.is_zero() && !is.is_loopback {
            // A middlebox may have reset only this end. An idle client then notices nothing until
            // its next probe, so wait for that too.
            limit = limit.saturating_add(idle_client_wait(is));
        }
        Some((Absence::PortClosed, since + limit.max(SWITCH_MIN)))
    }
}

/// Returns how long a server waits for an idle client's next probe. A client of 0.4.0 does not tell its
/// interval, but may have the server's.
fn idle_client_wait(is: &Situation) -> Duration {
    let interval = is.peer_idle_probe.max(is.idle_probe.unwrap_or_default());
    IDLE_CLIENT_DEFAULT.max(interval / 3 * 4)
}

/// Returns false if the peer's end would go unnoticed over UDP too, until the next write.
pub(super) fn needs_peer(is: &Situation) -> bool {
    is.has_data || !is.inbound.is_complete
}
