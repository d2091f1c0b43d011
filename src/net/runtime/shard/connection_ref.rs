//! Handles to a connection and its shard.

use std::ops::Deref;
use std::sync::Arc;

use aqueduct_proto::connection::Linger;
use aqueduct_proto::error::ResetCode;
use aqueduct_proto::time::Time;

use super::Shard;
use crate::runtime::connection::observer::Occasion;
use crate::runtime::connection::{ConnectionState, SharedConnection};
use crate::runtime::sys::{MutexGuard, clock};

/// A connection with the shard that serves it. Modifying a connection requires both.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionRef {
    pub(crate) shard: Arc<Shard>,
    pub(crate) shared: Arc<SharedConnection>,
}

impl ConnectionRef {
    pub(crate) fn new(shard: &Arc<Shard>, shared: Arc<SharedConnection>) -> Self {
        ConnectionRef {
            shard: shard.clone(),
            shared,
        }
    }

    /// Flushes the connection completely and releases its lock.
    #[inline]
    pub(crate) fn flush(&self, state: MutexGuard<'_, ConnectionState>, now: Time) {
        self.shard.flush(&self.shared, state, now, usize::MAX);
    }

    /// Locks the connection, calls `act` and flushes.
    pub(crate) fn with<T>(&self, act: impl FnOnce(&mut ConnectionState, Time) -> T) -> T {
        let mut state = self.lock();
        let now = state.now(clock::now());
        let result = act(&mut state, now);
        // A packet from a forked child would corrupt its parent's connection.
        if !self.shard.is_inherited() {
            self.flush(state, now);
        }
        result
    }

    /// Closes the connection according to its linger option, once the application is done with it.
    pub(crate) fn release(&self) {
        if self.shard.is_inherited() || self.lock().orphaned || self.is_released() {
            return;
        }
        self.with(|state, now| {
            // Mark the connection as released under its lock, so that no thread sees the mark
            // before the FIN is queued.
            if self.mark_released() {
                state.observe(Occasion::Release);
                self.end_direct_reader(state);
                let linger = state.options.linger.map_or(Linger::Background, Linger::For);
                state.connection().release(now, linger);
            }
        });
        self.shard.schedule_expendable_check();
    }

    /// Sends any writes that are held for coalescing, and releases the lock.
    #[inline(always)]
    pub(crate) fn send_held(&self, mut state: MutexGuard<'_, ConnectionState>) {
        if state.coalescer.end_burst() && !self.shard.is_inherited() {
            let now = state.now(clock::now());
            self.flush(state, now);
        }
    }

    /// Releases the lock after an application call has completed, and flushes first if necessary.
    #[inline(always)]
    pub(crate) fn finish_call(&self, mut state: MutexGuard<'_, ConnectionState>) {
        let has_written = std::mem::take(&mut state.coalescer.has_written);
        let must_send = !has_written && state.coalescer.end_burst();
        if must_send || state.touched || !state.connection().is_quiet() {
            let now = state.now(clock::now());
            if has_written && self.hold_write(&mut state, now) {
                return;
            }
            state.connection().await_answer(now);
            self.flush(state, now);
        } else {
            state.compact();
        }
    }
}

impl Deref for ConnectionRef {
    type Target = SharedConnection;

    fn deref(&self) -> &SharedConnection {
        &self.shared
    }
}

/// The application's ownership of a connection. Dropping it delivers the written data and then
/// closes the connection.
#[derive(Debug)]
pub(crate) struct OwnedConnection(pub(crate) ConnectionRef);

impl OwnedConnection {
    /// Resets a connection that will never be accepted.
    pub(crate) fn reject(self) {
        self.0
            .with(|state, _| state.connection().abort(ResetCode::ABORTED));
    }
}

impl Drop for OwnedConnection {
    fn drop(&mut self) {
        self.0.release();
        if self.0.udp().single && !self.0.shard.is_inherited() {
            self.0.shard.on_released(&self.0);
        }
    }
}
