//! Sends batches on a shard's socket, and sends datagrams singly where GSO fails.
//!
//! Any thread may send. A full send buffer stalls the socket: see
//! [`send_queue`](super::send_queue). Connections that have little part in this continue in the
//! [`reserve`](super::reserve). A full device queue affects only the connections that are routed
//! through it. They wait in the [`retry_queue`](super::retry_queue), and the others continue.

use std::sync::atomic::Ordering;

use aqueduct_proto::time::Time;
use aqueduct_proto::wire::{Batch, Transmit};

use super::UdpIo;
use crate::runtime::sys::lock;
use crate::runtime::sys::socket::{SendFailure, Socket};

/// Datagrams that their connection counts as sent, but that met backpressure.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Unsent {
    pub(super) to: Transmit,
    pub(super) bytes: Vec<u8>,
    pub(super) segment: usize,
}

/// The outcome of sending a batch.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Sent {
    /// The batch was sent, or failed in a way that is treated as packet loss.
    All,
    /// The send buffer is full, and the rest of the batch has been queued.
    Stalled,
    /// The device queue or the reserve refused these datagrams. They are lost unless passed to
    /// [`UdpIo::hold`].
    Congested(Unsent),
    /// The datagrams exceed the interface's MTU. The field `before` counts the datagrams that were
    /// sent before the failure.
    TooLarge { before: usize },
    /// This host has no route to the peer, or has lost the socket's address. The field `before`
    /// counts the datagrams that were sent before the failure. The others are treated as lost.
    NoRoute { before: usize },
}

/// The index of a further socket, or `None` for the first one, and the destination.
pub(super) type Via<'a> = (Option<usize>, &'a Transmit);

/// Where and why the sending of a batch stopped.
pub(super) struct PartialSend {
    /// The number of bytes that were sent.
    pub(super) at: usize,
    pub(super) why: StopReason,
}

/// The reason why a batch was not sent completely.
#[derive(Clone, Copy)]
pub(super) enum StopReason {
    Full,
    Congested,
    TooLarge,
    NoRoute,
}

impl<W> UdpIo<W> {
    /// Sends a batch. If the send buffer fills, the rest goes to the reserve if `qualifies` agrees,
    /// and is otherwise queued. The caller must then schedule a retry.
    #[inline]
    pub(crate) fn send(
        &self,
        now: Time,
        to: &Transmit,
        batch: &Batch,
        qualifies: impl FnOnce() -> bool,
    ) -> Sent {
        let to = self.with_needed_source(to);
        match self.try_send(now, (None, &to), batch.bytes(), batch.segment_size()) {
            Ok(()) => Sent::All,
            Err(PartialSend {
                at,
                why: StopReason::Full,
            }) if self.has_reserve() && qualifies() => self.finish_in_reserve(now, to, batch, at),
            Err(partial) => self.on_partial_send(to, batch, &partial),
        }
    }

    #[cold]
    pub(super) fn on_partial_send(
        &self,
        to: Transmit,
        batch: &Batch,
        partial: &PartialSend,
    ) -> Sent {
        let segment = batch.segment_size();
        let before = partial.at / segment.max(1);
        let rest = || Unsent {
            to,
            bytes: batch.bytes()[partial.at..].to_vec(),
            segment,
        };
        match partial.why {
            StopReason::TooLarge => Sent::TooLarge { before },
            StopReason::NoRoute => Sent::NoRoute { before },
            StopReason::Congested => Sent::Congested(rest()),
            StopReason::Full => {
                let mut send_queue = lock(&self.send_queue);
                if self.read_socket().is_none() {
                    // The socket was closed meanwhile, so a queued packet would never be retried.
                    return Sent::All;
                }
                send_queue.unsent.push_back(rest());
                self.stalled.store(true, Ordering::Release);
                Sent::Stalled
            }
        }
    }

    /// Removes the source address from `to`, unless the socket is bound to a wildcard and needs it.
    pub(super) fn with_needed_source(&self, to: &Transmit) -> Transmit {
        let from_ip = to
            .from_ip
            .filter(|_| self.local.ip().to_canonical().is_unspecified());
        Transmit { from_ip, ..*to }
    }

    #[inline(always)]
    pub(super) fn try_send(
        &self,
        now: Time,
        via: Via<'_>,
        bytes: &[u8],
        segment: usize,
    ) -> Result<(), PartialSend> {
        match bytes.len() > segment {
            true => self.try_send_batch(now, via, bytes, segment),
            false => check_progress(self.send_once(via, bytes, segment), 0),
        }
    }

    /// Sends several datagrams, with GSO if it works.
    #[inline(never)]
    fn try_send_batch(
        &self,
        now: Time,
        via: Via<'_>,
        bytes: &[u8],
        segment: usize,
    ) -> Result<(), PartialSend> {
        let mut refused = false;
        if !self.is_paused(now, via.1.to.ip()) {
            match self.send_once(via, bytes, segment) {
                Err(SendFailure::Offload) => refused = true,
                sent => return check_progress(sent, 0),
            }
        }
        for (index, datagram) in bytes.chunks(segment.max(1)).enumerate() {
            let sent = self.send_once(via, datagram, segment);
            check_progress(sent, index * segment)?;
            // The error for unsupported GSO also occurs if a batch is too large or has no route. So
            // disable GSO only once a single datagram has been sent successfully.
            if sent.is_ok() && std::mem::take(&mut refused) {
                self.pause_offload(now, via.1.to.ip());
            }
        }
        Ok(())
    }

    /// Sends, and retries once if the error may have been an ICMP report about an earlier packet.
    #[inline(always)]
    pub(super) fn send_once(
        &self,
        via: Via<'_>,
        bytes: &[u8],
        segment: usize,
    ) -> Result<(), SendFailure> {
        let socket = self.read_socket();
        let Some(socket) = socket.as_ref() else {
            return Err(SendFailure::Lost);
        };
        match self.send_raw(socket, via, bytes, segment) {
            Err(SendFailure::EarlierIcmp | SendFailure::TooLarge | SendFailure::NoRoute) => {
                self.send_again(socket, via, bytes, segment)
            }
            sent => sent,
        }
    }

    #[cold]
    fn send_again(
        &self,
        socket: &Socket,
        via: Via<'_>,
        bytes: &[u8],
        segment: usize,
    ) -> Result<(), SendFailure> {
        self.send_raw(socket, via, bytes, segment)
    }

    /// Marks the socket as stalled.
    #[cfg(test)]
    pub(in crate::runtime) fn fill(&self) {
        self.stalled.store(true, Ordering::Release);
    }

    /// Makes the next sends fail with these errors.
    #[cfg(test)]
    pub(in crate::runtime) fn fail(&self, faults: impl IntoIterator<Item = SendFailure>) {
        lock(&self.faults).extend(faults);
    }

    #[inline]
    fn send_raw(
        &self,
        socket: &Socket,
        via: Via<'_>,
        bytes: &[u8],
        segment: usize,
    ) -> Result<(), SendFailure> {
        #[cfg(test)]
        if let Some(fault) = lock(&self.faults).pop_front() {
            return Err(fault);
        }
        match via {
            (None, to) => socket.send(to, bytes, segment),
            (Some(index), to) => socket.send_on_further(index, to, bytes, segment),
        }
    }
}

/// Returns an error if this send result must stop its batch at offset `at`. Backpressure, oversized
/// datagrams and a missing route stop a batch. Any other failure is treated as packet loss.
fn check_progress(sent: Result<(), SendFailure>, at: usize) -> Result<(), PartialSend> {
    let why = match sent {
        Err(SendFailure::Full) => StopReason::Full,
        Err(SendFailure::Congested) => StopReason::Congested,
        Err(SendFailure::TooLarge) => StopReason::TooLarge,
        Err(SendFailure::NoRoute) => StopReason::NoRoute,
        Ok(()) | Err(SendFailure::EarlierIcmp | SendFailure::Offload | SendFailure::Lost) => {
            return Ok(());
        }
    };
    Err(PartialSend { at, why })
}
