//! The part of a flush that concerns TCP: opens and closes links, and sends on them.

use std::io;
use std::net::SocketAddr;

use aqueduct_proto::config::TcpMode;
use aqueduct_proto::connection::{Carrier, Connection, LinkError, LinkId, LinkState, TrialError};
use aqueduct_proto::drive::Handshakes;
use aqueduct_proto::error::Unreachable;
use aqueduct_proto::time::Time;
use aqueduct_proto::wire::{Batch, Transmit, Transport};

use super::SharedConnection;
use crate::runtime::sys::tcp::TcpSocket;
use crate::runtime::udp::secondary::Permit;

impl SharedConnection {
    pub(super) fn open_link(&self, connection: &Connection, id: LinkId) -> Result<(), LinkError> {
        let (udp, remote) = (self.udp(), connection.current_remote());
        if !udp.options.namespace.is_current() {
            return Err(LinkError::Other);
        }
        let is_secondary = connection.is_open() && connection.transport() == Transport::Udp;
        let permit = match is_secondary.then(|| Permit::acquire(remote)).transpose() {
            Ok(permit) => permit,
            Err(TrialError::Busy) => return Err(LinkError::Busy),
            Err(TrialError::Unreachable) => return Err(LinkError::Other),
        };
        let (config, context) = (connection.config(), &self.context);
        let open = || {
            let settings = udp.tcp_settings(config.congestion())?;
            let socket = TcpSocket::connect(&settings, self.link_source(config.tcp()), remote)?;
            (context.links).add_outgoing(
                &context.registry,
                (socket, remote),
                (self.handle, id),
                permit,
            )
        };
        open().map_err(|error| link_error(remote, &error))
    }

    /// Returns the address to bind a link to, if the application has chosen one.
    fn link_source(&self, mode: TcpMode) -> Option<SocketAddr> {
        let (udp, mut local) = (self.udp(), self.udp().local);
        if !(udp.options.is_pinned && mode == TcpMode::Only) {
            local.set_port(0);
        }
        (!udp.can_fail_over() && !local.ip().is_unspecified()).then_some(local)
    }

    /// Returns whether the link that the connection uses has room.
    pub(super) fn link_state(&self, connection: &Connection) -> LinkState {
        let links = &self.context.links;
        let link = match connection.transport() {
            Transport::Tcp => links.toward(
                self.handle,
                connection.carrier(),
                connection.current_remote(),
            ),
            Transport::Udp => None,
        };
        let link = link.inspect(|it| it.set_flight(connection.bytes_in_flight()));
        link.map_or(LinkState::Missing, |it| it.state())
    }

    /// Sends a batch over TCP. Without a link, it is lost.
    pub(super) fn send_on_link(&self, carrier: Carrier, to: &Transmit, batch: &Batch) {
        if let Some(link) = self.context.links.toward(self.handle, carrier, to.to) {
            link.send(batch);
        }
    }

    /// Gives up the links that the connection no longer needs. Returns true if the shard may have a
    /// new deadline.
    pub(super) fn release_links(&self, connection: &Connection, now: Time) -> bool {
        let links = &self.context.links;
        if Handshakes::is_displaced(connection) {
            return links.detach_unused(now, self.handle, |_| false);
        }
        if connection.is_over() {
            links.finish(now, self.handle, connection.is_failed());
            return true;
        }
        links.detach_unused(now, self.handle, |remote| connection.needs_link(remote))
    }
}

/// Classifies the error that ends the link to `remote`.
pub(crate) fn link_error(remote: SocketAddr, error: &io::Error) -> LinkError {
    let kind = error.kind();
    aqueduct_proto::log!(DEBUG, error = %kind, %remote, "a TCP connection has ended");
    match kind {
        io::ErrorKind::ConnectionRefused | io::ErrorKind::InvalidData => LinkError::Refused,
        io::ErrorKind::HostUnreachable => LinkError::Unreachable(Unreachable::Host),
        io::ErrorKind::NetworkUnreachable => LinkError::Unreachable(Unreachable::Network),
        io::ErrorKind::UnexpectedEof => LinkError::Closed,
        _ => LinkError::Other,
    }
}
