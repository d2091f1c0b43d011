//! Invariants that are checked after every event, using only a connection's packets and the
//! statistics that it reports.

use std::net::SocketAddr;
use std::time::Duration;

use aqueduct_proto::config::Config;
use aqueduct_proto::connection::{Connection, Info, Load, TcpState};
use aqueduct_proto::limits::{DATAGRAM_BYTES_QUEUED_MAX, DATAGRAM_MIN, REMAINDER_BYTES_MAX};
use aqueduct_proto::time::Time;
use aqueduct_proto::wire::{
    self, AckBlock, Body, ConnectionId, Packet, PacketNumber, ProbeKind, TruncatedNumber,
};

use super::ledger::Ledger;

/// The number of timeouts at one instant beyond which a connection is considered to be spinning.
const SPINS_MAX: u32 = 1_000;
/// The memory that a connection may use in addition to its two buffers, for partly filled chunks,
/// range sets and allocations kept for reuse.
const OVERHEAD_BYTES: usize = (128 << 10) + 2 * DATAGRAM_BYTES_QUEUED_MAX;
/// The resolution of the timestamps in the handshake.
const CLOCK_UNIT: Duration = Duration::from_micros(1);
/// The largest possible UDP payload.
const DATAGRAM_LIMIT: u64 = 65_507;
/// The anti-amplification limit. For each byte received from an unvalidated address, a connection
/// may send this many bytes to that address.
const AMPLIFICATION_FACTOR: u64 = 3;

/// Observes the packets that one connection sends and receives, and checks its invariants.
#[derive(Debug, Default)]
pub(super) struct Checker {
    /// The last packet number sent. Every later one must be higher.
    last_number: Option<PacketNumber>,
    /// The peer's flow control limit, as a stream offset.
    send_limit: u64,
    /// The right edge of the receive window that this side last advertised.
    window_edge: u64,
    /// The stream offset that this side last acknowledged.
    acknowledged: u64,
    state: Option<TcpState>,
    addresses: Vec<Address>,
    spinning: (Time, u32),
    flight_limit: u64,
    /// The connection's counters before its latest transmit. Only MTU probes may exceed the path
    /// MTU recorded here.
    load: Load,
    /// The number of sent packets that consumed a packet number.
    numbered: u64,
    /// The memory limit for the connection, in bytes, including both buffers.
    memory_max: usize,
    /// Extra bytes of memory that the connection may use once the peer has asked it to buffer the
    /// rest of the stream beyond the receive window.
    remainder_max: usize,
    /// The highest offset that the peer has acknowledged.
    acked_by_peer: u64,
    /// The host has set a receive limit, which may move the window's edge back.
    pub(super) is_inflow_limited: bool,
}

/// The bytes exchanged with one remote address, and whether that address is validated.
#[derive(Debug)]
struct Address {
    at: SocketAddr,
    received: u64,
    sent: u64,
    is_validated: bool,
}

impl Checker {
    /// Creates a checker that treats the peer's initial address as validated.
    pub(super) fn new(peer: SocketAddr, config: &Config) -> Self {
        let first = Address {
            at: peer,
            received: 0,
            sent: 0,
            is_validated: true,
        };
        let window = usize::try_from(config.receive_window_max()).unwrap_or(usize::MAX);
        // The send buffer doubles its capacity as it grows. Received data is stored in whole
        // chunks.
        let memory_max = (2 * config.send_buffer_max()).saturating_add(window) + OVERHEAD_BYTES;
        Checker {
            addresses: vec![first],
            memory_max,
            ..Checker::default()
        }
    }

    fn address(&mut self, at: SocketAddr) -> &mut Address {
        let known = self.addresses.iter().position(|address| address.at == at);
        let index = known.unwrap_or_else(|| {
            self.addresses.push(Address {
                at,
                received: 0,
                sent: 0,
                is_validated: false,
            });
            self.addresses.len() - 1
        });
        &mut self.addresses[index]
    }

    /// Treats another address of the peer's name as validated.
    pub(super) fn trust(&mut self, at: SocketAddr) {
        self.address(at).is_validated = true;
    }

    /// Records a packet that is about to be passed to the connection.
    pub(super) fn on_received(&mut self, from: SocketAddr, packet: &Packet<'_>, len: usize) {
        let address = self.address(from);
        address.received += u64::try_from(len).expect("a length");
        if let Body::Path(wire::PathMessage::Response(_)) = packet.body {
            address.is_validated = true;
        }
        if let Body::Syn(opening) | Body::SynAck(opening) = &packet.body {
            self.send_limit = self.send_limit.max(u64::from(opening.window.get()));
        }
        if matches!(&packet.body, Body::Data(data) if data.payload.is_empty() && !packet.flags.fin)
        {
            self.remainder_max = usize::try_from(REMAINDER_BYTES_MAX).expect("a length");
        }
        if let Some(ack) = &packet.ack {
            self.acked_by_peer = self.acked_by_peer.max(ack.fields.ack_offset.get());
            let edge = ack
                .fields
                .ack_offset
                .plus(u64::from(ack.fields.window.get()));
            self.send_limit = self.send_limit.max(edge.get());
        }
    }

    /// Records the window from the peer's SYN, which was delivered to the endpoint and never passed
    /// this checker.
    pub(super) fn on_syn_window(&mut self, window: u32) {
        self.send_limit = self.send_limit.max(window.into());
    }

    /// Records the congestion controller's limit and the counters before a transmit.
    pub(super) fn before_sending(&mut self, connection: &Connection) {
        self.flight_limit = connection.flight_limit();
        self.load = connection.load();
    }

    /// Checks that a transmit kept the bytes in flight within the congestion window, except for up
    /// to two probe packets.
    pub(super) fn after_sending(&self, connection: &Connection) -> Result<(), String> {
        let load = connection.load();
        let grown = load
            .bytes_in_flight
            .saturating_sub(self.load.bytes_in_flight);
        // Sending after an idle period can end BBR's ProbeRTT, which restores the window.
        let restored = load.cwnd.saturating_sub(self.load.cwnd);
        let cwnd = self.flight_limit.saturating_add(restored);
        let over = load.bytes_in_flight.saturating_sub(cwnd);
        if grown == 0 || over == 0 || connection.transport() == wire::Transport::Tcp {
            return Ok(());
        }
        let probes = load.packets_sent - self.load.packets_sent;
        if grown.min(over) <= 2 * u64::from(load.path_mtu).max(1_500) || probes <= 2 {
            return Ok(());
        }
        Err(format!(
            "congestion window exceeded: {} bytes in flight, window {cwnd}",
            load.bytes_in_flight
        ))
    }

    /// Checks a sent datagram against flow control, the anti-amplification limit and the path MTU.
    /// Also checks that packet numbers increase and that acknowledgements never go back.
    pub(super) fn on_sent(
        &mut self,
        to: SocketAddr,
        bytes: &[u8],
        flow: usize,
        peer: Option<ConnectionId>,
        ledger: &mut Ledger,
    ) -> Result<(), String> {
        let packet =
            wire::decode(bytes).map_err(|error| format!("sent a malformed packet: {error}"))?;
        self.check_address(to, bytes.len())?;
        let is_mtu_probe = matches!(packet.body, Body::Probe(ProbeKind::Mtu));
        let path_mtu = usize::from(self.load.path_mtu);
        if bytes.len() > path_mtu.max(DATAGRAM_MIN) && !is_mtu_probe {
            return Err(format!(
                "path MTU exceeded: {} bytes, MTU {path_mtu}",
                bytes.len()
            ));
        }
        if is_numbered(&packet) {
            self.check_number(packet.pn)?;
            ledger.flow_mut(flow).largest_sent = self.last_number.map(PacketNumber::get);
        }
        if let Body::Data(data) = &packet.body {
            let end = data.offset.plus_len(data.payload.len()).get();
            if end > self.send_limit && !data.payload.is_empty() {
                return Err(format!(
                    "flow control violated: sent up to {end}, limit {}",
                    self.send_limit
                ));
            }
            if end > ledger.flow(flow).written {
                return Err(format!(
                    "sent unwritten data: sent up to {end}, written {}",
                    ledger.flow(flow).written
                ));
            }
        }
        match &packet.ack {
            Some(ack) => self.check_ack(ack, peer, ledger),
            None => Ok(()),
        }
    }

    fn check_address(&mut self, to: SocketAddr, len: usize) -> Result<(), String> {
        let address = self.address(to);
        address.sent += u64::try_from(len).expect("a length");
        if !address.is_validated && address.sent > AMPLIFICATION_FACTOR * address.received {
            let Address {
                at, received, sent, ..
            } = address;
            return Err(format!(
                "amplification limit exceeded: sent {sent} bytes to {at}, received {received}"
            ));
        }
        Ok(())
    }

    fn check_number(&mut self, number: TruncatedNumber) -> Result<(), String> {
        let number = match self.last_number {
            None => PacketNumber::new(u64::from(number.get())),
            Some(last) => {
                let number = number.expand(last.next());
                if number <= last {
                    return Err(format!(
                        "packet number did not increase: {number:?} after {last:?}"
                    ));
                }
                number
            }
        };
        self.last_number = Some(number);
        self.numbered += 1;
        Ok(())
    }

    fn check_ack(
        &mut self,
        ack: &AckBlock<'_>,
        peer: Option<ConnectionId>,
        ledger: &Ledger,
    ) -> Result<(), String> {
        let acknowledged = ack.fields.ack_offset.get();
        let window_edge = acknowledged + u64::from(ack.fields.window.get());
        let may_shrink = self.is_inflow_limited && ack.fields.dropped;
        if acknowledged < self.acknowledged || (window_edge + 1 < self.window_edge && !may_shrink) {
            let before = (self.acknowledged, self.window_edge);
            return Err(format!(
                "ACK or window edge moved back: ({acknowledged}, {window_edge}) after {before:?}"
            ));
        }
        (self.acknowledged, self.window_edge) = (acknowledged, window_edge);
        let Some(flow) = peer.and_then(|peer| ledger.find(peer)) else {
            return Ok(());
        };
        let flow = ledger.flow(flow);
        if acknowledged > flow.written + u64::from(flow.is_finished) {
            return Err(format!(
                "acknowledged unwritten data: {acknowledged} bytes of {} written",
                flow.written
            ));
        }
        let readable = acknowledged.saturating_sub(u64::from(ack.fields.unread));
        if !flow.is_truncated && readable > flow.written + 1 {
            return Err(format!(
                "reported unwritten data as read: {readable} bytes of {} written",
                flow.written
            ));
        }
        Ok(())
    }

    /// Counts a timeout, and fails if too many occur at one instant.
    pub(super) fn on_timer(&mut self, now: Time) -> Result<(), String> {
        let (since, count) = self.spinning;
        self.spinning = if since == now {
            (now, count + 1)
        } else {
            (now, 1)
        };
        if self.spinning.1 > SPINS_MAX {
            return Err(format!(
                "timer loop: more than {SPINS_MAX} timeouts at {now:?}"
            ));
        }
        Ok(())
    }

    /// Checks a flushed connection: its state transition, minimum RTT, acknowledged bytes, memory
    /// use and congestion window, and that a timer is armed while data is outstanding.
    pub(super) fn on_drained(
        &mut self,
        connection: &Connection,
        info: &Info,
        rtt_min: Duration,
    ) -> Result<(), String> {
        if let Some(before) = self.state
            && !is_valid_transition(before, info.state)
        {
            return Err(format!(
                "invalid state transition: {before:?} to {:?}",
                info.state
            ));
        }
        self.state = Some(info.state);
        if let Some(rtt) = info.min_rtt.filter(|rtt| *rtt + CLOCK_UNIT < rtt_min) {
            return Err(format!(
                "RTT estimate too low: {rtt:?} on a path of {rtt_min:?}"
            ));
        }
        if info.bytes_acked > self.acked_by_peer {
            let (reported, acked) = (info.bytes_acked, self.acked_by_peer);
            return Err(format!(
                "reports {reported} bytes as acknowledged, not {acked}"
            ));
        }
        if connection.memory() > self.memory_max.saturating_add(self.remainder_max) {
            return Err(format!(
                "memory limit exceeded: {} bytes used, limit {}",
                connection.memory(),
                self.memory_max
            ));
        }
        if connection.state() == TcpState::Closed || connection.is_failed() {
            return Ok(());
        }
        let awaits = info.bytes_in_flight > 0
            || info.state == TcpState::SynSent
            || (connection.is_open() && !connection.is_all_acked());
        if awaits && connection.poll_timeout().is_none() {
            return Err(format!("no timer is armed for outstanding data: {info:?}"));
        }
        if connection.is_open() && info.cwnd < info.path_mtu.min(1_200).into() {
            return Err(format!("congestion window below one packet: {}", info.cwnd));
        }
        Ok(())
    }

    /// Checks that every sent packet is counted as acknowledged, lost or in flight, and that the
    /// other statistics agree. Call it only for a live connection, because closing discards the
    /// packets in flight.
    pub(super) fn check_packets(&self, info: &Info) -> Result<(), String> {
        let wrong = |what: &str| {
            Err(format!(
                "inconsistent statistics: {what}: {} packets seen, {info:?}",
                self.numbered
            ))
        };
        if info.packets_sent != self.numbered {
            return wrong("packets_sent differs from the packets observed");
        }
        let in_flight = info.packets_in_flight;
        if info.packets_sent != info.packets_acked + info.packets_lost + in_flight {
            return wrong("acknowledged, lost and in-flight packets do not add up to those sent");
        }
        let limits = info.limited_by_application + info.limited_by_window;
        if info.time_sending < limits + info.limited_by_cwnd + info.limited_by_pacing {
            return wrong("the limited_by times exceed time_sending");
        }
        if (in_flight > 0) != info.oldest_unacked.is_some() {
            return wrong("oldest_unacked disagrees with packets_in_flight");
        }
        if info.bytes_in_flight > in_flight * DATAGRAM_LIMIT {
            return wrong("more bytes in flight than the packets can hold");
        }
        if info.packets_spurious > info.packets_lost {
            return wrong("more spurious losses than losses");
        }
        Ok(())
    }
}

/// Returns whether packets of this kind consume a packet number.
fn is_numbered(packet: &Packet<'_>) -> bool {
    matches!(
        packet.body,
        Body::Data(_) | Body::Dgram { .. } | Body::Probe(_) | Body::Path(_)
    )
}

/// Returns whether the TCP state diagram (RFC 9293 figure 5) allows the state `to` to follow the
/// state `from`, in any number of steps. A RST can lead to CLOSED from any state.
fn is_valid_transition(from: TcpState, to: TcpState) -> bool {
    use TcpState::*;
    if from == to || to == Closed {
        return true;
    }
    match from {
        SynSent => true,
        SynReceived => to != SynSent,
        Established => !matches!(to, SynSent | SynReceived),
        FinWait1 => matches!(to, FinWait2 | Closing | TimeWait),
        FinWait2 | Closing => to == TimeWait,
        CloseWait => to == LastAck,
        LastAck | TimeWait | Closed => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_transitions_follow_rfc_9293() {
        use TcpState::*;
        assert!(
            is_valid_transition(Established, TimeWait),
            "several steps at once"
        );
        assert!(
            !is_valid_transition(FinWait2, Closing) && !is_valid_transition(CloseWait, FinWait1)
        );
        assert!(
            !is_valid_transition(TimeWait, Established) && !is_valid_transition(Closed, SynSent)
        );
    }

    #[test]
    fn timer_firing_repeatedly_without_time_advancing_is_detected() {
        let mut checker = Checker::new(SocketAddr::from(([10, 0, 0, 1], 1)), &Config::default());
        for _ in 0..SPINS_MAX {
            assert!(checker.on_timer(Time::from_nanos(7)).is_ok());
        }
        assert!(checker.on_timer(Time::from_nanos(7)).is_err());
        assert!(checker.on_timer(Time::from_nanos(8)).is_ok());
    }

    #[test]
    fn exceeding_amplification_limit_is_detected() {
        let validated = SocketAddr::from(([10, 0, 0, 1], 1));
        let other = SocketAddr::from(([10, 0, 0, 2], 1));
        let mut checker = Checker::new(validated, &Config::default());
        assert!(checker.check_address(validated, 10_000).is_ok());
        checker.address(other).received = 100;
        assert!(checker.check_address(other, 300).is_ok());
        assert!(checker.check_address(other, 1).is_err());
    }
}
