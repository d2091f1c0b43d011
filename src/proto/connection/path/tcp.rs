//! Carries a connection over TCP (docs/WIRE.md, "TCP encapsulation").
//!
//! A *link* is a TCP connection that carries the packets of one connection. The client opens links
//! and chooses the transport. The server follows, as it does after a change of address.
//!
//! Invariant: the sending mode follows the route in use. Over TCP the kernel controls congestion
//! and retransmits, so only room in the socket admits a packet, and a probe timeout sends no data.

mod client;
mod policy;

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use self::policy::Client;
use crate::config::TcpMode;
use crate::connection::{Absence, Connection, Phase};
use crate::error::Unreachable;
use crate::recovery::Admission;
use crate::time::{Deadline, Time, Timer};
use crate::wire::{Body, Packet, Transport};

/// The least time for which a lost link must stay lost before that ends the connection. It lets a
/// client reconnect despite one lost SYN, or return to UDP.
const LOST_LINK_MIN: Duration = Duration::from_secs(2);
/// How long a server tolerates ICMP errors for a client that can fall back. An idle client notices a
/// block only at its next idle probe.
const REJECTED_DEFAULT: Duration = Duration::from_secs(20);
/// The same on loopback, and the minimum if the application has chosen a time.
const REJECTED_MIN: Duration = Duration::from_secs(3);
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
    /// A reset, the end of the stream, or a local error.
    Other,
}

/// The state of a connection that may use TCP.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::connection) struct Tcp {
    link: LinkState,
    /// The transport that the log last named.
    logged: Transport,
    /// Since when the peer has been out of reach over TCP, with no valid packet from it.
    lost_since: Option<Time>,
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
            lost_since: None,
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
            // link never will. After this process was stopped, that pause can be half a minute.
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
                tcp.lost_since = is_lost.then(|| tcp.lost_since.unwrap_or(now));
            }
        }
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
            tcp.lost_since = None;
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

    /// Returns the least time for which ICMP errors must persist, because TCP may still work.
    pub(in crate::connection) fn rejection_timeout(&self) -> Duration {
        let is_server = self.tcp.as_ref().is_some_and(|it| it.client.is_none());
        let is_loopback = self.remote().ip().to_canonical().is_loopback();
        match is_server && self.peer_has_tcp() {
            false => Duration::ZERO,
            true if is_loopback || self.config.unreachable_timeout.is_some() => REJECTED_MIN,
            true => REJECTED_DEFAULT,
        }
    }

    fn peer_has_tcp(&self) -> bool {
        self.peer.is_some_and(|peer| peer.has_tcp)
    }

    /// Returns whether the peer's end would go unnoticed over UDP too, until the next write.
    fn expects_nothing(&self) -> bool {
        self.recv_half.is_complete() && !self.has_data_outstanding()
    }

    #[inline]
    pub(in crate::connection) fn tcp_deadline(&self) -> Option<Deadline> {
        let tcp = self.tcp.as_ref()?;
        let at = match &tcp.client {
            Some(client) => client.deadline(&self.situation()),
            None => self.client_gone_at(),
        };
        Some(Deadline {
            at: at?.max(self.latest),
            why: Timer::Path,
        })
    }

    /// Returns when a server fails the connection of a client whose link has closed.
    fn client_gone_at(&self) -> Option<Time> {
        let since = self.tcp.as_ref()?.lost_since?;
        let timeout = self.absence_timeout(Absence::PortClosed).max(LOST_LINK_MIN);
        (!self.expects_nothing()).then_some(since + timeout)
    }

    pub(in crate::connection) fn fire_tcp(&mut self, now: Time) {
        if self.phase == Phase::Closed || self.tcp_deadline().is_none_or(|due| due.at > now) {
            return;
        }
        match self.tcp_client() {
            Some(_) => self.fire_tcp_client(now).unwrap_or(()),
            None => self.fail(self.absence_reason(Absence::PortClosed)),
        }
    }
}
