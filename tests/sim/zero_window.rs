//! Flow control with readers that are slow or stalled.

use std::time::Duration;

use aqueduct::config::Config;
use aqueduct::sim::apps::{Ending, Transfer};
use aqueduct::sim::{ConnectionKey, Link};

use crate::sim::{Pair, ms, secs};

fn pair_with_window(
    window: u32,
    reader: impl Fn() -> Transfer + 'static,
    bytes: u64,
) -> (Pair, ConnectionKey) {
    let mut pair = Pair::new(
        1,
        Link::new()
            .rate_bits(50_000_000)
            .queue_bytes(100_000)
            .delay(ms(10)),
    );
    // Without the idle probe, only zero-window probes can recover these connections.
    let config = Config::default().with_idle_probe(None);
    let server = config.clone().with_receive_window(window);
    pair.sim.listen(pair.server, server, reader);
    let writer = Transfer::send(bytes).label(3);
    let key = pair.sim.connect(pair.client, pair.server, config, writer);
    (pair, key)
}

/// The reader stalls for a minute. New data arrives about one RTT after it resumes.
#[test]
fn stalled_reader_receives_all_data() {
    let reader = || Transfer::sink().reads_after(secs(60)).expecting(3);
    let (mut pair, key) = pair_with_window(65_536, reader, 500_000);
    pair.sim.run_for(secs(50));
    assert_eq!(pair.sim.bytes_delivered(), 0);
    let stalled = pair.sim.link_stats(pair.client, pair.server).entered;
    println!("{stalled} datagrams before and in 50 s of a closed window");
    assert!(
        pair.sim
            .run_until(secs(20), |sim| sim.bytes_delivered() > 65_536)
    );
    let waited =
        pair.sim.now() - (pair.sim.report(pair.peer(key)).opened_at.expect("open") + secs(60));
    assert!(waited < ms(30), "{waited:?} from reading to new data");
    pair.run_to_close(key, secs(60));
    assert!(pair.sim.is_delivered(key));
}

/// The window update is lost, so the sender learns of the open window through a zero-window probe.
#[test]
fn window_probe_recovers_lost_window_update() {
    let reader = || Transfer::sink().reads_after(secs(5)).expecting(3);
    let (mut pair, key) = pair_with_window(65_536, reader, 500_000);
    let (client, server) = (pair.client, pair.server);
    pair.sim.run_for(ms(4_900));
    pair.sim.partition_one_way(server, client);
    pair.sim.run_for(ms(600));
    pair.sim.heal(client, server);
    pair.run_to_close(key, secs(60));
    assert!(pair.sim.is_delivered(key));
}

/// A connection survives an hour of zero window as long as the peer acknowledges the probes.
#[test]
fn connection_survives_hour_of_zero_window() {
    let reader = || Transfer::sink().reads_after(secs(3_600)).expecting(3);
    let (mut pair, key) = pair_with_window(16_384, reader, 200_000);
    pair.sim.run_for(secs(3_599));
    assert_eq!(pair.sim.report(key).failure, None);
    let probes = pair.sim.link_stats(pair.client, pair.server).entered;
    assert!(
        probes < 110,
        "{probes} datagrams in an hour: probes back off to a minute"
    );
    pair.run_to_close(key, secs(60));
    assert!(pair.sim.is_delivered(key));
}

/// Silly window avoidance: reading single bytes does not cause single-byte segments.
#[test]
fn single_byte_reads_cause_no_tiny_segments() {
    let reader = || Transfer::sink().reads_of(1).reads_every(ms(1)).expecting(3);
    let (mut pair, key) = pair_with_window(16_384, reader, 40_000);
    assert!(
        pair.sim
            .run_until(secs(60), |sim| sim.bytes_delivered() == 40_000)
    );
    let data = pair.sim.link_stats(pair.client, pair.server);
    println!("40,000 bytes read one by one: {} datagrams", data.entered);
    // Allows for 28 full segments, each preceded by a few window probes.
    assert!(data.entered < 28 * 6, "{} datagrams", data.entered);
    let _ = key;
}

#[test]
fn slow_reader_gets_every_byte_for_any_window_and_read_size() {
    let mut cases = 0;
    for window in [2_400, 5_000, 20_000, 262_144] {
        for (of, every) in [(100, 1), (1_000, 3), (7_777, 20), (16_384, 200)] {
            let reader = move || {
                Transfer::sink()
                    .reads_of(of)
                    .reads_every(ms(every))
                    .expecting(3)
            };
            let (mut pair, key) = pair_with_window(window, reader, 60_000);
            pair.run_to_close(key, secs(120));
            assert!(pair.sim.is_delivered(key), "{window} {of} {every}");
            cases += 1;
        }
    }
    println!("{cases} slow readers");
}

/// Starts a connection on which both sides write 2 MB, and read only after `reads_after`.
fn two_writers(reads_after: Duration) -> (Pair, ConnectionKey) {
    let mut pair = Pair::new(2, Link::new().rate_bits(50_000_000).delay(ms(10)));
    let app = move |mine, theirs| {
        let app = Transfer::send(2_000_000).label(mine).expecting(theirs);
        app.reads_after(reads_after).ending(Ending::Shutdown)
    };
    pair.listen(move || app(1, 2));
    let key = pair.connect(app(2, 1));
    (pair, key)
}

/// Both sides write until all buffers are full. The transfer completes once they start reading.
#[test]
fn mutually_blocked_writers_finish_after_they_start_reading() {
    let (mut pair, key) = two_writers(secs(10));
    pair.run_to_close(key, secs(60));
    assert!(pair.sim.is_delivered(key) && pair.sim.is_delivered(pair.peer(key)));
}

/// Two zero windows must not cause an endless exchange of ACKs (ESP-IDF #2425).
#[test]
fn two_zero_windows_cause_no_ack_loop() {
    let (mut pair, key) = two_writers(secs(600));
    pair.sim.run_for(secs(5));
    let ways = [(pair.client, pair.server), (pair.server, pair.client)];
    let sent = |pair: &Pair| ways.map(|(from, to)| pair.sim.link_stats(from, to).entered);
    let before = sent(&pair);
    pair.sim.run_for(secs(590));
    for (before, after) in before.into_iter().zip(sent(&pair)) {
        // Each side sends about 30 probes with jitter, and acknowledges as many.
        assert!(after - before < 70, "{} datagrams", after - before);
    }
    pair.run_to_close(key, secs(120));
    assert!(pair.sim.is_delivered(key) && pair.sim.is_delivered(pair.peer(key)));
}
