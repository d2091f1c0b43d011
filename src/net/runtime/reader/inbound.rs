//! [`Inbound`]: the buffers into which a thread receives.

use std::io;

use crate::runtime::sys::socket::{IcmpReport, Receiver, RecvBatch, Remaining};
use crate::runtime::udp::UdpIo;

/// A large datagram counts toward an iteration's limit once per this many bytes. Otherwise,
/// on loopback, one iteration could receive 64 full-size datagrams, which is more than a window.
/// The sender would stall meanwhile, and the first datagrams would leave the CPU cache before the
/// application reads them.
const DATAGRAM_BYTES: usize = 8 << 10;
/// The size of one read from a TCP link.
const LINK_READ_BYTES: usize = 64 << 10;

#[derive(Debug)]
pub(crate) struct Inbound {
    receiver: Receiver,
    /// The batches of the last receive call, whose bytes are in `receiver`.
    batches: Vec<RecvBatch>,
    /// It is empty until the first link.
    link_buffer: Vec<u8>,
}

impl Inbound {
    pub(super) fn new() -> Self {
        Inbound {
            receiver: Receiver::new(),
            batches: Vec::new(),
            link_buffer: Vec::new(),
        }
    }

    /// Replaces the batches with up to `most` from a socket.
    #[inline]
    pub(crate) fn receive<W>(&mut self, udp: &UdpIo<W>, most: usize) -> io::Result<Remaining> {
        udp.receive(&mut self.receiver, most, &mut self.batches)
    }

    /// Replaces the batches with one from the secondary socket of `udp`. Returns false if there is
    /// none.
    pub(crate) fn receive_on_secondary<W>(&mut self, udp: &UdpIo<W>) -> bool {
        self.batches.clear();
        self.batches
            .extend(udp.receive_on_secondary(&mut self.receiver));
        !self.batches.is_empty()
    }

    /// Calls `each` with every batch, and with the receiver that then has the batch's bytes selected.
    #[inline(always)]
    pub(crate) fn for_each(&mut self, mut each: impl FnMut(&RecvBatch, &mut Receiver)) {
        for (index, batch) in self.batches.iter().enumerate() {
            self.receiver.select(index);
            each(batch, &mut self.receiver);
        }
    }

    /// Returns the next entry of a socket's error queue, and the packet that it quotes.
    pub(crate) fn receive_error<W>(&mut self, udp: &UdpIo<W>) -> Option<(IcmpReport, &[u8])> {
        let report = udp.receive_error(&mut self.receiver)?;
        let quoted = self.receiver.bytes(report.quoted);
        Some((report, quoted))
    }

    pub(crate) fn link_buffer(&mut self) -> &mut [u8] {
        self.link_buffer.resize(LINK_READ_BYTES, 0);
        &mut self.link_buffer
    }

    #[cfg(test)]
    pub(crate) fn batches(&mut self) -> &mut [RecvBatch] {
        &mut self.batches
    }
}

/// Returns how much a batch counts toward an iteration's limit of datagrams.
#[inline]
pub(crate) fn datagram_count(batch: &RecvBatch) -> usize {
    match batch.stride.clamp(1, DATAGRAM_BYTES) {
        unit if batch.len <= unit => 1,
        unit => batch.len.div_ceil(unit),
    }
}
