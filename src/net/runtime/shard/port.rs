//! The shards that share one local address, and what each keeps for that.
//!
//! [`SharedPort`] holds the sockets. The child modules add [`further`] sockets to a busy listener,
//! open [`dedicated`] ones for busy streams, and [`handover`] passes the sockets to another
//! process.

mod dedicated;
mod further;
mod handover;

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};

use aqueduct_proto::time::Time;
use aqueduct_proto::wire::ConnectionId;

use self::dedicated::Dedicated;
use super::Shard;
use crate::runtime::connection::{SharedConnection, Udp};
use crate::runtime::sys::Mutex;
use crate::runtime::sys::socket::sharing::SharedPort;
use crate::runtime::sys::socket::{Socket, SocketOptions};

/// The most closed connections of a shard whose late packets a successor relays.
const CLOSED_MAX: usize = 4_096;
/// What the kernel charges to a receive buffer for a datagram from a typical network card.
const DATAGRAM_CHARGE: usize = 2_304;

/// The shards of an address whose sockets the library has opened itself.
#[derive(Debug)]
pub(crate) struct Port {
    shared: Arc<SharedPort>,
    shards: Vec<(Weak<Shard>, Weak<Udp>)>,
    has_tried_further: AtomicBool,
    /// Take this lock before a shard's.
    dedicated: Mutex<Dedicated>,
}

impl Port {
    /// Prepares to share newly bound sockets. `options` must have the bound address.
    pub(crate) fn new(options: &SocketOptions) -> io::Result<Self> {
        SharedPort::new(options).map(Port::of)
    }

    fn of(shared: Arc<SharedPort>) -> Self {
        Port {
            shared,
            shards: Vec::new(),
            has_tried_further: AtomicBool::new(false),
            dedicated: Mutex::default(),
        }
    }

    /// Whether `local` is used only by earlier listeners that offer their sockets.
    #[cfg(feature = "tokio")]
    pub(crate) fn is_offered(local: std::net::SocketAddr) -> bool {
        SharedPort::is_offered(local)
    }

    /// Receives the sockets of earlier listeners for `count` shards, if they offer `options.bind`.
    pub(crate) fn take_over(
        options: &SocketOptions,
        count: usize,
    ) -> io::Result<Option<(Self, Vec<Socket>)>> {
        let taken = SharedPort::take_over(options, count)?;
        Ok(taken.map(|(shared, sockets)| (Port::of(shared), sockets)))
    }

    /// Adds the socket of the next shard, before that shard reads it.
    pub(crate) fn add(&self, socket: &mut Socket) {
        self.shared.add(socket);
    }

    /// Completes the setup, once each shard has one socket. `further` are the other inherited ones.
    pub(crate) fn attach(mut self, parts: &[(Arc<Shard>, Arc<Udp>)], further: Vec<Socket>) {
        let downgrade = |(shard, udp): &(_, _)| (Arc::downgrade(shard), Arc::downgrade(udp));
        self.shards = parts.iter().map(downgrade).collect();
        self.shared.reserve();
        parts.iter().for_each(|(_, udp)| udp.set_has_reserve(true));
        if !further.is_empty() {
            self.add_further(further);
        }
        let port = Arc::new(self);
        for (shard, udp) in parts {
            let sharing = &mut shard.lock().sharing;
            sharing.port = Some(port.clone());
            sharing.datagrams_max = match SharedPort::is_small(parts.len(), udp.receive_buffer) {
                true => udp.receive_buffer / DATAGRAM_CHARGE,
                false => usize::MAX,
            };
        }
    }

    fn parts(&self) -> Vec<(Arc<Shard>, Arc<Udp>)> {
        self.shards.iter().filter_map(upgrade).collect()
    }
}

fn upgrade((shard, udp): &(Weak<Shard>, Weak<Udp>)) -> Option<(Arc<Shard>, Arc<Udp>)> {
    shard.upgrade().zip(udp.upgrade())
}

fn local_id(conn: &SharedConnection) -> ConnectionId {
    conn.inspect(|state| state.connection().local_cid())
}

/// A shard's part in its [`Port`].
#[derive(Debug, Default)]
pub(super) struct Sharing {
    port: Option<Arc<Port>>,
    /// How many datagrams the shard's first socket holds, if further sockets would add to that.
    datagrams_max: usize,
    /// The connections in TIME_WAIT, each with the time until which its peer may need a reply.
    closed: VecDeque<(Time, ConnectionId)>,
}

impl Sharing {
    /// Records an outgoing connection that has not sent its SYN yet.
    pub(super) fn on_connect(&self, conn: &SharedConnection) {
        if let Some(port) = &self.port {
            port.shared.on_connect(local_id(conn));
        }
    }

    pub(super) fn on_close(&mut self, now: Time, conn: &SharedConnection, time_wait_end: Time) {
        if self.port.is_some() {
            self.closed.push_back((time_wait_end, local_id(conn)));
            self.expire(now);
        }
    }

    /// Forgets the closed connections whose TIME_WAIT is over, and the oldest beyond the limit.
    pub(super) fn expire(&mut self, now: Time) {
        while let Some(&(end, id)) = self.closed.front() {
            if now < end && self.closed.len() <= CLOSED_MAX {
                return;
            }
            self.closed.pop_front();
            self.port.as_ref().inspect(|it| it.shared.on_forget(id));
        }
        self.closed.shrink_to(8);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closed_connection_ids_are_bounded() {
        let (mut sharing, end) = (Sharing::default(), Time::from_millis(100));
        let ids = (1..).filter_map(ConnectionId::new).take(2 * CLOSED_MAX);
        sharing.closed.extend(ids.map(|id| (end, id)));
        sharing.expire(Time::ZERO);
        assert_eq!(sharing.closed.len(), CLOSED_MAX);
        sharing.expire(end);
        assert!(sharing.closed.is_empty() && sharing.closed.capacity() < 64);
    }
}
