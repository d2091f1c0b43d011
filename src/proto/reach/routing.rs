//! The route in use. It joins this side's carrier, which only a client chooses, with the peer's
//! validated address.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::carrier::{Carrier, LinkAction, LinkId, LinkState};
use super::context::{Action, Context, Situation, Stage, Unknown};
use super::route::{PathClass, Route};
use super::routes::{Role, Routes};
use super::stall::Stall;
use super::validation::{PacketInfo, Path, PathAction};
use crate::time::Time;
use crate::wire::{Body, Meta, Packet, Transport};

/// The least time between two overtaken tests of the other transport that a server answers.
const CHECK_GAP_MIN: Duration = Duration::from_millis(200);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Routing {
    pub(super) path: Path,
    /// This is a client whose driver can probe during an outage.
    pub(super) has_failover: bool,
    /// A client without TCP has this only during and shortly after an outage.
    pub(super) routes: Option<Box<Routes>>,
    /// Set if the connection may use TCP.
    pub(super) tcp: Option<Box<Tcp>>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Tcp {
    pub(super) link: LinkState,
    /// The transport that the log last named.
    logged: Transport,
    pub(super) stall: Stall,
    pub(super) wants_stall_report: bool,
    /// When a server may next answer an overtaken test of the other transport.
    next_check: Time,
}

/// A packet that tests a route.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RouteTest {
    /// A PROBE without an ACK block, or during a connect the SYN.
    Probe(Carrier),
    /// An ACK of the base size over UDP.
    UdpCheck,
    /// A small ACK with the flag RETX over UDP.
    StallReport,
}

impl Routing {
    pub(super) fn new(remote: SocketAddr, local_ip: Option<IpAddr>) -> Self {
        Routing {
            path: Path::new(remote, local_ip),
            has_failover: false,
            routes: None,
            tcp: None,
        }
    }

    pub(crate) fn enable_failover(&mut self) {
        self.has_failover = true;
        if let Some(routes) = &mut self.routes {
            routes.has_failover = true;
        }
    }

    /// Allows TCP. A connecting client that starts over TCP never uses UDP.
    pub(crate) fn enable_tcp(&mut self, first: Transport, cx: &mut Context<'_>) {
        if self.tcp.is_some() {
            return;
        }
        self.tcp = Some(Box::new(Tcp {
            link: LinkState::Missing,
            logged: Transport::Udp,
            stall: Stall::default(),
            wants_stall_report: false,
            next_check: Time::ZERO,
        }));
        if cx.is.stage == Stage::SynSent {
            let routes = self.routes.insert(Box::new(Routes::new(self.has_failover)));
            routes.enable_tcp(first == Transport::Tcp, &cx.is);
        }
        if first == Transport::Tcp {
            self.path.move_to(self.route().remote, first);
            cx.actions.push(Action::HandshakeMoved);
        }
    }

    /// Returns the route that packets are sent on.
    #[inline]
    pub(crate) fn route(&self) -> Route {
        self.path.current()
    }

    #[inline]
    pub(crate) fn is_over_tcp(&self) -> bool {
        self.route().transport == Transport::Tcp
    }

    #[inline]
    pub(crate) fn is_loopback(&self) -> bool {
        PathClass::of(self.route().remote).is_loopback()
    }

    /// Returns the carrier of the route in use.
    #[inline]
    pub(crate) fn carrier(&self) -> Carrier {
        self.carrier_for(self.route().transport)
    }

    #[inline]
    pub(crate) fn carrier_for(&self, transport: Transport) -> Carrier {
        match (transport, &self.routes) {
            (Transport::Udp, _) => Carrier::Socket,
            (Transport::Tcp, Some(routes)) => routes.in_use(),
            (Transport::Tcp, None) => Carrier::Accepted,
        }
    }

    /// Returns whether packets on this carrier can be meant for the connection.
    pub(crate) fn has_carrier(&self, carrier: Carrier) -> bool {
        match carrier {
            Carrier::Socket => true,
            Carrier::Spare => self.routes.is_some(),
            Carrier::Link(_) => self.candidate_link().is_some(),
            Carrier::Accepted => self.tcp.is_some() && self.routes.is_none(),
        }
    }

    /// Returns whether a handshake can continue on a carrier. A spare socket must still be on trial.
    pub(crate) fn may_open_on(&self, carrier: Carrier) -> bool {
        carrier != Carrier::Spare || self.is_candidate(carrier)
    }

    pub(crate) fn is_candidate(&self, carrier: Carrier) -> bool {
        (self.routes.as_ref()).is_some_and(|it| it.role(carrier) == Role::Candidate)
    }

    /// Returns the link for the next trial, if this is a client that may use TCP.
    pub(crate) fn candidate_link(&self) -> Option<LinkId> {
        self.routes.as_ref()?.candidate_link()
    }

    /// Returns the link on trial, or else the one last used.
    pub(crate) fn newest_link(&self) -> Carrier {
        match self.candidate_link() {
            Some(link) if self.is_candidate(Carrier::Link(link)) => Carrier::Link(link),
            Some(link) => Carrier::Link(link.other()),
            None => Carrier::Accepted,
        }
    }

    pub(crate) fn first_link_addr(&self) -> Option<SocketAddr> {
        self.routes.as_ref()?.first_link_addr()
    }

    /// Returns whether a packet came by the route in use.
    #[inline]
    pub(crate) fn is_current(&self, via: Carrier, meta: &Meta) -> bool {
        via == self.carrier() && meta.from == self.route().remote
    }

    #[inline]
    pub(crate) fn may_use_tcp(&self) -> bool {
        self.tcp.is_some()
    }

    pub(crate) fn is_link_writable(&self) -> bool {
        (self.tcp.as_ref()).is_some_and(|it| it.link == LinkState::Writable) && !self.is_lost()
    }

    /// Returns false if only the route in use exists, so that no other needs a packet or a timer.
    #[inline]
    pub(crate) fn has_alternatives(&self) -> bool {
        self.routes.is_some() || self.tcp.is_some()
    }

    #[inline]
    pub(super) fn is_in_outage(&self) -> bool {
        self.routes.as_ref().is_some_and(|it| it.is_in_outage())
    }

    pub(super) fn is_lost(&self) -> bool {
        self.routes.as_ref().is_some_and(|it| it.is_lost())
    }

    pub(super) fn stall(&self) -> Option<&Stall> {
        Some(&self.tcp.as_ref().filter(|_| !self.is_over_tcp())?.stall)
    }

    /// Counts sent bytes toward the anti-amplification limit.
    #[inline]
    pub(crate) fn on_bytes_sent(&mut self, len: u64) {
        self.path.on_sent(len);
    }

    /// Returns whether a bare PROBE is due on the carrier in use.
    pub(crate) fn is_probe_due(&self) -> bool {
        self.routes
            .as_ref()
            .is_some_and(|it| it.due_probes().any(|due| due == it.in_use()))
    }

    pub(crate) fn poll_route_test(&mut self) -> Option<RouteTest> {
        let test = match &mut self.routes {
            Some(routes) => (routes.poll_probe().map(RouteTest::Probe))
                .or_else(|| routes.poll_check().then_some(RouteTest::UdpCheck)),
            None => std::mem::take(&mut self.tcp.as_mut()?.wants_stall_report)
                .then_some(RouteTest::StallReport),
        };
        self.routes.take_if(|it| it.is_at_rest());
        // An unvalidated address gets only what its own packets have paid for.
        test.filter(|_| !self.path.is_unvalidated())
    }

    /// Returns whether a packet must pass `Reach::admits`.
    #[inline]
    pub(crate) fn screens(&self, via: Carrier, packet: &Packet<'_>) -> bool {
        (self.routes.as_ref()).is_some_and(|it| via != it.in_use() || is_stall_report(packet))
    }

    /// Records the start of a new path. Returns false if the connection never uses TCP.
    pub(crate) fn on_new_path(&mut self, now: Time, peer: SocketAddr) -> bool {
        let transport = self.route().transport;
        if let Some(tcp) = &mut self.tcp {
            tcp.stall = Stall::after_move(now);
            if std::mem::replace(&mut tcp.logged, transport) != transport {
                crate::log!(INFO, target: "aqueduct::transport", %peer, "using {transport}");
            }
        }
        self.tcp.is_some()
    }

    #[inline]
    pub(crate) fn is_spare_due(&self) -> bool {
        self.routes.as_ref().is_some_and(|it| it.is_spare_due)
    }

    pub(crate) fn poll_link(&mut self) -> Option<(LinkId, LinkAction)> {
        self.routes.as_mut()?.poll_link()
    }

    /// Starts or continues an outage at a client, because a SYN, a packet or a TLS flight has gone unanswered.
    pub(crate) fn on_unanswered(&mut self, is: &Situation) {
        match self.client_routes(is) {
            Some(routes) if is.stage == Stage::SynSent => _ = routes.suspect(is).on_timeout(is.now),
            Some(routes) => routes.on_unanswered(is),
            None => {}
        }
    }

    /// Handles an ICMP error on the UDP socket in use. In a pool, it may come from another server's host.
    pub(super) fn on_port_closed(&mut self, is: &Situation) {
        if is.is_peer_in_pool
            && let Some(routes) = self.client_routes(is)
        {
            routes.suspect(is).advance_trial(is.now);
        }
    }

    /// Handles a valid UNKNOWN on the UDP socket in use.
    pub(super) fn on_displaced(&mut self, unknown: Unknown, is: &Situation) {
        let remote = self.route().remote;
        if let Some(routes) = self.client_routes(is) {
            routes.on_displaced(remote, unknown, is);
        }
        self.routes.take_if(|it| it.is_at_rest());
    }

    /// Returns the state of a client's carriers, and creates it if that is at rest.
    fn client_routes(&mut self, is: &Situation) -> Option<&mut Routes> {
        if self.has_failover && is.may_change_port() && self.tcp.is_none() {
            (self.routes).get_or_insert_with(|| Box::new(Routes::new(true)));
        }
        self.routes.as_deref_mut()
    }

    /// Returns whether the route in use leads to another process, and a search has yet to end.
    pub(super) fn is_displaced(&self) -> bool {
        self.routes.as_ref().is_some_and(|it| it.is_displaced())
    }

    #[inline]
    pub(crate) fn is_searching(&self) -> bool {
        self.routes.as_ref().is_some_and(|it| it.is_searching())
    }

    pub(super) fn has_search_turn(&self) -> bool {
        self.routes.as_ref().is_some_and(|it| it.has_search_turn())
    }

    /// Gives up the turn and the ports of a search.
    pub(crate) fn end_search(&mut self) {
        if let Some(routes) = &mut self.routes {
            routes.end_search();
        }
    }

    /// Suspends the trials of an outage, because other connections probe the peer.
    pub(crate) fn suspend_outage(&mut self, until: Time) {
        if let Some(outage) = self.routes.as_mut().and_then(|it| it.outage()) {
            outage.suspend(until);
        }
    }

    /// Continues the handshake on the socket that has delivered the first SYNACK, or on a link that has
    /// delivered a part of it. The TCP handshake has validated that address.
    pub(super) fn continue_handshake(
        &mut self,
        via: Carrier,
        from: SocketAddr,
        cx: &mut Context<'_>,
    ) {
        match (&mut self.routes, via) {
            (Some(routes), Carrier::Socket | Carrier::Spare) if cx.is.stage == Stage::SynSent => {
                routes.on_udp_syn_ack(via, &cx.is);
                return drop(self.routes.take_if(|it| it.is_at_rest()));
            }
            (Some(routes), Carrier::Link(_)) if routes.role(via) == Role::Candidate => {
                routes.move_to(via, &cx.is);
            }
            (None, Carrier::Accepted) => {}
            _ => return,
        }
        self.path.move_to(from, Transport::Tcp);
        cx.actions.push(Action::HandshakeMoved);
    }

    /// Moves a client to a candidate that has answered, or validates the peer's new address.
    pub(super) fn on_source(
        &mut self,
        via: Carrier,
        meta: &Meta,
        mut info: PacketInfo,
        cx: &mut Context<'_>,
    ) -> PathAction {
        let Situation { now, pto, .. } = cx.is;
        if let Some(routes) = self.routes.as_mut().filter(|it| via != it.in_use()) {
            if routes.role(via) == Role::Candidate {
                cx.actions.push(routes.move_to(via, &cx.is));
                // Only the spare socket leads to another address. It is connected to that.
                let remote = match via {
                    Carrier::Spare => meta.from,
                    _ => self.route().remote,
                };
                self.path.move_to(remote, via.transport());
            } else {
                // The peer has yet to follow, so probe until it answers on the carrier in use.
                routes.suspect(&cx.is);
            }
            return PathAction::Keep;
        }
        let is_over_tcp = self.is_over_tcp();
        // A new link has worked in both directions, so it does not wait for earlier candidates.
        // UDP trials that work in only one direction would keep taking its turn.
        if via == Carrier::Accepted && info.is_newest && !self.path.has_tcp_route(meta.from) {
            self.path.end_pause(now);
        }
        // Newer packets may have overtaken a check of UDP, or the trial of a link.
        let tests_other = match is_over_tcp {
            true => via == Carrier::Socket,
            false => via == Carrier::Accepted && info.is_probing,
        };
        if let Some(tcp) = self.tcp.as_mut().filter(|_| tests_other)
            && tcp.next_check <= now
            && !info.is_newest
            && !self.path.is_changing()
        {
            (tcp.next_check, info.is_newest) = (now + (pto * 2).max(CHECK_GAP_MIN), true);
        }
        let from = Route::back_to(meta, via.transport());
        (self.path).on_packet(now, from, info, pto, || cx.random.next())
    }
}

pub(super) fn is_stall_report(packet: &Packet<'_>) -> bool {
    matches!(packet.body, Body::Ack { .. }) && packet.flags.retransmitted
}
