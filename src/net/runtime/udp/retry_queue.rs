//! Holds packets that a full device queue has refused, as on a slow or rate-limited interface.
//!
//! No event reports free space in such a queue, so the packets are retried on a timer. Their
//! connection waits meanwhile, because its next packets would take the same route. The socket's
//! other connections continue. Packets for which the reserve has no room wait here too.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use aqueduct_proto::time::Time;

use super::UdpIo;
use super::send::{PartialSend, StopReason, Unsent};
use crate::runtime::sys::{AtomicBool, Mutex, lock};

/// The number of retries without progress after which a batch is treated as lost. The limit is
/// needed because a virtual device whose other end drops packets returns the same error every time.
const TRIES_MAX: u8 = 3;
/// A round of retries stops after the device queue has refused this many sends. Each refused send
/// costs a copy of a batch, and the event loop has other work to do.
const REFUSALS_MAX: usize = 8;

/// The batches that wait for a device queue, at most one per connection.
#[derive(Debug)]
pub(super) struct RetryQueue<W> {
    /// Whether the socket counts as congested. It can be read without the lock.
    any: AtomicBool,
    entries: Mutex<VecDeque<Retry<W>>>,
    /// Whether the shard has scheduled a retry. Guarded by the shard's lock.
    is_scheduled: AtomicBool,
}

impl<W> Default for RetryQueue<W> {
    fn default() -> Self {
        RetryQueue {
            any: AtomicBool::default(),
            entries: Mutex::default(),
            is_scheduled: AtomicBool::default(),
        }
    }
}

#[derive(Debug)]
struct Retry<W> {
    unsent: Unsent,
    /// The connection to resume. It is `None` if the batch came from the socket's send queue, which
    /// resumes the connection itself.
    waiter: Option<Arc<W>>,
    tries: u8,
}

impl<W> RetryQueue<W> {
    /// Makes the socket count as congested until the next retry, even if this queue is empty.
    pub(super) fn linger(&self) {
        self.any.store(true, Ordering::Release);
    }

    pub(super) fn clear(&self) {
        let entries = std::mem::take(&mut *lock(&self.entries));
        self.any.store(false, Ordering::Release);
        drop(entries);
    }
}

impl<W> UdpIo<W> {
    /// Whether the socket holds packets that a device queue has refused.
    pub(crate) fn is_congested(&self) -> bool {
        self.retry_queue.any.load(Ordering::Acquire)
    }

    /// Records whether a retry is scheduled, and returns the previous value.
    pub(crate) fn set_retry_scheduled(&self, is_scheduled: bool) -> bool {
        self.retry_queue
            .is_scheduled
            .swap(is_scheduled, Ordering::Relaxed)
    }

    /// Queues packets that a device queue has refused. Their connection must not send until
    /// [`UdpIo::retry`] returns it.
    pub(crate) fn hold(&self, unsent: Unsent, waiter: Option<&Arc<W>>) {
        let mut entries = lock(&self.retry_queue.entries);
        if self.read_socket().is_none() {
            // The socket was closed meanwhile, so a queued packet would never be retried.
            return;
        }
        entries.push_back(Retry {
            unsent,
            waiter: waiter.cloned(),
            tries: 0,
        });
        self.retry_queue.any.store(true, Ordering::Release);
    }

    /// Retries the queued packets, and returns the connections that may resume. If it returns any,
    /// the socket counts as congested until the next retry. That keeps the socket open while they
    /// send their final packets.
    pub(crate) fn retry(&self, now: Time) -> Vec<Arc<W>> {
        let (mut freed, mut refusals) = (Vec::new(), 0);
        let mut left = std::mem::take(&mut *lock(&self.retry_queue.entries));
        for _ in 0..left.len() {
            let Some(mut retry) = left.pop_front() else {
                break;
            };
            if self.retry_one(now, &mut retry, &mut refusals) {
                freed.extend(retry.waiter);
            } else {
                left.push_back(retry);
            }
            if refusals == REFUSALS_MAX {
                break;
            }
        }
        let mut entries = lock(&self.retry_queue.entries);
        left.append(&mut entries);
        *entries = left;
        let any = !entries.is_empty() || !freed.is_empty();
        self.retry_queue.any.store(any, Ordering::Release);
        freed
    }

    /// Retries one batch. Returns true if it has now been sent, or is treated as lost.
    fn retry_one(&self, now: Time, retry: &mut Retry<W>, refusals: &mut usize) -> bool {
        let Unsent { to, bytes, segment } = &mut retry.unsent;
        let sent = match self.try_send(now, (None, to), bytes, *segment) {
            Err(PartialSend {
                at,
                why: StopReason::Full,
            }) if self.has_reserve() => self.try_reserve(now, to, (bytes, *segment), at),
            sent => sent,
        };
        let Err(partial) = sent else {
            return true;
        };
        *refusals += 1;
        match partial.why {
            StopReason::Congested if partial.at == 0 => retry.tries += 1,
            StopReason::Congested | StopReason::Full => retry.tries = 0,
            StopReason::TooLarge | StopReason::NoRoute => return true,
        }
        bytes.drain(..partial.at);
        let is_lost = retry.tries >= TRIES_MAX;
        if is_lost {
            // Send as many datagrams as possible individually, because the device queue may always
            // be too short for a whole batch.
            let mut datagrams = bytes.chunks((*segment).max(1));
            let _ = datagrams.try_for_each(|one| self.send_once((None, to), one, *segment));
        }
        is_lost
    }
}
