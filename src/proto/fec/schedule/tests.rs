use super::*;

fn sent_buffer() -> SendBuffer {
    let mut buffer = SendBuffer::new(1 << 20);
    assert_eq!(buffer.write(&[7; 100_000]), 100_000);
    buffer.take_new(100_000, Offset::MAX);
    buffer
}

/// Runs for a second at 5% loss and an RTT of 160 ms. `event` may change the flight in each
/// millisecond. Returns each packet's time, the bytes that it covers, and those that it carries.
fn packets(event: impl Fn(usize, &mut Flight)) -> Vec<[usize; 3]> {
    let mut flight = Flight {
        now: Time::ZERO,
        acked: Offset::ZERO,
        reported: Offset::ZERO,
        data_end: Offset::ZERO,
        sent: Offset::ZERO,
        rtt: Duration::from_millis(160),
        loss: Some(0.05),
        timeouts: 0,
        is_ack_due: false,
        room: 1_400,
    };
    let (mut schedule, mut sent) = (Schedule::default(), Vec::new());
    let buffer = sent_buffer();
    for millis in 0..1_000 {
        flight.now = Time::from_millis(millis as u64);
        event(millis, &mut flight);
        schedule.update(&flight);
        while let Due::Repair(len) = schedule.poll(&flight, &buffer) {
            sent.push([
                millis,
                range_len(&schedule.take().unwrap().range),
                len - HEADER_BYTES,
            ]);
        }
    }
    sent
}

/// Returns the event that sends messages, each with its time and its size.
fn messages(list: &[(usize, u64)]) -> impl Fn(usize, &mut Flight) {
    move |now, flight| {
        flight.sent = Offset::new(list.iter().filter(|it| it.0 <= now).map(|it| it.1).sum());
        flight.data_end = flight.sent;
    }
}

fn lone_message(event: fn(usize, &mut Flight)) -> Vec<usize> {
    let sent = packets(|now, flight| {
        messages(&[(0, 200)])(now, flight);
        event(now, flight);
    });
    assert!(sent.iter().all(|it| it[1..] == [200, 200]), "{sent:?}");
    Vec::from_iter(sent.iter().map(|it| it[0]))
}

#[test]
fn copies_of_a_lone_message_are_spread() {
    assert_eq!(lone_message(|_, _| ()), [10, 50]);
}

#[test]
fn due_ack_brings_the_first_round_forward() {
    assert_eq!(lone_message(|now, it| it.is_ack_due = now >= 3), [3, 43]);
}

#[test]
fn ack_of_the_data_ends_its_rounds() {
    let ack = |now, it: &mut Flight| it.acked = Offset::new(if now < 30 { 0 } else { 200 });
    assert_eq!(lone_message(ack), [10]);
}

#[test]
fn silent_peer_gets_repair_for_three_timeouts() {
    let times = lone_message(|now, it| it.timeouts = now as u32 / 100);
    assert_eq!(times, [10, 50, 110, 150, 210, 250, 310, 350]);
}

#[test]
fn messages_share_rounds_that_fit_the_larger_one() {
    let sent = packets(messages(&[(0, 400), (20, 16), (40, 16)]));
    assert_eq!(
        sent,
        [[10, 400, 400], [30, 416, 400], [50, 432, 16], [90, 432, 16]]
    );
}

#[test]
fn block_takes_over_the_rounds_of_the_message_before_it() {
    let sent = packets(messages(&[(0, 100), (20, 600)]));
    assert_eq!(sent, [[10, 100, 100], [30, 700, 700], [30, 700, 700]]);
}

#[test]
fn rounds_fit_a_path_whose_mtu_falls() {
    let sent = packets(|now, flight| {
        messages(&[(0, 510)])(now, flight);
        flight.room = if now < 20 { 1_400 } else { 500 };
    });
    assert_eq!(sent, [[10, 510, 510], [50, 510, 480]]);
}

#[test]
fn block_begins_where_the_reports_end() {
    let event = |now, flight: &mut Flight| {
        messages(&[(0, 100_000)])(now, flight);
        flight.reported = Offset::new(30_000);
    };
    let sent = packets(event);
    assert!(
        sent.len() == 11 && sent.iter().all(|it| it[..2] == [10, 70_000]),
        "{sent:?}"
    );
}

#[test]
fn only_unprotected_and_unacknowledged_retransmissions_get_a_copy() {
    let range = |start, end| Offset::new(start)..Offset::new(end);
    let mut schedule = Schedule {
        skipped: range(1_000, 5_000),
        protected: Offset::new(9_000),
        ..Schedule::default()
    };
    for start in [0, 2_000, 4_000, 6_000, 9_000] {
        schedule.on_retransmitted(range(start, start + 500));
    }
    let mut buffer = sent_buffer();
    buffer.on_acked(range(4_000, 4_500));
    let copies = Vec::from_iter(std::iter::from_fn(|| schedule.take_copy(400, &buffer)));
    let expected = [
        (2_000, 2_400),
        (2_400, 2_500),
        (9_000, 9_400),
        (9_400, 9_500),
    ];
    assert_eq!(copies, expected.map(|it| range(it.0, it.1)));
}
