//! Tests of window reduction, undo, skipped packet numbers and path changes.

use super::*;
use crate::limits::BACKOFF_MAX;

/// Returns a script with an RTT of 100 ms that has sent `count` packets at time 0.
fn flight(count: usize) -> Script {
    let mut script = Script::with_rtt(100);
    script.send(at(0), count);
    script
}

#[test]
fn spurious_loss_restores_cwnd_and_widens_reordering_window() {
    let mut script = flight(10);
    script.ack(at(100), &[1..=3]);
    assert_eq!((script.lost(), script.cwnd()), (vec![0], 6_000));
    script.ack(at(120), &[0..=3]);
    assert_eq!(script.cwnd(), 16_000);
    assert_eq!(script.recovery.snapshot().ssthresh, u64::MAX);
    assert_eq!(
        script
            .recovery
            .control
            .reordering()
            .window(script.recovery.rtt()),
        ms(50)
    );
    // The packet threshold no longer applies.
    script.send(at(200), 5);
    script.ack(at(300), &[11..=14, 0..=9]);
    assert_eq!(script.lost(), [0; 0]);
    // Only the time threshold declares the loss.
    let (due, why) = script.deadline().unwrap();
    assert_eq!(why, Timer::Loss);
    script.timeout(due);
    assert_eq!(script.lost(), [10]);
}

#[test]
fn cwnd_stays_reduced_unless_all_losses_were_spurious() {
    let mut script = flight(10);
    script.ack(at(100), &[2..=5]);
    assert_eq!(script.lost(), [0, 1]);
    script.ack(at(120), &[1..=5]);
    assert_eq!(script.cwnd(), 6_000);
    assert_eq!(script.recovery.snapshot().packets_spurious, 1);
}

/// The queue that dropped the original packets is still full when the first retransmissions reach
/// it, so losing those must not reduce the window again.
#[test]
fn retransmission_lost_within_first_rtt_does_not_reduce_cwnd_again() {
    let repair = |n| Contents {
        repair: true,
        ..contents(n)
    };
    for (first, is_repair, reductions) in [(20, true, 1), (20, false, 2), (26, true, 2)] {
        let mut script = flight(20);
        script.ack(at(110), &[5..=19]);
        assert_eq!(script.lost(), [0, 1, 2, 3, 4]);
        let ssthresh = |script: &Script| script.recovery.snapshot().ssthresh;
        let reduced = ssthresh(&script);
        for n in 20..32 {
            let is_repair = n == first && is_repair;
            let contents = if is_repair { repair(n) } else { contents(n) };
            script.send_with(at(110 + n), contents, false);
            if n == 25 {
                // This is the first ACK of a packet sent since the reduction.
                script.ack(at(136), &[21..=21]);
            }
        }
        // Everything else arrives.
        let others = [first + 1..=31, 20..=first - 1];
        let count = others.iter().filter(|range| !range.is_empty()).count();
        script.ack(at(300), &others[..count]);
        assert_eq!(script.lost(), [first]);
        let is_reduced_again = ssthresh(&script) < reduced;
        assert_eq!(
            is_reduced_again,
            reductions == 2,
            "{first}, repair: {is_repair}"
        );
    }
}

#[test]
fn spurious_persistent_congestion_is_undone() {
    let mut script = Script::with_rtt(100);
    let limit = script.recovery.pto() * 3;
    script.send(at(0), 1);
    script.send(at(0) + limit + ms(1), 1);
    script.send(at(0) + limit + ms(2), 3);
    script.ack(at(100) + limit, &[4..=4]);
    assert_eq!((script.lost(), script.cwnd()), (vec![0, 1], 2_400));
    script.ack(at(150) + limit, &[0..=1, 4..=4]);
    assert_eq!(script.cwnd(), 16_000);
}

#[test]
fn spurious_persistent_congestion_of_retransmissions_is_undone() {
    let mut script = flight(10);
    script.ack(at(100), &[1..=9]);
    assert_eq!(script.lost(), [0]);
    let (before, gap) = (script.cwnd(), script.recovery.pto() * 4);
    for (n, sent) in [at(101), at(101) + gap].into_iter().enumerate() {
        let repair = Contents {
            repair: true,
            ..contents(10 + u64::try_from(n).unwrap())
        };
        script.send_with(sent, repair, false);
    }
    script.send(at(102) + gap, 3);
    script.ack(at(202) + gap, &[14..=14]);
    assert_eq!((script.lost(), script.cwnd()), (vec![10, 11], 2_400));
    script.ack(at(203) + gap, &[10..=11, 14..=14]);
    assert!(script.cwnd() >= before, "{} of {before}", script.cwnd());
}

#[test]
fn prr_sends_in_proportion_to_delivered_bytes() {
    let mut script = flight(100);
    // Packet 0 is lost, which starts PRR.
    script.ack(at(100), &[1..=3]);
    assert_eq!(script.lost(), [0]);
    // The flight must shrink from a hundred packets to the reduced window.
    let (target, flight) = (script.cwnd(), 100 * u64::from(MTU));
    let (mut sent, mut delivered) = (0, 3 * u64::from(MTU));
    for newest in 4..95 {
        script.ack(at(100 + newest), &[1..=newest]);
        delivered += u64::from(MTU);
        while script.recovery.cwnd_room() >= u64::from(MTU) {
            script.send(at(100 + newest), 1);
            sent += u64::from(MTU);
        }
        let share = delivered * target / flight;
        assert!(sent <= share + u64::from(MTU), "{sent} sent of {share}");
    }
    assert!(sent >= 4 * u64::from(MTU), "{sent}");
}

#[test]
fn bytes_in_flight_equal_cwnd_when_prr_ends() {
    let mut script = flight(10);
    script.ack(at(100), &[1..=3]);
    for newest in 4..=9 {
        while script.recovery.cwnd_room() >= u64::from(MTU) {
            script.send(at(100 + newest), 1);
        }
        script.ack(at(100 + newest), &[1..=newest]);
    }
    while script.recovery.cwnd_room() >= u64::from(MTU) {
        script.send(at(110), 1);
    }
    assert_eq!(script.recovery.snapshot().bytes_in_flight, script.cwnd());
    assert!(!script.recovery.control.is_reducing());
}

#[test]
fn prr_is_not_used_after_pto() {
    let mut script = flight(10);
    script.timeout(script.deadline().unwrap().0);
    script.send(at(400), 2);
    script.ack(at(500), &[10..=10]);
    assert_eq!(script.lost().len(), 10);
    assert!(!script.recovery.control.is_reducing());
    // The window is half of the twelve packets that were in flight. One packet is still in flight.
    assert_eq!(script.recovery.cwnd_room(), 7_200 - 1_200);
}

/// Sends `count` packets with packet number skipping enabled, and also returns the numbers that
/// they used.
fn skipping(count: u64) -> (Recovery, Vec<u64>, Outcome) {
    let mut recovery = Recovery::new(number(0), Congestion::NewReno, Setup::new(MTU));
    recovery.on_handshake_rtt(ms(100));
    let mut sent = Vec::new();
    for _ in 0..count {
        let packet = next_packet(&recovery);
        sent.push(packet.number.get());
        recovery.on_sent(at(0), packet, false);
        recovery.on_drained(at(0), Limit::Cwnd);
    }
    (recovery, sent, Outcome::default())
}

fn take(
    recovery: &mut Recovery,
    now: Time,
    numbers: &[u64],
    out: &mut Outcome,
) -> Result<(), AckOfUnsent> {
    let ranges: Vec<_> = numbers
        .iter()
        .rev()
        .map(|&n| number(n)..=number(n))
        .collect();
    recovery.on_ack(now, ranges.into_iter(), AckReport::default(), out)
}

#[test]
fn ack_of_deliberately_unused_packet_number_is_rejected() {
    let (mut recovery, sent, mut out) = skipping(40);
    let skipped: Vec<u64> = (0..*sent.last().unwrap())
        .filter(|n| !sent.contains(n))
        .collect();
    assert_eq!(
        skipped.len(),
        1,
        "only one skip until it is retired: {skipped:?}"
    );
    assert!((6..=27).contains(&skipped[0]));
    let before = recovery.snapshot();
    let all = number(0)..=number(*sent.last().unwrap());
    let invalid = recovery.on_ack(at(50), [all].into_iter(), AckReport::default(), &mut out);
    assert_eq!(invalid, Err(AckOfUnsent));
    assert_eq!(recovery.snapshot(), before);
    assert!(!recovery.is_outstanding(number(skipped[0])));
    take(&mut recovery, at(100), &sent, &mut out).unwrap();
    let snapshot = recovery.snapshot();
    assert_eq!((snapshot.packets_acked, snapshot.packets_lost), (40, 0));
    assert_eq!(
        (snapshot.packets_in_flight, snapshot.bytes_in_flight),
        (0, 0)
    );
    assert_eq!(recovery.deadline(), None);
    let late = number(skipped[0])..=number(skipped[0]);
    let invalid = recovery.on_ack(at(150), [late].into_iter(), AckReport::default(), &mut out);
    assert_eq!(
        invalid,
        Err(AckOfUnsent),
        "after an honest ACK has passed it"
    );
}

#[test]
fn unused_packet_number_does_not_count_toward_loss_threshold() {
    let (mut recovery, sent, mut out) = skipping(40);
    let gap = sent
        .windows(2)
        .position(|pair| pair[1] > pair[0] + 1)
        .unwrap();
    // The packet just before the skipped number is missing, and the next two packets arrive. It is
    // then three numbers behind but only two packets behind, so it is not yet lost.
    let arrived: Vec<u64> = sent[..=gap + 2]
        .iter()
        .copied()
        .filter(|&n| n != sent[gap])
        .collect();
    take(&mut recovery, at(100), &arrived, &mut out).unwrap();
    assert_eq!(out.lost, []);
    take(&mut recovery, at(100), &[sent[gap + 3]], &mut out).unwrap();
    assert_eq!(out.lost.len(), 1);
}

#[test]
fn delay_below_timer_granularity_is_not_loss() {
    let mut script = Script::new();
    script.recovery.on_handshake_rtt(Duration::from_micros(10));
    script.send(Time::ZERO, 4);
    script.ack(Time::from_micros(10), &[1..=2]);
    script.timeout(Time::from_micros(110));
    assert_eq!(script.lost(), [0; 0]);
    script.ack(Time::from_micros(120), &[0..=2]);
    assert_eq!(script.recovery.snapshot().packets_lost, 0);
}

#[test]
fn pto_does_not_overflow_with_huge_rtt() {
    let mut script = Script::new();
    script
        .recovery
        .on_handshake_rtt(Duration::from_secs(8 * 7 * 86_400));
    script.send(Time::ZERO, 1);
    for _ in 0..100 {
        let (due, _) = script.deadline().unwrap();
        script.timeout(due);
    }
    assert!(script.recovery.pto() > BACKOFF_MAX);
}

#[test]
fn timer_stays_armed_after_loss_and_path_change() {
    let mut script = flight(10);
    script.ack(at(100), &[9..=9]);
    assert!(script.deadline().is_some());
    script.send(at(100), 2);
    script.recovery.on_new_path(MTU);
    assert!(script.deadline().is_some());
    script.send(at(110), 1);
    let (due, _) = script.deadline().unwrap();
    script.timeout(due);
    assert!(
        script.deadline().unwrap().0 > due,
        "handling a deadline must move it forward"
    );
}

/// PRR is driven by ACKs, and none will arrive once the loss timer removes the last packet in
/// flight.
#[test]
fn prr_ends_when_nothing_is_in_flight() {
    let mut script = flight(10);
    script.ack(at(100), &[1..=3]);
    script.ack(at(110), &[9..=9, 1..=3]);
    assert_eq!(script.lost(), [4, 5, 6]);
    assert!(script.recovery.control.is_reducing());
    let (due, why) = script.deadline().unwrap();
    assert_eq!(why, Timer::Loss);
    script.timeout(due);
    assert_eq!(script.lost(), [7, 8]);
    assert_eq!(script.recovery.bytes_in_flight(), 0);
    assert!(!script.recovery.control.is_reducing());
    assert_eq!(script.recovery.cwnd_room(), script.cwnd());
}

/// Packets sent to the peer's old port do not indicate congestion, and are retransmitted at once.
#[test]
fn nat_rebinding_retransmits_without_reducing_window() {
    let mut script = flight(10);
    script.ack(at(100), &[0..=1]);
    script.timeout(script.deadline().unwrap().0);
    assert_eq!(script.recovery.pto_count(), 1);
    let before = script.recovery.snapshot();
    let now = at(300);
    script.out = Outcome::default();
    script.recovery.on_rebound(now, &mut script.out);
    script.check();
    assert_eq!(script.lost(), (2..10).collect::<Vec<_>>());
    let after = script.recovery.snapshot();
    assert_eq!((after.cwnd, after.ssthresh), (before.cwnd, u64::MAX));
    assert_eq!((after.srtt, after.min_rtt), (before.srtt, before.min_rtt));
    assert_eq!((after.bytes_in_flight, after.pto_count), (0, 0));
    assert_eq!(script.deadline(), None);
    assert_eq!(script.recovery.cwnd_room(), after.cwnd);
    // A real loss on the new path reduces the window, and late ACKs from the old path do not undo
    // that.
    script.send(now, 10);
    script.ack(now + ms(100), &[11..=19]);
    assert_eq!(script.lost(), [10]);
    let reduced = script.cwnd();
    assert!(reduced < after.cwnd);
    script.ack(now + ms(110), &[11..=19, 2..=9]);
    assert_eq!(script.acked(), (2..10).rev().collect::<Vec<_>>());
    assert_eq!(script.cwnd(), reduced);
}

/// A new address resets the window (RFC 9000 s9.4), and packets sent to the old one are
/// retransmitted at once.
#[test]
fn migration_retransmits_packets_sent_to_old_address() {
    let mut script = flight(10);
    script.out = Outcome::default();
    script.recovery.abandon_flight(at(200), &mut script.out);
    script.recovery.on_new_path(MTU);
    assert_eq!(script.lost(), (0..10).collect::<Vec<_>>());
    let snapshot = script.recovery.snapshot();
    assert_eq!((snapshot.packets_lost, snapshot.bytes_in_flight), (10, 0));
    assert_eq!(script.deadline(), None);
}
