//! Connects a client's [`policy`](super::policy) to its connection.

use std::net::SocketAddr;
use std::time::Duration;

use super::policy::{Answer, Client, Situation};
use super::{LinkAction, LinkError};
use crate::connection::path::PathAction;
use crate::connection::{Absence, Connection, Phase};
use crate::time::Time;
use crate::wire::{Batch, Body, Packet, PathMessage, Transmit, Transport};

/// How many SYNs over UDP have the base size. The next leaves after about 1.4 s.
const PADDED_SYNS: u32 = 3;

impl Connection {
    /// Returns what the driver must do with the link.
    #[doc(hidden)]
    pub fn poll_link(&mut self) -> Option<LinkAction> {
        self.tcp_client_mut()?.action.take()
    }

    /// Handles the news that the link has connected from the address `local`.
    #[doc(hidden)]
    pub fn handle_link_connected(&mut self, now: Time, local: SocketAddr) {
        self.advance(now);
        let is_first = self.awaits_syn_ack();
        if let Some(client) = self.tcp_client_mut() {
            if client.on_connected(now) && is_first {
                client.first_local = Some(local);
            }
        }
        self.fire_tcp(now);
    }

    /// Handles the end of a link, or a client's failure to open one.
    #[doc(hidden)]
    pub fn handle_link_error(&mut self, now: Time, error: LinkError) {
        self.advance(now);
        let is_in_use = self.is_over_tcp() && self.tcp_client().is_none_or(Client::is_in_use);
        if let Some(tcp) = self.tcp.as_mut().filter(|_| is_in_use) {
            tcp.lost.has_fin = error == LinkError::Closed;
        }
        let absence = match error {
            LinkError::Refused if self.phase == Phase::Open => Some(Absence::PortClosed),
            LinkError::Refused => Some(Absence::Refused),
            LinkError::Unreachable(error) => Some(Absence::Unreachable(error)),
            LinkError::Busy => return self.tcp_client_mut().map_or((), Client::on_busy),
            LinkError::Closed | LinkError::Other => None,
        };
        self.on_link_failed(now, absence);
    }

    /// Returns the local address of the link over which the connection was opened.
    #[doc(hidden)]
    pub fn first_link_addr(&self) -> Option<SocketAddr> {
        self.tcp_client()?.first_local
    }

    pub(super) fn tcp_client(&self) -> Option<&Client> {
        self.tcp.as_ref()?.client.as_ref()
    }

    pub(super) fn tcp_client_mut(&mut self) -> Option<&mut Client> {
        self.tcp.as_mut()?.client.as_mut()
    }

    /// Returns whether this is a client that never uses UDP.
    pub(in crate::connection) fn is_tcp_only(&self) -> bool {
        self.tcp_client().is_some_and(Client::is_only)
    }

    pub(super) fn situation(&self) -> Situation {
        let is_silent = self.config.idle_probe().is_none() || self.idle.idle_timeout.is_some();
        let may_switch = match self.phase {
            Phase::Opening => self.tls_peer_has_tcp() && !self.is_over_tcp(),
            Phase::Open => self.peer_has_tcp() || self.is_over_tcp(),
            Phase::Closed => false,
        };
        Situation {
            awaits_syn_ack: self.awaits_syn_ack(),
            may_switch,
            transport: self.transport(),
            has_data: self.has_data_outstanding(),
            quiet_since: is_silent.then(|| self.idle.used_at.max(self.idle.advanced_at)),
            pto: self.recovery.pto(),
        }
    }

    pub(super) fn fire_tcp_client(&mut self, now: Time) -> Option<()> {
        let situation = self.situation();
        let client = self.tcp_client_mut()?;
        if let Some((absence, _)) = client.refusal.filter(|(_, at)| *at <= now) {
            self.fail(self.absence_reason(absence));
            return None;
        }
        let is_unanswered = client.is_unanswered(now, &situation);
        client.on_timeout(now, &situation);
        let opens_alone = client.is_only() && client.action == Some(LinkAction::Open);
        let wants_trial = client.wants.trial;
        self.wants.liveness |= std::mem::take(&mut client.wants.reminder);
        if wants_trial && self.retransmit_tls_on_link().is_some() {
            // A PROBE follows the flight once there are keys for it.
            self.tcp_client_mut()?.wants.trial = self.phase == Phase::Open;
        }
        // Silence is no evidence of a closed port.
        self.tcp.as_mut()?.lost.since.take_if(|_| is_unanswered);
        self.syn_sent()?.attempts += u32::from(opens_alone);
        Some(())
    }

    /// Handles the end of the link. `absence` is what that says about the peer.
    pub(super) fn on_link_failed(&mut self, now: Time, absence: Option<Absence>) -> Option<()> {
        let (is_opening, is_over_tcp) = (self.phase == Phase::Opening, self.is_over_tcp());
        let awaits_syn_ack = self.awaits_syn_ack();
        let client = self.tcp_client_mut()?;
        client.on_closed();
        let absence = match (is_opening, is_over_tcp) {
            (true, false) => client.refusal?.0,
            (true, true) if awaits_syn_ack => absence?,
            // The server has ended the link, or a firewall will end the next one too.
            (true, true) => Absence::PortClosed,
            (false, false) => return None,
            (false, true) => {
                client.hurry(now);
                self.confirm_lost_link(now, absence?)?
            }
        };
        self.fail(self.absence_reason(absence));
        Some(())
    }

    // --- evidence about UDP ---

    /// Starts TCP because of an ICMP error for a SYN. Returns false if there is no TCP to try.
    pub(in crate::connection) fn defer_refusal(&mut self, now: Time, absence: Absence) -> bool {
        let is_racing = self.awaits_syn_ack() && !self.is_over_tcp();
        let Some(client) = self.tcp_client_mut() else {
            return false;
        };
        if is_racing {
            client.on_refused(now, absence);
        }
        is_racing || self.is_over_tcp()
    }

    /// Starts TCP because the peer's UDP port is reported closed. Returns true until TCP has failed
    /// too.
    pub(in crate::connection) fn try_tcp_first(&mut self, now: Time) -> bool {
        let has_tcp = self.peer_has_tcp();
        let client = self.tcp_client_mut().filter(|_| has_tcp);
        client.is_some_and(|client| {
            client.hurry(now);
            !client.is_ruled_out
        })
    }

    pub(in crate::connection) fn on_tcp_probe_timeout(&mut self, now: Time, step: Duration) {
        if let Some(client) = self.tcp_client_mut() {
            client.on_probe_timeout(now, step);
        }
    }

    pub(in crate::connection) fn on_tcp_failed_over(&mut self, now: Time) {
        if let Some(client) = self.tcp_client_mut() {
            client.on_failed_over(now);
        }
    }

    pub(in crate::connection) fn end_tcp_outage(&mut self) {
        let transport = self.transport();
        if let Some(client) = self.tcp_client_mut() {
            client.on_acknowledged(transport);
        }
    }

    pub(in crate::connection) fn on_tcp_new_route(&mut self, now: Time) {
        if let Some(client) = self.tcp_client_mut() {
            client.on_new_route(now);
        }
    }

    // --- received packets ---

    /// Continues the handshake on the transport that has delivered the first SYNACK.
    pub(in crate::connection) fn choose_transport(&mut self, now: Time) {
        let arrival = self.path.arrival;
        let Some(client) = self.tcp_client_mut() else {
            return;
        };
        if arrival == Transport::Tcp {
            client.use_link(now, Transport::Udp);
            return self.start_on_tcp();
        }
        client.close();
        (client.refusal, client.first_local) = (None, None);
    }

    /// Returns true if a client must drop this authentic packet. That applies to a challenge on a
    /// transport that it does not move to, because its response could move the server.
    pub(in crate::connection) fn drops_packet(&mut self, now: Time, packet: &Packet<'_>) -> bool {
        self.check_stall_report(now, packet);
        let (arrival, is) = (self.path.arrival, self.situation());
        let is_on_trial = self.failover.is_on_trial();
        let Some(client) = self.tcp_client_mut().filter(|_| !is_on_trial) else {
            return false;
        };
        let is_challenge = matches!(packet.body, Body::Path(PathMessage::Challenge(_)));
        match arrival {
            Transport::Udp if client.is_only() => true,
            _ if arrival == is.transport => {
                if !is_challenge {
                    client.on_server_followed();
                }
                false
            }
            Transport::Udp => is_challenge && client.on_udp_challenge(now, &is) == Answer::Stay,
            Transport::Tcp => is_challenge && !client.is_on_trial(),
        }
    }

    /// Moves a client to the transport of a valid packet, if it was trying that transport. Returns
    /// false if the packet's address is left for path validation.
    pub(in crate::connection) fn check_transport(&mut self, now: Time) -> bool {
        let (arrival, current) = (self.path.arrival, self.transport());
        let Some(client) = self.tcp_client_mut() else {
            return false;
        };
        match (current, arrival) {
            (Transport::Udp, Transport::Udp) => return false,
            (_, Transport::Tcp) if client.is_on_trial() => client.use_link(now, current),
            (Transport::Tcp, Transport::Udp) if client.is_udp_proved(false) => {
                client.leave_link(now);
            }
            _ => return true,
        }
        self.path.set_transport(arrival);
        self.end_outage();
        if arrival == current {
            self.apply_path_action(now, PathAction::Rebound);
        } else {
            self.apply_path_action(now, PathAction::Moved);
            self.on_transport_changed(now);
        }
        self.wants.liveness = true;
        true
    }

    /// Leaves TCP, because a trial of a new UDP socket has succeeded.
    pub(in crate::connection) fn leave_tcp(&mut self, now: Time) {
        if let Some(client) = self.tcp_client_mut() {
            client.leave_link(now);
        }
        self.path.set_transport(Transport::Udp);
        self.on_transport_changed(now);
    }

    fn on_transport_changed(&mut self, now: Time) {
        if let Some(client) = self.tcp_client_mut() {
            client.remind(now);
        }
    }

    // --- sent packets ---

    /// Returns whether a SYN must have the base size, so that TCP wins the race where only small
    /// UDP packets pass. A TLS handshake would stall there for over a second.
    pub(in crate::connection) fn pads_syn(&mut self) -> bool {
        let is_racing = (self.tcp_client()).is_some_and(|it| !it.is_only() && !it.is_ruled_out);
        let is_early = self.syn_sent().is_some_and(|it| it.attempts <= PADDED_SYNS);
        is_racing && is_early && self.is_secure()
    }

    /// Builds the SYN for the link, if one is due.
    pub(in crate::connection) fn poll_tcp_syn(
        &mut self,
        now: Time,
        batch: &mut Batch,
    ) -> Option<Transmit> {
        self.tcp.as_ref().filter(|_| self.awaits_syn_ack())?;
        std::mem::take(&mut self.tcp_client_mut()?.wants.trial).then_some(())?;
        let clock = self.syn_sent()?.stamp(now);
        self.build_syn(clock, true, batch)?;
        Some(self.transmit_over(Transport::Tcp))
    }

    /// Builds a packet that tests a transport, if one is due.
    pub(in crate::connection) fn poll_transport_test(
        &mut self,
        now: Time,
        batch: &mut Batch,
    ) -> Option<Transmit> {
        self.tcp.as_ref().filter(|_| self.phase == Phase::Open)?;
        let Some(Client { wants, .. }) = self.tcp_client_mut() else {
            return self.poll_stall_report(now, batch);
        };
        let transport = if std::mem::take(&mut wants.trial) {
            Transport::Tcp
        } else if std::mem::take(&mut wants.udp_probe) {
            Transport::Udp
        } else {
            std::mem::take(&mut wants.check).then_some(())?;
            self.build_padded_ack(now, batch)?;
            return Some(self.transmit_over(Transport::Udp));
        };
        self.build_outage_probe(now, batch)?;
        Some(self.transmit_over(transport))
    }

    fn transmit_over(&mut self, transport: Transport) -> Transmit {
        self.path.departure = transport;
        self.transmit(self.path.current())
    }
}
