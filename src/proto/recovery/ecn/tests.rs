use aqueduct_testkit::tier;
use proptest::prelude::*;

use super::*;

/// A sender's validation state and the ECN counts of its receiver.
struct Pair {
    ecn: EcnValidation,
    next: u64,
    counts: EcnCounts,
}

impl Pair {
    fn new() -> Self {
        Self::counting_from(0)
    }

    /// Creates a connection on which both sides already have ECT(0) and CE counts of `start`.
    fn counting_from(start: u32) -> Self {
        let mut ecn = EcnValidation {
            counted: counts(start, 0, start),
            ..EcnValidation::default()
        };
        ecn.start(PacketNumber::new(1));
        Pair {
            ecn,
            next: 1,
            counts: counts(start, 0, start),
        }
    }

    /// Sends a packet, which is marked if validation allows it.
    fn send(&mut self) -> PacketNumber {
        let number = PacketNumber::new(self.next);
        self.next += 1;
        if self.ecn.may_mark() {
            self.ecn.on_marked_sent();
        }
        number
    }

    fn next(&self) -> PacketNumber {
        PacketNumber::new(self.next)
    }

    fn lose(&mut self, number: PacketNumber) {
        let next = self.next();
        self.ecn.on_marked_lost(number, next);
    }

    /// Delivers an ACK with the receiver's current ECN counts. The argument `newly` is how many
    /// ECT(0) packets it acknowledges for the first time.
    fn ack(&mut self, newly: u64, is_newest: bool) -> u64 {
        let report = EcnReport {
            counts: Some(self.counts),
            newly_acked: newly,
            is_newest,
            next: self.next(),
        };
        self.ecn.on_ack(&report)
    }

    /// Sends and acknowledges `packets` packets, of which `ce` arrive CE-marked.
    fn pass(&mut self, packets: u32, ce: u32) -> u64 {
        for _ in 0..packets {
            assert!(self.ecn.may_mark());
            self.send();
        }
        self.counts.ect0 = self.counts.ect0.wrapping_add(packets - ce);
        self.counts.ce = self.counts.ce.wrapping_add(ce);
        self.ack(packets.into(), true)
    }
}

fn counts(ect0: u32, ect1: u32, ce: u32) -> EcnCounts {
    EcnCounts { ect0, ect1, ce }
}

#[test]
fn packets_are_marked_only_while_ecn_is_enabled() {
    let mut ecn = EcnValidation::default();
    assert_eq!((ecn.may_mark(), ecn.state()), (false, EcnState::Off));
    ecn.start(PacketNumber::new(9));
    assert!(ecn.may_mark());
    ecn.stop();
    assert_eq!((ecn.may_mark(), ecn.state()), (false, EcnState::Off));
}

#[test]
fn only_ten_packets_are_marked_until_ecn_is_validated() {
    let mut pair = Pair::new();
    let marked = (0..50)
        .filter(|_| {
            let marked = pair.ecn.may_mark();
            pair.send();
            marked
        })
        .count();
    assert_eq!(marked, 10);
    assert_eq!(pair.ecn.state(), EcnState::Testing);
    pair.counts.ect0 = 1;
    assert_eq!(pair.ack(1, true), 0);
    assert_eq!(pair.ecn.state(), EcnState::Capable);
    assert!(pair.ecn.may_mark());
}

#[test]
fn each_ce_mark_is_reported_once() {
    let mut pair = Pair::new();
    assert_eq!(pair.pass(10, 3), 3);
    assert_eq!(pair.pass(10, 0), 0);
    assert_eq!(pair.pass(2, 2), 2);
    assert_eq!(pair.ecn.ce(), 5);
    assert_eq!(pair.ecn.state(), EcnState::Capable);
}

#[test]
fn cleared_marks_fail_validation() {
    for was_capable in [false, true] {
        let mut pair = Pair::new();
        if was_capable {
            pair.pass(5, 1);
        }
        pair.send();
        assert_eq!(pair.ack(1, true), 0);
        assert_eq!(pair.ecn.state(), EcnState::Failed);
        assert!(!pair.ecn.may_mark());
    }
}

#[test]
fn missing_counts_fail_validation() {
    let mut pair = Pair::new();
    pair.send();
    let report = EcnReport {
        counts: None,
        newly_acked: 1,
        is_newest: true,
        next: pair.next(),
    };
    assert_eq!(pair.ecn.on_ack(&report), 0);
    assert_eq!(pair.ecn.state(), EcnState::Failed);
}

/// CE marks still count as congestion until validation fails.
#[test]
fn ten_initial_ce_marks_fail_validation() {
    let mut pair = Pair::new();
    assert_eq!(pair.pass(4, 4), 4);
    assert_eq!(pair.pass(5, 5), 5);
    assert_eq!(pair.ecn.state(), EcnState::Capable);
    assert_eq!(pair.pass(1, 1), 1);
    assert_eq!(pair.ecn.state(), EcnState::Failed);
}

#[test]
fn heavy_congestion_does_not_fail_validation() {
    let mut pair = Pair::new();
    assert_eq!(pair.pass(5, 4), 4);
    assert_eq!(pair.pass(500, 500), 500);
    assert_eq!(pair.ecn.state(), EcnState::Capable);
}

#[test]
fn remarking_to_ect1_fails_validation() {
    let mut pair = Pair::new();
    pair.send();
    pair.counts = counts(0, 1, 0);
    pair.ack(1, true);
    assert_eq!(pair.ecn.state(), EcnState::Failed);
}

#[test]
fn decreasing_or_excessive_counts_fail_validation() {
    for invalid in [
        counts(4, 0, 1),
        counts(5, 0, 0),
        counts(u32::MAX, 0, 1),
        counts(8, 0, 1),
        counts(5, 0, u32::MAX),
        counts(u32::MAX, u32::MAX, u32::MAX),
    ] {
        let mut pair = Pair::new();
        pair.pass(6, 1);
        pair.send();
        pair.counts = invalid;
        assert_eq!(pair.ack(1, true), 0, "{invalid:?}");
        assert_eq!(pair.ecn.state(), EcnState::Failed, "{invalid:?}");
        assert_eq!(pair.ecn.ce(), 1, "{invalid:?}");
    }
}

/// A reordered ACK must not fail validation on a healthy path (quic-go #4088, neqo #2741).
#[test]
fn reordered_ack_does_not_fail_validation() {
    let mut pair = Pair::new();
    pair.pass(5, 0);
    let old = pair.counts;
    pair.send();
    pair.send();
    pair.counts.ect0 += 1;
    assert_eq!(pair.ack(1, true), 0);
    // An older ACK arrives late, and covers a packet that did not fit in the newer ACK's ranges.
    pair.counts = old;
    assert_eq!(pair.ack(1, false), 0);
    assert_eq!(pair.ecn.state(), EcnState::Capable);
}

#[test]
fn ack_of_only_unmarked_packets_is_ignored() {
    let mut pair = Pair::new();
    for _ in 0..12 {
        pair.send();
    }
    // The ten marked packets are still in flight, and the unmarked eleventh arrives first.
    assert_eq!(pair.ack(0, true), 0);
    assert_eq!(pair.ecn.state(), EcnState::Testing);
}

/// Unmarked packets arrive before all ten test packets, so no ACK of a test packet raises the
/// largest acknowledged number.
#[test]
fn inconclusive_validation_is_repeated() {
    let mut pair = Pair::new();
    for _ in 0..12 {
        pair.send();
    }
    assert!(!pair.ecn.may_mark());
    pair.counts.ect0 = 10;
    assert_eq!(pair.ack(10, false), 0);
    assert_eq!(pair.ecn.state(), EcnState::Testing);
    // The counts for the ten marked packets arrive with the first ACK of the next validation
    // attempt.
    assert_eq!(pair.pass(1, 0), 0);
    assert_eq!(pair.ecn.state(), EcnState::Capable);
}

#[test]
fn ce_marks_are_reported_despite_lost_acks() {
    let mut pair = Pair::new();
    for _ in 0..10 {
        pair.send();
    }
    pair.counts = counts(8, 0, 2);
    assert_eq!(pair.ack(10, true), 2);
    assert_eq!(pair.ecn.state(), EcnState::Capable);
}

#[test]
fn counts_may_include_packets_declared_lost() {
    let mut pair = Pair::new();
    let lost = pair.send();
    pair.send();
    pair.lose(lost);
    // The packet arrived but is no longer tracked, so the counts exceed the newly acknowledged
    // packets.
    pair.counts.ect0 = 2;
    assert_eq!(pair.ack(1, true), 0);
    assert_eq!(pair.ecn.state(), EcnState::Capable);
}

#[test]
fn losing_all_ten_test_packets_fails_validation() {
    let mut pair = Pair::new();
    let sent: Vec<_> = (0..10).map(|_| pair.send()).collect();
    for number in &sent[..9] {
        pair.lose(*number);
    }
    assert_eq!(pair.ecn.state(), EcnState::Testing);
    pair.lose(sent[9]);
    assert_eq!(pair.ecn.state(), EcnState::Failed);
    // A late ACK does not re-enable ECN, because the packet took far longer than an RTT.
    pair.counts.ect0 = 1;
    assert_eq!(pair.ack(1, true), 0);
    assert_eq!(pair.ecn.state(), EcnState::Failed);
}

#[test]
fn outage_restarts_validation_without_failing_it() {
    let mut pair = Pair::new();
    pair.pass(10, 0);
    let cut: Vec<_> = (0..300).map(|_| pair.send()).collect();
    for number in cut {
        pair.lose(number);
    }
    assert_eq!(pair.ecn.state(), EcnState::Testing);
    assert_eq!(pair.pass(1, 0), 0);
    assert_eq!(pair.ecn.state(), EcnState::Capable);
    // Validation does fail if the marked packets sent to test the path again are lost too.
    let cut: Vec<_> = (0..20).map(|_| pair.send()).collect();
    for number in cut {
        pair.lose(number);
    }
    assert_eq!(pair.ecn.state(), EcnState::Testing);
    let again: Vec<_> = (0..10).map(|_| pair.send()).collect();
    for number in again {
        pair.lose(number);
    }
    assert_eq!(pair.ecn.state(), EcnState::Failed);
}

#[test]
fn new_path_is_validated_after_earlier_failure() {
    let mut pair = Pair::new();
    pair.send();
    pair.send();
    pair.counts.ect1 = 1;
    pair.ack(1, true);
    assert_eq!(pair.ecn.state(), EcnState::Failed);
    // The second packet is also changed to ECT(1), and is reported while marking is off.
    pair.counts.ect1 = 2;
    pair.ack(1, true);
    let next = pair.next();
    pair.ecn.start(next);
    assert_eq!(pair.ecn.state(), EcnState::Testing);
    assert_eq!(pair.pass(3, 1), 1);
    assert_eq!(pair.ecn.state(), EcnState::Capable);
}

#[test]
fn ecn_counts_wrap_around() {
    let mut pair = Pair::counting_from(u32::MAX - 4);
    assert_eq!(pair.pass(10, 5), 5);
    assert_eq!(pair.counts, counts(0, 0, 0));
    assert_eq!(pair.pass(10, 9), 9);
    assert_eq!(pair.ecn.state(), EcnState::Capable);
    assert_eq!(pair.ecn.ce(), 14);
}

/// Models a middlebox that starts marking every packet mid-transfer, at any sending rate.
#[test]
fn persistent_ce_at_minimum_window_disables_ecn() {
    let mut pair = Pair::new();
    pair.pass(10, 1);
    for _ in 0..CE_AT_MIN_WINDOW_MAX - 1 {
        assert_eq!(pair.pass(1, 1), 1);
        pair.ecn.on_window(true);
        assert_eq!(pair.ecn.state(), EcnState::Capable);
    }
    pair.pass(1, 1);
    pair.ecn.on_window(true);
    assert_eq!(pair.ecn.state(), EcnState::Failed);
}

/// CE marks mean congestion as long as the window can still shrink or some packets arrive without
/// CE.
#[test]
fn ce_above_minimum_window_keeps_ecn_enabled() {
    let mut pair = Pair::new();
    pair.pass(10, 0);
    for round in 0..1_000 {
        pair.pass(20, 20);
        pair.ecn.on_window(false);
        pair.pass(30, 30);
        pair.ecn.on_window(true);
        pair.pass(1, u32::from(round % 2 == 0));
        pair.ecn.on_window(round % 2 == 1);
        assert_eq!(pair.ecn.state(), EcnState::Capable);
    }
}

/// An event that the sender, the peer or the path can cause at any time.
#[derive(Clone, Debug)]
enum Op {
    Send,
    Lose(u8),
    NewPath,
    Ack {
        counts: Option<(u32, u32, u32)>,
        newly: u8,
        is_newest: bool,
    },
}

fn op() -> impl Strategy<Value = Op> {
    let few = prop_oneof![0..30u32, Just(u32::MAX), any::<u32>()];
    let counts = proptest::option::of((few.clone(), prop_oneof![Just(0), few.clone()], few));
    prop_oneof![
        4 => Just(Op::Send),
        2 => any::<u8>().prop_map(Op::Lose),
        1 => Just(Op::NewPath),
        4 => (counts, 0..12u8, any::<bool>()).prop_map(|(counts, newly, is_newest)| Op::Ack {
            counts,
            newly,
            is_newest,
        }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(tier(32, 256)))]

    /// Arbitrary counts never yield more CE marks than marked packets sent, and a failed path is
    /// never marked.
    #[test]
    fn ce_count_never_exceeds_marked_packets_sent(
        ops in proptest::collection::vec(op(), 0..200)
    ) {
        let mut pair = Pair::new();
        let (mut marked, mut reported) = (0, 0);
        for op in ops {
            let failed = pair.ecn.state() == EcnState::Failed;
            prop_assert!(!failed || !pair.ecn.may_mark());
            match op {
                Op::Send => {
                    marked += u64::from(pair.ecn.may_mark());
                    pair.send();
                }
                Op::Lose(back) => {
                    let number = PacketNumber::new(pair.next.saturating_sub(back.into()));
                    pair.lose(number);
                }
                Op::NewPath => {
                    let next = pair.next();
                    pair.ecn.stop();
                    pair.ecn.start(next);
                }
                Op::Ack { counts, newly, is_newest } => {
                    let report = EcnReport {
                        counts: counts.map(|(ect0, ect1, ce)| EcnCounts { ect0, ect1, ce }),
                        newly_acked: newly.into(),
                        is_newest,
                        next: pair.next(),
                    };
                    reported += pair.ecn.on_ack(&report);
                }
            }
            prop_assert_eq!(reported, pair.ecn.ce());
            prop_assert!(reported <= marked, "{} of {}", reported, marked);
        }
    }
}
