//! Bounds the sockets that outlive the application's handles.
//!
//! A closed TCP socket frees its descriptor at once. Here the socket of a dropped stream or
//! listener *lingers*: it stays open to deliver data and finish the close. Lingering sockets may
//! use only a small share of the descriptor limit.
//!
//! A shard is *disowned* once the endpoint, listener or runtime that owned it has been dropped.

use std::sync::Arc;
use std::time::Duration;

use aqueduct_proto::config::EndpointConfig;
use aqueduct_proto::error::CloseReason;

use super::Shard;
use crate::runtime::connection::{SharedConnection, Udp};
use crate::runtime::context::mailbox::Command;
use crate::runtime::sys::clock;
use crate::runtime::sys::process::descriptor_limit;

/// How often a shard with no owner and no streams checks whether it has delivered everything.
const EXPENDABLE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Returns how many sockets one shard may keep open after the application has dropped their streams
/// or listeners.
pub(crate) fn lingering_max() -> usize {
    (descriptor_limit() / 32).clamp(1, 256)
}

impl Shard {
    /// Gives a new owner to a shard whose owner was dropped. Returns false if `udp` has been
    /// closed.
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

    /// Whether an endpoint, a listener or a runtime may open new connections in this shard.
    pub(crate) fn is_owned(&self) -> bool {
        self.lock().owned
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
        let is_unacked =
            |conn: &SharedConnection| conn.inspect(|it| !it.connection().is_all_acked());
        self.any_connection(is_unacked) || self.lock().sockets.has_queued_packets()
    }

    /// Whether a peer has yet to acknowledge written data.
    #[cfg(feature = "tokio")]
    pub(crate) fn has_unacked_data(&self) -> bool {
        self.any_connection(|conn| {
            let info = conn.inspect(|it| {
                let now = it.now(clock::now());
                it.connection().info(now)
            });
            info.bytes_acked < info.bytes_written
        })
    }

    /// Makes the loop call `notify` once this shard, whose owner was dropped, has no streams and
    /// nothing to deliver.
    pub(crate) fn notify_when_expendable(&self, notify: fn()) {
        self.on_expendable.get_or_init(|| notify);
        self.schedule_expendable_check();
    }

    pub(super) fn schedule_expendable_check(&self) {
        if self.on_expendable.get().is_none() {
            return;
        }
        let mut state = self.lock();
        if !state.owned && state.check_expendable_at.is_none() {
            state.check_expendable_at = Some(state.now(clock::now()) + EXPENDABLE_CHECK_INTERVAL);
            self.schedule_housekeeping(&state);
        }
    }

    pub(super) fn check_expendable(&self) {
        // The next check is scheduled when a stream is dropped.
        if self.has_streams() {
            return;
        }
        if self.is_delivering() {
            self.schedule_expendable_check();
        } else if let Some(notify) = self.on_expendable.get() {
            notify();
        }
    }

    fn any_connection(&self, test: impl Fn(&SharedConnection) -> bool) -> bool {
        let state = self.lock();
        state.connections.iter().flatten().any(|conn| test(conn))
    }

    /// Closes the sockets of a shard whose owner was dropped, without waiting for its peers to
    /// close. They are closed when it returns, even if another thread has begun that, unless a new
    /// owner has reclaimed the shard meanwhile.
    pub(crate) fn close_now(self: &Arc<Self>) {
        // The list is made before the check, so that it has no connection of a new owner.
        let connections = self.connections();
        if self.is_owned() {
            return;
        }
        for conn in connections {
            conn.with(|state, _| state.connection().fail(CloseReason::Ended));
        }
        let mut state = self.lock();
        if state.owned {
            return;
        }
        state.time_wait_end = state.now(clock::now());
        state.sockets.close_all(&self.context.registry);
        self.close_unused_port(&state);
        drop(state);
        self.context.mailbox.send(Command::CheckFinished);
    }
}
