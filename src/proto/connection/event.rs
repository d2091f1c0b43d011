//! The events that a connection reports to its driver.

use std::net::SocketAddr;

use crate::error::CloseReason;
use crate::stream::Wake;
use crate::time::Time;
use crate::wire::{ConnectionId, Offset, PacketNumber};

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

/// The events that no flush has taken yet. Each kind is stored at most once, which bounds memory.
#[derive(Debug, Default)]
pub(super) struct Pending {
    ready: Readiness,
    /// Allocated only while it holds an event, so that each flush checks a single word.
    rare: Option<Box<RareEvents>>,
}

/// The events that concern the endpoint.
#[derive(Debug, Default)]
pub(crate) struct RareEvents {
    /// The handshake has completed, and this is the peer's ID.
    pub opened: Option<ConnectionId>,
    pub failed: Option<CloseReason>,
    /// Too little of the buffered data was read or acknowledged since this time. A server also
    /// reports it when it has refused a TLS handshake, and stays only to repeat its alert.
    pub stalled: Option<Time>,
    /// The connection will send and receive no more packets. Received data stays readable.
    pub closed: Option<CloseRecord>,
}

/// The application's operations that can continue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Readiness {
    /// A read may now return data, the end of the stream, or an error.
    pub readable: bool,
    /// A write may now accept data or return an error.
    pub writable: bool,
    /// Sent data was acknowledged, or read by the peer's application.
    pub delivered: bool,
}

impl Pending {
    #[inline]
    pub(super) fn wake(&mut self, wake: Wake) {
        self.ready.readable |= wake.reader;
        self.ready.writable |= wake.writer;
        self.ready.delivered |= wake.delivery;
    }

    pub(super) fn wake_reader(&mut self) {
        self.ready.readable = true;
    }

    #[inline]
    pub(super) fn take_readiness(&mut self) -> Readiness {
        std::mem::take(&mut self.ready)
    }

    #[inline]
    pub(super) fn has_rare_event(&self) -> bool {
        self.rare.is_some()
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.ready == Readiness::default() && !self.has_rare_event()
    }

    /// Returns the rare events, for the caller to set one.
    #[cold]
    pub(super) fn rare(&mut self) -> &mut RareEvents {
        self.rare.get_or_insert_default()
    }

    pub(super) fn take_rare(&mut self) -> RareEvents {
        self.rare.take().map(|it| *it).unwrap_or_default()
    }
}
