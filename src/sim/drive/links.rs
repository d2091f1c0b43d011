//! Drives the TCP fallback as the runtime does: opens, reads and closes each connection's links.

use std::net::SocketAddr;

use aqueduct_proto::TcpMode;
use aqueduct_proto::connection::{Carrier, LinkError};
use aqueduct_proto::wire::Batch;

use super::input::Via;
use crate::host::Process;
use crate::network::SimEvent;
use crate::tcp::{Attempt, CLIENT, End, SERVER, Segment, Stage, TcpFault, TcpSocket};
use crate::trace::Step;
use crate::{ConnectionKey, HostId, Sim};

/// The ports of outgoing TCP connections. They are above those of [`Sim::rebind`].
const PORTS: std::ops::Range<usize> = 60_000..65_000;

impl Sim {
    /// Applies a fault to the TCP connections that `client` has opened or will open. To block only
    /// UDP, use [`Sim::filter`] or [`Sim::reject`].
    pub fn set_tcp_fault(&mut self, client: HostId, fault: TcpFault) {
        self.hosts[client.0].tcp_fault = fault;
        for (link, side) in self.tcp_ends(client) {
            for end in [(link, CLIENT), (link, SERVER)] {
                if fault == TcpFault::Reset && side == CLIENT {
                    self.on_segment(end, Segment::Reset);
                }
                self.send_segments(end);
            }
        }
    }

    /// Returns how many TCP connections a client has tried to open, and how many it still holds.
    pub fn tcp_links(&self, key: ConnectionKey) -> (u64, usize) {
        let slot = &self.connections[key.0];
        (slot.links_opened, slot.links.len())
    }

    fn tcp_ends(&self, host: HostId) -> Vec<End> {
        let ends = (0..self.tcp.len()).flat_map(|link| [(link, CLIENT), (link, SERVER)]);
        ends.filter(|it| self.tcp[it.0][it.1].host == host)
            .collect()
    }

    // --- the process ----------------------------------------------------------------------------

    pub(super) fn open_link(&mut self, key: usize, carrier: Carrier, remote: SocketAddr) {
        let (link, slot) = (self.tcp.len(), &mut self.connections[key]);
        let client = slot.app_state.report.host;
        let port = u16::try_from(PORTS.start + link % PORTS.len()).expect("a port");
        let local = SocketAddr::new(self.hosts[client.0].address.ip(), port);
        let (_, to) = self.network.translate(local, remote);
        slot.links_opened += 1;
        let Some(server) = self.network.host_at(to) else {
            return;
        };
        slot.links.push((link, CLIENT));
        self.tcp.push([
            TcpSocket::new(client, remote, carrier, Some(key)),
            TcpSocket::new(server, local, Carrier::Accepted, None),
        ]);
        self.send_segment((link, CLIENT), Segment::Syn);
    }

    pub(super) fn link_toward(
        &self,
        key: usize,
        carrier: Carrier,
        remote: SocketAddr,
    ) -> Option<End> {
        let mut ends = self.connections[key].links.iter().copied();
        ends.find(|&(link, side)| {
            let socket = &self.tcp[link][side];
            (socket.carrier, socket.remote) == (carrier, remote)
        })
    }

    /// Sends a batch on a link.
    pub(super) fn send_on_link(&mut self, (link, side): End, batch: &Batch) {
        let (peer, socket) = (self.tcp[link][1 - side].host, &mut self.tcp[link][side]);
        if socket.stage == Stage::Open {
            for packet in batch.datagrams() {
                (self.network.trace).record(self.now, Step::Sent, socket.host, peer, packet);
                socket.queue(Segment::Packet(packet.to_vec()));
            }
            self.send_segments((link, side));
        }
    }

    /// Closes the links of a connection that has ended.
    pub(super) fn close_links(&mut self, key: usize) {
        for end in self.connections[key].links.clone() {
            self.close_link(end);
        }
    }

    /// Leaves a connection's links open for another connection.
    pub(super) fn detach_links(&mut self, key: usize) {
        for (link, side) in std::mem::take(&mut self.connections[key].links) {
            self.tcp[link][side].owner = None;
        }
    }

    /// Closes all links of a process that has ended.
    pub(super) fn close_host_links(&mut self, host: HostId) {
        for end in self.tcp_ends(host) {
            self.close_link(end);
        }
    }

    pub(super) fn close_link(&mut self, end: End) {
        let socket = &mut self.tcp[end.0][end.1];
        socket.close();
        if let Some(key) = socket.owner.take() {
            self.connections[key].links.retain(|it| *it != end);
        }
        self.send_segments(end);
    }

    /// Reads what has arrived on a host's links while it was paused.
    pub(super) fn read_links(&mut self, host: HostId) {
        for end in self.tcp_ends(host) {
            self.read_link(end);
        }
    }

    fn read_link(&mut self, (link, side): End) {
        while let Some(segment) = self.tcp[link][side].received.pop_front() {
            let sender = &mut self.tcp[link][1 - side];
            let writer = sender.on_read(&segment).then_some(sender.owner).flatten();
            let reader = match segment {
                _ if self.tcp[link][side].stage == Stage::Closed => None,
                Segment::Packet(mut bytes) => self.read_packet((link, side), &mut bytes),
                control => self.read_control((link, side), &control),
            };
            for key in reader.into_iter().chain(writer) {
                self.flush(key);
            }
        }
        self.evict_stalled(self.tcp[link][side].host);
        self.arm_endpoint(self.tcp[link][side].host);
    }

    /// Routes a packet, and returns the connection that received it.
    fn read_packet(&mut self, (link, side): End, bytes: &mut [u8]) -> Option<usize> {
        let TcpSocket { host, remote, .. } = self.tcp[link][side];
        let sender = self.tcp[link][1 - side].host;
        (self.network.trace).record(self.now, Step::Delivered, sender, host, bytes);
        let key = self.receive_one(host, (remote, Via::Tcp((link, side))), None, bytes)?;
        let (slot, socket) = (&mut self.connections[key], &mut self.tcp[link][side]);
        if socket.owner.is_none() && slot.connection.as_ref()?.accepts_link(remote) {
            socket.owner = Some(key);
            slot.links.push((link, side));
            slot.checker.trust(remote);
        }
        Some(key)
    }

    /// Tells a link's connection that the link has opened or ended, and returns that connection.
    fn read_control(&mut self, (link, side): End, segment: &Segment) -> Option<usize> {
        let socket = &self.tcp[link][side];
        let (owner, remote, now) = (socket.owner, socket.remote, self.clock(socket.host));
        let result = match (segment, socket.stage) {
            (Segment::SynAck, _) => Ok(self.tcp[link][SERVER].remote),
            (_, Stage::Connecting) => Err(LinkError::Refused),
            (Segment::Fin, _) => Err(LinkError::Closed),
            _ => Err(LinkError::Other),
        };
        match result {
            Ok(_) => self.tcp[link][side].stage = Stage::Open,
            Err(_) => self.close_link((link, side)),
        }
        let connection = self.connections[owner?].connection.as_mut();
        let connection = connection.filter(|it| it.needs_link(remote))?;
        connection.handle_link(now, self.tcp[link][side].carrier, result);
        owner
    }

    // --- the kernel -----------------------------------------------------------------------------

    fn send_segment(&mut self, end: End, segment: Segment) {
        self.tcp[end.0][end.1].queue(segment);
        self.send_segments(end);
    }

    pub(super) fn send_segments(&mut self, end: End) {
        let (link, side) = end;
        let (sockets, network) = (&mut self.tcp[link], &mut self.network);
        let client = &self.hosts[sockets[CLIENT].host.0];
        match (client.tcp_fault, sockets[SERVER].stage) {
            (TcpFault::Stall, _) | (TcpFault::StallNew, Stage::Connecting) => return,
            _ => {}
        }
        let (from, to) = (sockets[side].host, sockets[1 - side].host);
        let passing = |from, to| {
            network
                .route(from, to)
                .filter(|it| !network.links[*it].is_down)
        };
        let has_address = client.address.ip() == sockets[SERVER].remote.ip();
        let route = passing(to, from)
            .and(passing(from, to))
            .filter(|_| has_address);
        let rtt = network.round_trip_min(from, to);
        loop {
            let path = route.map(|it| &mut network.links[it]);
            let (at, event) = match sockets[side].poll_send(self.now, path, rtt) {
                Some(Attempt::Arrives(at, it)) => (at, SimEvent::Segment((link, 1 - side), it)),
                Some(Attempt::RetryAt(at)) => (at, SimEvent::Retransmission(end)),
                None => return,
            };
            network.queue.push(at, event);
        }
    }

    pub(super) fn on_segment(&mut self, end: End, segment: Segment) {
        let fault = self.hosts[self.tcp[end.0][CLIENT].host.0].tcp_fault;
        let socket = &mut self.tcp[end.0][end.1];
        let host = &self.hosts[socket.host.0];
        if segment != Segment::Syn {
            socket.received.push_back(segment);
            if !matches!(host.process, Process::Paused(_)) {
                self.read_link(end);
            }
            return;
        }
        let listens = (host.listener.as_ref()).is_some_and(|it| it.config.tcp() != TcpMode::Off);
        if listens && host.process != Process::Dead && fault != TcpFault::Reset {
            socket.stage = Stage::Open;
            self.send_segment(end, Segment::SynAck);
        } else {
            self.send_segment(end, Segment::Reset);
        }
    }
}
