//! The calls with which a custom driver carries a connection over one UDP socket.
//!
//! Our own drivers use `drive` instead, which `tests/checks/tidy` checks.

use super::Connection;
use crate::time::Time;
use crate::wire::{Batch, Meta, Transmit};

impl Connection {
    /// Fills an empty batch with datagrams for one destination. Returns `None` if nothing can be
    /// sent now.
    #[inline]
    pub fn poll_transmit(&mut self, now: Time, batch: &mut Batch) -> Option<Transmit> {
        debug_assert!(
            batch.is_empty(),
            "the driver sends or clears a batch before the next"
        );
        if self.poll_drained(now) {
            return None;
        }
        let transmit = self.fill_batch(now, batch)?;
        (!batch.wants_seal() || self.seal(batch)).then_some(transmit)
    }

    /// Decrypts, in place, and handles consecutive datagrams.
    /// [`Endpoint::find_sealed`](crate::endpoint::Endpoint::find_sealed) must have matched them to
    /// this connection. Each datagram but the last has `stride` bytes.
    pub fn handle_sealed(&mut self, now: Time, meta: &Meta, mut rest: &mut [u8], stride: usize) {
        let stride = stride.max(1);
        while !rest.is_empty() {
            let datagrams = rest.chunks_mut(stride);
            let accepted = datagrams.map_while(|it| self.open_sealed(it).then_some(it.len()));
            let len = accepted.sum();
            self.handle_opened(now, meta, &rest[..len], stride);
            let refused_end = rest.len().min(len + stride);
            rest = &mut rest[refused_end..];
        }
    }
}
