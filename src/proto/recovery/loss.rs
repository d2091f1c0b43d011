//! The packet and time thresholds for loss, and the detection of persistent congestion (RFC 8985
//! s6.2, RFC 9002 s6.1, s7.6). These rules depend only on packet numbers and times.
//!
//! A packet is lost when a later one is acknowledged, and either
//!
//! * that packet is at least three numbers ahead, on a path that has not reordered packets; or
//! * the packet is older than max(`srtt`, latest RTT) plus the reordering window.
//!
//! The window is a quarter of `min_rtt`, and at least 1 ms. It grows by a quarter with each round
//! of spurious losses, up to `min_rtt`, and is reset after 16 recoveries without one.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::reorder::Threshold;
use super::sent_packets::Oldest;
use crate::time::Time;
use crate::trace::LossTrigger;
use crate::wire::PacketNumber;

/// The result of checking a packet in flight against the loss thresholds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LossStatus {
    Lost,
    /// The packet may still arrive.
    Waiting,
}

/// Checks whether a packet in flight is lost. `overtaken_by` is how far the largest acknowledged
/// packet is ahead of it, or 0. If a packet is lost, so is every older packet in flight.
pub(super) fn check(
    now: Time,
    packet: Oldest,
    overtaken_by: u64,
    threshold: Threshold,
) -> LossStatus {
    let too_far = is_too_far(overtaken_by, threshold);
    let too_old = lost_at(packet, overtaken_by, || threshold.age).is_some_and(|at| at <= now);
    if too_far || too_old {
        LossStatus::Lost
    } else {
        LossStatus::Waiting
    }
}

/// Returns whether the packet threshold is reached.
fn is_too_far(overtaken_by: u64, threshold: Threshold) -> bool {
    threshold
        .packets
        .is_some_and(|packets| overtaken_by >= packets)
}

/// Returns which threshold declared a packet lost.
pub(super) fn trigger(overtaken_by: u64, threshold: Threshold) -> LossTrigger {
    if is_too_far(overtaken_by, threshold) {
        LossTrigger::Reordering
    } else {
        LossTrigger::Time
    }
}

/// Returns when the time threshold declares a packet lost, or `None` if no later packet has been
/// acknowledged.
pub(super) fn lost_at(
    packet: Oldest,
    overtaken_by: u64,
    age: impl FnOnce() -> Duration,
) -> Option<Time> {
    (overtaken_by > 0).then(|| packet.sent_at + age())
}

/// The latest run of lost packets with no acknowledged packet between them. A long enough run is
/// persistent congestion (RFC 9002 s7.6.2).
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct LostRun {
    span: Option<Span>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Span {
    first: PacketNumber,
    next: PacketNumber,
    began: Time,
}

impl LostRun {
    /// Adds a packet to the run of consecutive lost packets. Returns the time between sending the
    /// first packet of that run and sending this one.
    pub(super) fn on_lost(&mut self, packet: Oldest) -> Duration {
        let span = match self.span {
            Some(span) if span.next == packet.number => span,
            _ => Span {
                first: packet.number,
                next: packet.number,
                began: packet.sent_at,
            },
        };
        self.span = Some(Span {
            next: packet.number.next(),
            ..span
        });
        packet.sent_at - span.began
    }

    /// Keeps the run of consecutive lost packets unbroken across a lost probe or a skipped packet
    /// number, neither of which indicates congestion.
    pub(super) fn skip_over(&mut self, number: PacketNumber) {
        if let Some(span) = self.span.as_mut().filter(|span| span.next == number) {
            span.next = number.next();
        }
    }

    /// Discards the run of consecutive lost packets if it contains `number`, whose loss has proved
    /// spurious.
    pub(super) fn on_late_ack(&mut self, number: PacketNumber) {
        if self
            .span
            .is_some_and(|span| (span.first..span.next).contains(&number))
        {
            self.span = None;
        }
    }

    /// Discards the run of consecutive lost packets.
    pub(super) fn clear(&mut self) {
        self.span = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn packet(number: u64, sent_ms: u64) -> Oldest {
        Oldest {
            number: PacketNumber::new(number),
            sent_at: Time::from_millis(sent_ms),
        }
    }

    fn threshold(packets: Option<u64>, millis: u64) -> Threshold {
        Threshold {
            packets,
            age: Duration::from_millis(millis),
        }
    }

    #[test]
    fn packet_or_time_threshold_declares_loss() {
        use LossStatus::{Lost, Waiting};
        // The packet was sent at 100 ms, and the time threshold is 45 ms.
        let table = [
            (0, 1_000, Waiting, Waiting),
            (1, 120, Waiting, Waiting),
            (2, 144, Waiting, Waiting),
            (2, 145, Lost, Lost),
            (3, 100, Lost, Waiting),
            (u64::MAX, 100, Lost, Waiting),
            (u64::MAX, 145, Lost, Lost),
        ];
        for (overtaken_by, now, in_order, reordering) in table {
            for (packets, expected) in [(Some(3), in_order), (None, reordering)] {
                let now = Time::from_millis(now);
                let found = check(now, packet(10, 100), overtaken_by, threshold(packets, 45));
                assert_eq!(
                    found, expected,
                    "overtaken by {overtaken_by} at {now:?}, {packets:?}"
                );
            }
        }
    }

    #[test]
    fn older_packets_are_always_declared_lost_first() {
        for packets in [None, Some(3)] {
            let lost = |now: u64, largest: u64| {
                (0..40).map(move |n| {
                    let threshold = threshold(packets, 20);
                    let overtaken_by = largest.saturating_sub(n);
                    check(
                        Time::from_millis(now),
                        packet(n, n),
                        overtaken_by,
                        threshold,
                    ) == LossStatus::Lost
                })
            };
            for largest in 0..40 {
                for now in 40..80 {
                    let prefix = lost(now, largest).take_while(|&lost| lost).count();
                    let all = lost(now, largest).filter(|&lost| lost).count();
                    assert_eq!(all, prefix, "no newer packet is lost before an older one");
                    let later = lost(now + 1, largest).filter(|&lost| lost).count();
                    assert!(later >= all);
                }
            }
        }
    }

    #[test]
    fn loss_burst_duration_spans_first_to_last_send_time() {
        let mut run = LostRun::default();
        assert_eq!(run.on_lost(packet(5, 100)), Duration::ZERO);
        assert_eq!(run.on_lost(packet(6, 130)), Duration::from_millis(30));
        run.skip_over(PacketNumber::new(7));
        assert_eq!(run.on_lost(packet(8, 190)), Duration::from_millis(90));
        // Packet 9 was acknowledged, so packet 10 starts a new run.
        assert_eq!(run.on_lost(packet(10, 300)), Duration::ZERO);
    }

    #[test]
    fn late_ack_resets_run_of_consecutive_losses() {
        let mut run = LostRun::default();
        run.on_lost(packet(5, 100));
        run.on_lost(packet(6, 200));
        run.on_late_ack(PacketNumber::new(4));
        assert_eq!(run.on_lost(packet(7, 300)), Duration::from_millis(200));
        run.on_late_ack(PacketNumber::new(6));
        assert_eq!(run.on_lost(packet(8, 400)), Duration::ZERO);
    }
}
