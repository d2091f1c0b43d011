//! Tests at scale. Counters and estimates stay correct after ten terabytes, and the cost of an ACK
//! does not depend on the number of packets in flight.

use aqueduct_testkit::tier;

use super::*;

/// The datagram size in bytes, which is near the maximum to keep the test fast.
const SIZE: u16 = 65_000;
/// Packets per flight. Each flight is acknowledged one RTT after it is sent.
const FLIGHT: u64 = 40;
/// The total bytes delivered by the end of the test. Most count as delivered when it starts.
const TOTAL: u64 = 10_000_000_000_000;

#[test]
fn counters_stay_exact_after_ten_terabytes() {
    let before = TOTAL - tier(30, 300) * 1_000_000_000;
    let mut recovery = Recovery::new(number(0), Congestion::NewReno, Setup::new(SIZE));
    recovery.in_flight.set_skips(Skips::never());
    recovery.on_handshake_rtt(ms(2));
    recovery.control.on_delivered(at(0), before);
    let mut outcome = Outcome::default();
    let (mut now, mut sent, mut next_data) = (at(0), before, before);
    while sent < TOTAL {
        let first = recovery.next_number();
        for _ in 0..FLIGHT {
            let start = Offset::new(next_data);
            next_data += 64_900;
            let contents = Contents {
                data: start..start.plus(64_900),
                ..Contents::default()
            };
            let packet = SentPacket {
                number: recovery.next_number(),
                size: SIZE,
                imm: false,
                contents,
            };
            recovery.on_sent(now, packet, false);
            sent += u64::from(SIZE);
        }
        recovery.on_drained(now, Limit::Cwnd);
        now += ms(2);
        let last = recovery.next_number().prev();
        outcome.acked.clear();
        // In every thousandth flight, the second packet is acknowledged late.
        let ranges = if (first.get() / FLIGHT).is_multiple_of(1_000) {
            vec![first.plus(2)..=last, first..=first]
        } else {
            vec![first..=last]
        };
        let ack = |ranges: Vec<_>, recovery: &mut Recovery, outcome: &mut Outcome| {
            recovery
                .on_ack(now, ranges.into_iter(), AckReport::default(), outcome)
                .unwrap();
        };
        ack(ranges, &mut recovery, &mut outcome);
        ack(vec![first..=last], &mut recovery, &mut outcome);
        outcome.lost.clear();
    }
    let snapshot = recovery.snapshot();
    let flights = (sent - before) / (FLIGHT * u64::from(SIZE));
    assert!(sent >= TOTAL && recovery.control.delivery().delivered() == sent);
    assert_eq!(snapshot.packets_sent, flights * FLIGHT);
    // Only the first late packet is declared lost. After that, the path is known to reorder.
    assert_eq!(snapshot.packets_lost, 1);
    assert_eq!(snapshot.packets_spurious, snapshot.packets_lost);
    assert_eq!(snapshot.bytes_spurious, snapshot.packets_lost * 65_000);
    assert_eq!(
        (snapshot.bytes_in_flight, snapshot.packets_in_flight),
        (0, 0)
    );
    // Each flight of 2.6 MB takes 2 ms.
    assert_eq!(snapshot.delivery_rate, Some(1_300_000_000));
    assert_eq!(snapshot.srtt, Some(ms(2)));
    println!("{flights} flights, {snapshot:?}");
}

/// Processes `acks` single-packet ACKs with `flight` packets in flight. Returns how many slots of
/// the sent-packet ring were visited, and how many packets were acknowledged or lost. If `lost` is
/// set, one packet in that many is dropped.
fn visits(flight: usize, acks: u64, lost: Option<u64>) -> (u64, u64) {
    let mut script = Script::with_rtt(50);
    script.send(at(0), flight);
    let before = sent_packets::visits();
    // Like a real receiver, report at most 32 ranges, newest first.
    let mut ranges = vec![0..=0_u64];
    for n in 1..=acks {
        script.send(at(50), 1);
        if lost.is_some_and(|lost| n % lost == 0) {
            ranges.insert(0, n + 1..=n + 1);
            ranges.truncate(32);
            continue;
        }
        ranges[0] = *ranges[0].start()..=n.max(*ranges[0].start());
        script.ack(at(50), &ranges);
    }
    let settled = script.recovery.snapshot();
    let settled = settled.packets_acked + settled.packets_lost;
    (sent_packets::visits() - before, settled)
}

/// The work per ACK is proportional to the packets newly acknowledged or lost, not to those in
/// flight. Work is counted in visits to slots of the sent-packet ring, so the result is the same on
/// every machine.
#[test]
fn ack_cost_is_independent_of_flight_size() {
    for lost in [None, Some(64)] {
        let [small, large] = [100, 200_000].map(|flight| visits(flight, 10_000, lost));
        println!("{lost:?}: slots visited and packets resolved: {small:?}, {large:?}");
        assert_eq!(small.1, large.1, "both resolve the same number of packets");
        let ratio = large.0 as f64 / small.0 as f64;
        assert!((0.9..=1.1).contains(&ratio), "{ratio}");
        // Each packet's slot is visited when it is acknowledged or lost, when the cursor passes it,
        // and when it is dropped. Each repeated ACK range costs one visit.
        let ranges = if lost.is_some() { 33 } else { 1 };
        assert!(large.0 <= large.1 * (4 + ranges), "{large:?}");
    }
}
