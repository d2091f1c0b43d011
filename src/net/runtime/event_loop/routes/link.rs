//! Routes a packet that arrived over TCP.
//!
//! A link serves one connection. An accepted link finds it by its first valid packet, and until
//! then gets stateless replies like any unknown peer.

use std::collections::VecDeque;
use std::sync::Arc;

use aqueduct_proto::config::TcpMode;
use aqueduct_proto::connection::{Connection, LinkState};
use aqueduct_proto::endpoint::{DropReason, Handle, Route};
use aqueduct_proto::time::Time;
use aqueduct_proto::wire::Transport;

use super::Routes;
use crate::runtime::connection::SharedConnection;
use crate::runtime::shard::ShardState;
use crate::runtime::tcp::Link;

impl Routes<'_, '_> {
    /// Routes one packet. Returns the number of connections that were added to the accept queue.
    pub(in crate::runtime::event_loop) fn deliver_from_link(
        &mut self,
        link: &Link,
        bytes: &mut [u8],
        touched: &mut VecDeque<Arc<SharedConnection>>,
    ) -> usize {
        let (meta, len, links) = (self.meta, bytes.len(), &self.shard.context.links);
        if let Some(handle) = self.state.endpoint.find_sealed(bytes) {
            self.deliver_over_tcp(link, handle, touched, |connection, now| {
                connection.handle_sealed(now, meta, bytes, len);
            });
            return self.admitted;
        }
        let ShardState {
            endpoint, reply, ..
        } = &mut *self.state;
        reply.clear();
        let route = endpoint.handle_packet_over(Transport::Tcp, self.now, meta, bytes, reply);
        let is_pending = || links.get(link.token).is_some_and(|(_, it)| it.is_none());
        match route {
            Route::Connection(handle, packet) => {
                self.deliver_over_tcp(link, handle, touched, |connection, now| {
                    connection.handle_packet(now, meta, &packet, len);
                });
            }
            _ if !link.is_accepted() || !is_pending() => {}
            Route::Arrival(arrival, packet) if self.listens_on_tcp() => {
                self.admit(arrival, (&packet, len), Some(link), touched);
            }
            // A peer that does not read gets no more replies.
            Route::Reply(_) if link.state() == LinkState::Writable => link.send(&self.state.reply),
            Route::Drop(DropReason::BacklogFull) => links.prolong(link.token),
            _ => {}
        }
        self.admitted
    }

    fn listens_on_tcp(&self) -> bool {
        (self.state.backlog.as_ref()).is_some_and(|it| it.config.tcp() != TcpMode::Off)
    }

    fn deliver_over_tcp(
        &mut self,
        link: &Link,
        handle: Handle,
        touched: &mut VecDeque<Arc<SharedConnection>>,
        deliver: impl FnOnce(&mut Connection, Time),
    ) -> Option<()> {
        let (conn, links) = (self.state.conn(handle)?.clone(), &self.shard.context.links);
        let mut held = conn.lock();
        // Look under the connection's lock, because a flush on another thread may close the link.
        let (_, owner) = links.get(link.token)?;
        if owner.map_or(!link.is_accepted(), |owner| owner != handle) {
            return None;
        }
        let now = held.now(self.now);
        let connection = held.connection();
        let was_open = connection.is_open();
        let has_moved = connection.receive_on(link.carrier, |it| deliver(it, now));
        if owner.is_none() && connection.accepts_link(link.remote) {
            links.attach(now, link.token, handle, connection.is_open());
        } else if has_moved {
            links.on_used(link.token);
        }
        let has_opened = !was_open && connection.is_open();
        if SharedConnection::touch(&mut held) {
            touched.push_back(conn.clone());
        }
        drop(held);
        if has_opened {
            self.on_opened(&conn);
        }
        Some(())
    }
}
