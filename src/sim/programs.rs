//! What `aqueduct::sim::tokio` needs to run a whole program on a host: names, several ports, and
//! the end of its process.
//!
//! A host has one endpoint. Each further port is therefore a hidden host that shares the links and
//! the process of its owner.

use std::net::{IpAddr, SocketAddr};

use aqueduct_proto::config::{Config, EndpointConfig};
use aqueduct_proto::endpoint::Listening;
use aqueduct_proto::time::Time;

use super::host::{Host, Process};
use super::sockets::Role;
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
        let mut added = Host::new(self.seed, &state.name, address, (*state.config).clone());
        (added.process, added.clock) = (state.process, state.clock);
        added.interface_mtu = state.interface_mtu;
        let host = HostId(self.hosts.len());
        if let Process::Paused(until) = added.process {
            let event = super::SimEvent::Resume { host };
            self.network.queue.push(until, event);
        }
        self.hosts.push(added);
        self.hosts[owner.0].other_ports.push(host);
        self.network.add_port(address, host, owner);
        Some(host)
    }

    /// Makes an endpoint refuse new connections.
    pub fn stop_listening(&mut self, host: HostId) {
        let state = &mut self.hosts[host.0];
        state.listener = None;
        (state.endpoint).set_listening(Listening::No, &Config::default());
    }

    /// Returns the address from which a connection sends.
    pub fn local_address(&mut self, key: ConnectionKey) -> Option<SocketAddr> {
        self.source(key.0, Role::InUse)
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

    /// Ends a host's process, and then passes each of its endpoints to `then`.
    pub(super) fn end_process(&mut self, host: HostId, then: fn(&mut Host)) {
        for endpoint in self.endpoints(host) {
            self.drop_connections(endpoint);
            then(&mut self.hosts[endpoint.0]);
        }
        if self.hosts[host.0].ephemeral_ports_start.is_some() {
            self.ended_programs.insert(host);
        }
    }
}
