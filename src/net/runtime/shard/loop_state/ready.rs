//! [`ReadySockets`]: the sockets that the loop has yet to read.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use aqueduct_proto::endpoint::Handle;

use super::read_ahead::ReadAhead;
use crate::runtime::connection::Udp;

/// The most consecutive iterations that read only sockets known to be ready, without polling for
/// events. This bounds the delay for the other sockets.
const SKIPPED_POLLS_MAX: u32 = 8;

/// A socket's flag `is_ready` is set while it is in the queue, and from [`ReadySockets::next`] until
/// it is passed to [`ReadySockets::requeue`] or [`ReadySockets::on_empty`].
#[derive(Debug, Default)]
pub(crate) struct ReadySockets {
    /// Sockets that may be readable, served round-robin.
    queue: VecDeque<Arc<Udp>>,
    /// Set while the loop is behind with a socket, which stays in the queue meanwhile.
    read_ahead: Option<ReadAhead>,
    /// The bulk senders that the loop has served since it last emptied its sockets.
    bulk_senders: Vec<Handle>,
    /// Sockets whose error queue may have entries.
    with_errors: Vec<Arc<Udp>>,
    skipped_polls: u32,
}

impl ReadySockets {
    /// Queues a socket that may have datagrams, unless it is queued.
    #[inline]
    pub(crate) fn add(&mut self, udp: &Arc<Udp>) {
        if !udp.is_ready.swap(true, Relaxed) {
            self.queue.push_back(udp.clone());
        }
    }

    /// Takes the socket whose turn it is, and the datagrams that were read ahead from it, if any.
    #[inline]
    pub(crate) fn next(&mut self) -> Option<(Arc<Udp>, Option<ReadAhead>)> {
        let udp = self.queue.pop_front()?;
        let ahead = self.read_ahead.take_if(|it| Arc::ptr_eq(it.udp(), &udp));
        Some((udp, ahead))
    }

    /// Takes back a socket that may have more datagrams.
    #[inline]
    pub(crate) fn requeue(&mut self, udp: Arc<Udp>) {
        self.queue.push_back(udp);
    }

    /// Takes back a socket that has no more datagrams.
    #[inline]
    pub(crate) fn on_empty(&self, udp: &Udp) {
        udp.is_ready.store(false, Relaxed);
    }

    /// Takes back what is left of the datagrams that were read ahead.
    pub(crate) fn keep(&mut self, ahead: ReadAhead) {
        self.read_ahead = Some(ahead).filter(|it| !it.is_empty());
    }

    /// Ends a round of receiving, and returns whether all sockets are empty.
    #[inline]
    pub(crate) fn end_round(&mut self) -> bool {
        if self.queue.is_empty() {
            self.bulk_senders.clear();
        }
        self.queue.is_empty()
    }

    pub(crate) fn has(&self, udp: &Udp) -> bool {
        udp.is_ready.load(Relaxed)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Returns whether an iteration may read the queued sockets without polling first, and counts it.
    #[inline]
    pub(crate) fn skip_poll(&mut self) -> bool {
        let may_skip =
            !self.is_empty() && !self.has_errors() && self.skipped_polls < SKIPPED_POLLS_MAX;
        self.skipped_polls += u32::from(may_skip);
        may_skip
    }

    pub(crate) fn on_poll(&mut self) {
        self.skipped_polls = 0;
    }

    #[cfg(all(feature = "tokio", target_os = "linux"))]
    pub(crate) fn has_skipped_poll(&self) -> bool {
        self.skipped_polls > 0
    }

    pub(crate) fn on_error(&mut self, udp: Arc<Udp>) {
        self.with_errors.push(udp);
    }

    pub(crate) fn has_errors(&self) -> bool {
        !self.with_errors.is_empty()
    }

    pub(crate) fn take_with_errors(&mut self) -> Vec<Arc<Udp>> {
        std::mem::take(&mut self.with_errors)
    }

    /// Starts reading ahead, if the last active socket is a shared one and still readable.
    pub(crate) fn start_reading_ahead(&mut self) {
        if let Some(udp) = self.queue.back().filter(|it| !it.single) {
            self.read_ahead
                .get_or_insert_with(|| ReadAhead::new(udp.clone()));
        }
    }

    /// Returns how many datagrams of a socket have been read ahead, but not processed.
    pub(crate) fn backlog(&self, udp: &Arc<Udp>) -> usize {
        let ahead = self.read_ahead.as_ref();
        ahead
            .filter(|it| Arc::ptr_eq(it.udp(), udp))
            .map_or(0, ReadAhead::datagrams)
    }

    /// Counts a connection once if it is a bulk sender. Returns true and starts again when the count
    /// exceeds `most`.
    pub(crate) fn count_sender(
        &mut self,
        sender: Handle,
        is_bulk: impl FnOnce() -> bool,
        most: usize,
    ) -> bool {
        if self.bulk_senders.contains(&sender) {
            return false;
        }
        self.bulk_senders.extend(is_bulk().then_some(sender));
        let are_many = self.bulk_senders.len() > most;
        if are_many {
            self.bulk_senders.clear();
        }
        are_many
    }

    #[cfg(test)]
    #[cfg(all(target_os = "linux", not(feature = "_portable")))]
    pub(crate) fn read_ahead(&mut self) -> Option<&mut ReadAhead> {
        self.read_ahead.as_mut()
    }
}
