//! Decides whether the peer is there, and by which route (docs/internals/ARCHITECTURE.md, "Reachability").
//!
//! | Module | Owns |
//! |---|---|
//! | `progress` | When the peer was last heard, and how long the oldest byte has waited |
//! | `probes` | The next PROBE on the route in use, and the bound on unanswered ones |
//! | `routing` | The route in use, from the three modules below |
//! | `routes` | A client's carriers: the one in use, and the candidates |
//! | `budget` | The bound on the searches of a process for servers behind a balancer |
//! | `stall` | Whether UDP carries probes but no data |
//! | `validation` | The peer's address, challenges and the anti-amplification limit |
//! | `failure` | The evidence that the peer is gone, and the verdict |
//!
//! Two principles hold throughout. A route that still works is not left for an unproven one. An
//! answer on a candidate cannot end the stream while the proven route may still work.
//!
//! This file and `unknown` pass each event to the modules that it concerns. The events of every
//! packet take plain arguments, and the rare ones a [`Context`].

mod budget;
mod carrier;
mod context;
mod failure;
mod probes;
mod progress;
mod route;
mod routes;
mod routing;
mod stall;
mod unknown;
mod validation;

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::budget::SearchBudget;
pub use self::carrier::{
    Carrier, Carriers, LinkAction, LinkError, LinkId, LinkState, Trial, TrialError,
};
pub(crate) use self::context::{Action, Context, Inbound, Situation, Stage, Unknown};
pub use self::failure::{Absence, PeerId};
use self::failure::{Excuses, Failure, Source};
use self::probes::Probes;
pub(crate) use self::probes::{ProbeReason, late_data};
pub(crate) use self::progress::Acked;
use self::progress::Progress;
pub use self::route::PathClass;
use self::route::Route;
pub(crate) use self::route::address;
use self::routes::{Activity, Health, Role};
pub(crate) use self::routing::RouteTest;
use self::routing::{Routing, is_stall_report};
pub(crate) use self::validation::{PATH_BYTES_MAX, PacketInfo};
use self::validation::{Path, PathAction};
use crate::config::{Config, Keepalive};
use crate::error::{CloseReason, Unreachable};
use crate::time::{Deadline, Time, Timer};
use crate::timers::Timers;
use crate::wire::{Body, Meta, Offset, Packet, PacketNumber, PathMessage, Transport};

/// The reachability of one connection's peer.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Reach {
    progress: Progress,
    probes: Probes,
    pub(crate) routing: Routing,
    failure: Failure,
}

impl Reach {
    pub(crate) fn new(
        now: Time,
        remote: SocketAddr,
        local_ip: Option<IpAddr>,
        config: &Config,
    ) -> Self {
        Reach {
            progress: Progress::new(now),
            probes: Probes::new(now),
            routing: Routing::new(remote, local_ip),
            failure: Failure::new(config),
        }
    }

    // --- settings ---

    pub(crate) fn on_connect(&mut self) {
        self.probes.on_connect();
        self.failure.is_client = true;
    }

    pub(crate) fn prefer_fast_failure(&mut self) {
        self.failure.fails_fast = true;
    }

    pub(crate) fn set_keepalive(
        &mut self,
        now: Time,
        keepalive: Option<Keepalive>,
        timers: &mut Timers,
    ) {
        self.failure.timeouts.set_keepalive(keepalive);
        timers.stop(Timer::KeepAlive);
        (self.failure.timeouts).arm_idle(now, self.progress.heard_at, timers);
    }

    /// Sets the user timeout, and restarts its timer at `since` if there is a flight.
    pub(crate) fn set_user_timeout(
        &mut self,
        timeout: Option<Duration>,
        since: Option<Time>,
        timers: &mut Timers,
    ) {
        self.failure.timeouts.user_timeout = timeout;
        timers.stop(Timer::User);
        if let Some(since) = since {
            self.failure.timeouts.arm_user(since, timers);
        }
    }

    // --- questions ---

    pub(crate) fn keepalive(&self) -> Option<Keepalive> {
        self.failure.timeouts.keepalive()
    }

    pub(crate) fn user_timeout(&self) -> Option<Duration> {
        self.failure.timeouts.user_timeout
    }

    pub(crate) fn idle_timeout(&self) -> Option<Duration> {
        self.failure.timeouts.idle_timeout
    }

    #[inline]
    pub(crate) fn progress(&self) -> &Progress {
        &self.progress
    }

    #[inline]
    pub(crate) fn path(&self) -> &Path {
        &self.routing.path
    }

    pub(crate) fn silent_since(&self) -> Option<Time> {
        self.probes.silent_since(self.progress.heard_at)
    }

    /// Returns whether this client is on UDP, and TCP may still work instead.
    pub(crate) fn may_fall_back(&self) -> bool {
        self.routing.candidate_link().is_some()
            && !self.routing.is_over_tcp()
            && !self.failure.has_tcp_failed()
    }

    /// Returns false if only this connection can find out what has happened. That is so on a TCP
    /// connection of its own, and while it checks a report that the peer is gone or searches.
    /// It is also false if the user or peer timeout leaves little time to fail over.
    pub(crate) fn may_leave_probing_to_others(&self, is: &Situation) -> bool {
        let timeouts = [self.user_timeout(), self.failure.timeouts.peer_timeout()];
        let has_time = (timeouts.into_iter().flatten()).all(|it| it > routes::step(is) * 4);
        let is_checking = self.failure.is_suspicious() || self.routing.has_search_turn();
        has_time && !self.routing.is_over_tcp() && !is_checking
    }

    /// Returns whether the peer had more data queued after `highest`.
    pub(crate) fn peer_has_more(&self, highest: Offset) -> bool {
        self.probes.late_data.peer_has_more(highest)
    }

    fn activity(&self, is: &Situation) -> Activity {
        Activity {
            at: self.progress.active_at(),
            is_silent: is.idle_probe.is_none() || self.idle_timeout().is_some(),
        }
    }

    fn health(&self, is: &Situation) -> Health {
        Health {
            heard_at: self.progress.heard_at,
            is_stalled: self
                .routing
                .stall()
                .is_some_and(|it| it.holds(&self.progress, is)),
            activity: self.activity(is),
        }
    }

    // --- sending ---

    /// Asks the peer for an ACK.
    pub(crate) fn request_probe(&mut self) {
        self.probes.is_due = true;
    }

    /// Like [`Reach::request_probe`], within the limit on the packets that a peer may trigger.
    pub(crate) fn request_probe_for_peer(&mut self) {
        self.probes.is_due = self.probes.is_due || self.routing.path.spend_credit();
    }

    #[inline]
    pub(crate) fn wants_probe(&self) -> bool {
        self.probes.is_due
    }

    pub(crate) fn probe_reason(&self) -> ProbeReason {
        self.probes.reason(self.failure.timeouts.is_probing())
    }

    /// Records a packet that elicits the requested ACK.
    pub(crate) fn on_probe_sent(&mut self) {
        self.probes.is_due = false;
    }

    /// Restarts the user timeout if data has been queued behind unanswered probes, which must not
    /// count against it. Returns true in that case.
    #[inline]
    pub(crate) fn on_poll(
        &mut self,
        now: Time,
        has_data: bool,
        awaits_ack: bool,
        timers: &mut Timers,
    ) -> bool {
        let had_data = std::mem::replace(&mut self.progress.had_data, has_data);
        let restarts = has_data && !had_data && (awaits_ack || self.routing.is_in_outage());
        if restarts {
            self.progress.waiting_since = now;
            self.set_user_timeout(self.user_timeout(), Some(now), timers);
        }
        restarts
    }

    /// Records a numbered packet. With `is_first`, nothing that was sent earlier awaits an ACK.
    #[inline]
    pub(crate) fn on_sent(
        &mut self,
        now: Time,
        is_first: bool,
        has_data: bool,
        timers: &mut Timers,
    ) {
        // During an outage, the flight may be empty only because it was dropped.
        if is_first && !(self.routing.is_in_outage() && self.progress.had_data) {
            self.progress.waiting_since = now;
        }
        if has_data {
            (self.failure.timeouts).arm_user(self.progress.waiting_since, timers);
        }
    }

    #[inline]
    pub(crate) fn on_data_sent(&mut self, has_received_data: bool, is_fin: bool) {
        self.probes.idle.on_data_sent(has_received_data, is_fin);
    }

    #[inline]
    pub(crate) fn on_read_blocked(&mut self) {
        self.probes.idle.on_read_blocked();
    }

    pub(crate) fn on_datagram(&mut self, now: Time, is_sent: bool) {
        self.progress.used_at = now;
        self.progress.has_unacked_datagram |= is_sent;
    }

    pub(crate) fn on_released(&mut self, now: Time, timers: &mut Timers) {
        self.progress.advanced_at = now;
        self.failure.timeouts.arm_user(now, timers);
    }

    pub(crate) fn poll_path_message(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Option<(Route, PathMessage)> {
        let message = self.routing.path.take_message(cx.is.now, cx.is.pto);
        self.apply(PathAction::Keep, cx);
        message
    }

    // --- receiving ---

    /// Handles the first SYNACK, or a TLS fragment.
    pub(crate) fn on_handshake_packet(
        &mut self,
        via: Carrier,
        from: SocketAddr,
        cx: &mut Context<'_>,
    ) {
        self.failure.on_heard(cx.timers);
        self.routing.continue_handshake(via, from, cx);
    }

    pub(crate) fn on_established(&mut self, idle_timeout: Option<Duration>, cx: &mut Context<'_>) {
        let now = cx.is.now;
        (self.progress.heard_at, self.progress.used_at) = (now, now);
        self.failure.timeouts.idle_timeout = idle_timeout;
        self.failure.timeouts.on_heard();
        self.failure.timeouts.arm_idle(now, now, cx.timers);
        self.probes.idle.randomize_delay(cx);
        // This PROBE is the third packet of the handshake, unless data is written first.
        self.probes.is_due = cx.is.stage == Stage::Confirming;
        if let Some(routes) = &mut self.routing.routes {
            routes.end_outage();
        }
    }

    /// Returns whether a client processes a stall report, or a packet on a carrier not in use.
    pub(crate) fn admits(
        &mut self,
        via: Carrier,
        packet: &Packet<'_>,
        cx: &mut Context<'_>,
    ) -> bool {
        let is_report =
            is_stall_report(packet) && via == Carrier::Socket && !self.routing.is_over_tcp();
        // An outage tries TCP anyway, and answering the report would shift its timers.
        if is_report && self.routing.is_in_outage() {
            return false;
        }
        if let Some(tcp) = self.routing.tcp.as_mut().filter(|_| is_report) {
            self.probes.is_due |= tcp.stall.on_report(&cx.is);
        }
        let (health, is) = (self.health(&cx.is), &cx.is);
        let Some(routes) = &mut self.routing.routes else {
            return true;
        };
        if is_report && health.is_stalled {
            routes.try_link(is);
        }
        match packet.body {
            _ if via == Carrier::Socket && routes.is_tcp_only() => false,
            Body::Path(PathMessage::Challenge(_)) => {
                routes.accepts_challenge(via, packet.flags.imm, health, is)
            }
            // A candidate may have reached another server.
            Body::Rst { .. } if is.is_open() && !is.is_secure && !routes.is_lost() => {
                routes.role(via) != Role::Candidate
            }
            _ => true,
        }
    }

    /// Records a valid packet.
    #[inline]
    pub(crate) fn on_heard(&mut self, now: Time, timers: &mut Timers) {
        self.progress.heard_at = now;
        self.probes.idle.on_received();
        self.failure.on_heard(timers);
    }

    /// Handles a PROBE that leaves overdue data unacknowledged, or has no ACK block. The peer is
    /// missing that data or its ACKs are lost, so the answer asks for an ACK in turn.
    pub(crate) fn on_probe_without_ack(&mut self, is_bare: bool, cx: &mut Context<'_>) {
        self.probes.on_probe_without_ack(is_bare, cx);
    }

    /// Precedes [`Reach::on_heard`] after repeated probe timeouts.
    pub(crate) fn on_heard_in_backoff(&mut self, cx: &mut Context<'_>) {
        self.probes
            .on_heard_in_backoff(self.progress.heard_at, self.routing.is_in_outage(), cx);
    }

    #[inline]
    pub(crate) fn on_ack(&mut self, now: Time, via: Carrier, acked: Acked) {
        self.progress.on_ack(now, acked);
        if acked.packets > 0 {
            self.probes.on_ack(acked);
            self.routing.path.on_ack(acked);
        }
        if let Some(routes) = &mut self.routing.routes {
            let is_proof = match via == routes.in_use() {
                true => acked.packets > 0 || acked.is_peer_short,
                // A link that delivers packets works in both directions, so the peer has only yet
                // to follow. `on_source` then starts a new outage.
                false => acked.packets > 0 && routes.in_use().transport() == Transport::Tcp,
            };
            if is_proof {
                routes.on_ack();
                self.routing.routes.take_if(|it| it.is_at_rest());
            }
        }
    }

    /// Records new DATA packets. `pushed` is the end of the data, if the peer had no more queued.
    #[inline(always)]
    pub(crate) fn on_data(
        &mut self,
        now: Time,
        packets: u32,
        pushed: Option<Offset>,
        timers: &mut Timers,
    ) {
        self.progress.used_at = now;
        self.probes.idle.on_data_received(now);
        self.probes.late_data.on_data(packets, pushed, timers);
        if pushed.is_some() && self.routing.has_failover {
            self.probes.idle.on_push(now);
        }
    }

    /// Restarts the wait for more data, or stops it if the peer has none that it may send.
    #[inline]
    pub(crate) fn expect_data(
        &mut self,
        now: Time,
        inbound: Inbound,
        rtt: impl FnOnce() -> Duration,
        timers: &mut Timers,
    ) {
        self.probes.late_data.expect(now, inbound, rtt, timers);
    }

    /// Counts a packet whose data had arrived before, while nothing is in flight. For a client that
    /// only reads, this is the only sign that its packets no longer reach the peer.
    pub(crate) fn on_duplicate_data(&mut self) {
        if self.routing.has_failover {
            self.probes.on_duplicate_data();
        }
    }

    pub(crate) fn on_path_message(
        &mut self,
        via: Carrier,
        meta: &Meta,
        message: PathMessage,
        cx: &mut Context<'_>,
    ) {
        let from = Route::back_to(meta, via.transport());
        let action = self.routing.path.on_message(cx.is.now, from, message);
        self.apply(action, cx);
    }

    /// Handles the source of a valid packet, unless that is the route in use and no other is being
    /// validated.
    pub(crate) fn on_source(
        &mut self,
        via: Carrier,
        meta: &Meta,
        info: PacketInfo,
        cx: &mut Context<'_>,
    ) {
        self.failure.on_heard_elsewhere();
        // After a move, a PROBE shows the peer the new route.
        self.probes.is_due |= self.routing.is_candidate(via);
        let action = self.routing.on_source(via, meta, info, cx);
        self.apply(action, cx);
    }

    fn apply(&mut self, action: PathAction, cx: &mut Context<'_>) {
        match action {
            PathAction::Keep => {}
            PathAction::Challenge | PathAction::ProbeOld => {
                self.probes.is_due |= action == PathAction::ProbeOld;
                self.probes.track(1, cx);
            }
            PathAction::Rebound => cx.actions.push(Action::Rebound),
            PathAction::Moved => cx.actions.push(Action::Moved(None)),
        }
        match self.routing.path.deadline() {
            Some(at) => cx.timers.set(Timer::Path, at),
            None => cx.timers.stop(Timer::Path),
        }
    }

    // --- reports that the peer is gone ---

    #[inline]
    pub(crate) fn has_absence(&self) -> bool {
        self.failure.unshared.is_some()
    }

    pub(crate) fn take_absence(&mut self) -> Option<Absence> {
        self.failure.unshared.take()
    }

    /// Keeps the latest report from the other connections, unless it quotes a recent packet.
    pub(crate) fn withhold_late_report(&mut self, now: Time, sent_at: Option<Time>) {
        self.failure.withhold_late_report(now, sent_at);
    }

    /// Fails the connection on a report that needs no confirmation.
    pub(crate) fn on_certain_absence(&mut self, absence: Absence, cx: &mut Context<'_>) {
        self.failure.on_heard(cx.timers);
        self.failure.unshared = Some(absence);
        absence.fail(cx);
    }

    /// Returns the reason to report for a failure.
    pub(crate) fn explain(&self, reason: CloseReason) -> CloseReason {
        self.failure.explain(reason)
    }

    /// Handles an ICMP error for a SYN.
    pub(crate) fn on_syn_error(&mut self, absence: Absence, cx: &mut Context<'_>) {
        self.failure.unshared = Some(absence);
        self.on_refused(absence, cx);
    }

    /// Fails a connect, unless TCP can still succeed.
    fn on_refused(&mut self, absence: Absence, cx: &mut Context<'_>) {
        match &mut self.routing.routes {
            Some(routes) if routes.in_use() != Carrier::Socket => {}
            Some(routes) if cx.is.stage == Stage::SynSent && routes.candidate_link().is_some() => {
                if self.failure.defer_refusal(absence, cx.is.now) {
                    routes.suspect(&cx.is).restart_fallback(cx.is.now);
                }
            }
            _ => absence.fail(cx),
        }
    }

    /// Handles an ICMP error that quotes a packet in flight. Without `error`, the port is closed.
    pub(crate) fn on_icmp(
        &mut self,
        error: Option<Unreachable>,
        quoted: PacketNumber,
        cx: &mut Context<'_>,
    ) {
        match error {
            _ if self.routing.is_over_tcp() => {}
            Some(error) => self.failure.on_soft_error(error),
            None => self.on_report(Absence::PortClosed, Source::Own(quoted), cx),
        }
    }

    /// Handles a report about another connection to the same peer.
    pub(crate) fn on_shared_report(
        &mut self,
        absence: Absence,
        is_repeated: bool,
        cx: &mut Context<'_>,
    ) {
        if cx.is.is_open() {
            self.on_report(absence, Source::Shared { is_repeated }, cx);
        } else if cx.is.stage == Stage::SynSent {
            self.failure.on_shared_refusal(absence, cx);
        }
    }

    fn on_report(&mut self, absence: Absence, source: Source, cx: &mut Context<'_>) {
        let is_own_icmp = absence == Absence::PortClosed && matches!(source, Source::Own(_));
        let has_few_trials =
            (self.routing.routes.as_ref()).is_some_and(|it| it.has_few_trials(&cx.is));
        let excuses = Excuses {
            may_fall_back: cx.is.peer_has_tcp && self.routing.candidate_link().is_some(),
            peer_may_fall_back: cx.is.peer_has_tcp && self.routing.has_carrier(Carrier::Accepted),
            has_moved: self.routing.path.has_just_changed(cx.is.now),
            heard_at: self.progress.heard_at,
            is_searching: self.routing.is_searching() || (is_own_icmp && has_few_trials),
        };
        // The closed port of a trial says nothing about the peer's other connections.
        let may_be_trial = excuses.has_moved && absence == Absence::PortClosed;
        if matches!(source, Source::Own(_)) && !may_be_trial {
            self.failure.unshared = Some(absence);
        }
        let counts = self.failure.on_report(absence, source, excuses, cx);
        if counts && is_own_icmp {
            self.routing.on_port_closed(&cx.is);
        }
        let tries_tcp = counts && excuses.may_fall_back && absence == Absence::PortClosed;
        if let Some(routes) = self.routing.routes.as_mut().filter(|_| tries_tcp) {
            routes.suspect(&cx.is).advance_fallback(cx.is.now);
        }
    }

    // --- carriers ---

    pub(crate) fn on_new_route(&mut self, is: &Situation) {
        self.probes.is_due |= is.is_open() && !self.routing.is_in_outage();
        if let Some(routes) = &mut self.routing.routes {
            routes.on_new_route(is.now);
        }
    }

    pub(crate) fn set_link_state(&mut self, now: Time, state: LinkState) {
        let is_missing = state == LinkState::Missing && self.routing.carrier() == Carrier::Accepted;
        if let Some(tcp) = &mut self.routing.tcp {
            tcp.link = state;
            self.failure.set_link_missing(is_missing, now);
        }
    }

    /// Handles the local address of a link that has connected, or the error that has ended it.
    pub(crate) fn on_link(
        &mut self,
        link: Carrier,
        event: Result<SocketAddr, LinkError>,
        cx: &mut Context<'_>,
    ) {
        if cx.is.stage == Stage::SynSent {
            self.failure.on_first_link(event.map(drop));
        }
        if let Some(error) = event.err().filter(|_| link == self.routing.carrier()) {
            self.failure.on_link_lost(error);
        }
        let Some(routes) = &mut self.routing.routes else {
            return;
        };
        let absence = match event {
            Ok(local) => {
                routes.on_link_connected(link, local, &cx.is);
                return self.on_route_timer(cx);
            }
            Err(LinkError::Busy) => {
                routes.on_link_ended(link, &cx.is);
                routes.suspect(&cx.is).retry_fallback(cx.is.now);
                return self.failure.on_link_busy();
            }
            Err(LinkError::Refused) if cx.is.is_open() => Some(Absence::PortClosed),
            Err(LinkError::Refused) => Some(Absence::Refused),
            Err(LinkError::Unreachable(error)) => Some(Absence::Unreachable(error)),
            Err(LinkError::Closed | LinkError::Other) => None,
        };
        self.on_link_failed(link, absence, cx);
    }

    /// Handles the end of a client's link. `absence` is what that says about the peer.
    fn on_link_failed(&mut self, link: Carrier, absence: Option<Absence>, cx: &mut Context<'_>) {
        let Some(routes) = &mut self.routing.routes else {
            return;
        };
        match (routes.on_link_ended(link, &cx.is), absence) {
            (Role::Unused, _) => {}
            // The server has ended the link, or a firewall will end the next one too.
            (Role::InUse, _) if cx.is.stage == Stage::Tls => Absence::PortClosed.fail(cx),
            (Role::Candidate, _) if !routes.is_lost() => self.failure.on_link_failed(cx),
            (_, Some(absence))
                if (self.failure).on_last_link_failed(absence, routes.is_tcp_only(), &cx.is) =>
            {
                if failure::needs_peer(&cx.is) {
                    return absence.fail(cx);
                }
                routes.end_outage();
                cx.actions.push(Action::ForgetFlight);
            }
            _ => {}
        }
    }

    // --- timers ---

    /// Returns a time before which no idle probe is due.
    #[inline]
    pub(crate) fn idle_probe_earliest(&self) -> Time {
        self.probes.idle.earliest(self.progress.heard_at)
    }

    pub(crate) fn idle_probe_deadline(&self, is: &Situation) -> Option<Deadline> {
        if self.routing.has_failover && self.routing.is_in_outage() {
            return None;
        }
        // The responses to idle probes would keep an idle timeout from expiring.
        let at = self.probes.idle.deadline(self.progress.heard_at, is);
        let (at, why) = (
            at.filter(|_| self.idle_timeout().is_none())?,
            Timer::KeepAlive,
        );
        Some(Deadline { at, why })
    }

    /// Returns when a carrier, a stall or the lack of a link needs attention.
    pub(crate) fn route_deadline(&self, is: &Situation) -> Option<Deadline> {
        let times = [
            (self.routing.routes.as_ref()).and_then(|it| it.deadline(self.activity(is), is)),
            self.routing
                .stall()
                .and_then(|it| it.deadline(&self.progress, is)),
            self.failure.pending_verdict(is).map(|(_, at)| at),
        ];
        let (at, why) = (times.into_iter().flatten().min()?.max(is.now), Timer::Path);
        (is.stage != Stage::Closed).then_some(Deadline { at, why })
    }

    /// Handles one of the timers that reachability has set.
    pub(crate) fn on_timer(&mut self, timer: Timer, cx: &mut Context<'_>) {
        match timer {
            Timer::Path => {
                let action = self.routing.path.on_timer(cx.is.now, cx.is.pto);
                self.apply(action, cx);
            }
            Timer::Liveness => match self.failure.take_shared_refusal() {
                Some(absence) => self.on_refused(absence, cx),
                None => self.probes.is_due |= self.failure.on_suspicion_timer(cx),
            },
            Timer::Silence => self.probes.is_due |= self.probes.late_data.on_timer(cx),
            _ => self.probes.is_due |= self.failure.on_silence(timer, &self.progress, cx),
        }
    }

    pub(crate) fn on_idle_probe_timer(&mut self, cx: &mut Context<'_>) {
        if (self.idle_probe_deadline(&cx.is)).is_some_and(|due| due.at <= cx.is.now) {
            self.probes.idle.on_probe(cx);
            self.request_probe();
        }
    }

    pub(crate) fn on_route_timer(&mut self, cx: &mut Context<'_>) {
        let (is, health, is_on_udp) = (cx.is, self.health(&cx.is), !self.routing.is_over_tcp());
        if let Some((absence, _)) = (self.failure.pending_verdict(&is)).filter(|it| it.1 <= is.now)
        {
            return absence.fail(cx);
        }
        if let Some(tcp) = self.routing.tcp.as_mut().filter(|_| is_on_udp) {
            match (
                tcp.stall.take_due(&self.progress, &is),
                &mut self.routing.routes,
            ) {
                (true, Some(routes)) if health.is_stalled => routes.try_link(&is),
                (true, None) => tcp.wants_stall_report = true,
                _ => {}
            }
        }
        let Some(routes) = &mut self.routing.routes else {
            return;
        };
        if routes.expire(is.now) {
            self.failure.on_link_unanswered();
        }
        routes.on_timeout(health, &is);
        if routes
            .due_probes()
            .any(|it| it.transport() == Transport::Tcp)
        {
            cx.actions.push(Action::RepeatHandshake);
        }
        if is.is_open() && routes.due_probes().any(|it| it == routes.in_use()) {
            self.probes.track(1, cx);
        }
    }

    /// Retransmits after a wait. That gets `trial_after` to be answered, by default a whole step.
    pub(crate) fn resume_outage(&mut self, trial_after: Option<Duration>, cx: &mut Context<'_>) {
        if let Some(outage) = self.routing.routes.as_mut().and_then(|it| it.outage()) {
            outage.resume(cx.is.now, trial_after);
        }
        self.probes.track(1, cx);
        cx.actions.push(Action::Retransmit);
    }

    /// Returns the longest wait for the next timeout, if this is a client in an outage.
    pub(crate) fn on_probe_timeout(
        &mut self,
        is_first: bool,
        cx: &mut Context<'_>,
    ) -> Option<Duration> {
        // New data restarts the backoff, but not the silence.
        let is_first = is_first && self.silent_since().is_none();
        self.probes.on_probe_timeout(is_first, cx);
        self.routing.on_unanswered(&cx.is);
        self.routing.routes.as_ref()?.longest_wait(&cx.is)
    }
}
