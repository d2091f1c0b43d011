//! Decides which packets set the IMM flag, which requests an immediate ACK (docs/WIRE.md, IMM; RFC
//! 9000 s13.2.2).
//!
//! Without the flag a receiver acknowledges rarely, which is cheap and sufficient while much data
//! is in flight. The sender sets it when it is blocked until an ACK arrives, and when ACKs get
//! lost. ACK-only packets have their own sequence numbers, so the sender can count their losses.

use serde::{Deserialize, Serialize};

/// This many packets at the start of a connection set IMM to request an immediate ACK. They span
/// two round trips of slow start.
const EAGER_PACKETS: u64 = 40;
/// The last packet of a flight sets IMM if the flight has at least this many packets. A lone
/// request packet does not set IMM, so that the response can carry its ACK.
const FLIGHT: u32 = 4;
/// With a congestion window of at most this many packets, a blocked sender requests an immediate
/// ACK (IMM) on every second packet, as in TCP (RFC 5681 s4.2). Requesting one on every fourth
/// would leave the path idle.
const SMALL_WINDOW: u64 = 64;
const SMALL_FLIGHT: u32 = 2;
/// The number of ACKs to request per congestion window when pacing.
///
/// A paced sender is rarely blocked by its window, so it would rarely set IMM, and ACKs would wait
/// for the receiver's timer. That lengthens the RTT, which slows every window and each doubling in
/// slow start. This many ACKs keep the added delay below a thirtieth of the RTT.
///
/// At most every second packet sets IMM (RFC 5681 s4.2). The exception is a window of up to
/// [`TINY_WINDOW`] packets, where one packet is about a tenth of the flight.
const PER_PACED_WINDOW: u64 = 32;
const TINY_WINDOW: u64 = 16;
/// The maximum number of ACKs per second to request in the middle of a flight, which bounds their
/// cost on fast paths.
const ACKS_PER_SECOND_MAX: u64 = 4_000;
/// The number of ACKs per congestion window that gives good delivery rate samples if none is lost
/// (draft-ietf-ccwg-bbr). A receiver delays an ACK by a quarter of the RTT, but by at least 1 ms.
/// From an RTT of 4 ms on, it therefore sends this many without being asked for immediate ACKs.
const PER_WINDOW: u64 = 4;
/// The extra ACKs to request per congestion window are this number times the ratio of lost ACKs to
/// received ACKs. At loss rate `p`, all of `n` ACKs are lost with probability `p^n`. Choosing `n` =
/// 14 / (1 - p) keeps that probability below one in a million.
const PER_LOST: u64 = 14;
/// The approximate number of recent ACKs over which the ACK loss rate is estimated.
const HISTORY_ACKS: u64 = 128;
/// The most losses counted for one gap in the ACK numbers. With this many ACKs lost per ACK
/// received, every packet already sets IMM.
const LOST_MAX: u64 = 1_000;

/// The properties of an outgoing packet that decide whether it sets IMM.
#[derive(Clone, Copy, Debug)]
pub(in crate::connection) struct OutgoingPacket {
    /// IMM is mandatory: the packet has a FIN, ends a send quantum, or follows a probe timeout.
    pub is_forced: bool,
    /// The number of packets that the connection sent before this one.
    pub sent: u64,
    /// No other packet is in flight.
    pub is_first: bool,
    /// More data is queued after this packet.
    pub has_more: bool,
    /// The next packet is blocked by the receive window, cwnd, the driver or write coalescing. A
    /// pacing delay does not count as blocked, because the sender needs no ACK to continue.
    pub is_blocked: bool,
    /// The congestion window in bytes.
    pub cwnd: u64,
    /// The pacing rate in bytes per second, or 0 without pacing.
    pub rate: u64,
    /// The size of a full packet in bytes.
    pub mtu: u64,
}

/// Decides which packets set IMM, and counts lost ACKs.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(in crate::connection) struct Imm {
    /// The number of packets since the last one with IMM.
    since: u32,
    acks: AckLoss,
}

/// Estimates the loss rate of ACK packets from the gaps in their sequence numbers.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct AckLoss {
    newest: u64,
    arrived: u64,
    lost: u64,
}

impl Imm {
    /// Counts an outgoing packet, and returns whether it sets IMM.
    pub(in crate::connection) fn wants(&mut self, packet: OutgoingPacket) -> bool {
        // A packet starts a new flight if nothing else is in flight.
        self.since = match packet.is_first {
            true => 1,
            false => self.since.saturating_add(1),
        };
        let starting = packet.sent < EAGER_PACKETS && (packet.has_more || !packet.is_first);
        let ends_flight = !packet.has_more || packet.is_blocked;
        let imm = packet.is_forced
            || starting
            || (ends_flight && self.since >= packet.flight())
            || (!packet.is_first && self.interval(&packet) <= u64::from(self.since));
        if imm {
            self.since = 0;
        }
        imm
    }

    /// Counts a packet that is a whole flight, and so needs no IMM unless that is mandatory.
    pub(in crate::connection) fn on_lone_packet(&mut self) {
        self.since = 1;
    }

    /// Returns how many more packets like this one can be sent in mid-flight before one needs IMM.
    pub(in crate::connection) fn packets_until_imm(&self, packet: &OutgoingPacket) -> u64 {
        if packet.sent < EAGER_PACKETS {
            return 0;
        }
        let since = u64::from(self.since).saturating_add(1);
        self.interval(packet).saturating_sub(since)
    }

    /// Counts packets that were sent without IMM and without a call to [`Imm::wants`].
    pub(in crate::connection) fn on_sent_without_imm(&mut self, packets: u64) {
        let packets = u32::try_from(packets).unwrap_or(u32::MAX);
        self.since = self.since.saturating_add(packets);
    }

    /// Returns the interval, in packets, at which IMM is set in the middle of a flight.
    fn interval(&self, packet: &OutgoingPacket) -> u64 {
        let paced = packet
            .paced_interval()
            .map(|interval| self.acks.scale_interval(interval));
        let lossy = self.lossy_interval(packet);
        let interval = paced.into_iter().chain(lossy).min();
        // The limit on ACKs per second applies even under heavy ACK loss, because too many ACKs may
        // be the cause of that loss.
        interval.map_or(u64::MAX, |interval| interval.max(packet.min_interval()))
    }

    /// Returns the IMM interval, in packets, that compensates for lost ACKs. Returns `None` if few
    /// ACKs are lost.
    fn lossy_interval(&self, packet: &OutgoingPacket) -> Option<u64> {
        let lost = self.acks.lost_per_received();
        let wanted = PER_WINDOW + PER_LOST * lost;
        (lost > 0).then(|| (packet.window() / wanted).max(1))
    }

    /// Returns how many ACK packets are missing just before the one with this sequence number, or
    /// `None` if it is not the highest so far.
    pub(super) fn missing_before(&self, number: u64) -> Option<u64> {
        number.checked_sub(self.acks.newest)?.checked_sub(1)
    }

    /// Records the sequence number of a received ACK packet. Returns whether it is the highest so
    /// far.
    pub(in crate::connection) fn on_ack_number(&mut self, number: u64) -> bool {
        self.acks.on_arrived(number)
    }
}

// These methods perform divisions, which are slow, so they are called only when needed. On a fast
// network, most packets need none of them.
impl OutgoingPacket {
    /// Returns the congestion window in packets.
    fn window(&self) -> u64 {
        self.cwnd / self.mtu
    }

    /// Returns how many packets a flight must have for its last packet to set IMM.
    fn flight(&self) -> u32 {
        let is_small = self.has_more && self.window() <= SMALL_WINDOW;
        if is_small { SMALL_FLIGHT } else { FLIGHT }
    }

    /// Returns the IMM interval, in packets, for a paced sender with more data queued. It does not
    /// apply once the queue is empty: the last packet of a long enough flight sets IMM anyway.
    fn paced_interval(&self) -> Option<u64> {
        let pace = self.rate / self.mtu;
        if pace == 0 || !self.has_more {
            return None;
        }
        let window = self.window();
        let least = if window <= TINY_WINDOW { 1 } else { 2 };
        Some(
            (window / PER_PACED_WINDOW)
                .max(self.min_interval())
                .max(least),
        )
    }

    /// Returns how many packets the pacer sends during the minimum time between two requested ACKs.
    fn min_interval(&self) -> u64 {
        (self.rate / self.mtu).div_ceil(ACKS_PER_SECOND_MAX)
    }
}

impl AckLoss {
    fn on_arrived(&mut self, number: u64) -> bool {
        if number <= self.newest {
            return false;
        }
        let skipped = (number - self.newest - 1).min(LOST_MAX);
        self.newest = number;
        self.lost += skipped;
        self.arrived += 1;
        if self.lost + self.arrived > HISTORY_ACKS {
            self.lost /= 2;
            self.arrived = (self.arrived / 2).max(1);
        }
        true
    }

    /// Shortens an IMM interval, to at least 1, so that as many ACKs arrive as would without loss.
    fn scale_interval(&self, interval: u64) -> u64 {
        if self.lost == 0 {
            // This runs for every packet, so avoid the division in the common case.
            return interval.max(1);
        }
        let sent = (self.lost + self.arrived).max(1);
        (interval * self.arrived.max(1) / sent).max(1)
    }

    /// Returns the rounded number of ACKs lost per ACK received. It is 0 below a loss rate of 1/3.
    fn lost_per_received(&self) -> u64 {
        if self.lost == 0 {
            return 0;
        }
        (self.lost + self.arrived / 2)
            .checked_div(self.arrived)
            .unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A packet in the middle of a long transfer.
    const MID_FLIGHT: OutgoingPacket = OutgoingPacket {
        is_forced: false,
        sent: 1_000,
        is_first: false,
        has_more: true,
        is_blocked: false,
        cwnd: 100,
        rate: 0,
        // With an MTU of 1, `cwnd` and `rate` count packets.
        mtu: 1,
    };

    /// Sends 100 copies of `packet`, and returns the positions of those that set IMM.
    fn imm_positions(imm: &mut Imm, packet: OutgoingPacket) -> Vec<usize> {
        (1..=100).filter(|_| imm.wants(packet)).collect()
    }

    #[test]
    fn unblocked_sender_requests_no_immediate_ack() {
        assert_eq!(imm_positions(&mut Imm::default(), MID_FLIGHT), [0; 0]);
    }

    #[test]
    fn blocked_sender_requests_immediate_ack_every_fourth_packet() {
        let mut imm = Imm::default();
        let held = OutgoingPacket {
            is_blocked: true,
            ..MID_FLIGHT
        };
        let with_imm: Vec<bool> = (0..8).map(|_| imm.wants(held)).collect();
        assert_eq!(
            with_imm,
            [false, false, false, true, false, false, false, true]
        );
    }

    #[test]
    fn sender_with_small_cwnd_requests_ack_every_second_packet() {
        let mut imm = Imm::default();
        let held = OutgoingPacket {
            is_blocked: true,
            cwnd: SMALL_WINDOW,
            ..MID_FLIGHT
        };
        let with_imm: Vec<bool> = (0..4).map(|_| imm.wants(held)).collect();
        assert_eq!(with_imm, [false, true, false, true]);
    }

    #[test]
    fn last_of_four_or_more_packets_requests_immediate_ack() {
        let last = OutgoingPacket {
            has_more: false,
            ..MID_FLIGHT
        };
        for flight in 1..=6 {
            let mut imm = Imm::default();
            let with_imm = (1..=flight).filter(|&n| {
                imm.wants(OutgoingPacket {
                    is_first: n == 1,
                    ..if n == flight { last } else { MID_FLIGHT }
                })
            });
            assert_eq!(with_imm.count(), usize::from(flight >= 4), "of {flight}");
        }
    }

    #[test]
    fn first_forty_packets_request_immediate_ack() {
        let mut imm = Imm::default();
        let with_imm = (0..50).filter(|&sent| imm.wants(OutgoingPacket { sent, ..MID_FLIGHT }));
        assert_eq!(with_imm.filter(|&sent| sent < 40).count(), 40);
        let lone = OutgoingPacket {
            sent: 0,
            is_first: true,
            has_more: false,
            ..MID_FLIGHT
        };
        assert!(!imm.wants(lone), "a single request does not set IMM");
    }

    #[test]
    fn paced_ack_request_interval_depends_on_cwnd_and_rate() {
        // Columns: cwnd in packets, packets per second, expected IMM interval.
        let table = [
            (12, 300, 1),
            (17, 420, 2),
            (64, 1_600, 2),
            (333, 8_300, 10),
            (333, 80_000, 20),
            (6_400, 32_000, 200),
        ];
        for (window, pace, interval) in table {
            let paced = OutgoingPacket {
                cwnd: window,
                rate: pace,
                ..MID_FLIGHT
            };
            let mut imm = Imm::default();
            let positions: Vec<_> = (1..=400).filter(|_| imm.wants(paced)).collect();
            let expected: Vec<_> = (interval..=400).step_by(interval).collect();
            assert_eq!(positions, expected, "{window} packets, {pace} a second");
        }
    }

    #[test]
    fn paced_sender_out_of_data_requests_ack_on_fourth_packet() {
        let short = OutgoingPacket {
            has_more: false,
            cwnd: 12,
            rate: 300,
            ..MID_FLIGHT
        };
        let mut imm = Imm::default();
        let with_imm: Vec<bool> = (0..4).map(|_| imm.wants(short)).collect();
        assert_eq!(with_imm, [false, false, false, true]);
    }

    #[test]
    fn fin_and_timeout_probe_always_request_immediate_ack() {
        let lone = OutgoingPacket {
            is_forced: true,
            is_first: true,
            has_more: false,
            ..MID_FLIGHT
        };
        assert!(Imm::default().wants(lone));
    }

    #[test]
    fn ack_loss_makes_ack_requests_more_frequent() {
        for (step, interval) in [(1, None), (2, Some(5)), (4, Some(2)), (10, Some(1))] {
            let mut imm = Imm::default();
            (1..=200_u64).for_each(|n| _ = imm.on_ack_number(n * step));
            assert_eq!(
                imm.lossy_interval(&MID_FLIGHT),
                interval,
                "one of {step} arrives"
            );
        }
        let mut imm = Imm::default();
        (1..=200_u64).for_each(|n| _ = imm.on_ack_number(n * 2));
        assert_eq!(imm_positions(&mut imm, MID_FLIGHT).len(), 20);
    }

    #[test]
    fn paced_sender_requests_extra_acks_to_offset_ack_loss() {
        let paced = OutgoingPacket {
            cwnd: 640,
            rate: 10_000,
            ..MID_FLIGHT
        };
        // One in `step` ACKs arrives, and IMM is expected on one in `interval` packets.
        for (step, interval) in [(1, 20), (2, 10), (5, 4)] {
            let mut imm = Imm::default();
            (1..=200_u64).for_each(|n| _ = imm.on_ack_number(n * step));
            let positions: Vec<_> = (1..=100).filter(|_| imm.wants(paced)).collect();
            let expected: Vec<_> = (interval..=100).step_by(interval).collect();
            assert_eq!(positions, expected, "one of {step} arrives");
        }
    }

    #[test]
    fn ack_loss_estimate_decays_after_loss_ends() {
        let mut imm = Imm::default();
        (1..=200_u64).for_each(|n| _ = imm.on_ack_number(n * 10));
        (2_001..2_400_u64).for_each(|n| _ = imm.on_ack_number(n));
        assert_eq!(imm.lossy_interval(&MID_FLIGHT), None);
    }

    #[test]
    fn ack_loss_estimator_caps_large_gaps_and_ignores_duplicates() {
        let mut imm = Imm::default();
        assert!(imm.on_ack_number(u64::MAX));
        assert!(!imm.on_ack_number(u64::MAX));
        assert!(!imm.on_ack_number(3));
        assert_eq!(imm.lossy_interval(&MID_FLIGHT), Some(1));
        assert!(imm.acks.lost <= LOST_MAX);
    }
}
