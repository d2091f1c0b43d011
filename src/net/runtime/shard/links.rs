//! The shard's part in TCP: its port, and the deadlines of its pending links.

use std::io;
use std::sync::Arc;

use aqueduct_proto::config::{Config, TcpMode};
use aqueduct_proto::time::Time;

use super::{Shard, ShardState};
use crate::runtime::connection::Udp;
use crate::runtime::context::mailbox::Command;
use crate::runtime::tcp::{Links, TcpLink};

impl Shard {
    /// Binds the TCP port with the address of `udp`, if `config` allows TCP.
    pub(crate) fn bind_tcp(&self, udp: &Udp, config: &Config) -> io::Result<()> {
        if config.tcp() == TcpMode::Off {
            // A dropped binding may have left its port or settings.
            self.context.acceptor.close();
            return Ok(());
        }
        if !udp.options.namespace.is_current() {
            let why = "cannot open a TCP port from outside the socket's network namespace";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
        }
        let settings = udp.tcp_settings(config.congestion())?;
        self.context.acceptor.bind(udp.local, settings)
    }

    /// Starts to accept links, if the TCP port is bound.
    pub(crate) fn listen_on_tcp(&self) -> io::Result<()> {
        self.context.acceptor.listen(&self.context.registry)
    }

    pub(crate) fn accept_links(&self, now: Time) {
        self.accept_waiting(now);
        self.schedule_housekeeping(&self.lock());
    }

    fn accept_waiting(&self, now: Time) {
        let context = &self.context;
        let others = Vec::from_iter(self.group().into_iter().flat_map(|it| it.other_shards()));
        let shards = Vec::from_iter([context].into_iter().chain(&others).map(|it| &it.links));
        context.acceptor.accept(now, &shards, &context.registry);
    }

    /// Lets the loop end if it was waiting for a pending link to close.
    pub(crate) fn on_link_closed(&self) {
        if !self.lock().owned {
            self.context.mailbox.send(Command::CheckFinished);
        }
    }

    /// Closes the expired links, and accepts the connections that had to wait.
    pub(super) fn serve_link_deadlines(&self, now: Time) {
        let context = &self.context;
        context.links.expire(now);
        if context.acceptor.deadline().is_some_and(|at| at <= now) {
            self.accept_waiting(now);
        }
    }

    /// Closes the TCP port if the UDP socket has closed.
    pub(super) fn close_unused_port(&self, state: &ShardState) {
        if state.sockets.first().is_none() {
            self.context.acceptor.close();
        }
    }
}

impl ShardState {
    /// Returns the UDP socket of the connections that a link can serve.
    pub(crate) fn socket_for(&self, link: &TcpLink, links: &Links) -> Option<Arc<Udp>> {
        match link.is_accepted() {
            true => self.sockets.first().cloned(),
            false => Some(self.conn(links.get(link.token)?.1?)?.udp().clone()),
        }
    }
}
