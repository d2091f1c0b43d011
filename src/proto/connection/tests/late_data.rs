//! A receiver probes when incoming data stops unexpectedly.

use std::time::Duration;

use crate::config::Config;
use crate::connection::tests::Pair;
use crate::reach::late_data::SILENCE_LONG;
use crate::time::Timer;
use crate::wire::{Body, decode};

const LIMIT: u32 = 256 << 10;

/// Returns a pair with fixed windows, so that window tuning sends no PROBEs for RTT samples.
fn pair() -> Pair {
    let config = Config::default().with_idle_probe(None);
    Pair::open(config.with_receive_window(LIMIT))
}

/// Returns the lengths of the server's PROBEs, from index `since` of `pair.sent` on.
fn probes(pair: &Pair, since: usize) -> Vec<usize> {
    let sent = &pair.sent[since..];
    let probes = sent.iter().filter(|(_, to_server, bytes)| {
        let packet = decode(bytes).expect("a valid packet");
        !to_server && matches!(packet.body, Body::Probe(_))
    });
    probes.map(|(_, _, bytes)| bytes.len()).collect()
}

/// Makes the client write `bytes`, and drops its packets starting at the DATA packet whose position
/// is `cut`. Returns the index in `pair.sent` at which that upload starts.
fn cut_upload(pair: &mut Pair, bytes: usize, cut: usize) -> usize {
    // First transfer the sixteen packets that are required before a probe.
    pair.client.write(&[7; 30_000]).expect("buffer space");
    pair.run_for(Duration::from_millis(500));
    crate::connection::tests::read_all(pair.server());
    let since = pair.sent.len();
    let mut left = cut;
    pair.filter = Box::new(move |_, to_server, packet| {
        let is_data = to_server && matches!(packet.body, Body::Data(_));
        left = left.saturating_sub(usize::from(is_data));
        !to_server || left > 0
    });
    pair.client.write(&vec![7; bytes]).expect("buffer space");
    since
}

#[test]
fn receiver_probes_one_rtt_after_data_stops_mid_transfer() {
    let mut pair = pair();
    let since = cut_upload(&mut pair, 40_000, 5);
    let begin = pair.now;
    // The one-way delay is 10 ms, and pacing spreads the packets over up to 4 ms.
    pair.run_for(Duration::from_millis(10 + 4));
    // The probe is due one RTT after the last packet arrived.
    let data = pair.sent[since..].iter().filter(|(_, to_server, bytes)| {
        *to_server && matches!(decode(bytes).expect("a packet").body, Body::Data(_))
    });
    let last_sent = data.map(|(at, ..)| *at).nth(3).expect("four arrive");
    let due = last_sent + Duration::from_millis(10 + 20);
    pair.run_for(due - pair.now - Duration::from_micros(10));
    assert_eq!(probes(&pair, since), [0_usize; 0]);
    pair.run_for(Duration::from_micros(20));
    let lengths = probes(&pair, since);
    assert_eq!(
        lengths,
        [548],
        "padded, so that the response may carry data"
    );
    // The probe timeout repeats the unanswered probe, with backoff.
    pair.run_for(Duration::from_secs(20));
    let lengths = probes(&pair, since);
    assert!(lengths.len() <= 1 + 2 * 10, "{lengths:?}");
    assert!(lengths.iter().all(|len| *len == 548), "{lengths:?}");
    assert!(pair.now > begin);
}

/// The peer's initial window has fewer than `PACKETS_MIN` packets. The receiver must still probe
/// eventually, because the peer may be sending to a port that the NAT has dropped.
#[test]
fn receiver_eventually_probes_if_data_stops_in_first_flight() {
    let mut pair = pair();
    let since = pair.sent.len();
    let mut left = 6;
    pair.filter = Box::new(move |_, to_server, packet| {
        let is_data = to_server && matches!(packet.body, Body::Data(_));
        left -= i32::from(is_data && left > 0);
        !to_server || left > 0
    });
    pair.client.write(&[7; 100_000]).expect("buffer space");
    pair.run_for(SILENCE_LONG);
    assert_eq!(
        probes(&pair, since),
        [0_usize; 0],
        "the peer gets time to probe first"
    );
    pair.run_for(Duration::from_millis(20));
    assert_eq!(probes(&pair, since), [548]);
}

#[test]
fn receiver_does_not_probe_after_fully_delivered_write() {
    let mut pair = pair();
    let since = pair.sent.len();
    for _ in 0..50 {
        pair.client.write(&[7; 5_000]).expect("buffer space");
        pair.run_for(Duration::from_millis(100));
        let timers: Vec<_> = pair.server().timers.iter().map(|due| due.why).collect();
        assert!(!timers.contains(&Timer::Silence), "{timers:?}");
        crate::connection::tests::read_all(pair.server());
    }
    assert_eq!(probes(&pair, since), [0_usize; 0]);
}

/// A receiver whose own window is closed expects no data, so it does not probe.
#[test]
fn receiver_does_not_probe_while_its_window_is_closed() {
    let mut pair = pair();
    let since = pair.sent.len();
    let bytes = usize::try_from(LIMIT).expect("a small number") * 2;
    pair.client.write(&vec![7; bytes]).expect("buffer space");
    pair.run_for(Duration::from_secs(30));
    assert_eq!(probes(&pair, since), [0_usize; 0]);
    // When the window opens and data arrives, no probe is needed either.
    let all = u64::try_from(bytes).expect("a small number");
    while pair.server().buffers.receiver.rcv_nxt().get() < all {
        crate::connection::tests::read_all(pair.server());
        pair.run_for(Duration::from_millis(100));
    }
    assert_eq!(probes(&pair, since), [0_usize; 0]);
    // When the window opens and no data arrives, the receiver probes.
    crate::connection::tests::read_all(pair.server());
    pair.client.write(&vec![7; bytes]).expect("buffer space");
    pair.run_for(Duration::from_secs(3));
    pair.filter = Box::new(|_, to_server, _| !to_server);
    let since = pair.sent.len();
    crate::connection::tests::read_all(pair.server());
    pair.run_for(Duration::from_millis(30));
    assert_eq!(probes(&pair, since), [548]);
}

/// A sender with a window of one or two packets pauses in every round trip. Most of these pauses
/// must not cause a probe.
#[test]
fn probes_are_rare_relative_to_data_packets() {
    let mut pair = pair();
    let since = pair.sent.len();
    // Losing two packets in three keeps the window tiny, while more data is always queued.
    let mut number = 0_usize;
    pair.client.write(&vec![7; 200_000]).expect("buffer space");
    pair.filter = Box::new(move |_, to_server, packet| {
        if !to_server || !matches!(packet.body, Body::Data(_)) {
            return true;
        }
        number += 1;
        number.is_multiple_of(3)
    });
    pair.run_for(Duration::from_secs(60));
    let data = pair.server().acks.packets();
    let count = probes(&pair, since).len();
    println!("{count} probes, {data} packets");
    assert!(u64::try_from(count).expect("a small number") <= 2 + data / 16 * 2);
}
