//! ICMP errors: closed ports, firewalls that reject, and rate limits.

use std::time::Duration;

use aqueduct_proto::connection::IcmpError;
use aqueduct_proto::time::Time;

use super::datagram::Datagram;
use super::fault::Rejecter;
use super::network::SimEvent;
use super::sockets::Role;
use super::{HostId, Sim};

/// The ICMP errors about datagrams that are sent to one host.
#[derive(Debug, Default)]
pub(super) struct Icmp {
    /// A firewall rejects all datagrams until this time.
    firewall: Option<(Rejecter, Time)>,
    /// The least time between two errors.
    interval: Duration,
    next_at: Time,
}

impl Icmp {
    /// Returns who rejects a datagram that arrives now, if anyone does.
    pub(super) fn rejecter(&self, now: Time) -> Option<Rejecter> {
        let active = self.firewall.filter(|(_, until)| now < *until);
        active.map(|(by, _)| by)
    }
}

impl Sim {
    /// Rejects all datagrams to a host with ICMP errors for a while, as a firewall does during a
    /// reload.
    pub fn reject(&mut self, to: HostId, by: Rejecter, time: Duration) {
        self.hosts[to.0].icmp.firewall = Some((by, self.now + time));
    }

    /// Limits the ICMP errors about datagrams to a host to one per `interval`. Linux's default is
    /// about one second.
    pub fn limit_icmp(&mut self, to: HostId, interval: Duration) {
        self.hosts[to.0].icmp.interval = interval;
    }

    /// Returns an error to the sender of a datagram that has crossed `link`.
    pub(super) fn send_icmp(&mut self, link: usize, by: Rejecter, datagram: Datagram) {
        let (host, receiver) = self.network.ends(link);
        let icmp = &mut self.hosts[receiver.0].icmp;
        let back = self.network.route(receiver, host);
        if let Some(back) = back.filter(|_| icmp.next_at <= self.now) {
            icmp.next_at = self.now + icmp.interval;
            let at = self.now + self.network.links[back].link.delay;
            let host = self.network.endpoint_at(host, datagram.from);
            let event = SimEvent::Icmp { host, by, datagram };
            self.network.queue.push(at, event);
        }
    }

    pub(super) fn on_icmp(&mut self, host: HostId, by: Rejecter, datagram: &Datagram) {
        let now = self.clock(host);
        let state = &mut self.hosts[host.0];
        let Some(quoted) = state.endpoint.find_quoted(datagram.to, &datagram.bytes) else {
            return;
        };
        let key = state.connection(quoted.handle);
        let Some(key) = key.filter(|key| self.role(*key, datagram.from) == Role::InUse) else {
            return;
        };
        let error = match by {
            Rejecter::Router => IcmpError::Unreachable,
            Rejecter::Host => IcmpError::PortUnreachable,
        };
        if let Some(connection) = &mut self.connections[key].connection {
            connection.handle_icmp(now, error, quoted.number);
        }
        self.flush(key);
    }
}
