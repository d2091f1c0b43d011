use super::*;

const FIRST: u64 = 1_000;
const WINDOW: u64 = 256 << 10;

fn acks() -> Acks {
    Acks::new(PacketNumber::new(FIRST), Duration::from_millis(8))
}

fn packet(number: u64) -> ReceivedPackets {
    ReceivedPackets {
        number: PacketNumber::new(FIRST + number),
        count: 1,
        size: 1_200,
        is_data: true,
        is_pushed: true,
        ack_immediately: false,
        may_wait: false,
        ecn: None,
    }
}

/// Returns a state that is past the initial phase in which every second packet is acknowledged.
fn warm() -> Acks {
    let mut acks = acks();
    for number in 0..EAGER_PACKETS {
        acks.on_received(Time::ZERO, packet(number), None, WINDOW);
    }
    acks.on_reported();
    acks
}

fn ranges(acks: &Acks) -> Vec<(u64, u64)> {
    acks.ranges()
        .map(|r| (r.start().get() + 1 - FIRST, r.end().get() + 1 - FIRST))
        .collect()
}

#[test]
fn packet_numbers_below_the_initial_one_are_duplicates() {
    let acks = acks();
    assert_eq!(acks.largest(), PacketNumber::new(FIRST - 1));
    assert_eq!(ranges(&acks), [(0, 0)]);
    assert_eq!(
        acks.status(PacketNumber::new(FIRST - 1)),
        PacketStatus::Duplicate
    );
    assert_eq!(
        acks.status(PacketNumber::new(FIRST - 2)),
        PacketStatus::Duplicate
    );
    assert_eq!(acks.status(PacketNumber::new(FIRST)), PacketStatus::New);
    assert!(!acks.is_pending());
}

#[test]
fn first_sixteen_packets_are_acked_in_pairs() {
    let mut acks = acks();
    for number in 0..EAGER_PACKETS {
        acks.on_received(Time::ZERO, packet(number), None, WINDOW);
        assert_eq!(acks.is_due(Time::ZERO), number % 2 == 1, "packet {number}");
        if number % 2 == 1 {
            acks.on_reported();
        }
    }
}

#[test]
fn only_small_packets_have_their_immediate_ack_briefly_delayed() {
    let now = Time::from_millis(50);
    let with_imm = |number, size| ReceivedPackets {
        size,
        ack_immediately: true,
        ..packet(number)
    };
    let mut acks = warm();
    acks.on_received(now, with_imm(EAGER_PACKETS, 100), None, WINDOW);
    assert!(acks.is_due(now));
    acks.hold(now);
    assert!(!acks.is_due(now) && acks.is_pending());
    assert_eq!(acks.deadline(), Some(now.plus(DELAY_MIN)));
    assert!(acks.is_due(now.plus(DELAY_MIN)));
    // A full packet with IMM suggests a blocked bulk sender, so its ACK is not delayed.
    acks.on_received(now, with_imm(EAGER_PACKETS + 1, 1_200), None, WINDOW);
    acks.hold(now);
    assert!(acks.is_due(now));
    acks.on_reported();
    // A retransmitted request follows a gap. A busy server must not answer it with two packets.
    acks.on_received(now, with_imm(EAGER_PACKETS + 3, 100), None, WINDOW);
    assert!(acks.is_due(now));
    acks.hold(now);
    assert_eq!(acks.deadline(), Some(now.plus(DELAY_MIN)));
}

#[test]
fn steady_transfer_postpones_its_ack_until_it_ends_or_for_50_ms() {
    let deadlines = |is_negotiated, pushed| {
        let mut acks = warm();
        if is_negotiated {
            acks.allow_steady();
        }
        [0, 1, 2, 3, 4].map(|index| {
            let packet = ReceivedPackets {
                is_pushed: index == pushed,
                ..packet(EAGER_PACKETS + index)
            };
            acks.on_received(Time::from_millis(100 + 12 * index), packet, None, WINDOW);
            let at = acks.deadline().expect("a pending ACK") - Time::ZERO;
            if index == 0 {
                acks.on_reported();
            }
            at.as_millis()
        })
    };
    assert_eq!(deadlines(true, 9), [108, 127, 139, 151, 162]);
    assert_eq!(deadlines(true, 2), [108, 127, 127, 127, 127]);
    assert_eq!(deadlines(false, 9), [108, 120, 120, 120, 120]);
}

#[test]
fn ack_delay_is_a_clamped_quarter_rtt() {
    let table = [
        (None, Duration::from_millis(8)),
        (Some(Duration::from_millis(400)), Duration::from_millis(8)),
        (Some(Duration::from_millis(12)), Duration::from_millis(3)),
        (Some(Duration::from_micros(40)), Duration::from_millis(1)),
    ];
    for (srtt, wait) in table {
        let mut acks = warm();
        let now = Time::from_millis(50);
        acks.on_received(now, packet(EAGER_PACKETS), srtt.map(Nanos::of), WINDOW);
        assert_eq!(acks.deadline(), Some(now + wait), "srtt {srtt:?}");
        assert!(!acks.is_due(now) && acks.is_due(now + wait));
    }
}

#[test]
fn gap_ce_mark_request_or_byte_threshold_triggers_immediate_ack() {
    let cases: [(&str, ReceivedPackets); 4] = [
        ("gap", packet(EAGER_PACKETS + 1)),
        (
            "flag",
            ReceivedPackets {
                ack_immediately: true,
                ..packet(EAGER_PACKETS)
            },
        ),
        (
            "congestion experienced",
            ReceivedPackets {
                ecn: Some(Ecn::Ce),
                ..packet(EAGER_PACKETS)
            },
        ),
        (
            "more than a quarter window",
            ReceivedPackets {
                size: 65_537,
                ..packet(EAGER_PACKETS)
            },
        ),
    ];
    for (name, received) in cases {
        let mut acks = warm();
        acks.on_received(Time::ZERO, received, None, WINDOW);
        assert!(acks.is_due(Time::ZERO), "{name}");
    }
    let mut acks = warm();
    acks.on_received(Time::ZERO, packet(EAGER_PACKETS + 1), None, WINDOW);
    acks.on_reported();
    acks.on_received(Time::ZERO, packet(EAGER_PACKETS), None, WINDOW);
    assert!(acks.is_due(Time::ZERO), "filled gap");
}

#[test]
fn sixty_five_packets_trigger_immediate_ack() {
    let mut acks = warm();
    for number in 0..=u64::from(PACKETS_MAX) {
        assert!(!acks.is_due(Time::ZERO), "packet {number}");
        let received = ReceivedPackets {
            size: 100,
            ..packet(EAGER_PACKETS + number)
        };
        acks.on_received(Time::ZERO, received, None, WINDOW);
    }
    assert!(acks.is_due(Time::ZERO));
}

#[test]
fn packets_in_evicted_ack_ranges_count_as_duplicates() {
    let mut acks = acks();
    let every_other = 2 * (RECEIVED_RANGES_MAX as u64 + 50);
    for number in (1..every_other).step_by(2) {
        acks.on_received(Time::ZERO, packet(number), None, WINDOW);
    }
    assert_eq!(acks.ranges().count(), RECEIVED_RANGES_MAX);
    let lowest = acks.ranges().last().expect("not empty").start().get();
    for number in 0..lowest - FIRST {
        let number = PacketNumber::new(FIRST + number);
        // Skip the gap directly below the lowest range: it is above the floor, so it still counts
        // as new.
        if number.next().get() != lowest {
            assert_eq!(acks.status(number), PacketStatus::Duplicate, "{number:?}");
        }
    }
}

#[test]
fn duplicate_cutoff_never_decreases_or_exceeds_largest_received() {
    let mut acks = warm();
    acks.raise_floor(PacketNumber::new(FIRST + 10));
    assert_eq!(ranges(&acks), [(11, EAGER_PACKETS)]);
    assert_eq!(
        acks.status(PacketNumber::new(FIRST + 9)),
        PacketStatus::Duplicate
    );
    acks.raise_floor(PacketNumber::new(FIRST + 1_000));
    assert_eq!(ranges(&acks), [(EAGER_PACKETS, EAGER_PACKETS)]);
    assert_eq!(
        acks.status(PacketNumber::new(FIRST + EAGER_PACKETS)),
        PacketStatus::New
    );
    acks.raise_floor(PacketNumber::new(0));
    assert_eq!(
        acks.status(PacketNumber::new(FIRST)),
        PacketStatus::Duplicate,
        "the floor never falls"
    );
}

#[test]
fn ack_packet_numbers_increase() {
    let mut acks = acks();
    assert_eq!(
        [
            acks.take_ack_number(),
            acks.take_ack_number(),
            acks.take_ack_number()
        ],
        [1, 2, 3]
    );
}

#[test]
fn only_first_consecutive_ce_mark_triggers_immediate_ack() {
    let mut acks = warm();
    for (number, is_immediate) in (EAGER_PACKETS..).zip([true, false, false]) {
        let marked = ReceivedPackets {
            ecn: Some(Ecn::Ce),
            ..packet(number)
        };
        acks.on_received(Time::ZERO, marked, None, WINDOW);
        assert_eq!(acks.is_due(Time::ZERO), is_immediate, "packet {number}");
        acks.on_reported();
    }
}

/// Receives one packet every 10 ms on a low-RTT path, and responds after the given milliseconds, or
/// not at all. Returns the ACK delay of each packet in milliseconds.
fn delays(responses: &[Option<u64>]) -> Vec<u128> {
    let mut acks = warm();
    acks.on_data_sent(Time::from_millis(100));
    let exchange = |(number, response): (u64, &Option<u64>)| {
        let now = Time::from_millis(10 * number);
        acks.on_received(now, packet(number), Some(Nanos(50_000)), WINDOW);
        let delay = acks.deadline().expect("an ACK is pending") - now;
        if let Some(after) = response {
            acks.on_data_sent(now + Duration::from_millis(*after));
        }
        acks.on_reported();
        delay.as_millis()
    };
    (EAGER_PACKETS..).zip(responses).map(exchange).collect()
}

#[test]
fn request_response_traffic_extends_ack_delay_until_a_late_response() {
    for lapse in [Some(6), None] {
        let mut responses = [Some(2); 22];
        responses[18] = lapse;
        assert_eq!(
            delays(&responses),
            [&[1; 16][..], &[6; 3], &[1; 3]].concat()
        );
    }
    assert_eq!(delays(&[None; 20]), [1; 20]);
}

#[test]
fn request_response_traffic_detection_restarts_periodically() {
    let cycle = [&[1; 16][..], &[6; 240]].concat();
    assert_eq!(delays(&[Some(2); 512]), cycle.repeat(2));
}

/// Receives a packet, and returns the ranges of the ACK that follows.
fn report(acks: &mut Acks, number: u64, transport: Transport) -> Vec<RangeInclusive<PacketNumber>> {
    acks.on_received(Time::ZERO, packet(number), None, WINDOW);
    let ranges = Vec::from_iter(acks.ranges().take(acks.recent_ranges(transport)));
    acks.on_reported();
    ranges
}

#[test]
fn old_ranges_are_not_repeated() {
    let mut acks = acks();
    for number in (0..100).step_by(2) {
        assert!(report(&mut acks, number, Transport::Udp).len() <= 9);
    }
    let later = Vec::from_iter((99..107).map(|it| report(&mut acks, it, Transport::Udp).len()));
    assert_eq!(later, [8, 7, 6, 5, 4, 4, 4, 4]);
}

proptest::proptest! {
    #[test]
    fn each_packet_is_reported_eight_times_in_any_order(
        numbers in proptest::collection::vec(0..90_u64, 1..60),
    ) {
        for (transport, times) in [(Transport::Udp, 8), (Transport::Tcp, 1)] {
            let (mut acks, mut arrived) = (acks(), Vec::new());
            for &number in &numbers {
                if acks.status(packet(number).number) == PacketStatus::New {
                    arrived.push(packet(number).number);
                    let ranges = report(&mut acks, number, transport);
                    let mut recent = arrived.iter().rev().take(times);
                    assert!(recent.all(|it| ranges.iter().any(|range| range.contains(it))));
                }
            }
        }
    }
}
