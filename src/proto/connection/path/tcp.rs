//! Carries a connection over TCP (docs/WIRE.md, "TCP encapsulation").
//!
//! A *link* is a TCP connection that carries the packets of one connection. The client opens links
//! and chooses the transport. The server follows, as it does after a change of address.
//!
//! Invariant: the sending mode follows the route in use. Over TCP the kernel controls congestion
//! and retransmits, so only room in the socket admits a packet, and a probe timeout sends no data.

mod client;
mod lost;
mod policy;
mod stall;

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use self::lost::Lost;
use self::policy::Client;
use self::stall::Stall;
use crate::config::TcpMode;
use crate::connection::{Absence, Connection, Phase};
use crate::error::Unreachable;
use crate::limits::DATAGRAM_MIN;
use crate::recovery::Admission;
use crate::time::{Deadline, Time, Timer};
use crate::wire::{Body, Packet, Transport, len_u64};

/// The least time between two checks of UDP that a server answers.
const CHECK_GAP_MIN: Duration = Duration::from_millis(200);
/// The kernel's initial congestion window in bytes (RFC 6928).
const CWND_MIN: u64 = 14_600;

/// The state of the link that the route in use needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum LinkState {
    /// The socket takes more packets.
    Writable,
    /// The socket is full.
    Full,
    /// There is no such link.
    Missing,
}

/// What a client's driver must do with the connection's link. There is at most one. A driver should
/// keep the socket of a stalled link open until it has a replacement, or the server may give up.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum LinkAction {
    /// Close any link, and connect to [`Connection::current_remote`].
    Open,
    /// Close the link.
    Close,
}

/// Why a client's link has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LinkError {
    /// Nothing listens on the port, or another kind of server does.
    Refused,
    /// A routing error.
    Unreachable(Unreachable),
    /// The driver has no descriptor to spare now.
    Busy,
    /// The peer has closed the link with a FIN, as the exit of its process does.
    Closed,
    /// A reset, or a local error.
    Other,
}

/// The state of a connection that may use TCP.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::connection) struct Tcp {
    link: LinkState,
    /// The transport that the log last named.
    logged: Transport,
    lost: Lost,
    stall: Stall,
    /// When a server may next answer a check of UDP.
    next_check: Time,
    client: Option<Client>,
}

impl Connection {
    /// Lets the connection use TCP as its configuration allows. Call it before any other input.
    /// `transport` is that of the packet from which a server accepted the connection.
    ///
    /// Each flush must then call [`Connection::poll_link`] and [`Connection::set_link_state`].
    #[doc(hidden)]
    pub fn enable_tcp(&mut self, transport: Transport) {
        let mode = self.config.tcp();
        if mode == TcpMode::Off || self.rendezvous.is_some() || self.tcp.is_some() {
            return;
        }
        let is_only = mode == TcpMode::Only;
        let client = (self.awaits_syn_ack()).then(|| Client::new(self.latest, is_only));
        let is_tcp = transport == Transport::Tcp || (is_only && client.is_some());
        self.tcp = Some(Box::new(Tcp {
            link: LinkState::Missing,
            logged: Transport::Udp,
            lost: Lost::default(),
            stall: Stall::default(),
            next_check: Time::ZERO,
            client,
        }));
        if is_tcp {
            self.start_on_tcp();
        }
    }

    /// Returns the transport in use.
    #[inline]
    pub fn transport(&self) -> Transport {
        self.path.current().transport
    }

    /// Returns the transport for the batch of the last [`Connection::poll_transmit`].
    #[doc(hidden)]
    pub fn batch_transport(&self) -> Transport {
        self.path.departure
    }

    /// Handles packets from a link, which `deliver` passes in as usual. `is_accepted` says that a
    /// listener accepted the link. Such packets never reach a client.
    #[doc(hidden)]
    pub fn receive_over_tcp(&mut self, is_accepted: bool, deliver: impl FnOnce(&mut Self)) {
        if (self.tcp.as_ref()).is_some_and(|it| it.client.is_none() == is_accepted) {
            // The pause between address changes gives a candidate time to respond, which a closed
            // link never will. After a long stall, that pause can be half a minute.
            let is_closed = self
                .tcp
                .as_ref()
                .is_some_and(|it| it.link == LinkState::Missing);
            if is_accepted && is_closed && self.is_over_tcp() {
                self.path.end_pause(self.latest);
            }
            self.path.arrival = Transport::Tcp;
            deliver(self);
            self.path.arrival = Transport::Udp;
        }
    }

    /// Returns whether the driver must keep the link to `remote`.
    #[doc(hidden)]
    pub fn needs_link(&self, remote: SocketAddr) -> bool {
        self.tcp_client().is_some() || self.path.has_tcp_route(remote)
    }

    /// Returns whether a server has a use for the link from `remote`.
    #[doc(hidden)]
    pub fn accepts_link(&self, remote: SocketAddr) -> bool {
        self.tcp_client().is_none() && self.phase != Phase::Closed && self.needs_link(remote)
    }

    /// Reports the state of the link to [`Connection::current_remote`].
    #[doc(hidden)]
    pub fn set_link_state(&mut self, now: Time, state: LinkState) {
        let is_lost = self.is_over_tcp() && state == LinkState::Missing;
        if let Some(tcp) = &mut self.tcp {
            tcp.link = state;
            if tcp.client.is_none() {
                tcp.lost.since = is_lost.then(|| tcp.lost.since.unwrap_or(now));
            }
        }
        self.track_stall(now);
    }

    #[inline]
    pub(in crate::connection) fn is_over_tcp(&self) -> bool {
        self.transport() == Transport::Tcp
    }

    /// Makes TCP the transport of a handshake.
    fn start_on_tcp(&mut self) {
        self.path.set_transport(Transport::Tcp);
        self.cached_path = None;
        self.apply_transport();
    }

    /// Continues a TLS handshake on the link from `remote`, if its latest fragment arrived there.
    /// The TCP handshake has validated that address.
    pub(in crate::connection) fn move_handshake(&mut self, now: Time, remote: SocketAddr) {
        if self.path.arrival != Transport::Tcp {
            return;
        }
        match self.tcp_client_mut() {
            Some(client) if client.is_on_trial() => client.use_link(now, Transport::Udp),
            Some(_) => return,
            None => self.path.move_to(remote),
        }
        self.start_on_tcp();
    }

    /// Adapts the packet size and ECN to the transport, on a new path.
    pub(in crate::connection) fn apply_transport(&mut self) {
        let (transport, peer) = (self.transport(), self.remote);
        let Some(tcp) = self.tcp.as_mut().filter(|_| self.phase == Phase::Open) else {
            return;
        };
        if std::mem::replace(&mut tcp.logged, transport) != transport {
            tracing::info!(target: "aqueduct::transport", %peer, "using {transport}");
        }
        if self.is_over_tcp() {
            self.mtu.use_tcp_size();
            self.recovery.set_mtu(self.mtu.size());
            self.recovery.stop_ecn();
        } else if self.counts_marks {
            self.recovery.start_ecn();
        }
    }

    /// Returns the congestion window. Over TCP, the flight stands in for that of the kernel.
    pub(in crate::connection) fn effective_cwnd(&self) -> u64 {
        match self.is_over_tcp() {
            true => self.recovery.bytes_in_flight().max(CWND_MIN),
            false => self.recovery.cwnd(),
        }
    }

    /// Returns whether the link takes a packet with data. One packet goes out in any case, so that
    /// the probe timeout and the user timeout run.
    pub(in crate::connection) fn tcp_admission(&self) -> Admission {
        let is_writable = self.tcp.as_ref().is_some_and(|tcp| {
            tcp.link == LinkState::Writable && tcp.client.as_ref().is_none_or(Client::is_in_use)
        });
        match is_writable || !self.is_in_flight() {
            true => Admission::Send,
            false => Admission::AwaitAck,
        }
    }

    /// Handles an UNKNOWN packet that did not arrive on the carrier in use, and so may be from
    /// another server. Returns false for any other packet.
    pub(in crate::connection) fn on_stray_unknown(&mut self, now: Time, packet: &Packet) -> bool {
        if packet.body != Body::Unknown {
            return false;
        }
        let is_in_use = self.tcp_client().is_none_or(Client::is_in_use);
        match self.path.arrival {
            Transport::Udp => self.is_over_tcp() && is_in_use,
            Transport::Tcp if is_in_use => !self.is_over_tcp(),
            Transport::Tcp => {
                self.advance(now);
                self.on_link_failed(now, Some(Absence::Forgotten));
                true
            }
        }
    }

    /// Records a valid packet from the peer.
    #[inline]
    pub(in crate::connection) fn on_heard_with_tcp(&mut self, now: Time) {
        if let Some(tcp) = &mut self.tcp {
            tcp.lost = Lost::default();
            if let Some(client) = &mut tcp.client {
                client.on_heard(now, self.path.arrival);
            }
        }
    }

    /// Returns whether a server should validate the UDP address of this packet although newer
    /// packets have arrived over TCP. The pause leaves time for other changes of address.
    pub(in crate::connection) fn take_udp_check(&mut self, now: Time) -> bool {
        let is_check = self.is_over_tcp() && self.path.arrival == Transport::Udp;
        let pause = (self.recovery.pto() * 2).max(CHECK_GAP_MIN);
        let tcp = (self.tcp.as_mut()).filter(|it| is_check && it.next_check <= now);
        !self.path.is_changing() && tcp.map(|it| it.next_check = now + pause).is_some()
    }

    /// Returns whether all that has arrived from the candidate address is one check of UDP. Its
    /// challenges are as large, so that the check covers both directions.
    pub(in crate::connection) fn is_answering_udp_check(&self) -> bool {
        let change = self.path.change.as_ref().filter(|_| self.is_over_tcp());
        change.is_some_and(|it| {
            it.candidate.transport == Transport::Udp && it.received == len_u64(DATAGRAM_MIN)
        })
    }

    fn peer_has_tcp(&self) -> bool {
        self.peer.is_some_and(|peer| peer.has_tcp)
    }

    #[inline]
    pub(in crate::connection) fn tcp_deadline(&self) -> Option<Deadline> {
        let tcp = self.tcp.as_ref()?;
        let at = match &tcp.client {
            Some(client) => client.deadline(&self.situation()),
            None => self.client_gone_at(),
        };
        let at = at.into_iter().chain(self.stall_deadline()).min();
        Some(Deadline {
            at: at?.max(self.latest),
            why: Timer::Path,
        })
    }

    pub(in crate::connection) fn fire_tcp(&mut self, now: Time) {
        if self.phase == Phase::Closed || self.tcp_deadline().is_none_or(|due| due.at > now) {
            return;
        }
        self.fire_stall(now);
        if self.client_gone_at().is_some_and(|at| at <= now) {
            self.fail(self.absence_reason(Absence::PortClosed));
        }
        self.fire_tcp_client(now);
    }
}
