//! The carriers of a stream that owns its socket: trial sockets toward each of the peer's
//! addresses.
//!
//! A trial socket has the token of the socket in use, and takes its place when the trial succeeds.
//! So the rest of the runtime sees one socket throughout. A search has several trial sockets at once.
//!
//! The lock order is the connection, the alternatives, then the socket in use.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock};

use aqueduct_proto::connection::{Carriers, SearchBudget, Trial, TrialError};
use aqueduct_proto::wire::{self, Batch, Kind, Transmit};

use super::UdpIo;
use super::secondary::{Permit, source_toward};
use crate::runtime::sys::socket::{
    Icmp, IcmpReport, Receiver, RecvBatch, Socket, SocketOptions, is_icmp_error,
};
use crate::runtime::sys::{Interest, Registry, lock};

/// The most ICMP errors that one receive call skips. A trial sends three packets, so more are forged.
const ERRORS_MAX: usize = 4;

static SEARCHES: LazyLock<Arc<SearchBudget>> = LazyLock::new(Arc::default);

/// What a stream can fail over to. A stream with one address needs none until its first outage.
#[derive(Debug)]
pub(super) struct Alternatives {
    /// The peer's addresses, starting with the one in use. It is empty if there is only one.
    addresses: Vec<SocketAddr>,
    /// The local address that the routing table gave last, or `None` if it had no route.
    source: Option<IpAddr>,
    /// The secondary socket, or the ports of a search. They all lead to one address.
    secondaries: Vec<Secondary>,
    /// The number of the secondary socket that sends.
    selected: usize,
    /// The number of the secondary socket that has received last.
    receiving: usize,
    /// The address of the trial socket on which the connection was opened, if there was one.
    opened_from: Option<SocketAddr>,
}

/// A socket on trial, or the one that a trial has replaced.
#[derive(Debug)]
struct Secondary {
    /// The number of the port in a search, or else 0.
    number: usize,
    socket: Socket,
    /// The index of the peer's address.
    address: usize,
    permit: Permit,
}

/// A socket's carriers, as the failover policy uses them.
pub(crate) struct UdpCarriers<'a, W> {
    pub(crate) udp: &'a UdpIo<W>,
    pub(crate) registry: &'a Registry,
}

impl<W> UdpCarriers<'_, W> {
    /// Opens the secondary socket with this number, toward the peer's address with this index.
    fn open(&self, number: usize, index: usize) -> Result<Trial, TrialError> {
        let peer = self
            .udp
            .peer_address(index)
            .ok_or(TrialError::Unreachable)?;
        let permit = Permit::acquire(peer)?;
        let opened = (self.udp).open_trial(self.registry, number, (index, peer), permit);
        opened.map_err(|error| {
            aqueduct_proto::log!(DEBUG, %error, %peer, "cannot open a trial socket");
            TrialError::Unreachable
        })
    }
}

impl<W> Carriers for UdpCarriers<'_, W> {
    fn count(&self) -> usize {
        if !self.udp.can_fail_over() {
            return 0;
        }
        let alternatives = lock(&self.udp.alternatives);
        alternatives
            .as_ref()
            .map_or(1, |it| it.addresses.len().max(1))
    }

    fn has_new_route(&mut self) -> bool {
        let udp = self.udp;
        let peer = udp.peer_address(0).filter(|_| udp.is_replaceable());
        peer.is_some_and(|peer| udp.is_new_source(source_toward(peer).ok()))
    }

    fn open_trial(&mut self, index: usize) -> Result<Trial, TrialError> {
        if !self.udp.is_replaceable() {
            return Err(TrialError::Busy);
        }
        self.udp.close_secondary();
        self.open(0, index)
    }

    fn close_spare(&mut self) {
        self.udp.close_secondary();
    }

    fn search_budget(&self) -> Option<Arc<SearchBudget>> {
        self.udp.is_replaceable().then(|| Arc::clone(&SEARCHES))
    }

    fn open_port(&mut self, port: usize, remote: SocketAddr) -> Result<Trial, TrialError> {
        if !self.udp.is_replaceable() {
            return Err(TrialError::Busy);
        }
        if let Some(alternatives) = lock(&self.udp.alternatives).as_mut() {
            alternatives.secondaries.retain(|it| it.number != port);
        }
        let index = (0..self.count()).find(|it| self.udp.is_peer_address(*it, remote));
        self.open(port, index.ok_or(TrialError::Unreachable)?)
    }

    fn select_port(&mut self, port: usize) {
        if let Some(alternatives) = lock(&self.udp.alternatives).as_mut() {
            alternatives.selected = port;
        }
    }
}

impl<W> UdpIo<W> {
    /// Whether the socket carries one stream, and has no address, device or TOS that the
    /// application chose.
    pub(crate) fn can_fail_over(&self) -> bool {
        self.single && !self.options.is_pinned
    }

    /// Records the local address of the route to the peer. Returns true if there is a route, and
    /// the last call reported another or none.
    pub(crate) fn is_new_source(&self, source: Option<IpAddr>) -> bool {
        let mut alternatives = lock(&self.alternatives);
        let known = alternatives
            .as_ref()
            .map_or(Some(self.local.ip()), |it| it.source);
        if known != source {
            self.or_new(&mut alternatives).source = source;
        }
        known != source && source.is_some()
    }

    /// Lets the socket's stream fail over to any of these addresses of its peer.
    pub(crate) fn set_peer_addresses(&self, all: &[SocketAddr]) {
        let Some(peer) = self.options.peer else {
            return;
        };
        let is_other = |it: &SocketAddr| {
            let ip = it.ip().to_canonical();
            *it != peer && it.port() != 0 && !ip.is_unspecified() && !ip.is_multicast()
        };
        let others = all.iter().copied().filter(is_other);
        if others.clone().next().is_some() {
            let addresses = std::iter::once(peer).chain(others).collect();
            self.or_new(&mut lock(&self.alternatives)).addresses = addresses;
        }
    }

    /// Returns the options of the socket in use, whose peer address a failover may have changed.
    pub(crate) fn current_options(&self) -> SocketOptions {
        let peer = self.peer_address(0);
        peer.map_or(self.options, |peer| self.options_toward(peer))
    }

    /// Closes the trial sockets or the replaced socket.
    pub(crate) fn close_secondary(&self) {
        if let Some(alternatives) = lock(&self.alternatives).as_mut() {
            self.has_secondary.store(false, Ordering::Release);
            alternatives.secondaries = Vec::new();
        }
    }

    /// Sends a batch on the selected trial socket. Any error counts as packet loss.
    pub(crate) fn send_on_trial(&self, to: &Transmit, batch: &Batch) {
        let sent = self.with_secondaries(|it| {
            let secondary = it
                .secondaries
                .iter()
                .find(|secondary| secondary.number == it.selected)?;
            Some(
                secondary
                    .socket
                    .send(to, batch.bytes(), batch.segment_size()),
            )
        });
        if let Some(Err(error)) = sent {
            aqueduct_proto::log!(DEBUG, ?error, "cannot send on a trial socket");
        }
    }

    /// Receives from any secondary socket that has a datagram.
    pub(crate) fn receive_on_secondary(&self, into: &mut Receiver) -> Option<RecvBatch> {
        self.with_secondaries(|it| {
            let mut secondaries = it.secondaries.iter();
            let (number, batch) =
                secondaries.find_map(|it| Some((it.number, it.receive(into)?)))?;
            it.receiving = number;
            Some(batch)
        })
    }

    /// Takes one ICMP error from any secondary socket, and clears it unless a port has refused a SYN.
    /// A host limits the rate of its refusals, so the socket in use may never get one.
    pub(super) fn receive_error_on_secondary(&self, into: &mut Receiver) -> Option<IcmpReport> {
        let mut report = self.with_secondaries(|it| {
            (it.secondaries.iter()).find_map(|it| it.socket.receive_error(into))
        })?;
        let is_syn = matches!(
            wire::quoted(into.bytes(report.quoted)),
            Some((Kind::Syn, ..))
        );
        report.error = (report.error).filter(|it| is_syn && matches!(it, Icmp::PortUnreachable));
        Some(report)
    }

    /// Whether the secondary socket leads to this address. Another thread may have opened a new
    /// trial since a datagram was received on it. Call this under the connection's lock.
    pub(crate) fn has_secondary_toward(&self, peer: SocketAddr) -> bool {
        let index = self.with_secondaries(|it| {
            let secondary = it
                .secondaries
                .iter()
                .find(|secondary| secondary.number == it.receiving);
            secondary.map(|it| it.address)
        });
        index.is_some_and(|index| self.is_peer_address(index, peer))
    }

    /// Exchanges the trial socket that has received last with the socket in use, and closes the others.
    /// With `is_opening`, it has received the SYNACK.
    pub(crate) fn finish_trial(&self, registry: &Registry, is_opening: bool) {
        let mut alternatives = lock(&self.alternatives);
        let Some(Alternatives {
            addresses,
            source,
            secondaries,
            receiving,
            opened_from,
            ..
        }) = alternatives.as_deref_mut()
        else {
            return;
        };
        secondaries.retain(|it| it.number == *receiving);
        let (Some(old), mut socket) = (secondaries.first_mut(), self.write_socket()) else {
            return;
        };
        let (index, Some(in_use)) = (old.address, socket.as_mut()) else {
            return;
        };
        std::mem::swap(in_use, &mut old.socket);
        if index < addresses.len() {
            addresses.swap(0, index);
        }
        let ttl = old.socket.ttl().and_then(|ttl| in_use.set_ttl(ttl));
        let registered = registry.reregister(in_use, self.token, self.interest());
        if let Err(error) = ttl.and(registered).and(registry.reregister(
            &mut old.socket,
            self.token,
            Interest::READABLE,
        )) {
            aqueduct_proto::log!(DEBUG, %error, "cannot hand a socket's settings to its replacement");
        }
        let (local, peer) = (in_use.local_addr().ok(), addresses.first());
        *source = local.map(|it| it.ip());
        if is_opening {
            *opened_from = local;
        }
        let peer = peer.copied().or(self.options.peer);
        aqueduct_proto::log!(
            INFO,
            ?local,
            ?peer,
            "a connection has failed over to a new socket"
        );
        secondaries.retain(|it| !it.permit.is_scarce());
        self.has_secondary
            .store(!secondaries.is_empty(), Ordering::Release);
    }

    /// Returns the address of the trial socket on which the connection was opened, if there was one.
    pub(crate) fn opened_from(&self) -> Option<SocketAddr> {
        lock(&self.alternatives).as_ref()?.opened_from
    }

    fn or_new<'a>(&self, alternatives: &'a mut Option<Box<Alternatives>>) -> &'a mut Alternatives {
        alternatives.get_or_insert_with(|| {
            Box::new(Alternatives {
                addresses: Vec::new(),
                source: Some(self.local.ip()),
                secondaries: Vec::new(),
                selected: 0,
                receiving: 0,
                opened_from: None,
            })
        })
    }

    fn peer_address(&self, index: usize) -> Option<SocketAddr> {
        let alternatives = lock(&self.alternatives);
        let listed = alternatives.as_ref().and_then(|it| it.addresses.get(index));
        listed.copied().or(self.options.peer)
    }

    fn is_peer_address(&self, index: usize, peer: SocketAddr) -> bool {
        let listed = self.peer_address(index);
        listed.is_some_and(|it| (it.ip(), it.port()) == (peer.ip(), peer.port()))
    }

    fn options_toward(&self, peer: SocketAddr) -> SocketOptions {
        SocketOptions {
            namespace: self.options.namespace,
            ..SocketOptions::toward(peer, self.options.buffer)
        }
    }

    fn open_trial(
        &self,
        registry: &Registry,
        number: usize,
        (index, remote): (usize, SocketAddr),
        permit: Permit,
    ) -> io::Result<Trial> {
        let mut socket = Socket::open(&self.options_toward(remote))?;
        let mut alternatives = lock(&self.alternatives);
        // This fails once the socket in use is closed, so no trial socket outlives it.
        let in_use = self.with_socket(Socket::local_addr)?;
        socket.set_ttl(self.ttl()?)?;
        let is_new_path = index != 0 || socket.local_addr()?.ip() != in_use.ip();
        registry.register(&mut socket, self.token, Interest::READABLE)?;
        let alternatives = self.or_new(&mut alternatives);
        alternatives.selected = number;
        alternatives.secondaries.push(Secondary {
            number,
            socket,
            address: index,
            permit,
        });
        self.has_secondary.store(true, Ordering::Release);
        Ok(Trial {
            remote,
            is_new_path,
        })
    }

    fn with_secondaries<T>(&self, act: impl FnOnce(&mut Alternatives) -> Option<T>) -> Option<T> {
        if !self.has_secondary.load(Ordering::Acquire) {
            return None;
        }
        act(lock(&self.alternatives).as_mut()?)
    }
}

impl Secondary {
    /// Receives one batch, and discards ICMP errors.
    fn receive(&self, into: &mut Receiver) -> Option<RecvBatch> {
        for _ in 0..ERRORS_MAX {
            match self.socket.receive(into) {
                Err(error) if is_icmp_error(&error) => drop(self.socket.receive_error(into)),
                received => return received.ok(),
            }
        }
        None
    }
}
