//! What a congested queue below the socket has turned away: the queue of a slow device, or of a path with a limit.
//!
//! Nobody says when it has room, so it is tried again soon. Meanwhile the connection waits that sent it: its next packets would go the same
//! way. The others that share the socket go theirs.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use aqueduct_proto::time::Time;

use super::super::cell::Cell;
use super::super::lock;
use super::super::platform::{AtomicBool, Mutex};
use super::{Hindrance, Port, Unsent};

/// How often it is tried again before it counts as lost: a device that drops what its other end does not take says the same, each time.
const TRIES_MAX: u8 = 3;
/// Refusals after which the others wait for the next time: each costs a copy of a batch, and the loop serves more than these.
const REFUSALS_MAX: usize = 8;

/// What waits for queues below a socket; at most one batch of each connection.
#[derive(Debug, Default)]
pub(super) struct Jams {
    /// Whether there are any: spares the lock.
    any: AtomicBool,
    rows: Mutex<VecDeque<Jam>>,
    /// Whether the shard knows that it is to be tried again; guarded by the shard's lock.
    is_planned: AtomicBool,
}

#[derive(Debug)]
struct Jam {
    unsent: Unsent,
    /// Who waits for it; `None`: the socket was full before, and whoever sent it waits for that.
    cell: Option<Arc<Cell>>,
    tries: u8,
}

impl Jams {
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

impl Port {
    /// Whether it holds what a queue below the socket did not take.
    pub(crate) fn is_jammed(&self) -> bool {
        self.jams.any.load(Ordering::Acquire)
    }

    /// Notes whether it is planned to try again; whether it was.
    pub(crate) fn plan_retry(&self, is_planned: bool) -> bool {
        self.jams.is_planned.swap(is_planned, Ordering::Relaxed)
    }

    /// Keeps what a queue below the socket did not take. Its connection sends nothing more until [`Port::retry`] gives it back.
    pub(crate) fn hold(&self, unsent: Unsent, cell: Option<&Arc<Cell>>) {
        let mut rows = lock(&self.jams.rows);
        if self.read_socket().is_none() {
            // It was closed meanwhile, and nobody will try again.
            return;
        }
        rows.push_back(Jam {
            unsent,
            cell: cell.cloned(),
            tries: 0,
        });
        self.jams.any.store(true, Ordering::Release);
    }

    /// Tries again to send what was kept; the connections that go on. While they do, it still counts as jammed: they may have their last
    /// words to say.
    pub(crate) fn retry(&self, now: Time) -> Vec<Arc<Cell>> {
        let (mut freed, mut refusals) = (Vec::new(), 0);
        let mut left = std::mem::take(&mut *lock(&self.jams.rows));
        for _ in 0..left.len() {
            let Some(mut jam) = left.pop_front() else {
                break;
            };
            if self.is_over(now, &mut jam, &mut refusals) {
                freed.extend(jam.cell);
            } else {
                left.push_back(jam);
            }
            if refusals == REFUSALS_MAX {
                break;
            }
        }
        let mut rows = lock(&self.jams.rows);
        left.append(&mut rows);
        *rows = left;
        let any = !rows.is_empty() || !freed.is_empty();
        self.jams.any.store(any, Ordering::Release);
        freed
    }

    /// Tries it again: whether it has left by now, or is as good as lost.
    fn is_over(&self, now: Time, jam: &mut Jam, refusals: &mut usize) -> bool {
        let Unsent { to, bytes, segment } = &mut jam.unsent;
        let Err(stuck) = self.try_send(now, to, bytes, *segment) else {
            return true;
        };
        *refusals += 1;
        match stuck.why {
            Hindrance::Congested if stuck.at == 0 => jam.tries += 1,
            Hindrance::Congested | Hindrance::Full => jam.tries = 0,
            Hindrance::TooLarge | Hindrance::Away => return true,
        }
        bytes.drain(..stuck.at);
        let is_lost = jam.tries >= TRIES_MAX;
        if is_lost {
            // Some of them, one by one: a queue may be too short for a batch, always.
            let mut datagrams = bytes.chunks((*segment).max(1));
            let _ = datagrams.try_for_each(|one| self.send_once(to, one, *segment));
        }
        is_lost
    }
}
