//! [`Pending`]: what the loop must still send, and whom it must still wake.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::runtime::connection::{SharedConnection, Udp};

#[derive(Debug, Default)]
pub(crate) struct Pending {
    /// The flush list: connections that must be flushed before the loop sleeps.
    touched: VecDeque<Arc<SharedConnection>>,
    /// The number of connections added to the accept queue since its waiters were last woken.
    admitted: usize,
    /// Sockets that have reported space in their send buffer.
    writable: Vec<Arc<Udp>>,
    /// Sockets whose queued packets are due for a retry.
    retries: Vec<Arc<Udp>>,
    /// The number of flushes so far. It wraps around.
    flushes: usize,
}

impl Pending {
    /// Adds a connection to the flush list. `SharedConnection::touch` or a flush must have asked for
    /// that, so that it is there only once.
    #[inline]
    pub(crate) fn flush_later(&mut self, conn: Arc<SharedConnection>) {
        self.touched.push_back(conn);
    }

    #[inline]
    pub(crate) fn flush_list(&self) -> &VecDeque<Arc<SharedConnection>> {
        &self.touched
    }

    #[inline]
    pub(crate) fn next_to_flush(&mut self) -> Option<Arc<SharedConnection>> {
        let conn = self.touched.pop_front()?;
        self.flushes = self.flushes.wrapping_add(1);
        Some(conn)
    }

    #[cfg(all(feature = "tokio", target_os = "linux"))]
    pub(crate) fn flushes(&self) -> usize {
        self.flushes
    }

    pub(crate) fn on_admitted(&mut self) {
        self.admitted += 1;
    }

    pub(crate) fn take_admitted(&mut self) -> usize {
        std::mem::take(&mut self.admitted)
    }

    pub(crate) fn on_writable(&mut self, udp: Arc<Udp>) {
        self.writable.push(udp);
    }

    pub(crate) fn add_retries(&mut self, sockets: impl IntoIterator<Item = Arc<Udp>>) {
        self.retries.extend(sockets);
    }

    pub(crate) fn has_sockets(&self) -> bool {
        !(self.writable.is_empty() && self.retries.is_empty())
    }

    pub(crate) fn take_writable(&mut self) -> Vec<Arc<Udp>> {
        std::mem::take(&mut self.writable)
    }

    pub(crate) fn take_retries(&mut self) -> Vec<Arc<Udp>> {
        std::mem::take(&mut self.retries)
    }
}
