//! The part of a shard that its connections, and other shards, may use.

pub(super) mod mailbox;

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use self::mailbox::Mailbox;
use super::sys::{AtomicBool, Mutex, MutexGuard, Registry, Token, Waker, lock};
use super::timers::Timers;
use super::udp::batches::Batches;

/// The token of the mailbox's waker. No socket uses it.
pub(crate) const WAKER: Token = Token(0);

/// A shard's timers, mailbox and buffers. Their locks come last in the lock order.
#[derive(Debug)]
pub(crate) struct ShardContext {
    timers: Mutex<Timers>,
    pub(crate) mailbox: Mailbox,
    pub(crate) registry: Arc<Registry>,
    pub(crate) batches: Batches,
    ended: AtomicBool,
}

impl ShardContext {
    pub(crate) fn new(registry: &Registry) -> io::Result<Self> {
        Ok(ShardContext {
            timers: Mutex::new(Timers::new(registry)?),
            mailbox: Mailbox::new(Waker::new(registry, WAKER)?),
            registry: Arc::new(registry.try_clone()?),
            batches: Batches::default(),
            ended: AtomicBool::new(false),
        })
    }

    pub(crate) fn timers(&self) -> MutexGuard<'_, Timers> {
        lock(&self.timers)
    }

    /// Whether the event loop has ended, so that the shard cannot serve new connections.
    pub(crate) fn has_ended(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }

    pub(crate) fn end(&self) {
        self.ended.store(true, Ordering::Release);
    }
}
