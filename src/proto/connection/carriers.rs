//! The calls with which a driver provides failover and TCP (docs/internals/ARCHITECTURE.md, "Reachability").

use std::net::SocketAddr;

use super::{Connection, Phase};
use crate::config::TcpMode;
use crate::handshake::Handshake;
use crate::reach::{Carrier, Carriers, LinkAction, LinkError, LinkId, LinkState};
use crate::time::Time;
use crate::wire::{Batch, PacketNumber, Transmit, Transport};

impl Connection {
    /// Returns the transport in use.
    #[inline]
    pub fn transport(&self) -> Transport {
        self.reach.routing.route().transport
    }

    /// Returns the carrier of the route in use.
    #[inline]
    pub fn carrier(&self) -> Carrier {
        self.reach.routing.carrier()
    }

    /// Handles packets from a carrier, which `deliver` passes in. Returns true if that has
    /// moved the connection there. After a move to the spare socket, the driver must exchange it
    /// with the connection's socket.
    pub(crate) fn receive_on(&mut self, carrier: Carrier, deliver: impl FnOnce(&mut Self)) -> bool {
        if !self.reach.routing.has_carrier(carrier) {
            return false;
        }
        let was_candidate = self.reach.routing.is_candidate(carrier);
        deliver(self);
        match carrier {
            Carrier::Spare => was_candidate && !self.reach.routing.is_candidate(carrier),
            _ => was_candidate && self.reach.routing.carrier() == carrier,
        }
    }

    /// Counts packets that have left on a carrier.
    #[inline]
    pub(crate) fn count_sent(&mut self, carrier: Carrier, packets: usize, bytes: usize) {
        if carrier.transport() == Transport::Udp {
            self.stats.on_udp_sent(packets, bytes);
        }
    }

    /// Counts packets that have arrived on a carrier, whether valid or not.
    #[inline]
    pub(crate) fn count_received(&mut self, carrier: Carrier, packets: usize, bytes: usize) {
        if carrier.transport() == Transport::Udp {
            self.stats.on_udp_received(packets, bytes);
        }
    }

    // --- UDP ---

    /// Returns the number of probe timeouts since the peer last acknowledged a packet.
    pub fn pto_count(&self) -> u32 {
        self.recovery.pto_count()
    }

    /// Handles a change of this side's address, and with it the path (docs/spec/WIRE.md, "Address
    /// changes").
    ///
    /// If no data is queued, a PROBE shows the peer the new address. During the handshake, this call
    /// does nothing, because the handshake's timers retransmit what is needed.
    pub fn handle_moved(&mut self, now: Time) {
        self.advance(now);
        if self.phase != Phase::Open {
            return;
        }
        self.recovery.share_move(now);
        self.reset_path_state();
        self.reach.request_probe();
        self.close_if_finished(now);
    }

    /// Like [`Connection::handle_moved`], when the packets from `unsent` on could not be sent. Their
    /// data is queued again.
    pub(crate) fn on_moved_in_batch(&mut self, now: Time, unsent: PacketNumber) {
        if self.phase == Phase::Open {
            self.unsend(unsent);
        }
        self.handle_moved(now);
    }

    /// Turns failover on. The driver must then provide [`Sockets::spares`](crate::drive::Sockets::spares).
    pub fn enable_failover(&mut self) {
        self.reach.routing.enable_failover();
    }

    /// Handles the news that this host would now send from another local address, or has a route
    /// again. A PROBE checks the carrier in use, and an outage continues with a trial at once.
    pub fn handle_new_route(&mut self, now: Time) {
        self.recovery.share_move(now);
        self.with_reach(now, |reach, cx| reach.on_new_route(&cx.is));
    }

    /// Returns false if [`Connection::poll_trial`] has nothing to do.
    #[inline]
    pub(crate) fn is_trial_due(&self) -> bool {
        self.reach.routing.is_spare_due()
    }

    /// Opens or closes the spare socket if that is due. If a PROBE or SYN is due there, it fills the empty
    /// batch. The caller must pass that to [`Connection::seal`], and send it on the spare socket.
    pub(crate) fn poll_trial(
        &mut self,
        now: Time,
        carriers: &mut impl Carriers,
        batch: &mut Batch,
    ) -> Option<Transmit> {
        if !self.is_trial_due() {
            return None;
        }
        let to = self.with_reach(now, |reach, cx| reach.poll_spare(carriers, cx))?;
        if self.handshake_is(Handshake::is_syn_sent) {
            self.with_handshake(now, |it, cx| it.build_trial_syn(Transport::Udp, batch, cx))??;
            batch.set_wants_seal(false);
        } else {
            self.recovery.begin_batch(now);
            self.reach.on_trial_sent(self.recovery.next_number());
            self.build_bare_probe(now, batch)?;
            batch.set_wants_seal(self.is_secure());
        }
        self.trace_sent(now, true, batch, 0);
        Some(Transmit {
            to,
            from_ip: None,
            ecn: None,
        })
    }

    // --- TCP ---

    /// Lets the connection use TCP as its configuration allows. Call it before any other input.
    /// `transport` is that of the packet from which a server accepted the connection.
    ///
    /// The driver must then provide the links of [`Sockets`](crate::drive::Sockets).
    pub fn enable_tcp(&mut self, transport: Transport) {
        let first = match self.config.tcp() {
            _ if self.handshake_is(Handshake::is_simultaneous) => return,
            TcpMode::Off => return,
            TcpMode::Only if self.handshake_is(Handshake::is_syn_sent) => Transport::Tcp,
            _ => transport,
        };
        self.with_reach(self.latest, |reach, cx| reach.routing.enable_tcp(first, cx));
    }

    #[inline]
    pub(crate) fn may_use_tcp(&self) -> bool {
        self.reach.routing.may_use_tcp()
    }

    /// Returns what a client's driver must do with one of its links.
    pub(crate) fn poll_links(&mut self) -> Option<(LinkId, LinkAction)> {
        let (link, action) = self.reach.routing.poll_link()?;
        let is_attempt = action == LinkAction::Open && self.reach.routing.is_over_tcp();
        if let Some(handshake) = self.handshake.as_mut().filter(|_| is_attempt) {
            handshake.on_link_attempt();
        }
        Some((link, action))
    }

    /// Handles the local address of a link that has connected, or the error that has ended a link.
    pub fn handle_link(&mut self, now: Time, link: Carrier, event: Result<SocketAddr, LinkError>) {
        if self.phase != Phase::Closed && self.reach.routing.has_carrier(link) {
            self.with_reach(now, |reach, cx| reach.on_link(link, event, cx));
        }
    }

    /// Reports the state of the link in use.
    pub(crate) fn set_link_state(&mut self, now: Time, state: LinkState) {
        self.reach.set_link_state(now, state);
    }

    /// Returns whether the driver must keep the link to `remote`.
    pub fn needs_link(&self, remote: SocketAddr) -> bool {
        self.reach.routing.candidate_link().is_some() || self.reach.path().has_tcp_route(remote)
    }

    /// Returns whether a server has a use for the link from `remote`.
    pub fn accepts_link(&self, remote: SocketAddr) -> bool {
        self.reach.routing.has_carrier(Carrier::Accepted)
            && self.phase != Phase::Closed
            && self.needs_link(remote)
    }

    /// Returns the local address of the link over which the connection was opened.
    pub fn first_link_addr(&self) -> Option<SocketAddr> {
        self.reach.routing.first_link_addr()
    }
}
