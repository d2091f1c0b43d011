//! Stream reassembly for every arrival order of five segments and a FIN, with duplicates and
//! overlaps.

use std::fmt::Write;

use crate::sim::scripts::runner;
use aqueduct_testkit::tier;

/// Returns all permutations of `0..count`.
fn orders(count: usize) -> Vec<Vec<usize>> {
    if count == 0 {
        return vec![Vec::new()];
    }
    let mut all = Vec::new();
    for order in orders(count - 1) {
        for position in 0..count {
            let mut longer = order.clone();
            longer.insert(position, count - 1);
            all.push(longer);
        }
    }
    all
}

/// Delivers 100-byte segments in `order`, and returns the number of packets sent in response.
/// Segment 5 is a FIN without data.
fn deliver(order: &[usize]) -> usize {
    let has_fin = order.contains(&5);
    let mut text = String::from("listen\n0.0 < S\n> SA\n0.1 < P cookie\nignore A\nignore D\n");
    for (position, segment) in order.iter().enumerate() {
        let (begin, number) = (segment * 100, segment + 1);
        let end = if *segment == 5 { begin } else { begin + 100 };
        let fin = if *segment == 5 { "F" } else { "" };
        let repeated = order[..position].contains(segment);
        // A repeated segment is a retransmission, so it gets a new packet number.
        let number = if repeated { 20 + position } else { number };
        let at = 0.2 + 0.001 * position as f64;
        writeln!(
            text,
            "{at:.3} < D {begin}:{end} {fin} pn {number} tracked 0"
        )
        .expect("a string");
    }
    text.push_str("+0.1 quiet\nread 500\n");
    text.push_str(if has_fin {
        "read = eof\nread = eof\n"
    } else {
        "read = blocked\n"
    });
    text.push_str(if has_fin {
        "state CLOSE_WAIT\n"
    } else {
        "state ESTABLISHED\n"
    });
    match runner::run(&text) {
        Ok(report) => report.emitted,
        Err(failure) => panic!("order {order:?}: {failure}\n{text}"),
    }
}

#[test]
fn every_segment_order_yields_same_stream() {
    let all = orders(5);
    assert_eq!(all.len(), 120);
    let acks = all
        .iter()
        .map(|order| deliver(order))
        .max()
        .expect("orders");
    println!("120 orders, at most {acks} packets in response");
    assert!(acks <= 5 + 3, "one acknowledgement a segment at most");
}

#[test]
fn every_segment_and_fin_order_yields_same_stream() {
    let all = orders(6);
    assert_eq!(all.len(), 720);
    let acks = all
        .iter()
        .map(|order| deliver(order))
        .max()
        .expect("orders");
    println!("720 orders, at most {acks} packets in response");
    assert!(acks <= 6 + 3);
}

#[test]
fn duplicate_at_any_position_yields_same_stream() {
    let mut cases = 0;
    for order in orders(6).into_iter().step_by(tier(7, 1)) {
        for position in 1..=6 {
            for copied in [order[0], order[position - 1]] {
                let mut longer = order.clone();
                longer.insert(position, copied);
                deliver(&longer);
                cases += 1;
            }
        }
    }
    println!("{cases} orders with a copy");
}

/// Delivers sequences of three ranges of an 80-byte stream, and verifies the bytes read. The full
/// tier delivers every such sequence.
#[test]
fn overlapping_segments_yield_consistent_stream() {
    let ranges: Vec<(usize, usize)> = (0..8)
        .flat_map(|begin| (begin + 1..=8).map(move |end| (begin, end)))
        .collect();
    assert_eq!(ranges.len(), 36);
    let mut cases = 0;
    for first in ranges.iter().step_by(tier(5, 1)) {
        for second in &ranges {
            for third in &ranges {
                overlap(&[*first, *second, *third]);
                cases += 1;
            }
        }
    }
    assert_eq!(cases, tier(10_368, 46_656));
    println!("{cases} overlaps");
}

fn overlap(ranges: &[(usize, usize)]) {
    let mut text = String::from("listen\n0.0 < S\n> SA\n0.1 < P cookie\nignore A\n");
    let mut covered = [false; 9];
    for (number, (begin, end)) in ranges.iter().enumerate() {
        covered[*begin..*end].fill(true);
        let (begin, end) = (begin * 10, end * 10);
        writeln!(text, "+0.001 < D {begin}:{end} pn {} tracked 0", number + 1).expect("a string");
    }
    let readable = covered
        .iter()
        .position(|is_there| !is_there)
        .expect("the ninth")
        * 10;
    if readable > 0 {
        writeln!(text, "read {readable}").expect("a string");
    }
    text.push_str("read = blocked\n+0.1 quiet\n");
    if let Err(failure) = runner::run(&text) {
        panic!("{ranges:?}: {failure}\n{text}");
    }
}

/// The stream has more gaps than the receiver can track as ACK ranges, yet all data arrives.
#[test]
fn more_gaps_than_ack_ranges_do_not_deadlock() {
    let mut text = String::from("listen\n0.0 < S\n> SA\n0.1 < P cookie\nignore A\n");
    for segment in 0..300 {
        let (number, at) = (2 * segment + 2, 20 * segment + 10);
        writeln!(text, "+0.001 < D {at}:{} H pn {number} tracked 0", at + 10).expect("a string");
    }
    // Fill the gaps using new packet numbers, because the old ones are no longer tracked.
    for segment in 0..300 {
        let (number, at) = (700 + segment, 20 * segment);
        writeln!(text, "+0.001 < D {at}:{} pn {number} tracked 0", at + 10).expect("a string");
    }
    text.push_str("read 6000\nread = blocked\n+1 quiet\n");
    // A packet number below the tracked range counts as a duplicate, even with new data.
    text.push_str("< D 6000:6010 pn 3\nread = blocked\n+0.001 < D 6000:6010 pn 1001\nread 10\n");
    runner::run(&text).unwrap_or_else(|failure| panic!("{failure}"));
}
