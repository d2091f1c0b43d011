//! Decides which packets set the IMM flag, which requests an immediate ACK (docs/spec/WIRE.md, IMM;
//! RFC 9000 s13.2.2).
//!
//! There is one budget: a window of `w` packets asks for an ACK after every `sqrt(w)` of them. The
//! share of ACKs in the traffic and the share of the window that waits for one then both fall as the
//! window grows. ACK-only packets have their own sequence numbers, so the sender can count their
//! losses, and asks for that many more.
//!
//! Some senders need more ACKs than that: any controller but BBR, one that loses data, and
//! one that the receive window limits. Lost ACKs are not made up for if their delay shows that they
//! overflow a queue. An ACK is about twice as large as that of TCP, so many downloads at once still
//! leave a TCP upload less of a narrow uplink than TCP downloads do.

use serde::{Deserialize, Serialize};

/// Every second of this many first packets asks, because the window is small and the rate is
/// unknown. They span two round trips of slow start.
const EAGER_PACKETS: u64 = 40;
/// A sender without more data asks after this many packets. A lone request does not set IMM, so that
/// the response can carry its ACK.
const FLIGHT: u64 = 4;
/// A sender that needs more ACKs asks for this many per window, or for every second packet as in TCP.
/// Each ACK releases a burst, and longer bursts lose more packets at a full queue.
const DENSE_PER_WINDOW: u64 = 32;
/// A paced sender asks at least this often, because the peer's timer would otherwise send an ACK
/// whose RTT sample includes a wait.
const ACKS_PER_SECOND_MIN: u64 = 28;
/// A sender that is not blocked asks at most this often, which bounds the CPU time on fast paths.
const ACKS_PER_SECOND_MAX: u64 = 4_000;
/// The approximate number of recent ACKs over which the ACK loss rate is estimated.
const HISTORY_ACKS: u64 = 128;
/// The most losses counted for one gap in the ACK numbers. With this many ACKs lost per ACK
/// received, every packet already sets IMM.
const LOST_MAX: u64 = 1_000;

/// The properties of an outgoing packet that decide whether it sets IMM.
#[derive(Clone, Copy, Debug)]
pub(in crate::connection) struct OutgoingPacket {
    /// IMM is mandatory: the packet has a FIN, ends a send quantum or a full send buffer, or
    /// follows a probe timeout.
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
    /// The sender needs at least twice as many ACKs.
    pub needs_more: bool,
    /// The bytes that may be in flight, which for a blocked sender are those that are.
    pub window: u64,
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
        let imm = packet.is_forced || self.interval(&packet) <= u64::from(self.since);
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
        let since = u64::from(self.since).saturating_add(1);
        self.interval(packet).saturating_sub(since)
    }

    /// Counts packets that were sent without IMM and without a call to [`Imm::wants`].
    pub(in crate::connection) fn on_sent_without_imm(&mut self, packets: u64) {
        let packets = u32::try_from(packets).unwrap_or(u32::MAX);
        self.since = self.since.saturating_add(packets);
    }

    /// Returns the number of packets per requested ACK.
    fn interval(&self, packet: &OutgoingPacket) -> u64 {
        if packet.sent < EAGER_PACKETS && (packet.has_more || !packet.is_first) {
            return if packet.is_blocked { 1 } else { 2 };
        }
        if !packet.has_more {
            return self.acks.scale_interval(FLIGHT).max(2);
        }
        // Without pacing, the window leaves in one burst, whose last packet asks.
        if packet.rate == 0 && !packet.is_blocked && !self.acks.is_heavy() {
            return u64::MAX;
        }
        let (window, pace) = (packet.window / packet.mtu, packet.rate / packet.mtu);
        let mut interval = match packet.needs_more {
            true => (window.saturating_sub(1).isqrt() / 2).min((window / DENSE_PER_WINDOW).max(2)),
            // With two ACKs per window, the loss of one does not stop the sender.
            false => (window.saturating_sub(1).isqrt() + 1).min(window / 2),
        };
        if pace > 0 {
            interval = interval.min(1 + pace / ACKS_PER_SECOND_MIN);
        }
        let interval = self.acks.scale_interval(interval);
        // The upper limit holds under ACK loss too, because too many ACKs may be its cause.
        match packet.is_blocked {
            true => interval,
            false => interval.max(pace.div_ceil(ACKS_PER_SECOND_MAX)),
        }
    }

    /// Returns how many ACK packets are missing just before the one with this sequence number, or
    /// `None` if it is not the highest so far.
    pub(in crate::connection) fn missing_before(&self, number: u64) -> Option<u64> {
        number.checked_sub(self.acks.newest)?.checked_sub(1)
    }

    /// Keeps the ACK packets that are missing before this one from counting as lost.
    pub(in crate::connection) fn excuse_gap_before(&mut self, number: u64) {
        self.acks.newest = self.acks.newest.max(number.saturating_sub(1));
    }

    /// Records the sequence number of a received ACK packet. Returns whether it is the highest so
    /// far.
    pub(in crate::connection) fn on_ack_number(&mut self, number: u64) -> bool {
        self.acks.on_arrived(number)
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

    /// Returns whether over a third of the ACKs are lost.
    fn is_heavy(&self) -> bool {
        self.lost * 2 > self.arrived
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A packet in the middle of a long transfer.
    const MID_FLIGHT: OutgoingPacket = OutgoingPacket {
        is_forced: false,
        sent: 1_000,
        needs_more: false,
        is_first: false,
        has_more: true,
        is_blocked: false,
        window: 100,
        rate: 0,
        // With an MTU of 1, `window` and `rate` count packets.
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
    fn blocked_sender_asks_at_least_twice_per_flight() {
        for (window, interval) in [(1, 1), (3, 1), (4, 2), (6, 3), (100, 10)] {
            let held = OutgoingPacket {
                is_blocked: true,
                window,
                ..MID_FLIGHT
            };
            assert_eq!(
                imm_positions(&mut Imm::default(), held)[..2],
                [interval, 2 * interval]
            );
        }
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
    fn every_second_of_the_first_forty_packets_requests_immediate_ack() {
        let mut imm = Imm::default();
        let with_imm = (0..50).filter(|&sent| imm.wants(OutgoingPacket { sent, ..MID_FLIGHT }));
        assert_eq!(with_imm.filter(|&sent| sent < 40).count(), 20);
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
            (12, 20, 1),
            (12, 83, 3),
            (12, 300, 4),
            (64, 1_600, 8),
            (333, 8_300, 19),
            (333, 200_000, 50),
            (6_400, 32_000, 80),
        ];
        for (window, pace, interval) in table {
            let paced = OutgoingPacket {
                window,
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
            window: 12,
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
        for (step, interval) in [(1, u64::MAX), (2, 5), (4, 2), (10, 1)] {
            let mut imm = Imm::default();
            (1..=200_u64).for_each(|n| _ = imm.on_ack_number(n * step));
            assert_eq!(imm.interval(&MID_FLIGHT), interval, "one of {step} arrives");
        }
        let mut imm = Imm::default();
        (1..=200_u64).for_each(|n| _ = imm.on_ack_number(n * 2));
        assert_eq!(imm_positions(&mut imm, MID_FLIGHT).len(), 20);
    }

    #[test]
    fn paced_sender_requests_extra_acks_to_offset_ack_loss() {
        let paced = OutgoingPacket {
            window: 400,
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
        assert_eq!(imm.interval(&MID_FLIGHT), u64::MAX);
    }

    #[test]
    fn ack_loss_estimator_caps_large_gaps_and_ignores_duplicates() {
        let mut imm = Imm::default();
        assert!(imm.on_ack_number(u64::MAX));
        assert!(!imm.on_ack_number(u64::MAX));
        assert!(!imm.on_ack_number(3));
        assert_eq!(imm.interval(&MID_FLIGHT), 1);
        assert!(imm.acks.lost <= LOST_MAX);
    }
}
