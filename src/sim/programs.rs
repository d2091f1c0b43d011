//! What `aqueduct::sim::tokio` needs to run a whole program on a host: names, several ports, and
//! the end of its process.
//!
//! A host has one endpoint. Each further port is therefore a hidden host that shares the links and
//! the process of its owner. Every control of a host must go through [`Sim::endpoints`], and each
//! lasting one through [`Host::sibling`] too.

use std::net::{IpAddr, SocketAddr};

use aqueduct_proto::config::{Config, EndpointConfig};
use aqueduct_proto::endpoint::Listening;
use aqueduct_proto::time::Time;

use super::host::{Host, Process};
use super::sockets::Role;
use super::tcp::{CLIENT, SERVER};
use super::{ConnectionKey, HostId, Link, Sim};

/// The first port of a program's outgoing connections. Servers rarely use ports this high.
const EPHEMERAL_PORTS_START: u16 = 40_000;
const LOOPBACK_DELAY: std::time::Duration = std::time::Duration::from_micros(10);

#[doc(hidden)]
impl Sim {
    /// Gives a host a loopback link, and each of its outgoing connections a port of its own.
    pub fn prepare_program(&mut self, host: HostId) {
        self.hosts[host.0].ephemeral_ports_start = Some(EPHEMERAL_PORTS_START);
        if !self.has_link(host, host) {
            self.link_one_way(host, host, Link::new().delay(LOOPBACK_DELAY));
        }
    }

    /// Returns the name that a host was added with.
    pub fn name(&self, host: HostId) -> &str {
        &self.hosts[host.0].name
    }

    /// Returns how many hosts have been added.
    pub fn host_count(&self) -> usize {
        let further_ports = self.hosts.iter().map(|it| it.other_ports.len());
        self.hosts.len() - further_ports.sum::<usize>()
    }

    /// Returns the first host with this name.
    pub fn host_named(&self, name: &str) -> Option<HostId> {
        self.hosts.iter().position(|it| it.name == name).map(HostId)
    }

    /// Returns the first host with this address.
    pub fn host_with_ip(&self, ip: IpAddr) -> Option<HostId> {
        let has_ip = |it: &Host| it.address.ip() == ip;
        self.hosts.iter().position(has_ip).map(HostId)
    }

    /// Returns whether there is a link in this direction.
    pub fn has_link(&self, from: HostId, to: HostId) -> bool {
        self.network.route(from, to).is_some()
    }

    /// Returns a host's endpoint configuration.
    pub fn endpoint_config(&self, host: HostId) -> &EndpointConfig {
        &self.hosts[host.0].config
    }

    /// Returns the endpoint at a port of a host, and creates it if needed. Returns `None` if an
    /// outgoing connection has that port.
    pub fn port(&mut self, owner: HostId, port: u16) -> Option<HostId> {
        let state = &self.hosts[owner.0];
        let address = SocketAddr::new(state.address.ip(), port);
        if let Some(host) = self.network.host_at(address) {
            return (self.address(host) == address).then_some(host);
        }
        Some(self.add_endpoint(owner, address))
    }

    /// Adds an endpoint for a loopback address of a host. Its address here belongs to no host.
    pub fn private_port(&mut self, owner: HostId, port: u16) -> HostId {
        let number = u16::try_from(self.hosts.len()).expect("at most 65,536 hosts and ports");
        let [high, low] = number.to_be_bytes();
        self.add_endpoint(owner, ([198, 19, high, low], port).into())
    }

    /// Returns the time of the next event.
    pub fn next_event_at(&self) -> Option<Time> {
        self.network.queue.next_at()
    }

    /// Makes an endpoint refuse new connections.
    pub fn stop_listening(&mut self, host: HostId) {
        let state = &mut self.hosts[host.0];
        state.listener = None;
        (state.endpoint).set_listening(Listening::No, &Config::default());
    }

    /// Returns the address from which a client sends, over UDP or TCP.
    pub fn local_address(&mut self, key: ConnectionKey) -> Option<SocketAddr> {
        let slot = &self.connections[key.0];
        let carrier = slot.connection.as_ref().map(|it| it.carrier());
        let mut links = slot.links.iter().map(|it| &self.tcp[it.0]);
        match links.find(|it| Some(it[CLIENT].carrier) == carrier) {
            Some(link) => Some(link[SERVER].remote),
            None => self.source(key.0, Role::InUse),
        }
    }

    /// Returns the UDP address of the client that has a TCP connection from `address`.
    pub fn udp_address_of(&mut self, address: SocketAddr) -> Option<SocketAddr> {
        let link = self.tcp.iter().rfind(|it| it[SERVER].remote == address)?;
        self.source(link[CLIENT].owner?, Role::InUse)
    }

    /// Returns when a host's process can next run, or `None` if it is dead.
    pub fn runs_at(&self, host: HostId) -> Option<Time> {
        match self.hosts[host.0].process {
            Process::Running => Some(self.now),
            Process::Paused(until) => Some(until.max(self.now)),
            Process::Dead => None,
        }
    }

    /// Returns whether [`Sim::take_ended_program`] has a result.
    pub fn has_ended_program(&self) -> bool {
        !self.ended_programs.is_empty()
    }

    /// Returns the next host with a program that has been killed or restarted.
    pub fn take_ended_program(&mut self) -> Option<HostId> {
        self.ended_programs.pop_first()
    }
}

impl Sim {
    /// Returns a host and its other ports.
    pub(super) fn endpoints(&self, host: HostId) -> Vec<HostId> {
        [&[host][..], &self.hosts[host.0].other_ports].concat()
    }

    /// Changes a setting of a host, at all of its ports.
    pub(super) fn change_host(&mut self, host: HostId, change: impl Fn(&mut Host)) {
        for endpoint in self.endpoints(host) {
            change(&mut self.hosts[endpoint.0]);
        }
    }

    /// Returns a host's endpoints that listen, or else its first one.
    pub(super) fn listeners(&self, host: HostId) -> Vec<HostId> {
        let mut listeners = self.endpoints(host);
        listeners.retain(|it| self.hosts[it.0].listener.is_some());
        listeners.extend(listeners.is_empty().then_some(host));
        listeners
    }

    fn add_endpoint(&mut self, owner: HostId, address: SocketAddr) -> HostId {
        let (added, host) = (
            self.hosts[owner.0].sibling(self.seed, address),
            HostId(self.hosts.len()),
        );
        let paused_until = match added.process {
            Process::Paused(until) => until,
            Process::Running | Process::Dead => Time::ZERO,
        };
        for at in [paused_until, added.sends_refused_until] {
            if at > self.now {
                self.network
                    .queue
                    .push(at, super::SimEvent::Resume { host });
            }
        }
        self.hosts.push(added);
        self.hosts[owner.0].other_ports.push(host);
        self.network.add_port(address, host, owner);
        host
    }

    /// Ends a host's process, and then passes each of its endpoints to `then`.
    pub(super) fn end_process(&mut self, host: HostId, then: fn(&mut Host)) {
        for endpoint in self.endpoints(host) {
            self.drop_connections(endpoint);
            then(&mut self.hosts[endpoint.0]);
        }
        if self.hosts[host.0].runs_program() {
            self.ended_programs.insert(host);
        }
    }
}
