//! The events that a trace records.

use std::net::SocketAddr;
use std::ops::{Range, RangeInclusive};
use std::time::Duration;

use crate::error::{CloseReason, ResetCode};
use crate::time::{Time, Timer};
use crate::trace::Metrics;
use crate::wire::{
    Ecn, EcnCounts, Flags, Kind, Offset, PacketNumber, PathMessage, ProbeKind, Window,
};

/// A timestamped event.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Record {
    /// When the event occurred.
    pub at: Time,
    /// The event.
    pub event: Event,
}

/// An event on a connection.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Event {
    /// One side announced its transport parameters in the handshake.
    Parameters(Parameters),
    /// A packet was sent.
    Sent {
        /// The packet's wire fields.
        packet: PacketSeen,
        /// Whether the packet was sent because the probe timeout expired.
        is_timeout_probe: bool,
    },
    /// A packet was received.
    Received {
        /// The packet's wire fields.
        packet: PacketSeen,
        /// The outcome of processing the packet.
        fate: Fate,
    },
    /// Packets in flight were acknowledged.
    Acked(Vec<RangeInclusive<PacketNumber>>),
    /// Packets that had been declared lost were acknowledged.
    Spurious(Vec<RangeInclusive<PacketNumber>>),
    /// A packet was declared lost.
    Lost {
        /// The packet number.
        number: PacketNumber,
        /// The rule that detected the loss.
        trigger: LossTrigger,
    },
    /// The congestion window was reduced. The value names the congestion signal.
    Congested(&'static str),
    /// A window reduction was reverted because all of its losses were spurious.
    Undone,
    /// A forward error correction (FEC) repair packet was sent. Its `Sent` event shows it as a
    /// DGRAM packet.
    RepairSent {
        /// The stream data that it protects.
        block: Range<Offset>,
        /// The size of the packet.
        bytes: usize,
    },
    /// The missing parts of this stream range were reconstructed from repair packets.
    Recovered(Range<Offset>),
    /// A timer expired.
    TimerFired(Timer),
    /// Recovery or congestion control metrics changed. Only the changed values are set.
    Metrics(Metrics),
    /// The congestion controller changed state.
    Congestion {
        /// The name of the algorithm.
        algorithm: &'static str,
        /// The previous state, which is empty in the first event.
        old: &'static str,
        /// The new state.
        new: &'static str,
    },
    /// The connection changed state.
    State {
        /// The new state in qlog's terms.
        stage: Stage,
        /// The name of the new state in RFC 9293.
        name: &'static str,
    },
    /// The sender is now limited by a different factor, which the value names.
    Limited(&'static str),
    /// The maximum datagram size changed.
    Mtu {
        /// The previous size in bytes, or `None` in the first event.
        old: Option<u16>,
        /// The new size in bytes.
        new: u16,
    },
    /// The ECN validation state of the path changed.
    Ecn(&'static str),
    /// The peer's address changed.
    Path(SocketAddr),
    /// The connection has moved to the transport that the value names, or has started on TCP.
    Transport(&'static str),
    /// The connection ended. The reason is `None` after an orderly close.
    Closed(Option<CloseReason>),
    /// The trace is truncated here: the event buffer was not drained in time, so later events are
    /// missing.
    Cut,
}

/// The transport parameters that one side announced in the handshake.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Parameters {
    /// Whether these are the local parameters rather than the peer's.
    pub is_own: bool,
    /// The initial receive window in bytes.
    pub window: u64,
    /// The largest datagram that the side accepts, or `None` if the value was not retained.
    pub max_datagram: Option<u16>,
    /// The maximum time by which the side delays an acknowledgement.
    pub max_ack_delay: Duration,
    /// The effective idle timeout.
    pub idle_timeout: Option<Duration>,
}

/// The wire fields of a traced packet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PacketSeen {
    /// The packet type.
    pub kind: Kind,
    /// The packet number, or `None` for packet types without their own number.
    pub number: Option<PacketNumber>,
    /// The datagram size in bytes.
    pub size: usize,
    /// The ECN codepoint.
    pub mark: Option<Ecn>,
    /// The header flags.
    pub flags: Flags,
    /// The range of stream data in a DATA packet.
    pub data: Option<Range<Offset>>,
    /// The piggybacked acknowledgement.
    pub ack: Option<Acknowledgement>,
    /// The purpose of a PROBE packet.
    pub probe: Option<ProbeKind>,
    /// The challenge or response in a PATH packet.
    pub path: Option<PathMessage>,
    /// The code in a RST packet.
    pub reset: Option<ResetCode>,
}

/// An ACK block.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Acknowledgement {
    /// The acknowledged packet number ranges, highest first.
    pub ranges: Vec<RangeInclusive<PacketNumber>>,
    /// The acknowledgement delay of the largest acknowledged packet.
    pub delay: Duration,
    /// The stream offset below which all data has been received.
    pub offset: Offset,
    /// The receive window in bytes, relative to `offset`.
    pub window: Window,
    /// Bytes that the application has not read.
    pub unread: u32,
    /// Counts of ECN marks.
    pub ecn: Option<EcnCounts>,
}

/// The outcome of processing a received packet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fate {
    /// The packet was accepted.
    Taken,
    /// A packet with the same number had already been received.
    Duplicate,
    /// The packet was invalid, could not be buffered, or was unexpected in the current state.
    Dropped,
}

/// The rule by which a packet was declared lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LossTrigger {
    /// The packet threshold: enough later packets were acknowledged (RFC 9002 s6.1.1).
    Reordering,
    /// The time threshold: a later packet was acknowledged, and this one is overdue (RFC 9002
    /// s6.1.2).
    Time,
}

/// The state of a connection in qlog's terms (`ConnectionState`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stage {
    /// This side is sending SYNs.
    Attempted,
    /// The peer has responded, but does not yet know that its response arrived.
    HandshakeStarted,
    /// Both directions are open.
    HandshakeConfirmed,
    /// At least one side has shut down writing.
    Closing,
    /// The connection is closed.
    Closed,
}
