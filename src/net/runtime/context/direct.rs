//! Counts the direct readers of a shard, and the threads that wait on their sockets.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

#[derive(Debug, Default)]
pub(crate) struct DirectReaders {
    streams: AtomicU32,
    waiting: AtomicU32,
}

/// A thread that waits in a direct reader.
#[derive(Debug)]
pub(crate) struct Borrower<'a> {
    direct_readers: &'a DirectReaders,
    /// No other such thread was waiting when this one began.
    pub(crate) is_alone: bool,
}

impl DirectReaders {
    pub(crate) fn on_begin(&self) {
        self.streams.fetch_add(1, Relaxed);
    }

    pub(crate) fn on_end(&self) {
        self.streams.fetch_sub(1, Relaxed);
    }

    pub(crate) fn count(&self) -> u32 {
        self.streams.load(Relaxed)
    }

    pub(crate) fn enter(&self) -> Borrower<'_> {
        Borrower {
            direct_readers: self,
            is_alone: self.waiting.fetch_add(1, Relaxed) == 0,
        }
    }
}

impl Drop for Borrower<'_> {
    fn drop(&mut self) {
        self.direct_readers.waiting.fetch_sub(1, Relaxed);
    }
}
