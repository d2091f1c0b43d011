//! The event loop's part in TCP: accepts links, completes connects, and reads and writes them.

use std::io;
use std::sync::Arc;

use aqueduct_proto::connection::Connection;
use aqueduct_proto::drive::Received;
use aqueduct_proto::endpoint::Handle;
use aqueduct_proto::time::Time;
use aqueduct_proto::wire::framing::{self, FramingError, STEERING_BYTES};

use super::EventLoop;
use super::routes::{Routes, Via};
use crate::runtime::connection::SharedConnection;
use crate::runtime::connection::links::link_error;
use crate::runtime::context::mailbox::AcceptedLink;
use crate::runtime::sys::{Token, clock};
use crate::runtime::tcp::acceptor::ACCEPTOR;
use crate::runtime::tcp::{TcpLink, is_link};

/// The most reads of one link per event, so that other sockets and timers are not starved.
const READS_MAX: usize = 4;

impl EventLoop<'_> {
    /// Serves the TCP sockets that have reported an event.
    pub(super) fn serve_links(&mut self) {
        let tokens = self.poller.events().iter().map(|event| event.token());
        let mut tokens = tokens
            .filter(|it| is_link(*it) || *it == ACCEPTOR)
            .peekable();
        if tokens.peek().is_none() {
            return;
        }
        for token in Vec::from_iter(tokens) {
            match token {
                ACCEPTOR => self.shard.accept_links(clock::now()),
                _ => self.serve_link(token),
            }
        }
    }

    /// Reads a connection's links, before a timer fires that a packet could cancel.
    pub(super) fn read_links_of(&mut self, conn: &SharedConnection) {
        for token in self.shard.context.links.tokens_of(conn.handle) {
            self.serve_link(token);
        }
    }

    /// Adds a link that another shard has accepted.
    pub(super) fn adopt_link(&mut self, link: AcceptedLink) {
        let context = &self.shard.context;
        let socket = (link.socket, link.remote);
        if let Err(error) = (context.links).add_accepted(&context.registry, socket, link.since) {
            aqueduct_proto::log!(DEBUG, %error, "cannot take over a TCP connection");
        }
        self.shard.schedule_housekeeping(&self.shard.lock());
    }

    fn serve_link(&mut self, token: Token) {
        let Some((link, owner)) = self.shard.context.links.get(token) else {
            return;
        };
        let (remote, carrier) = (link.remote, link.carrier);
        let Err(error) = self.try_serve(link, owner) else {
            return;
        };
        let (links, error) = (&self.shard.context.links, link_error(remote, &error));
        // A packet in this call may have given the link an owner.
        let owner = links.get(token).and_then(|(_, owner)| owner);
        // A client's flush may replace its link, so remove this one under the connection's lock.
        self.notify(owner, |connection, now| {
            if links.remove(token) {
                connection.handle_link(now, carrier, Err(error));
            }
        });
        if links.remove(token) {
            self.shard.on_link_closed();
        }
    }

    fn try_serve(&mut self, link: Arc<TcpLink>, owner: Option<Handle>) -> io::Result<()> {
        let (token, links) = (link.token, &self.shard.context.links);
        if link.is_connecting() {
            let Some(local) = link.poll_connect()? else {
                return Ok(());
            };
            self.notify(owner, |connection, now| {
                if links.get(token).is_some() {
                    connection.handle_link(now, link.carrier, Ok(local));
                }
            });
        }
        if link.flush() {
            self.notify(owner, |_, _| {});
        }
        match self.steer(link)? {
            Some(link) => self.read_link(&link),
            None => Ok(()),
        }
    }

    /// Calls `act` with a connection, and adds that to the flush list.
    pub(super) fn notify(
        &mut self,
        owner: Option<Handle>,
        act: impl FnOnce(&mut Connection, Time),
    ) {
        let Some(conn) = owner.and_then(|it| self.shard.lock().conn(it).cloned()) else {
            return;
        };
        let mut held = conn.lock();
        let now = held.now(clock::now());
        act(held.connection(), now);
        if SharedConnection::touch(&mut held) {
            self.pending.flush_later(conn.clone());
        }
    }

    /// Passes a new link to the shard that its first packet names. Returns the link if this shard
    /// must read it now.
    fn steer(&mut self, link: Arc<TcpLink>) -> io::Result<Option<Arc<TcpLink>>> {
        let is_new = link.is_accepted() && link.deframer().is_none();
        let Some(group) = self.shard.group().filter(|_| is_new) else {
            return Ok(Some(link));
        };
        let mut start = [0; STEERING_BYTES];
        let len = match link.peek(&mut start) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
            peeked => peeked?,
        };
        let Some(byte) = framing::first_steering_byte(&start[..len]).map_err(invalid)? else {
            return Ok(None);
        };
        let Some(other) = group.other_shard(byte) else {
            return Ok(Some(link));
        };
        let (context, token, remote) = (&self.shard.context, link.token, link.remote);
        drop(link);
        let taken = context.links.take(token);
        if let Some((link, since)) = taken.and_then(|(it, at)| Some((Arc::into_inner(it)?, at))) {
            other.mailbox.offer_link(AcceptedLink {
                socket: link.into_socket(&context.registry)?,
                remote,
                since,
            });
        }
        Ok(None)
    }

    fn read_link(&mut self, link: &TcpLink) -> io::Result<()> {
        for _ in 0..READS_MAX {
            match link.read(self.inbound.link_buffer()) {
                Ok(0) => return Err(link.end_of_stream().into()),
                Ok(_) if link.is_finishing() => {}
                Ok(len) => self.deliver_from_link(link, len).map_err(invalid)?,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        link.rearm(&self.shard.context.registry)
    }

    /// Routes the packets in the first `len` bytes of the buffer.
    fn deliver_from_link(&mut self, link: &TcpLink, len: usize) -> Result<(), FramingError> {
        let (shard, meta, mut deframer) = (self.shard, link.meta(), link.deframer());
        let mut state = shard.lock();
        let now = state.now(clock::now());
        let Some(udp) = state.socket_for(link, &shard.context.links) else {
            return Ok(());
        };
        let mut routes = Routes {
            shard,
            state: &mut state,
            udp: &udp,
            via: Via::Link(link),
            now,
            pending: self.pending,
        };
        let result = deframer
            .get_or_insert_default()
            .feed(&mut self.inbound.link_buffer()[..len], |packet| {
                routes.deliver(&mut Received::one(packet, &meta))
            });
        self.serve_endpoint(&mut state, now);
        result
    }
}

fn invalid(error: FramingError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
