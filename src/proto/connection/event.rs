//! The events that a connection reports to its driver.

use std::net::SocketAddr;

use crate::error::CloseReason;
use crate::stream::Wake;
use crate::time::Time;
use crate::wire::{ConnectionId, Offset, PacketNumber};

/// A change that the driver must pass on to the endpoint, or to waiting threads or tasks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The handshake has completed. Pass the peer's ID to [`crate::endpoint::Endpoint::on_opened`].
    Opened {
        /// The peer's connection ID.
        peer_cid: ConnectionId,
    },
    /// `read` may now return data, the end of the stream, or an error.
    Readable,
    /// `write` may now accept data or return an error.
    Writable,
    /// Sent data was acknowledged, or read by the peer's application. Check `is_all_acked` again.
    Delivered,
    /// The connection failed. Wake all waiting threads and tasks.
    Failed(CloseReason),
    /// The connection has been stalled since the given time: too little of its buffered data was
    /// read or acknowledged. Call [`crate::endpoint::Endpoint::on_stalled`], so that the endpoint
    /// can evict the connection when memory is short. A server also reports this when it has refused
    /// a TLS handshake, and keeps the connection only to repeat its alert.
    Stalled(Time),
    /// The connection will send and receive no more packets. Remove it with
    /// [`crate::endpoint::Endpoint::remove`]. Received data stays readable.
    Closed(CloseRecord),
}

/// The record that an endpoint keeps of a closed connection, such as its TIME_WAIT state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseRecord {
    /// This side closed first, so the endpoint acknowledges the peer's late packets for 2 MSL
    /// (docs/spec/WIRE.md, TIME_WAIT).
    TimeWait(LastAck),
    /// No TIME_WAIT state is needed. The endpoint only blocks reuse of the connection ID for a
    /// minute.
    Spent,
}

/// The acknowledgement that a TIME_WAIT entry repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastAck {
    /// The peer's connection ID.
    pub peer_cid: ConnectionId,
    /// The peer's address.
    pub remote: SocketAddr,
    /// The largest packet number received.
    pub largest: PacketNumber,
    /// The final size of the peer's stream, plus 1 for the FIN.
    pub ack_offset: Offset,
    /// Whether the application has read the whole stream.
    pub all_read: bool,
    /// This side's next packet number.
    pub next_number: PacketNumber,
    /// The sequence number of the next ACK packet.
    pub ack_number: u64,
    /// The minimum lifetime of the TIME_WAIT entry, which is three times the probe timeout (PTO).
    pub three_pto: std::time::Duration,
}

/// The events that have not been polled yet. Each kind is stored at most once, which bounds memory.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Pending {
    pub readable: bool,
    pub writable: bool,
    pub delivered: bool,
    /// Allocated only while it holds an event, so that each flush checks a single word.
    rare: Option<Box<RareEvents>>,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct RareEvents {
    pub opened: Option<ConnectionId>,
    pub failed: Option<CloseReason>,
    pub stalled: Option<Time>,
    pub closed: Option<CloseRecord>,
}

/// The events `Readable`, `Writable` and `Delivered`, which nearly every packet causes.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Readiness {
    pub readable: bool,
    pub writable: bool,
    pub delivered: bool,
}

impl Pending {
    #[inline]
    pub(super) fn wake(&mut self, wake: Wake) {
        self.readable |= wake.reader;
        self.writable |= wake.writer;
        self.delivered |= wake.delivery;
    }

    #[inline]
    pub(super) fn take_readiness(&mut self) -> Readiness {
        Readiness {
            readable: std::mem::take(&mut self.readable),
            writable: std::mem::take(&mut self.writable),
            delivered: std::mem::take(&mut self.delivered),
        }
    }

    #[inline]
    pub(super) fn has_rare_event(&self) -> bool {
        self.rare.is_some()
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        !(self.readable || self.writable || self.delivered || self.has_rare_event())
    }

    /// Removes the next event. `Opened` comes first, and `Closed` last.
    #[inline]
    pub(super) fn take(&mut self) -> Option<Event> {
        if self.is_empty() {
            return None;
        }
        if let Some(peer_cid) = self.take_rare(|it| it.opened.take()) {
            return Some(Event::Opened { peer_cid });
        }
        if std::mem::take(&mut self.readable) {
            return Some(Event::Readable);
        }
        if std::mem::take(&mut self.writable) {
            return Some(Event::Writable);
        }
        if std::mem::take(&mut self.delivered) {
            return Some(Event::Delivered);
        }
        self.take_rare(|it| {
            let failed = it.failed.take().map(Event::Failed);
            failed
                .or_else(|| it.stalled.take().map(Event::Stalled))
                .or_else(|| it.closed.take().map(Event::Closed))
        })
    }

    /// Returns the rare events, for the caller to set one.
    #[cold]
    pub(super) fn rare(&mut self) -> &mut RareEvents {
        self.rare.get_or_insert_default()
    }

    fn take_rare<T>(&mut self, take: impl FnOnce(&mut RareEvents) -> Option<T>) -> Option<T> {
        let taken = take(self.rare.as_mut()?);
        self.rare.take_if(|it| **it == RareEvents::default());
        taken
    }
}
