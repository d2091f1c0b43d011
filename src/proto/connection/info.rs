//! Connection statistics, like `TCP_INFO`.

use std::fmt;
use std::ops::AddAssign;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::connection::tcp_state::TcpState;
use crate::recovery::EcnState;
use crate::wire::{Transport, len_u64};

impl fmt::Display for TcpState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl TcpState {
    /// Returns the state's name in RFC 9293.
    pub(super) fn name(self) -> &'static str {
        match self {
            TcpState::SynSent => "SYN-SENT",
            TcpState::SynReceived => "SYN-RECEIVED",
            TcpState::Established => "ESTABLISHED",
            TcpState::FinWait1 => "FIN-WAIT-1",
            TcpState::FinWait2 => "FIN-WAIT-2",
            TcpState::CloseWait => "CLOSE-WAIT",
            TcpState::Closing => "CLOSING",
            TcpState::LastAck => "LAST-ACK",
            TcpState::TimeWait => "TIME-WAIT",
            TcpState::Closed => "CLOSED",
        }
    }
}

/// Statistics of one connection, like `TCP_INFO`.
///
/// Byte counts refer to stream data unless stated otherwise. `docs/TROUBLESHOOTING.md` shows how to
/// diagnose a slow transfer with them.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Info {
    /// The connection state of RFC 9293.
    pub state: TcpState,
    /// The transport in use. Over TCP the kernel controls congestion: `congestion` is "kernel",
    /// `cwnd` follows the bytes in flight, `pacing_rate` is 0, and `limited_by_cwnd` counts the
    /// time with a full socket.
    pub transport: Transport,
    /// The smoothed RTT (RFC 6298), or `None` before the first sample.
    pub srtt: Option<Duration>,
    /// The minimum RTT observed.
    pub min_rtt: Option<Duration>,
    /// The latest RTT sample.
    pub latest_rtt: Option<Duration>,
    /// The RTT variation (mean deviation).
    pub rttvar: Duration,
    /// The congestion window in bytes, including headers.
    pub cwnd: u64,
    /// The slow-start threshold in bytes, including headers. It is `u64::MAX` during the first slow
    /// start and with BBR.
    pub ssthresh: u64,
    /// Bytes in flight, including headers.
    pub bytes_in_flight: u64,
    /// The pacing rate in bytes per second, or 0 if the connection is not paced.
    pub pacing_rate: u64,
    /// The congestion control algorithm: "NewReno", "CUBIC", "BBR" or "custom". With the default
    /// configuration it is "undecided" until the RTT has been measured.
    pub congestion: &'static str,
    /// The controller's state, such as "slow start". It may be empty.
    pub congestion_state: &'static str,
    /// The latest delivery rate in bytes per second, including headers. It is `None` until the
    /// application has kept the connection busy for a whole RTT.
    pub delivery_rate: Option<u64>,
    /// The time from the handshake until now, or until the FIN was acknowledged. It includes the
    /// times in the four `limited_by` fields. The rest was spent sending or waiting for the socket.
    pub time_sending: Duration,
    /// Time with no data to send.
    pub limited_by_application: Duration,
    /// Time blocked by the peer's receive window.
    pub limited_by_window: Duration,
    /// Time blocked by the congestion window.
    pub limited_by_cwnd: Duration,
    /// Time blocked by the pacer.
    pub limited_by_pacing: Duration,
    /// The current maximum UDP payload size in bytes.
    pub path_mtu: u16,
    /// The number of confirmed MTU black holes (RFC 8899 s4.3).
    pub black_holes: u64,
    /// How often the open connection has moved to another port, address or transport.
    pub failovers: u32,
    /// Bytes accepted by `write`.
    pub bytes_written: u64,
    /// Bytes sent at least once.
    pub bytes_sent: u64,
    /// Bytes acknowledged by the peer.
    pub bytes_acked: u64,
    /// Bytes retransmitted.
    pub bytes_retransmitted: u64,
    /// Bytes received in order.
    pub bytes_received: u64,
    /// Bytes received but not yet consumed by `read`.
    pub bytes_unread: u64,
    /// The UDP traffic of the connection, which is what a metered link bills apart from the IP and UDP
    /// headers. An accepted connection lacks the SYNs and SYNACKs that preceded it.
    pub udp: UdpTraffic,
    /// Numbered packets sent.
    pub packets_sent: u64,
    /// Numbered packets received, excluding duplicates.
    pub packets_received: u64,
    /// Packets acknowledged.
    pub packets_acked: u64,
    /// Packets declared lost.
    pub packets_lost: u64,
    /// Packets declared lost that were acknowledged later.
    pub packets_spurious: u64,
    /// The ECN validation state of the path (RFC 9000 s13.4).
    pub ecn: EcnState,
    /// Packets that the peer received with a congestion mark (CE).
    pub packets_marked: u64,
    /// Packets that are neither acknowledged nor declared lost.
    pub packets_in_flight: u64,
    /// Bytes declared lost, including headers.
    pub bytes_lost: u64,
    /// The part of `bytes_lost` that was acknowledged later.
    pub bytes_spurious: u64,
    /// Packets that carried retransmitted data.
    pub packets_retransmitted: u64,
    /// Bytes of the repair packets sent for forward error correction, including headers. The second copy
    /// of a retransmission counts here, and not as retransmitted.
    pub repair_bytes_sent: u64,
    /// How many times the peer's FEC repair packets have recovered missing data. One recovery may
    /// cover several lost packets.
    pub losses_recovered: u64,
    /// Packets received more than once.
    pub packets_duplicate: u64,
    /// Received packets that were dropped as invalid.
    pub packets_rejected: u64,
    /// Unreliable datagrams sent.
    pub datagrams_sent: u64,
    /// Unreliable datagrams declared lost.
    pub datagrams_lost: u64,
    /// Datagrams dropped before sending, because the queue was full, the path MTU fell, or they were
    /// too old.
    pub datagrams_unsent: u64,
    /// The part of `datagrams_unsent` that exceeded the maximum age.
    pub datagrams_expired: u64,
    /// Unreliable datagrams received.
    pub datagrams_received: u64,
    /// Received datagrams dropped because the application did not read them in time.
    pub datagrams_unread: u64,
    /// The current number of consecutive probe timeouts.
    pub pto_count: u32,
    /// Bytes that the peer has received but its application has not read, as last reported.
    pub unread_at_peer: u32,
    /// The peer's receive window: the bytes that it allows beyond those it has acknowledged.
    pub window: u64,
    /// The time since the last valid packet from the peer.
    pub since_heard: Duration,
    /// The age of the oldest packet in flight.
    pub oldest_unacked: Option<Duration>,
    /// How long data has been waiting for any acknowledgement, as the user timeout counts it. A
    /// peer that answers the probes of its closed window does not keep data waiting.
    pub unanswered: Option<Duration>,
    /// How long the peer has left data or probes unanswered. A probe counts from its timeout.
    pub silence: Duration,
    /// The peer's random startup number, if it sent one. It changes when the peer restarts.
    pub peer_incarnation: Option<u64>,
    /// The code of the RST that ended the connection, sent or received.
    pub reset_code: Option<u16>,
    /// Datagrams that the kernel dropped because the receive buffer of this connection's socket was
    /// full. The kernel counts a GRO batch once, so this is an estimate if datagrams arrive in batches.
    pub socket_drops: u64,
}

/// Counts UDP packets of every kind: data, retransmissions, repair, ACKs, probes and handshakes.
///
/// The bytes are UDP payload. Each packet has 28 more bytes of headers over IPv4, and 48 over IPv6.
/// Traffic over the TCP fallback is not included.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct UdpTraffic {
    /// Bytes sent.
    pub bytes_sent: u64,
    /// Packets sent.
    pub packets_sent: u64,
    /// Bytes received, including those of duplicate and invalid packets.
    pub bytes_received: u64,
    /// Packets received, including duplicate and invalid ones.
    pub packets_received: u64,
}

impl UdpTraffic {
    /// Counts packets that were sent. The sums wrap, which spares each packet an overflow check.
    #[inline]
    pub fn on_sent(&mut self, packets: usize, bytes: usize) {
        self.packets_sent = self.packets_sent.wrapping_add(len_u64(packets));
        self.bytes_sent = self.bytes_sent.wrapping_add(len_u64(bytes));
    }

    /// Counts packets that were received.
    #[inline]
    pub fn on_received(&mut self, packets: usize, bytes: usize) {
        self.packets_received = self.packets_received.wrapping_add(len_u64(packets));
        self.bytes_received = self.bytes_received.wrapping_add(len_u64(bytes));
    }
}

impl AddAssign for UdpTraffic {
    fn add_assign(&mut self, other: Self) {
        self.bytes_sent += other.bytes_sent;
        self.packets_sent += other.packets_sent;
        self.bytes_received += other.bytes_received;
        self.packets_received += other.packets_received;
    }
}

/// The fields of [`Info`] that the simulator checks for every packet.
#[derive(Clone, Copy, Debug, Default)]
pub struct Load {
    /// See [`Info::bytes_in_flight`].
    pub bytes_in_flight: u64,
    /// See [`Info::cwnd`].
    pub cwnd: u64,
    /// See [`Info::packets_sent`].
    pub packets_sent: u64,
    /// See [`Info::path_mtu`].
    pub path_mtu: u16,
}
