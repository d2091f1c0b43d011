//! Bounds the sockets that outlive the application's handles.
//!
//! A closed TCP socket frees its descriptor at once. Here the socket of a dropped stream stays open
//! to deliver data and finish the close, and is then cached for reuse. Beyond a small share of the
//! descriptor limit, finished sockets are closed and unfinished connections migrate to one shared
//! socket, which their peers see as a NAT rebinding.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use aqueduct_proto::config::EndpointConfig;
use aqueduct_proto::error::CloseReason;

use super::connection_ref::ConnectionRef;
use super::{Shard, ShardState};
use crate::runtime::connection::{SharedConnection, Udp};
use crate::runtime::context::mailbox::Command;
use crate::runtime::sys::clock;
use crate::runtime::sys::process::descriptor_limit;
use crate::runtime::sys::socket::SocketOptions;

/// How often a disowned shard without streams checks whether it has delivered everything.
const EXPENDABLE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Returns how many lingering sockets one shard may keep.
pub(crate) fn lingering_max() -> usize {
    (descriptor_limit() / 32).clamp(1, 256)
}

impl Shard {
    /// Records that the application has dropped a stream with its own socket.
    pub(super) fn on_released(self: &Arc<Self>, conn: &SharedConnection) {
        let mut state = self.lock();
        if state.conn(conn.handle).is_some() {
            state.orphans.push_back(conn.handle);
        }
        drop(state);
        self.limit_lingering(lingering_max());
    }

    /// Closes the sockets of dropped streams until at most `max` remain, without losing data.
    pub(crate) fn limit_lingering(self: &Arc<Self>, max: usize) {
        let mut state = self.lock();
        let unused_max = max.saturating_sub(state.orphans.len());
        state.sockets.trim(&self.context.registry, unused_max);
        let mut moved = Vec::new();
        for _ in 0..state.orphans.len() {
            if state.orphans.len() <= max {
                break;
            }
            let Some(handle) = state.orphans.pop_front() else {
                break;
            };
            match state.conn(handle).cloned() {
                Some(conn) if self.migrate(&mut state, &conn) => moved.push(conn),
                Some(_) => state.orphans.push_back(handle),
                None => {}
            }
        }
        drop(state);
        for conn in moved {
            // The probe shows the peer the new port.
            ConnectionRef::new(self, conn).with(|state, _| state.connection().probe());
        }
    }

    /// Moves a connection to the shared socket and closes its own. Returns false if it cannot yet.
    fn migrate(&self, state: &mut ShardState, conn: &SharedConnection) -> bool {
        let Some(shared) = self.shared_socket(state, conn.peer) else {
            return false;
        };
        let mut held = conn.lock();
        // The server accepts the handshake cookie only from the original address.
        let is_confirmed = held.connection().is_confirmed();
        let own = conn.udp().clone();
        if !is_confirmed || own.holds_any() || held.is_waiting_for_socket() {
            return false;
        }
        conn.move_to(shared);
        drop(held);
        state.sockets.close(&self.context.registry, own.token);
        true
    }

    /// Returns the socket that migrated connections to this address family share.
    fn shared_socket(&self, state: &mut ShardState, peer: SocketAddr) -> Option<Arc<Udp>> {
        let family = usize::from(peer.is_ipv6());
        if state.shared_sockets[family].is_none() {
            let options = SocketOptions {
                peer: None,
                ..SocketOptions::toward(peer, EndpointConfig::default().socket_buffer())
            };
            let token = state.sockets.reserve();
            let udp = Udp::open(&self.context.registry, token, &options);
            let udp = udp.ok().map(Arc::new);
            state.sockets.settle(token, udp.as_ref());
            state.shared_sockets[family] = udp;
        }
        state.shared_sockets[family].clone()
    }

    /// Gives a disowned shard a new owner. Returns false if `udp` has been closed.
    pub(crate) fn reclaim(&self, udp: &Arc<Udp>, config: &Arc<EndpointConfig>) -> bool {
        let mut state = self.lock();
        if !state.udp(udp.token).is_some_and(|it| Arc::ptr_eq(it, udp)) {
            return false;
        }
        state.owned = true;
        state.sockets.cancel_closing();
        state.endpoint.set_config(config.clone());
        if let Some(group) = self.group() {
            group.rejoin();
        }
        true
    }

    /// Whether the application still holds a stream of this shard.
    pub(crate) fn has_streams(&self) -> bool {
        self.any_connection(|conn| !conn.is_released())
    }

    pub(crate) fn has_connections(&self) -> bool {
        self.any_connection(|_| true)
    }

    /// Whether closing the sockets now could lose data, a FIN or a reset.
    pub(crate) fn is_delivering(&self) -> bool {
        let is_unacked = |conn: &SharedConnection| conn.ask(|it| !it.connection().is_all_acked());
        self.any_connection(is_unacked) || self.lock().sockets.hold_any()
    }

    /// Has the loop call `notify` once this disowned shard has no streams and nothing to deliver.
    pub(crate) fn notify_when_expendable(&self, notify: fn()) {
        self.on_expendable.get_or_init(|| notify);
        self.plan_expendable_check();
    }

    pub(super) fn plan_expendable_check(&self) {
        if self.on_expendable.get().is_none() {
            return;
        }
        let mut state = self.lock();
        if !state.owned && state.check_expendable_at.is_none() {
            state.check_expendable_at = Some(state.now(clock::now()) + EXPENDABLE_CHECK_INTERVAL);
            self.plan_housekeeping(&state);
        }
    }

    pub(super) fn check_expendable(&self) {
        // Dropping a stream plans the next check.
        if self.has_streams() {
            return;
        }
        if self.is_delivering() {
            self.plan_expendable_check();
        } else if let Some(notify) = self.on_expendable.get() {
            notify();
        }
    }

    fn any_connection(&self, test: impl Fn(&SharedConnection) -> bool) -> bool {
        let state = self.lock();
        state.connections.iter().flatten().any(|conn| test(conn))
    }

    /// Closes the sockets of a disowned shard now, without waiting for its peers to close.
    pub(crate) fn close_now(self: &Arc<Self>) {
        for conn in self.connections() {
            conn.with(|state, _| state.connection().fail(CloseReason::Ended));
        }
        let mut state = self.lock();
        state.quiet_at = state.now(clock::now());
        state.sockets.close_all(&self.context.registry);
        drop(state);
        self.context.mailbox.send(Command::Review);
    }
}
