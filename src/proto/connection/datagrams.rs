//! The calls that send and receive unreliable datagrams, and when one may leave.

use std::time::Duration;

use super::buffers::Flight;
use super::{Connection, Phase};
use crate::time::Time;

/// A datagram cannot be sent, or there is none to receive.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DatagramError {
    /// No datagram has arrived, or the handshake is still in progress.
    #[error("no datagram yet")]
    Blocked,
    /// The peer does not accept datagrams.
    #[error("the peer does not accept datagrams")]
    Unsupported,
    /// The datagram exceeds the current size limit, and was not queued.
    #[error("the datagram has {len} bytes; the limit is {max}")]
    TooLarge {
        /// The datagram's length in bytes.
        len: usize,
        /// The current limit in bytes.
        max: usize,
    },
    /// This direction was shut down, or the connection is closed.
    #[error("the connection is closed for datagrams")]
    Closed,
}

impl Connection {
    /// Returns the largest datagram that currently fits into one packet, in bytes. Returns `None`
    /// if the peer accepts no datagrams, or the connection is not open.
    ///
    /// The limit grows during path MTU discovery. It is at least 1,168 (1,152 in secure mode),
    /// unless the peer or the path allows less.
    pub fn datagram_len_max(&self) -> Option<usize> {
        let peer = usize::from(self.buffers.datagrams.peer_max());
        let packet = usize::from(self.mtu.datagram_limit()).saturating_sub(self.overhead());
        (self.phase == Phase::Open && peer > 0).then(|| peer.min(packet))
    }

    /// Queues a datagram, which is sent at most once. If the queue is full, its oldest is dropped.
    ///
    /// # Errors
    /// [`DatagramError`] if the peer accepts no datagrams, this one is too large, or the connection
    /// is still opening or already closed.
    pub fn send_datagram(&mut self, now: Time, data: &[u8]) -> Result<(), DatagramError> {
        self.advance(now);
        if self.phase == Phase::Closed || self.buffers.sender.is_closed() {
            return Err(DatagramError::Closed);
        }
        if self.phase == Phase::Opening {
            return Err(DatagramError::Blocked);
        }
        let max = self.datagram_len_max().ok_or(DatagramError::Unsupported)?;
        if data.len() > max {
            let len = data.len();
            if len <= usize::from(self.buffers.datagrams.peer_max()) {
                self.mtu.want_larger();
            }
            return Err(DatagramError::TooLarge { len, max });
        }
        self.buffers.send_datagram(now, data);
        Ok(())
    }

    /// Limits how long a datagram may wait to be sent, or lifts the limit.
    pub fn set_datagram_max_age(&mut self, age: Option<Duration>) {
        self.buffers.datagrams.set_max_age(age);
    }

    /// Returns how long a datagram may wait to be sent.
    pub fn datagram_max_age(&self) -> Option<Duration> {
        self.buffers.datagrams.max_age()
    }

    /// Removes and returns the oldest received datagram.
    ///
    /// # Errors
    /// [`DatagramError::Blocked`] if none is queued, or [`DatagramError::Closed`] if in addition
    /// the peer has sent its FIN or the connection is closed.
    pub fn recv_datagram(&mut self) -> Result<Box<[u8]>, DatagramError> {
        match self.buffers.datagrams.receive() {
            Some(data) => Ok(data),
            None if self.phase == Phase::Closed || self.buffers.receiver.is_complete() => {
                Err(DatagramError::Closed)
            }
            None => Err(DatagramError::Blocked),
        }
    }

    /// Drops the datagrams that are too old, and holds back the others while the RTT shows a queue.
    #[inline(never)]
    pub(super) fn keep_datagrams_fresh(&mut self, now: Time) {
        self.buffers.datagrams.expire(now);
        let rtt = self.recovery.rtt();
        if let Some((latest_rtt, srtt)) = rtt.latest().zip(rtt.srtt()) {
            self.buffers.datagrams.on_flight(Flight {
                packets: self.recovery.packets_in_flight(),
                next: self.recovery.next_number(),
                largest_acked: self.recovery.largest_acked(),
                latest_rtt,
                srtt,
            });
        }
    }

    /// Handles a received DGRAM. Returns false if this side accepts no datagrams of that size.
    pub(super) fn process_datagram(&mut self, data: &[u8]) -> bool {
        if data.len() > usize::from(self.config.datagram_max()) || self.config.datagram_max() == 0 {
            return false;
        }
        self.reach.on_datagram(self.latest, false);
        if self.buffers.on_datagram(data, !self.ending.is_released()) {
            self.pending.wake_reader();
        }
        true
    }

    /// Returns whether the next packet should be a datagram. None is sent until the handshake is
    /// confirmed, because the packet would also need space for the cookie.
    pub(super) fn is_datagram_next(&mut self, has_stream_data: bool) -> bool {
        let max = usize::from(self.mtu.datagram_limit()).saturating_sub(self.overhead());
        self.is_confirmed()
            && self.buffers.datagrams.is_next(max, has_stream_data)
            && self.fits_path(self.datagram_packet_max())
    }

    /// Returns whether a packet of this size may be sent to the current address. Until that address
    /// is validated, a packet must fit both the base MTU and the anti-amplification limit.
    fn fits_path(&self, size: u16) -> bool {
        let is_small = !self.reach.path().is_unvalidated() || size <= self.datagram_size();
        is_small && self.path_allows(size.into())
    }

    /// Returns the maximum size of the packet for the next datagram. The size includes an ACK block
    /// only if the datagram and the block together fit into a full packet.
    pub(super) fn datagram_packet_max(&self) -> u16 {
        let alone =
            u16::try_from(self.overhead() + self.buffers.datagrams.next_len()).unwrap_or(u16::MAX);
        self.datagram_size().max(alone)
    }
}
