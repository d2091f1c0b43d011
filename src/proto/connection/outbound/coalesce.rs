//! Coalesces small writes on a local path while much data is in flight.
//!
//! On a local path (loopback, or a similarly low RTT), a datagram reaches the peer as soon as it is
//! sent. While the peer has a backlog, sending one more datagram at once does not deliver it any
//! sooner, but costs a system call that could have sent 44 datagrams. So once
//! [`COALESCE_FLIGHT_MIN`] bytes are in flight, new data waits until it fills a batch or enough is
//! acknowledged. That wait is short, because a receiver sends an ACK as soon as it has received
//! half that many bytes.

use crate::connection::Connection;
use crate::limits::{BATCH_BYTES_MAX, BATCH_DATAGRAMS_MAX};
use crate::wire::len_u64;

/// With at least this many bytes in flight on a local path, only full batches are sent. That much
/// data keeps the peer busy for longer than it takes to wake this side. Measured on loopback with a
/// large window, 1 KiB writes reach 1.1 GB/s with coalescing and 0.15 GB/s without.
const COALESCE_FLIGHT_MIN: u64 = 256 << 10;

impl Connection {
    /// Returns whether new data must wait for more writes to fill a batch.
    #[inline]
    pub(in crate::connection) fn is_coalescing(&self) -> bool {
        let snd_nxt = self.buffers.sender.snd_nxt();
        snd_nxt.since(self.buffers.sender.snd_una()) >= COALESCE_FLIGHT_MIN
            // This check spares most packets the computation of the exact batch size.
            && (1..len_u64(BATCH_BYTES_MAX)).contains(&self.unsent())
            && self.unsent() < self.batch_payload()
            && !self.buffers.sender.half().is_shut()
            && self.is_local()
    }

    /// Returns the number of stream bytes that a full batch carries.
    fn batch_payload(&self) -> u64 {
        let size = usize::from(self.mtu.size()).max(1);
        let datagrams = (BATCH_BYTES_MAX / size).clamp(1, BATCH_DATAGRAMS_MAX);
        len_u64(datagrams) * len_u64(size.saturating_sub(self.overhead()))
    }
}
