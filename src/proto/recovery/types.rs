//! The input and output types of loss recovery.

use std::ops::Range;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::EcnState;
use crate::time::Time;
use crate::wire::{Clock, EcnCounts, Offset, PacketNumber, range_len};

/// What a packet carried. This determines what its ACK confirms, and what to retransmit if it is
/// lost.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub(crate) struct Contents {
    /// The range of stream data.
    pub data: Range<Offset>,
    /// Whether the packet carried the FIN.
    pub fin: bool,
    /// The size in bytes that the packet tested, if it was an MTU probe. Its loss does not indicate
    /// congestion.
    pub mtu_probe: Option<u16>,
    /// Whether the packet probed an unvalidated address. It then gives no loss signal or RTT
    /// sample.
    pub path_probe: bool,
    /// Whether the packet carried an application datagram, which is not retransmitted.
    pub dgram: bool,
    /// Whether the packet was sent with ECT(0), so that the peer must count it.
    pub marked: bool,
    /// Whether the data had been sent before, and is now a retransmission or a PTO probe.
    pub repair: bool,
}

impl Contents {
    /// Returns whether the packet has no data. On a lossy path, nearly all such are repair packets.
    pub(super) fn is_empty(&self) -> bool {
        self.data.is_empty() && !self.dgram
    }

    /// Returns whether this is an MTU or path probe, whose loss does not indicate congestion.
    pub(super) fn is_probe(&self) -> bool {
        self.mtu_probe.is_some() || self.path_probe
    }
}

/// A numbered packet that has just been sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SentPacket {
    /// The packet number.
    pub number: PacketNumber,
    /// The datagram size in bytes.
    pub size: u16,
    /// Whether the IMM flag was set, which requests an immediate ACK.
    pub imm: bool,
    /// What the packet carried.
    pub contents: Contents,
}

impl SentPacket {
    /// Returns the following packet, which carries the next range of stream data of equal length.
    #[must_use]
    pub(super) fn next(self) -> Self {
        let len = range_len(&self.contents.data);
        let start = self.contents.data.end;
        SentPacket {
            number: self.number.next(),
            contents: Contents {
                data: start..start.plus_len(len),
                ..self.contents
            },
            ..self
        }
    }
}

/// What an ACK block reports besides its ranges.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AckReport {
    /// How long the peer has held the ACK of the largest packet.
    pub delay: Duration,
    /// The peer's ECN counts, if it has sent any.
    pub counts: Option<EcnCounts>,
    /// The peer's clock when the largest packet arrived.
    pub arrival: Option<Clock>,
}

/// The effects of an ACK or a timeout on the stream.
///
/// The caller drains and reuses this value. `acked` and the losses accumulate across calls,
/// while the other fields are overwritten.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    /// The contents of newly acknowledged packets, including those already declared lost.
    pub acked: Vec<Contents>,
    /// The contents of lost packets, to be retransmitted.
    pub lost: Vec<Contents>,
    /// Lost packets on the current path that were larger than 1,200 bytes, excluding
    /// probes.
    pub lost_large: u32,
    /// The same for packets larger than `DATAGRAM_FLOOR` and of at most 1,200 bytes. Their loss may
    /// indicate an unusually small path MTU.
    pub lost_above_floor: u8,
    /// How many ack-eliciting probes to send, regardless of the congestion window (RFC 9002
    /// s6.2.4).
    pub probes: u8,
    /// The largest packet newly acknowledged, if any was.
    pub largest_newly_acked: Option<PacketNumber>,
    /// The size in bytes of the largest datagram newly acknowledged on the current path.
    pub largest_size: u16,
}

/// Whether a packet may be sent now, or what it must wait for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Admission {
    /// The packet may be sent now.
    Send,
    /// The pacer delays the packet until this time.
    At(Time),
    /// The congestion window or the unpaced burst limit is used up until the next ACK or loss.
    AwaitAck,
}

/// What keeps a sender from sending more.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Limit {
    /// The sender has no new data and nothing to retransmit.
    Application,
    /// The peer's receive window.
    Window,
    /// The congestion window.
    Cwnd,
    /// The pacer is delaying the next packet.
    Pacing,
}

/// An ACK covers a packet that was never sent. The caller counts these as a possible attack.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("ACK for a packet that was never sent")]
pub(crate) struct AckOfUnsent;

/// The recovery statistics that `info()` reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RecoverySnapshot {
    /// The smoothed RTT, or `None` before the first sample.
    pub srtt: Option<Duration>,
    /// The RTT variation (mean deviation).
    pub rttvar: Duration,
    /// The minimum RTT.
    pub min_rtt: Option<Duration>,
    /// The latest RTT sample.
    pub latest_rtt: Option<Duration>,
    /// The congestion window in bytes.
    pub cwnd: u64,
    /// The slow-start threshold in bytes, or `u64::MAX` before the first loss.
    pub ssthresh: u64,
    /// Bytes in flight on the current path.
    pub bytes_in_flight: u64,
    /// The pacing rate in bytes per second, or 0 if pacing is off.
    pub pacing_rate: u64,
    /// Numbered packets sent, which is the sum of those acknowledged, lost and in flight.
    pub packets_sent: u64,
    /// Packets acknowledged without having been declared lost.
    pub packets_acked: u64,
    /// Packets declared lost, including spurious losses.
    pub packets_lost: u64,
    /// Packets declared lost and later acknowledged.
    pub packets_spurious: u64,
    /// Bytes of the packets declared lost.
    pub bytes_lost: u64,
    /// Bytes of the packets declared lost and later acknowledged.
    pub bytes_spurious: u64,
    /// The latest delivery rate that was not application-limited, in datagram bytes per second.
    pub delivery_rate: Option<u64>,
    /// The name of the congestion control algorithm.
    pub algorithm: &'static str,
    /// The controller's state, such as "slow start".
    pub state: &'static str,
    /// Numbered packets in flight on any path.
    pub packets_in_flight: u64,
    /// Probe timeouts since a packet was last acknowledged.
    pub pto_count: u32,
    /// The state of ECN validation on the current path.
    pub ecn: EcnState,
    /// Packets that the peer received with a CE mark.
    pub packets_marked: u64,
}
