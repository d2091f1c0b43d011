//! The `Info::limited_by_*` counters, which record what limited a sender and for how long.

use std::time::Duration;

use aqueduct::config::Config;
use aqueduct::protocol::congestion::Congestion;
use aqueduct::protocol::connection::Info;
use aqueduct::sim::apps::{Ending, Transfer};
use aqueduct::sim::{Bottleneck, ConnectionKey, Link};

use crate::sim::{Pair, ms, secs};

/// Returns a path of 50 Mbit/s and 20 ms RTT whose queue absorbs the overshoot of slow start.
fn path(seed: u64) -> Pair {
    let link = Link::new()
        .rate_bits(50_000_000)
        .queue_bytes(1_000_000)
        .delay(ms(10));
    Pair::new(seed, link)
}

fn info(pair: &Pair, key: ConnectionKey) -> Info {
    pair.sim.info(key).expect("the connection is there")
}

/// Returns `part / whole` in thousandths.
fn permille(part: Duration, whole: Duration) -> u128 {
    part.as_nanos() * 1_000 / whole.as_nanos()
}

/// Returns the four `limited_by_*` counters, which add up to the total time spent sending.
fn limited_times(info: &Info) -> [Duration; 4] {
    [
        info.limited_by_application,
        info.limited_by_window,
        info.limited_by_cwnd,
        info.limited_by_pacing,
    ]
}

#[test]
fn slow_writer_is_application_limited() {
    let mut pair = path(1);
    pair.listen(|| Transfer::sink().expecting(1));
    let trickle = Transfer::send(200_000)
        .label(1)
        .writes_of(2_000)
        .writes_every(ms(50));
    let key = pair.connect(trickle);
    pair.sim.run_for(ms(4_020));
    let info = info(&pair, key);
    println!("{info:?}");
    // After the handshake, which takes one RTT, only the application limited the sender.
    let sending = info.time_sending;
    assert!(sending <= secs(4) && sending > ms(3_999), "{sending:?}");
    assert_eq!(limited_times(&info), [sending, ms(0), ms(0), ms(0)]);
    assert_eq!(
        info.delivery_rate, None,
        "an application-limited flow gives no rate sample"
    );
}

#[test]
fn stalled_reader_makes_sender_window_limited() {
    let mut pair = path(2);
    pair.listen(|| Transfer::sink().reads_after(secs(3)).expecting(2));
    let key = pair.connect(Transfer::send(20_000_000).label(2));
    pair.sim.run_for(ms(2_500));
    let info = info(&pair, key);
    println!("{info:?}");
    assert_eq!(info.limited_by_application, ms(0));
    // The receive window takes a few RTTs to fill.
    assert!(permille(info.limited_by_window, info.time_sending) >= 900);
}

/// Runs a bulk transfer, and returns how long cwnd and pacing limited it between 3 s and 8 s.
fn bulk(mut pair: Pair, congestion: Congestion) -> (Duration, Duration) {
    pair.listen(|| Transfer::sink().expecting(3));
    let config = Config::default().with_congestion(congestion);
    let app = Transfer::send(u64::MAX / 4).label(3);
    let key = pair.sim.connect(pair.client, pair.server, config, app);
    // This time covers the handshake and the four RTTs that slow start needs to fill the path.
    pair.sim.run_for(ms(100));
    // Each early flight is paced over a quarter of an RTT. Without pacing, `paced` would be zero.
    let paced = info(&pair, key).limited_by_pacing;
    assert!(paced > ms(5), "slow start is paced: {paced:?}");
    // Wait for the peer's receive window to grow.
    pair.sim.run_for(ms(2_900));
    let before = info(&pair, key);
    pair.sim.run_for(secs(5));
    let info = info(&pair, key);
    println!("{info:?}");
    let cwnd = info.limited_by_cwnd - before.limited_by_cwnd;
    let pacing = info.limited_by_pacing - before.limited_by_pacing;
    assert!(cwnd + pacing >= ms(4_950), "{cwnd:?} and {pacing:?}");
    assert!(before.limited_by_pacing > ms(50), "slow start is paced");
    assert_eq!(info.limited_by_application, ms(0));
    // The estimated delivery rate is within a few percent of 50 Mbit/s.
    let rate = info.delivery_rate.expect("a path in full use");
    assert!(
        (5_900_000..=6_400_000).contains(&rate),
        "{rate} bytes a second"
    );
    (cwnd, pacing)
}

/// With a full queue, ACKs arrive no faster than the pacing rate, so cwnd is the limit.
#[test]
fn cubic_bulk_transfer_is_cwnd_limited() {
    let (cwnd, pacing) = bulk(path(3), Congestion::Cubic);
    assert!(cwnd > ms(4_000), "{cwnd:?} and {pacing:?}");
}

/// ACKs arrive in bursts. After each burst, the sender is limited first by pacing and then by cwnd.
#[test]
fn ack_bursts_make_sender_cwnd_and_pacing_limited() {
    let mut pair = path(3);
    let bursty = Bottleneck::new().rate_bits(50_000_000);
    let bursty = pair.sim.add_bottleneck(bursty.bursts_every(ms(10)));
    let (server, client) = (pair.server, pair.client);
    pair.sim
        .change_link(server, client, move |link| link.through(bursty));
    let (cwnd, pacing) = bulk(pair, Congestion::Cubic);
    assert!(
        cwnd > ms(500) && pacing > ms(500),
        "{cwnd:?} and {pacing:?}"
    );
}

/// BBR keeps the queue empty, so its pacing rate is the limit.
#[test]
fn bbr_bulk_transfer_is_pacing_limited() {
    let (cwnd, pacing) = bulk(path(3), Congestion::Bbr);
    assert!(pacing > ms(4_500), "{cwnd:?} and {pacing:?}");
}

/// The transfer is limited first by the receive window and later by the application.
#[test]
fn stats_split_sending_time_by_limiting_factor() {
    let mut pair = path(4);
    pair.listen(|| Transfer::sink().reads_after(secs(2)).expecting(4));
    // The receive window blocks the sender until the reader starts after 2 s. The sender then
    // finishes and stays idle.
    let key = pair.connect(Transfer::send(3_000_000).label(4).ending(Ending::Stay));
    pair.sim.run_for(ms(1_900));
    let stalled = info(&pair, key);
    pair.sim.run_for(secs(8));
    let done = info(&pair, key);
    println!("{stalled:?}\n{done:?}");
    assert_eq!(done.bytes_acked, 3_000_000);
    assert!(stalled.limited_by_window >= ms(1_500));
    let waited = done.limited_by_window - stalled.limited_by_window;
    assert!(waited <= secs(2), "{waited:?}");
    // 3 MB take 0.5 s, so the sender has been idle since 3.5 s at the latest.
    let idle = done.limited_by_application - stalled.limited_by_application;
    assert!(idle >= ms(6_000), "{idle:?}");
    let sum: Duration = limited_times(&done).into_iter().sum();
    assert!(sum <= done.time_sending);
    assert!(
        done.time_sending - sum <= ms(1),
        "the four counters cover all sending time"
    );
}

#[test]
fn sending_time_counter_stops_once_all_data_is_acked() {
    let mut pair = path(5);
    pair.listen(|| Transfer::sink().expecting(5).ending(Ending::Stay));
    let key = pair.connect(Transfer::send(500_000).label(5).ending(Ending::Shutdown));
    pair.sim.run_for(secs(3));
    let first = info(&pair, key);
    pair.sim.run_for(secs(3));
    let second = info(&pair, key);
    assert!(first.time_sending < secs(2), "{:?}", first.time_sending);
    assert_eq!(first.time_sending, second.time_sending);
    assert_eq!(limited_times(&first), limited_times(&second));
}
