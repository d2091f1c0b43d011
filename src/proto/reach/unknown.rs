//! Decides what an UNKNOWN packet means, and acts on the result of a search.
//!
//! | It arrives on | From another process, if the peer is in a pool | Otherwise |
//! |---|---|---|
//! | The route in use | A client searches | The connection is gone |
//! | A trial over UDP | A client searches | Nothing |
//!
//! A search that misses the server ends the connection. If the route in use is only silent, the connection
//! stays while its server answers other connections.
//!
//! In secure mode, the connection is gone only after further reports; see the `failure` module.

use std::net::SocketAddr;

use super::failure::Source;
use super::routes::{EndedSearch, Miss};
use super::{Absence, Action, Carrier, Carriers, Context, Reach, Unknown};
use crate::wire::{PacketNumber, Transport};

impl Reach {
    /// Handles an UNKNOWN packet.
    ///
    /// An attacker that replays a packet from another address receives a path challenge there, and
    /// must not be able to close the connection by responding with UNKNOWN.
    pub(crate) fn on_unknown(
        &mut self,
        via: Carrier,
        from: SocketAddr,
        unknown: Unknown,
        cx: &mut Context<'_>,
    ) {
        if via.transport() == Transport::Tcp && self.routing.is_candidate(via) {
            return self.on_link_failed(via, Some(Absence::Forgotten), cx);
        }
        if let (Carrier::Spare, Some(routes)) = (via, &mut self.routing.routes) {
            return routes.on_unknown_on_trial(from, unknown, &cx.is);
        }
        let is_proven =
            via == self.routing.carrier() || (via == Carrier::Socket && self.routing.is_lost());
        let is_valid = is_proven && unknown.is_outstanding && from == self.routing.route().remote;
        if !is_valid || (!cx.is.is_secure && self.routing.path.is_changing()) {
            return;
        }
        if via == Carrier::Socket {
            self.routing.on_displaced(unknown, &cx.is);
        }
        let source = Source::Own(unknown.number);
        match (cx.is.is_secure, self.routing.is_displaced()) {
            (true, true) => self.on_report(Absence::Displaced, source, cx),
            (true, false) => self.on_report(Absence::Forgotten, source, cx),
            (false, true) => {}
            (false, false) => self.on_certain_absence(Absence::Forgotten, cx),
        }
        (self.failure).withhold_late_report(unknown.at, unknown.sent_at);
    }

    /// Opens and closes spare sockets. Returns where to send a PROBE from one, if that is due.
    pub(crate) fn poll_spare(
        &mut self,
        carriers: &mut impl Carriers,
        cx: &mut Context<'_>,
    ) -> Option<SocketAddr> {
        if let Some(ended) = self.routing.routes.as_mut()?.poll_search(carriers, &cx.is) {
            self.on_search_ended(ended, cx);
            return None;
        }
        let routes = self.routing.routes.as_mut()?;
        let to = routes.poll_spare(carriers, &cx.is);
        if to.is_some() && routes.is_searching() && self.probes.track_search() {
            cx.actions.push(Action::ForgetFlight);
        }
        self.routing.routes.take_if(|it| it.is_at_rest());
        to
    }

    fn on_search_ended(&mut self, ended: EndedSearch, cx: &mut Context<'_>) {
        let is_missing = match ended.miss {
            Miss::Silence => return,
            _ if ended.remote != self.routing.route().remote => false,
            // A server that still answers other connections only gets no new flows.
            Miss::Absent(began) => cx.is.peer_answered_at < began,
            Miss::Known => true,
        };
        if is_missing && ended.miss != Miss::Known {
            cx.actions.push(Action::ShareMiss);
        }
        let is_certain = !cx.is.is_secure || self.failure.is_confirmed();
        if let Some(unknown) = ended.on_route.filter(|_| is_certain) {
            self.on_certain_absence(Absence::Forgotten, cx);
            (self.failure).withhold_late_report(unknown.at, unknown.sent_at);
        } else if is_missing && ended.on_route.is_none() {
            self.on_certain_absence(Absence::Forgotten, cx);
        }
    }

    /// Records the number of the PROBE that [`Reach::poll_spare`] has asked for.
    pub(crate) fn on_trial_sent(&mut self, number: PacketNumber) {
        if let Some(routes) = &mut self.routing.routes {
            routes.on_trial_sent(number);
        }
    }
}
