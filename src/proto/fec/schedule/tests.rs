use super::*;
use crate::fec::format::HEADER_BYTES;
use crate::wire::range_len;

/// Runs for a second at 5% loss and an RTT of 160 ms. `event` may change the flight in each
/// millisecond. Returns each packet's time, the bytes that it covers, and those that it carries.
fn packets(codes: Codes, event: impl Fn(usize, &mut Flight)) -> Vec<[usize; 3]> {
    let mut flight = Flight {
        now: Time::ZERO,
        acked: Offset::ZERO,
        data_end: Offset::ZERO,
        sent: Offset::ZERO,
        rtt: Duration::from_millis(160),
        loss: 0.05,
        timeouts: 0,
        is_ack_due: false,
        codes,
        room: 1_400,
    };
    let (mut schedule, mut sent) = (Schedule::default(), Vec::new());
    for millis in 0..1_000 {
        flight.now = Time::from_millis(millis as u64);
        event(millis, &mut flight);
        schedule.update(&flight);
        while let Due::Repair(len) = schedule.poll(&flight, |it| vec![7; range_len(&it)]) {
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

fn lone_message(codes: Codes, event: fn(usize, &mut Flight)) -> Vec<usize> {
    let sent = packets(codes, |now, flight| {
        messages(&[(0, 200)])(now, flight);
        event(now, flight);
    });
    assert!(sent.iter().all(|it| it[1..] == [200, 200]), "{sent:?}");
    Vec::from_iter(sent.iter().map(|it| it[0]))
}

#[test]
fn copies_of_a_lone_message_are_spread_only_with_the_sliding_code() {
    assert_eq!(lone_message(Codes::Sliding, |_, _| ()), [10, 50]);
    assert_eq!(lone_message(Codes::Block, |_, _| ()), [10, 10]);
}

#[test]
fn due_ack_brings_the_first_round_forward() {
    assert_eq!(
        lone_message(Codes::Sliding, |now, it| it.is_ack_due = now >= 3),
        [3, 43]
    );
}

#[test]
fn ack_of_the_data_ends_its_rounds() {
    let ack = |now, it: &mut Flight| it.acked = Offset::new(if now < 30 { 0 } else { 200 });
    assert_eq!(lone_message(Codes::Sliding, ack), [10]);
}

#[test]
fn silent_peer_gets_repair_for_three_timeouts() {
    let times = lone_message(Codes::Sliding, |now, it| it.timeouts = now as u32 / 100);
    assert_eq!(times, [10, 50, 110, 150, 210, 250, 310, 350]);
}

#[test]
fn messages_share_rounds_that_fit_the_larger_one() {
    let sent = packets(Codes::Sliding, messages(&[(0, 400), (20, 16), (40, 16)]));
    assert_eq!(
        sent,
        [[10, 400, 400], [30, 416, 400], [50, 432, 16], [90, 432, 16]]
    );
}

#[test]
fn block_takes_over_the_rounds_of_the_message_before_it() {
    let sent = packets(Codes::Sliding, messages(&[(0, 100), (20, 600)]));
    assert_eq!(sent, [[10, 100, 100], [30, 700, 700], [30, 700, 700]]);
}

#[test]
fn rounds_fit_a_path_whose_mtu_falls() {
    let sent = packets(Codes::Sliding, |now, flight| {
        messages(&[(0, 510)])(now, flight);
        flight.room = if now < 20 { 1_400 } else { 500 };
    });
    assert_eq!(sent, [[10, 510, 510], [50, 510, 480]]);
}
