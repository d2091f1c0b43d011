//! Frees the descriptors of dropped streams that have not finished closing.
//!
//! If more than [`lingering_max`] such streams hold a socket, the oldest migrate to a shared
//! socket. The peer sees that as a NAT rebinding. But a load balancer sees a new flow, and may send
//! it to another server. So a connection with undelivered data first sends a probe from the shared
//! socket, and closes its own socket only when the peer's reply arrives on the shared one.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use aqueduct_proto::drive::poll_probe;
use aqueduct_proto::endpoint::Handle;
use aqueduct_proto::time::Time;
use aqueduct_proto::wire::Transport;

use super::connection_ref::ConnectionRef;
use super::lingering::lingering_max;
use super::{Shard, ShardState};
use crate::runtime::connection::{ConnectionState, SharedConnection, Udp};
use crate::runtime::sys::clock;
use crate::runtime::sys::socket::SocketOptions;
use crate::runtime::udp::Sent;

/// The least time between two probes that a migrating connection sends from the shared socket.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// How long an unused shared socket stays open.
const UNUSED_LIFE: Duration = Duration::from_secs(1);
/// How long the descriptor limit is cached.
const LIMIT_LIFE: Duration = Duration::from_millis(10);

/// The dropped streams of a shard that had their own socket.
#[derive(Debug, Default)]
pub(super) struct Orphans {
    /// Connections that have not begun to migrate to a shared socket, oldest first.
    waiting: VecDeque<Handle>,
    /// Connections that have sent a probe from a shared socket, each with the time it was sent.
    /// They may have migrated or closed since.
    probed: VecDeque<(Time, Handle)>,
    /// The sockets to migrate to, one for each namespace and address family.
    shared: Vec<SharedSocket>,
    /// The last result of [`lingering_max`], and the time until which it is used.
    limit: (usize, Time),
}

#[derive(Debug)]
struct SharedSocket {
    udp: Arc<Udp>,
    /// The connections that have migrated to this socket, or are probing from it.
    users: BTreeSet<Handle>,
    /// When the socket closes, if it has no users.
    close_at: Time,
}

impl SharedSocket {
    fn deadline(&self) -> Option<Time> {
        self.users.is_empty().then_some(self.close_at)
    }
}

impl Orphans {
    fn limit(&mut self, now: Time) -> usize {
        if self.limit.1 <= now {
            self.limit = (lingering_max(), now + LIMIT_LIFE);
        }
        self.limit.0
    }

    /// Removes a closed connection, whose peer may need a reply until `time_wait_end`.
    pub(super) fn remove(&mut self, handle: Handle, time_wait_end: Time) {
        self.waiting.retain(|it| *it != handle);
        for socket in &mut self.shared {
            if socket.users.remove(&handle) {
                socket.close_at = socket.close_at.max(time_wait_end + UNUSED_LIFE);
            }
        }
    }

    /// Returns when the next unused shared socket is due to close.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.shared.iter().filter_map(SharedSocket::deadline).min()
    }

    /// Removes the shared sockets that are due to close.
    pub(super) fn take_unused(&mut self, now: Time) -> Vec<Arc<Udp>> {
        let mut unused = Vec::new();
        self.shared.retain(|socket| {
            let is_due = socket.deadline().is_some_and(|at| at <= now);
            if is_due && socket.udp.is_open() {
                unused.push(socket.udp.clone());
            }
            !is_due
        });
        unused
    }

    /// Removes and returns the connections that should try to migrate now: the oldest waiting ones
    /// beyond the limit `max`, and those due for another probe.
    fn take_excess(&mut self, now: Time, max: usize) -> Vec<Handle> {
        let due = self
            .probed
            .partition_point(|(at, _)| *at + PROBE_INTERVAL <= now);
        let excess = self.waiting.len().saturating_sub(max);
        let again = self.probed.drain(..due).map(|(_, handle)| handle);
        again.chain(self.waiting.drain(..excess)).collect()
    }
}

impl Shard {
    /// Records that the application has dropped a stream with its own socket.
    pub(super) fn on_released(self: &Arc<Self>, conn: &SharedConnection) {
        let mut state = self.lock();
        if state.conn(conn.handle).is_some() && !conn.udp().options.is_pinned {
            state.orphans.waiting.push_back(conn.handle);
        }
        let max = state.orphans.limit(clock::now());
        drop(state);
        self.limit_lingering(max);
    }

    /// Closes the sockets of dropped streams, without losing data, so that at most `max` stay open.
    pub(crate) fn limit_lingering(self: &Arc<Self>, max: usize) {
        let mut state = self.lock();
        let now = state.now(clock::now());
        if max == 0 {
            let connections = state.connections.iter().flatten();
            connections.for_each(|conn| conn.udp().close_secondary());
        }
        let finished_max = max.saturating_sub(state.orphans.waiting.len());
        state.sockets.trim(&self.context.registry, finished_max);
        let mut begun = Vec::new();
        for handle in state.orphans.take_excess(now, max) {
            let Some(conn) = state.conn(handle).filter(|it| it.udp().single).cloned() else {
                continue;
            };
            if self.begin_migration(&mut state, &conn, now, max == 0) {
                state.orphans.probed.push_back((now, handle));
                begun.push(conn);
            } else {
                state.orphans.waiting.push_back(handle);
            }
        }
        drop(state);
        for conn in begun {
            ConnectionRef::new(self, conn).with(|_, _| ());
        }
    }

    /// Migrates a connection to a shared socket, or first sends a probe from that socket. Returns
    /// false if it can do neither yet.
    ///
    /// `is_urgent` means that the application needs the port or descriptor now. A connection that
    /// lacks only the acknowledgement of its FIN then migrates without a probe.
    fn begin_migration(
        &self,
        state: &mut ShardState,
        conn: &SharedConnection,
        now: Time,
        is_urgent: bool,
    ) -> bool {
        let Some(shared) = self.join_shared_socket(state, conn) else {
            return false;
        };
        let mut held = conn.lock();
        // Do not migrate before the handshake is confirmed, because the server accepts the
        // handshake cookie only from the original address.
        if !held.connection().is_confirmed() || shared.is_stalled() || is_sending(conn, &held) {
            return false;
        }
        let now = held.now(now);
        let info = held.connection().info(now);
        let is_data_acked = info.bytes_acked == info.bytes_written;
        let is_over_tcp = held.connection().transport() == Transport::Tcp;
        if is_over_tcp || held.connection().is_all_acked() || (is_urgent && is_data_acked) {
            self.switch_socket(state, conn, &mut held, shared);
            return true;
        }
        state.reply.clear();
        let Some(to) = poll_probe(held.connection(), now, &mut state.reply) else {
            return false;
        };
        drop(held);
        // A full send buffer needs a retry. Any other failure is treated as loss of the probe.
        if shared.send(now, &to, &state.reply, || false) == Sent::Stalled {
            self.on_stall(state, now, &shared);
            self.schedule_housekeeping(state);
        }
        true
    }

    /// Handles a packet from a connection's peer that arrived on another socket than its own.
    ///
    /// Returns true if the connection has now migrated to that socket. It must then be flushed.
    pub(crate) fn finish_migration(
        &self,
        state: &mut ShardState,
        conn: &SharedConnection,
        udp: &Arc<Udp>,
    ) -> bool {
        let mut sockets = state.orphans.shared.iter();
        if !sockets.any(|it| Arc::ptr_eq(&it.udp, udp) && it.users.contains(&conn.handle)) {
            return false;
        }
        let mut held = conn.lock();
        if is_sending(conn, &held) {
            return false;
        }
        self.switch_socket(state, conn, &mut held, udp.clone());
        true
    }

    fn switch_socket(
        &self,
        state: &mut ShardState,
        conn: &SharedConnection,
        held: &mut ConnectionState,
        shared: Arc<Udp>,
    ) {
        let own = conn.udp().token;
        conn.move_to(shared);
        state.sockets.close(&self.context.registry, own);
        // The last packet that the peer saw may have come from the old port, so send a probe from
        // the new port.
        held.connection().probe();
    }

    /// Returns the shared socket that a connection can migrate to. If none exists yet, only a
    /// thread in the connection's network namespace can open one.
    fn join_shared_socket(
        &self,
        state: &mut ShardState,
        conn: &SharedConnection,
    ) -> Option<Arc<Udp>> {
        let options = SocketOptions {
            peer: None,
            ..conn.udp().current_options()
        };
        let sockets = &mut state.orphans.shared;
        if let Some(socket) = sockets.iter_mut().find(|it| it.udp.options == options) {
            socket.users.insert(conn.handle);
            return Some(socket.udp.clone());
        }
        if !options.namespace.is_current() {
            return None;
        }
        let token = state.sockets.reserve();
        let udp = Udp::open(&self.context.registry, token, &options);
        let udp = udp.ok().map(Arc::new);
        state.sockets.finish_open(token, udp.as_ref());
        sockets.push(SharedSocket {
            udp: udp.clone()?,
            users: BTreeSet::from([conn.handle]),
            close_at: Time::ZERO,
        });
        udp
    }
}

/// Whether the connection's own socket has queued packets, or the connection waits for space in it.
fn is_sending(conn: &SharedConnection, held: &ConnectionState) -> bool {
    conn.udp().has_queued_packets() || held.is_waiting_for_socket()
}
