//! Tests of `Recovery` with scripted ACK patterns, and helpers for the submodules.

mod controller_events;
mod loop_simulation;
mod model;
mod scale;
mod shared_silence;
mod unsend;
mod window_reduction;

use std::ops::RangeInclusive;

use super::skip::Skips;
use super::types::AckOfUnsent;
use super::*;
use crate::time::Timer;
use crate::wire::{AckFields, Offset};

const MTU: u16 = 1_200;
/// The waiting bytes of a bulk sender.
const DATA: u64 = u64::MAX;
const DELAY_MAX: Duration = Duration::from_millis(8);

fn at(millis: u64) -> Time {
    Time::from_millis(millis)
}

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn number(n: u64) -> PacketNumber {
    PacketNumber::new(n)
}

/// Returns the contents of packet `n`: the 1,000 bytes at offset `n * 1000`.
fn contents(n: u64) -> Contents {
    let start = Offset::new(n * 1_000);
    Contents {
        data: start..start.plus(1_000),
        ..Contents::default()
    }
}

/// Returns the packet numbers that these contents were created for.
fn packets(contents: &[Contents]) -> Vec<u64> {
    contents
        .iter()
        .map(|contents| contents.data.start.get() / 1_000)
        .collect()
}

/// A `Recovery` that starts at packet 0, and the outcome of the last call to it.
struct Script {
    recovery: Recovery,
    out: Outcome,
}

impl Script {
    fn new() -> Self {
        let mut recovery = Recovery::new(number(0), Congestion::NewReno, Setup::new(MTU));
        // The scripts rely on consecutive packet numbers.
        recovery.in_flight.set_skips(Skips::never());
        let out = Outcome::default();
        Script { recovery, out }
    }

    /// Creates a script whose handshake measured an RTT of `millis` milliseconds.
    fn with_rtt(millis: u64) -> Self {
        let mut script = Script::new();
        script.recovery.set_max_ack_delay(DELAY_MAX);
        script.recovery.on_handshake_rtt(ms(millis));
        script
    }

    fn send_with(&mut self, now: Time, contents: Contents, imm: bool) {
        let packet = SentPacket {
            number: self.recovery.next_number(),
            size: contents.mtu_probe.unwrap_or(MTU),
            imm,
            contents,
        };
        self.recovery.on_sent(now, packet, false);
        self.check();
    }

    fn send(&mut self, now: Time, count: usize) {
        for _ in 0..count {
            let n = self.recovery.next_number().get();
            self.send_with(now, contents(n), false);
        }
    }

    fn ack(&mut self, now: Time, ranges: &[RangeInclusive<u64>]) {
        self.ack_after(now, ranges, Duration::ZERO);
    }

    fn ack_after(&mut self, now: Time, ranges: &[RangeInclusive<u64>], delay: Duration) {
        self.out = Outcome::default();
        let ranges = ranges
            .iter()
            .map(|range| number(*range.start())..=number(*range.end()));
        let report = AckReport {
            delay,
            ..AckReport::default()
        };
        self.recovery
            .on_ack(now, ranges, report, &mut self.out)
            .unwrap();
        self.check();
    }

    fn timeout(&mut self, now: Time) {
        self.out = Outcome::default();
        self.recovery.on_timeout(now, &mut self.out);
        self.check();
    }

    fn acked(&self) -> Vec<u64> {
        packets(&self.out.acked)
    }

    fn lost(&self) -> Vec<u64> {
        packets(&self.out.lost)
    }

    fn cwnd(&self) -> u64 {
        self.recovery.snapshot().cwnd
    }

    fn deadline(&self) -> Option<(Time, Timer)> {
        self.recovery
            .deadline()
            .map(|deadline| (deadline.at, deadline.why))
    }

    /// Asserts that every packet is accounted for, and that a deadline is set exactly when packets
    /// are in flight.
    fn check(&self) {
        let now = self.recovery.snapshot();
        let known = now.packets_acked + now.packets_lost + now.packets_in_flight;
        assert_eq!(now.packets_sent, known, "sent = acked + lost + in flight");
        assert_eq!(
            self.recovery.deadline().is_some(),
            now.packets_in_flight > 0
        );
    }
}

#[test]
fn packet_is_lost_once_three_later_ones_are_acked() {
    let mut script = Script::with_rtt(100);
    script.send(at(0), 6);
    script.ack(at(100), &[1..=1]);
    assert_eq!((script.acked(), script.lost()), (vec![1], vec![]));
    script.ack(at(100), &[1..=2]);
    assert_eq!((script.acked(), script.lost()), (vec![2], vec![]));
    script.ack(at(100), &[1..=3]);
    assert_eq!((script.acked(), script.lost()), (vec![3], vec![0]));
    assert_eq!(script.recovery.snapshot().bytes_in_flight, 2 * 1_200);
}

#[test]
fn reordering_by_two_retransmits_nothing() {
    let mut script = Script::with_rtt(100);
    script.send(at(0), 3);
    script.ack(at(100), &[2..=2]);
    assert_eq!(script.lost(), [0; 0]);
    script.ack(at(101), &[0..=2]);
    assert_eq!(script.acked(), [1, 0]);
    assert_eq!(script.recovery.snapshot().packets_lost, 0);
}

#[test]
fn time_threshold_declares_loss_after_125_percent_rtt() {
    let mut script = Script::with_rtt(80);
    script.send(at(0), 1);
    script.send(at(10), 1);
    script.ack(at(85), &[1..=1]);
    // The latest RTT is 75 ms, and the smoothed RTT is just below 80 ms.
    let expected = script.recovery.rtt().srtt().unwrap();
    let due = Time::ZERO + expected + ms(75) / 4;
    assert_eq!(script.deadline(), Some((due, Timer::Loss)));
    script.timeout(due - Duration::from_nanos(1));
    assert_eq!(script.lost(), [0; 0]);
    script.timeout(due);
    assert_eq!((script.lost(), script.out.probes), (vec![0], 0));
    assert_eq!(script.deadline(), None);
}

#[test]
fn a_lost_retransmission_is_found_without_a_timeout() {
    let mut script = Script::with_rtt(100);
    script.send(at(0), 4);
    script.ack(at(100), &[1..=3]);
    assert_eq!(script.lost(), [0]);
    // The retransmission, packet 4, is lost too. Packets 5, 6 and 7 arrive.
    script.send_with(at(100), contents(0), false);
    script.send(at(100), 3);
    script.ack(at(200), &[5..=7, 1..=3]);
    assert_eq!(script.lost(), [0], "what packet 4 carried");
    assert_eq!(script.recovery.snapshot().packets_lost, 2);
}

#[test]
fn late_ack_is_counted_as_spurious_loss() {
    let mut script = Script::with_rtt(100);
    script.send(at(0), 5);
    script.ack(at(100), &[1..=3]);
    assert_eq!(script.lost(), [0]);
    assert!(script.recovery.is_outstanding(number(0)));
    script.ack(at(140), &[0..=3]);
    assert_eq!(script.acked(), [0]);
    let snapshot = script.recovery.snapshot();
    assert_eq!((snapshot.packets_lost, snapshot.packets_spurious), (1, 1));
    assert_eq!(
        snapshot.bytes_in_flight, 1_200,
        "its bytes left the flight once"
    );
    assert_eq!(script.recovery.oldest_tracked(), number(4));
}

#[test]
fn lost_packet_is_forgotten_after_max_of_two_rtts_and_pto() {
    let mut script = Script::with_rtt(100);
    script.send(at(0), 5);
    script.ack(at(100), &[1..=3]);
    let rtt = script.recovery.rtt().srtt().unwrap();
    let kept = (rtt * 2).max(script.recovery.pto());
    script.recovery.begin_batch(at(100) + kept - ms(1));
    assert_eq!(script.recovery.oldest_tracked(), number(0));
    script.recovery.begin_batch(at(100) + kept);
    assert_eq!(script.recovery.oldest_tracked(), number(4));
    script.ack(at(101) + kept, &[0..=3]);
    assert_eq!(script.acked(), [0; 0]);
    assert_eq!(script.recovery.snapshot().packets_spurious, 0);
}

fn next_packet(recovery: &Recovery) -> SentPacket {
    let number = recovery.next_number();
    SentPacket {
        number,
        size: MTU,
        imm: false,
        contents: contents(number.get()),
    }
}

#[test]
fn ack_of_never_sent_packet_is_rejected_without_effect() {
    let mut script = Script::with_rtt(100);
    script.send(at(0), 5);
    let before = script.recovery.snapshot();
    let hostile: [&[RangeInclusive<u64>]; 4] =
        [&[5..=5], &[0..=5], &[1..=2, 4..=u64::MAX], &[0..=4, 5..=6]];
    for ranges in hostile {
        let mut out = Outcome::default();
        let ranges = ranges
            .iter()
            .map(|range| number(*range.start())..=number(*range.end()));
        let result = script
            .recovery
            .on_ack(at(100), ranges, AckReport::default(), &mut out);
        assert_eq!(result, Err(AckOfUnsent));
        assert!(out.acked.is_empty() && out.lost.is_empty());
        assert_eq!(script.recovery.snapshot(), before);
    }
}

#[test]
fn duplicate_acks_change_nothing() {
    let mut script = Script::with_rtt(100);
    script.send(at(0), 10);
    script.ack(at(100), &[0..=9]);
    let (before, deadline) = (script.recovery.snapshot(), script.deadline());
    for _ in 0..100 {
        script.ack(at(500), &[0..=9]);
        script.ack(at(500), &[7..=8, 1..=3]);
        script.ack(at(500), &[]);
    }
    assert_eq!(script.recovery.snapshot(), before);
    assert_eq!(script.deadline(), deadline);
    assert_eq!(script.out.largest_newly_acked, None);
}

#[test]
fn duplicate_acks_do_not_grow_the_window() {
    let mut script = Script::with_rtt(100);
    script.send(at(0), 13);
    for step in 0..1_400 {
        script.ack(at(100 + step), &[0..=0]);
    }
    assert_eq!(script.cwnd(), 16_000 + 1_200);
}

#[test]
fn rtt_sample_distinguishes_original_from_retransmission() {
    let mut script = Script::with_rtt(100);
    script.send(at(0), 1);
    script.timeout(script.deadline().unwrap().0);
    assert_eq!(
        script.out.probes, 1,
        "one packet in flight needs no two copies"
    );
    script.send(at(310), 1);
    // The original took 400 ms. Its ACK must not be attributed to the retransmission at 310 ms.
    script.ack(at(400), &[0..=0]);
    let srtt = script.recovery.rtt().srtt().unwrap();
    assert_eq!(srtt, (ms(100) * 7 + ms(400)) / 8);
    // An ACK of both copies takes its sample from the newer one.
    script.ack(at(410), &[0..=1]);
    assert_eq!(script.recovery.rtt().min_rtt(), Some(ms(100)));
}

#[test]
fn rtt_sample_requires_newly_acked_largest_packet() {
    let mut script = Script::with_rtt(100);
    script.send(at(0), 4);
    script.ack(at(100), &[2..=2]);
    let before = *script.recovery.rtt();
    // Packet 1 is newly acknowledged, but the block's ACK delay applies to packet 2.
    script.ack(at(180), &[1..=2]);
    assert_eq!(script.acked(), [1]);
    assert_eq!(*script.recovery.rtt(), before);
}

#[test]
fn reported_ack_delay_is_capped_at_maximum() {
    let mut script = Script::with_rtt(100);
    script.send(at(0), 1);
    script.ack_after(at(200), &[0..=0], ms(90));
    assert_eq!(
        script.recovery.rtt().srtt(),
        Some((ms(100) * 7 + ms(192)) / 8)
    );
}

#[test]
fn pto_backs_off_until_ack_arrives() {
    let mut script = Script::with_rtt(100);
    script.send(at(0), 3);
    let pto = script.recovery.pto();
    assert_eq!(pto, ms(100 + 200 + 8));
    let mut waited = Vec::new();
    let mut now = at(0);
    for _ in 0..12 {
        let (due, why) = script.deadline().unwrap();
        assert_eq!(why, Timer::Probe);
        waited.push(due - now);
        now = due;
        script.timeout(now);
        assert_eq!((script.out.probes, script.lost()), (2, vec![]));
    }
    let mut expected = vec![pto, pto * 2, pto * 4];
    expected.extend([ms(2_000); 7]);
    // From 16 s on, each wait is an eighth of the silence so far.
    for _ in 0..2 {
        expected.push(expected.iter().sum::<Duration>() / 8);
    }
    assert_eq!(waited, expected);
    assert_eq!(
        script.cwnd(),
        16_000,
        "a probe timeout alone is not congestion"
    );
    script.ack(now, &[0..=0]);
    assert_eq!(script.recovery.snapshot().pto_count, 0);
}

#[test]
fn initial_pto_is_one_second() {
    let mut script = Script::new();
    assert_eq!(script.deadline(), None);
    script.send(at(50), 1);
    assert_eq!(script.deadline(), Some((at(1_050), Timer::Probe)));
}

#[test]
fn pto_includes_ack_delay_unless_immediate_ack_was_requested() {
    let mut script = Script::with_rtt(100);
    script.send_with(at(0), contents(0), true);
    assert_eq!(script.deadline(), Some((at(300), Timer::Probe)));
    script.send_with(at(0), contents(1), false);
    assert_eq!(script.deadline(), Some((at(308), Timer::Probe)));
}

#[test]
fn duplicate_acks_do_not_postpone_pto() {
    let mut script = Script::with_rtt(100);
    script.send(at(0), 2);
    script.ack(at(100), &[0..=0]);
    let armed = script.deadline();
    for step in 0..100 {
        script.ack(at(101 + step), &[0..=0]);
        assert_eq!(script.deadline(), armed);
    }
}

#[test]
fn handling_timeout_before_deadline_does_nothing() {
    let mut script = Script::with_rtt(100);
    script.timeout(at(1_000));
    script.send(at(1_000), 2);
    let deadline = script.deadline();
    script.timeout(at(1_100));
    assert_eq!((script.out.probes, script.deadline()), (0, deadline));
}

#[test]
fn window_is_reduced_once_per_round_trip() {
    let mut script = Script::with_rtt(100);
    script.send(at(0), 10);
    script.ack(at(100), &[1..=3]);
    assert_eq!((script.lost(), script.cwnd()), (vec![0], 6_000));
    // Further losses from the same flight belong to the same congestion event.
    script.send(at(100), 4);
    script.ack(at(200), &[10..=13]);
    assert_eq!(script.lost(), [4, 5, 6, 7, 8, 9]);
    assert_eq!(script.cwnd(), 6_960, "four fifths of a datagram more");
    // A loss in a later flight reduces the window again.
    script.send(at(200), 5);
    script.ack(at(300), &[15..=18]);
    assert_eq!((script.lost(), script.cwnd()), (vec![14], 3_480));
}

#[test]
fn packets_sent_before_reduction_do_not_grow_window() {
    let mut script = Script::with_rtt(100);
    script.send(at(0), 10);
    script.ack(at(100), &[1..=3]);
    script.ack(at(101), &[1..=9]);
    assert_eq!(script.cwnd(), 6_000);
}

/// The first ACK reveals a loss, so CUBIC starts PRR. The same ACK gives the RTT sample that makes
/// `Auto` choose BBR.
#[test]
fn switching_to_bbr_cancels_prr() {
    let mut script = Script::new();
    script.recovery = Recovery::new(number(0), Congestion::Auto, Setup::new(MTU));
    script.recovery.in_flight.set_skips(Skips::never());
    script.send(at(0), 10);
    script.ack(at(40), &[6..=8]);
    assert_eq!(script.lost(), [0, 1, 2, 3, 4, 5]);
    assert_eq!(script.recovery.snapshot().algorithm, "BBR");
    assert!(!script.recovery.control.is_reducing());
}

#[test]
fn losses_spanning_three_ptos_are_persistent_congestion() {
    let mut script = Script::with_rtt(100);
    let limit = script.recovery.pto() * 3;
    script.send(at(0), 1);
    script.send(at(10), 1);
    script.send(at(0) + limit + ms(1), 1);
    script.send(at(0) + limit + ms(2), 3);
    script.ack(at(100) + limit, &[5..=5]);
    assert_eq!(script.lost(), [0, 1, 2]);
    assert_eq!(script.cwnd(), 2_400);
    // `ssthresh` is half of the six datagrams in flight, not half of the whole window.
    assert_eq!(script.recovery.snapshot().ssthresh, 3_600);
}

#[test]
fn short_or_interrupted_loss_is_not_persistent_congestion() {
    let mut script = Script::with_rtt(100);
    let limit = script.recovery.pto() * 3;
    script.send(at(0), 2);
    script.send(at(0) + limit + ms(1), 4);
    script.ack(at(100) + limit, &[5..=5, 1..=1]);
    assert_eq!(script.lost(), [0, 2]);
    assert_eq!(script.cwnd(), 3_600);

    let mut script = Script::with_rtt(100);
    script.send(at(0), 1);
    let (due, _) = script.deadline().unwrap();
    script.timeout(due);
    script.send(at(0) + script.recovery.pto() * 2, 5);
    script.ack(at(0) + limit, &[5..=5]);
    assert_eq!(script.lost(), [0, 1, 2]);
    assert_eq!(script.cwnd(), 3_600);
}

/// A path challenge goes to an address that the peer may never have used, so its ACK or loss says
/// nothing about the current path.
#[test]
fn path_challenge_affects_neither_window_nor_rtt() {
    let challenge = Contents {
        path_probe: true,
        ..Contents::default()
    };
    let mut script = Script::with_rtt(100);
    script.send_with(at(0), challenge.clone(), true);
    script.send(at(0), 3);
    script.ack(at(100), &[1..=3]);
    assert_eq!(script.out.lost, std::slice::from_ref(&challenge));
    assert_eq!(script.recovery.snapshot().ssthresh, u64::MAX);
    let srtt = script.recovery.rtt().srtt();
    script.send_with(at(100), challenge, true);
    script.ack(at(900), &[1..=4]);
    assert_eq!(script.recovery.rtt().srtt(), srtt);
    assert_eq!(script.recovery.snapshot().bytes_in_flight, 0);
}

#[test]
fn lost_mtu_probe_is_not_congestion() {
    let mut script = Script::with_rtt(100);
    let probe = Contents {
        mtu_probe: Some(9_000),
        ..Contents::default()
    };
    script.send_with(at(0), probe.clone(), true);
    script.send(at(0), 3);
    script.ack(at(100), &[1..=3]);
    assert_eq!(script.out.lost, [probe]);
    let snapshot = script.recovery.snapshot();
    assert_eq!((snapshot.ssthresh, snapshot.bytes_in_flight), (u64::MAX, 0));
    assert!(snapshot.cwnd >= 16_000);
}

#[test]
fn full_window_blocks_data_but_not_probes() {
    let mut script = Script::with_rtt(100);
    let may = |script: &Script, size, class| script.recovery.admission(at(0), size, class);
    for _ in 0..13 {
        assert_eq!(may(&script, MTU, DATA), Admission::Send);
        script.send(at(0), 1);
    }
    // The congestion window has 400 bytes of room left.
    assert_eq!(may(&script, 401, DATA), Admission::AwaitAck);
    // A probe is sent regardless, and counts.
    script.send(at(0), 1);
    assert_eq!(script.recovery.snapshot().bytes_in_flight, 16_800);
}

#[test]
fn pacer_delays_packets_after_first_burst() {
    let mut script = Script::with_rtt(100);
    script.send(at(0), 60);
    script.ack(at(100), &[0..=59]);
    // Slow start paces the 88,000-byte window twice per RTT, at 1,760,000 bytes per second.
    let rate = script.recovery.snapshot().pacing_rate;
    let srtt = script.recovery.rtt().srtt().unwrap();
    assert_eq!(u128::from(rate), 176_000 * 1_000_000_000 / srtt.as_nanos());
    let mut sent = 0;
    while script.recovery.admission(at(100), MTU, DATA) == Admission::Send {
        script.send(at(100), 1);
        sent += 1;
    }
    assert_eq!(sent, 3, "the bucket of a slow path");
    let next = script.recovery.admission(at(100), MTU, DATA);
    // Credit for two more datagrams accrues in 1.36 ms.
    assert_eq!(
        next,
        Admission::At(at(100) + Duration::from_nanos(1_363_637))
    );
    assert_eq!(
        script.recovery.admission(at(105), MTU, DATA),
        Admission::Send
    );
}

#[test]
fn rtt_below_250_microseconds_is_not_paced() {
    let mut script = Script::new();
    script.recovery.on_handshake_rtt(Duration::from_micros(249));
    assert_eq!(script.recovery.snapshot().pacing_rate, 0);
    let mut script = Script::new();
    script.recovery.on_handshake_rtt(Duration::from_micros(250));
    assert!(script.recovery.snapshot().pacing_rate > 0);
}

#[test]
fn first_64_kib_are_paced_faster_unless_loss_occurs() {
    // Returns the pacing rate in windows per RTT.
    let windows = |script: &Script| {
        let snapshot = script.recovery.snapshot();
        (snapshot.pacing_rate / 10 + snapshot.cwnd / 2) / snapshot.cwnd
    };
    let mut script = Script::with_rtt(100);
    script.send(at(0), 60);
    script.ack(at(100), &[0..=53]);
    assert_eq!(windows(&script), 4, "after 64,800 bytes");
    script.ack(at(101), &[0..=54]);
    assert_eq!(windows(&script), 2, "after 66,000 bytes");
    let mut script = Script::with_rtt(100);
    script.send(at(0), 10);
    script.ack(at(100), &[3..=6]);
    assert_eq!(windows(&script), 1, "on a path that loses");
    let mut script = Script::with_rtt(100);
    let probe = Contents {
        mtu_probe: Some(9_000),
        ..Contents::default()
    };
    script.send_with(at(0), probe, true);
    script.send(at(0), 10);
    script.ack(at(100), &[1..=10]);
    assert_eq!(windows(&script), 4, "a lost MTU probe is not congestion");
}

#[test]
fn auto_congestion_control_enables_ecn_only_after_choosing_cubic() {
    let mut script = Script::new();
    script.recovery.on_new_path(MTU);
    assert_eq!(
        script.recovery.mark(),
        None,
        "the peer reports no ECN counts"
    );
    script.recovery.control.set_choice(Congestion::Auto);
    script.recovery.on_new_path(MTU);
    script.recovery.start_ecn();
    for (n, rtt, algorithm, mark) in [(0, 1, "CUBIC", Some(Ecn::Ect0)), (1, 40, "BBR", None)] {
        assert_eq!(script.recovery.mark(), None, "not chosen yet");
        let sent = at(100 * n);
        script.send(sent, 1);
        script.ack(sent + ms(rtt), &[n..=n]);
        assert_eq!(script.recovery.snapshot().algorithm, algorithm);
        assert_eq!(script.recovery.mark(), mark, "{algorithm}");
        script.recovery.on_new_path(MTU);
    }
}

#[test]
fn burst_after_idle_is_one_initial_window() {
    let mut script = Script::with_rtt(100);
    let mut now = at(0);
    let mut delivered = 0;
    for _ in 0..5 {
        let first = script.recovery.next_number().get();
        let count = usize::try_from(script.cwnd() / 1_200).unwrap();
        script.send(now, count);
        now += ms(100);
        script.ack(now, &[first..=script.recovery.next_number().prev().get()]);
        delivered = 1_200 * u64::try_from(count).unwrap();
    }
    let window = script.cwnd();
    // Half a second of idle time does not invalidate the window.
    now += ms(500);
    script.send(now, 1);
    let last = script.recovery.next_number().prev().get();
    script.ack(now + ms(100), &[0..=last]);
    assert!(script.cwnd() >= window);
    now += ms(10_000);
    let mut burst = 0;
    while script.recovery.admission(now, MTU, DATA) == Admission::Send {
        script.send(now, 1);
        burst += 1;
    }
    // The window drops to the bytes delivered in the last round trip, but the burst is only an
    // initial window.
    assert_eq!((burst, script.cwnd()), (13, delivered));
}

#[test]
fn new_path_resets_state_but_keeps_tracking_packets() {
    let mut script = Script::with_rtt(100);
    script.send(at(0), 10);
    script.recovery.on_new_path(1_400);
    let snapshot = script.recovery.snapshot();
    assert_eq!(
        (snapshot.srtt, snapshot.cwnd, snapshot.bytes_in_flight),
        (None, 16_000, 0)
    );
    assert_eq!(snapshot.packets_in_flight, 10);
    assert_eq!(script.deadline(), Some((at(1_000), Timer::Probe)));
    // Old packets are retransmitted, but their RTTs and losses do not affect the new path.
    script.send(at(10), 1);
    script.ack(at(700), &[3..=5]);
    assert_eq!(script.lost(), [0, 1, 2]);
    let snapshot = script.recovery.snapshot();
    assert_eq!((snapshot.srtt, snapshot.ssthresh), (None, u64::MAX));
    assert_eq!((snapshot.cwnd, snapshot.bytes_in_flight), (16_000, 1_200));
    script.ack(at(730), &[10..=10, 3..=9]);
    assert_eq!(script.recovery.rtt().srtt(), Some(ms(720)));
    assert_eq!(script.recovery.snapshot().bytes_in_flight, 0);
}

#[test]
fn mtu_change_keeps_rtt_and_cwnd_of_at_least_two_packets() {
    let mut script = Script::with_rtt(100);
    script.recovery.set_mtu(1_472);
    assert_eq!(script.cwnd(), 16_000);
    assert_eq!(script.recovery.rtt().srtt(), Some(ms(100)));
    script.send(at(0), 1);
    script.recovery.set_mtu(9_000);
    assert_eq!(script.cwnd(), 18_000);
}

#[test]
fn a_reset_forgets_everything_in_flight() {
    let mut script = Script::with_rtt(100);
    script.send(at(0), 10);
    script.recovery.clear();
    assert_eq!(script.deadline(), None);
    assert_eq!(script.recovery.oldest_in_flight(), None);
    assert_eq!(script.recovery.snapshot().bytes_in_flight, 0);
    assert_eq!(script.recovery.next_number(), number(10));
    assert!(!script.recovery.is_outstanding(number(3)));
}

#[test]
fn idle_recovery_state_uses_little_memory() {
    let mut script = Script::with_rtt(100);
    script.send(at(0), 20_000);
    script.ack(at(100), &[2..=19_999]);
    script.send(at(100), 2);
    script.ack(at(200), &[20_000..=20_001, 2..=19_999]);
    assert_eq!(script.recovery.snapshot().packets_in_flight, 0);
    assert!(script.recovery.in_flight.sent().memory() < 512);
    let log = size_of::<crate::trace::Log>();
    assert!(
        size_of::<Recovery>() <= 904 + log,
        "{}",
        size_of::<Recovery>()
    );
}

/// A suspended process finds old ACKs in its socket, which would inflate the RTT.
#[test]
fn process_suspension_gives_no_rtt_sample() {
    let mut script = Script::with_rtt(30);
    script.send(at(0), 1);
    script.ack(at(3_600_000), &[0..=0]);
    assert_eq!(script.recovery.rtt().srtt(), Some(ms(30)));
    script.send(at(3_600_000), 1);
    script.ack(at(3_600_040), &[1..=1]);
    assert!(
        script.recovery.rtt().srtt() > Some(ms(30)),
        "later samples count"
    );
}

/// If an outage drops an ACK, a later repeat of that ACK would measure the outage instead of the
/// RTT.
#[test]
fn ack_delay_above_pto_gives_no_rtt_sample() {
    let pto = Script::with_rtt(30).recovery.pto();
    assert_eq!(pto, ms(30 + 60 + 8));
    for (delay, counts) in [(ms(0), true), (pto, true), (pto + ms(1), false)] {
        let mut script = Script::with_rtt(30);
        script.send(at(0), 1);
        script.timeout(at(98));
        script.ack_after(at(180), &[0..=0], delay);
        let measured = script.recovery.rtt().srtt() > Some(ms(30));
        assert_eq!(measured, counts, "{delay:?}");
        assert_eq!(
            packets(&script.out.acked),
            [0],
            "the packet is still acknowledged"
        );
    }
}

/// The ACK delay field saturates at half a second. The true delay is then unknown, however long the
/// RTT is.
#[test]
fn saturated_ack_delay_gives_no_rtt_sample() {
    let mut script = Script::with_rtt(1_000);
    script.send(at(0), 1);
    script.ack_after(at(60_000), &[0..=0], AckFields::DELAY_MAX);
    assert_eq!(script.recovery.rtt().srtt(), Some(ms(1_000)));
}

#[test]
fn short_transfer_on_new_path_is_not_paced() {
    let left_at_once = |waiting: u64, last: u64| {
        let mut script = Script::with_rtt(100);
        while script.recovery.next_number() <= number(last) {
            script.send(at(0), 1);
        }
        script.ack(at(100), &[0..=last]);
        let left = |sent: u64| waiting - sent * u64::from(MTU);
        let mut sent = 0;
        while script.recovery.admission(at(100), MTU, left(sent)) == Admission::Send {
            script.send(at(100), 1);
            sent += 1;
        }
        (sent, script.recovery.admission(at(100), MTU, left(sent)))
    };
    let (all, then) = left_at_once(100_000, 40);
    assert_eq!(then, Admission::AwaitAck, "the window alone is the limit");
    for (waiting, delivered) in [(200_000, 40), (140_000, 40), (100_000, 60)] {
        let (some, then) = left_at_once(waiting, delivered);
        assert!(some < all && matches!(then, Admission::At(_)), "{some}");
    }
}
