//! Flushes a connection into a closure.

use crate::connection::{Carrier, Connection};
use crate::drive::{Flushed, Room, SendOutcome, Sockets, flush};
use crate::time::Time;
use crate::wire::{Batch, Transmit, Transport};

struct Socket<F> {
    send: F,
    batches_left: usize,
}

impl<F: FnMut(&Batch) -> SendOutcome> Sockets for Socket<F> {
    fn with_batch<T>(&mut self, act: impl FnOnce(&mut Self, &mut Batch) -> T) -> T {
        act(self, &mut Batch::new())
    }

    fn send(&mut self, _: &Connection, _: Carrier, _: &Transmit, batch: &mut Batch) -> SendOutcome {
        assert!(!batch.is_empty(), "a batch has at least one datagram");
        self.batches_left -= 1;
        (self.send)(batch)
    }

    fn room(&mut self, _: Transport) -> Room {
        match self.batches_left {
            0 => Room::Full,
            _ => Room::Free,
        }
    }
}

/// Passes each batch that is due to `send`.
pub(super) fn flush_all(
    connection: &mut Connection,
    now: Time,
    send: impl FnMut(&Batch) -> SendOutcome,
) -> Flushed {
    let batches_left = usize::MAX;
    flush(connection, now, &mut Socket { send, batches_left })
}

/// Sends one batch with this outcome, and returns its number of datagrams.
pub(super) fn flush_one(connection: &mut Connection, now: Time, outcome: SendOutcome) -> usize {
    let (mut count, batches_left) = (0, 1);
    let send = |batch: &Batch| {
        count = batch.len();
        outcome
    };
    let _ = flush(connection, now, &mut Socket { send, batches_left });
    count
}
