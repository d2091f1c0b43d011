//! What a congested queue below the socket has turned away: the queue of a slow device, or of a path with a limit.
//!
//! Nobody says when it has room, so it is tried again soon. Meanwhile the connection waits that sent it: its next packets would go the same
//! way. The others that share the socket go theirs.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use aqueduct_proto::time::Time;

use super::{Hindrance, UdpIo, Unsent};
use crate::runtime::sys::{AtomicBool, Mutex, lock};

/// How often it is tried again before it counts as lost: a device that drops what its other end does not take says the same, each time.
const TRIES_MAX: u8 = 3;
/// Refusals after which the others wait for the next time: each costs a copy of a batch, and the loop serves more than these.
const REFUSALS_MAX: usize = 8;

/// What waits for queues below a socket; at most one batch of each connection.
#[derive(Debug)]
pub(super) struct RetryQueue<W> {
    /// Whether there are any: spares the lock.
    any: AtomicBool,
    rows: Mutex<VecDeque<Retry<W>>>,
    /// Whether the shard knows that it is to be tried again; guarded by the shard's lock.
    is_planned: AtomicBool,
}

impl<W> Default for RetryQueue<W> {
    fn default() -> Self {
        RetryQueue {
            any: AtomicBool::default(),
            rows: Mutex::default(),
            is_planned: AtomicBool::default(),
        }
    }
}

#[derive(Debug)]
struct Retry<W> {
    unsent: Unsent,
    /// Who waits for it; `None`: the socket was full before, and whoever sent it waits for that.
    waiter: Option<Arc<W>>,
    tries: u8,
}

impl<W> RetryQueue<W> {
    /// As if there were any, until it is tried again.
    pub(super) fn linger(&self) {
        self.any.store(true, Ordering::Release);
    }

    pub(super) fn clear(&self) {
        let rows = std::mem::take(&mut *lock(&self.rows));
        self.any.store(false, Ordering::Release);
        drop(rows);
    }
}

impl<W> UdpIo<W> {
    /// Whether it holds what a queue below the socket did not take.
    pub(crate) fn is_congested(&self) -> bool {
        self.retry_queue.any.load(Ordering::Acquire)
    }

    /// Notes whether it is planned to try again; whether it was.
    pub(crate) fn plan_retry(&self, is_planned: bool) -> bool {
        self.retry_queue
            .is_planned
            .swap(is_planned, Ordering::Relaxed)
    }

    /// Keeps what a queue below the socket did not take. Its connection sends nothing more until [`UdpIo::retry`] gives it back.
    pub(crate) fn hold(&self, unsent: Unsent, waiter: Option<&Arc<W>>) {
        let mut rows = lock(&self.retry_queue.rows);
        if self.read_socket().is_none() {
            // It was closed meanwhile, and nobody will try again.
            return;
        }
        rows.push_back(Retry {
            unsent,
            waiter: waiter.cloned(),
            tries: 0,
        });
        self.retry_queue.any.store(true, Ordering::Release);
    }

    /// Tries again to send what was kept; the connections that go on. While they do, it still counts as jammed: they may have their last
    /// words to say.
    pub(crate) fn retry(&self, now: Time) -> Vec<Arc<W>> {
        let (mut freed, mut refusals) = (Vec::new(), 0);
        let mut left = std::mem::take(&mut *lock(&self.retry_queue.rows));
        for _ in 0..left.len() {
            let Some(mut retry) = left.pop_front() else {
                break;
            };
            if self.is_over(now, &mut retry, &mut refusals) {
                freed.extend(retry.waiter);
            } else {
                left.push_back(retry);
            }
            if refusals == REFUSALS_MAX {
                break;
            }
        }
        let mut rows = lock(&self.retry_queue.rows);
        left.append(&mut rows);
        *rows = left;
        let any = !rows.is_empty() || !freed.is_empty();
        self.retry_queue.any.store(any, Ordering::Release);
        freed
    }

    /// Tries it again: whether it has left by now, or is as good as lost.
    fn is_over(&self, now: Time, retry: &mut Retry<W>, refusals: &mut usize) -> bool {
        let Unsent { to, bytes, segment } = &mut retry.unsent;
        let Err(stuck) = self.try_send(now, to, bytes, *segment) else {
            return true;
        };
        *refusals += 1;
        match stuck.why {
            Hindrance::Congested if stuck.at == 0 => retry.tries += 1,
            Hindrance::Congested | Hindrance::Full => retry.tries = 0,
            Hindrance::TooLarge | Hindrance::Away => return true,
        }
        bytes.drain(..stuck.at);
        let is_lost = retry.tries >= TRIES_MAX;
        if is_lost {
            // Some of them, one by one: a queue may be too short for a batch, always.
            let mut datagrams = bytes.chunks((*segment).max(1));
            let _ = datagrams.try_for_each(|one| self.send_once(to, one, *segment));
        }
        is_lost
    }
}
