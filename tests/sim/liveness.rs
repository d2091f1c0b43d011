//! With default settings, an idle connection survives a silent peer, and fails only on evidence
//! that the peer is gone.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use aqueduct::config::Config;
use aqueduct::error::CloseReason;
use aqueduct::protocol::time::Time;
use aqueduct::sim::apps::{Ending, Transfer};
use aqueduct::sim::{ConnectionKey, Fate, Link, seeds};

use crate::sim::{Pair, ms, secs};

/// Connects, sends a request of 100 bytes that gets no response, and runs for `time`.
fn waiting_pair(seed: u64, config: Config, time: Duration) -> (Pair, ConnectionKey) {
    let mut pair = Pair::new(seed, Link::new().delay(ms(10)));
    let sink = || Transfer::sink().ending(Ending::Stay);
    pair.sim.listen(pair.server, config.clone(), sink);
    let app = Transfer::send(100).ending(Ending::Stay);
    let key = pair.sim.connect(pair.client, pair.server, config, app);
    pair.sim.run_for(time);
    assert!(pair.sim.is_delivered(key));
    (pair, key)
}

/// Returns a configuration that does not wait for a firewall to stop rejecting packets.
fn failing_fast() -> Config {
    Config::default().with_unreachable_timeout(ms(1))
}

/// Records when the client sends, and applies `fate` to its packets.
fn record_sends(pair: &mut Pair, fate: fn() -> Fate) -> Rc<RefCell<Vec<Time>>> {
    let times = Rc::new(RefCell::new(Vec::new()));
    let recorded = times.clone();
    pair.sim.filter(pair.client, pair.server, move |passing| {
        recorded.borrow_mut().push(passing.now);
        fate()
    });
    times
}

fn gaps(times: &RefCell<Vec<Time>>) -> Vec<Duration> {
    times.borrow().windows(2).map(|it| it[1] - it[0]).collect()
}

/// Returns how long it takes until the connection fails, and why it does.
fn time_to_failure(pair: &mut Pair, key: ConnectionKey) -> (Duration, CloseReason) {
    let begin = pair.sim.now();
    let has_failed = pair
        .sim
        .run_until(secs(3_600), |sim| sim.report(key).failure.is_some());
    assert!(has_failed, "the connection is still open after an hour");
    let reason = pair.sim.report(key).failure.clone().expect("it failed");
    (pair.sim.now() - begin, reason)
}

#[test]
fn idle_connection_probes_about_every_15_seconds() {
    for seed in seeds(1, 5) {
        let (mut pair, _) = waiting_pair(seed, Config::default(), secs(60));
        let times = record_sends(&mut pair, || Fate::Pass);
        pair.sim.run_for(secs(3_600));
        let mut gaps = gaps(&times);
        gaps.sort();
        // If both sides probe at once, the client also sends an ACK soon after its own probe.
        // Ignore those short gaps.
        gaps.retain(|gap| *gap > ms(50));
        let (least, most) = (gaps[0], gaps[gaps.len() - 1]);
        assert!(
            least >= secs(15) && most <= ms(16_700),
            "{least:?} to {most:?}"
        );
        assert!(most - least > secs(1), "no jitter: {least:?} to {most:?}");
        assert!(times.borrow().len() < 270, "{}", times.borrow().len());
    }
}

#[test]
fn idle_probes_keep_nat_mapping_alive() {
    let (mut pair, key) = waiting_pair(1, Config::default(), secs(1));
    let last_out = Rc::new(Cell::new(pair.sim.now()));
    let refreshed = last_out.clone();
    pair.sim.filter(pair.client, pair.server, move |passing| {
        refreshed.set(passing.now);
        Fate::Pass
    });
    pair.sim.filter(pair.server, pair.client, move |passing| {
        assert!(
            passing.now - last_out.get() < secs(20),
            "the mapping expired"
        );
        Fate::Pass
    });
    pair.sim.run_for(secs(3_600));
    let peer = pair.peer(key);
    assert_eq!(pair.sim.with(peer, |io| io.write(&[1; 10])), Some(Ok(10)));
    pair.sim.run_for(ms(50));
    assert!(pair.sim.is_delivered(peer));
}

#[test]
fn a_reader_notices_a_killed_or_restarted_peer() {
    // The probe interval grows while a request waits for its response, so detection takes longer.
    for (waited, limit) in [
        (ms(100), ms(1_300)),
        (secs(5), secs(5)),
        (secs(600), secs(17)),
    ] {
        for (restarts, expected) in [(false, CloseReason::Gone), (true, CloseReason::Forgotten)] {
            let (mut pair, key) = waiting_pair(2, failing_fast(), waited);
            match restarts {
                true => pair.sim.restart(pair.server),
                false => pair.sim.kill(pair.server),
            }
            let (took, reason) = time_to_failure(&mut pair, key);
            assert_eq!(reason, expected);
            assert!(took <= limit, "{took:?} after waiting {waited:?}");
        }
    }
}

#[test]
fn a_server_notices_a_killed_client() {
    let (mut pair, key) = waiting_pair(3, failing_fast(), secs(100));
    let peer = pair.peer(key);
    pair.sim.kill(pair.client);
    let (took, reason) = time_to_failure(&mut pair, peer);
    assert_eq!(reason, CloseReason::Gone);
    assert!(took <= secs(17), "{took:?}");
}

#[test]
fn unanswered_idle_probes_back_off_without_closing() {
    let config = Config::default().with_user_timeout(Some(secs(5)));
    let (mut pair, client) = waiting_pair(4, config, secs(60));
    // Observe the server, because a client also sends the probes of failover.
    let key = pair.peer(client);
    std::mem::swap(&mut pair.client, &mut pair.server);
    let times = record_sends(&mut pair, || Fate::Drop);
    pair.sim.partition_one_way(pair.server, pair.client);
    for _ in 0..24 {
        pair.sim.run_for(secs(3_600));
        let info = pair.sim.info(key).expect("it is open");
        assert!(info.packets_in_flight <= 34, "{info:?}");
        let info = pair.sim.info(client).expect("it is open");
        assert!(info.packets_in_flight <= 34, "{info:?}");
    }
    let gaps = gaps(&times);
    assert!(gaps[0] >= secs(1) && gaps[0] < secs(2), "{:?}", &gaps[..8]);
    assert!(
        gaps[7..]
            .iter()
            .all(|gap| (secs(53)..secs(68)).contains(gap))
    );

    // New data gets the whole user timeout. Its retransmissions do not inherit the backoff of the
    // unanswered idle probes.
    assert_eq!(pair.sim.with(key, |io| io.write(&[1; 10])), Some(Ok(10)));
    pair.sim.run_for(ms(100));
    pair.sim.unfilter(pair.client, pair.server);
    pair.sim.heal(pair.client, pair.server);
    pair.sim.run_for(secs(1));
    assert!(pair.sim.is_delivered(key));
    assert_eq!(pair.sim.report(key).failure, None);
}

#[test]
fn unanswered_probes_do_not_trigger_user_timeout() {
    let config = Config::default()
        .with_user_timeout(Some(secs(5)))
        .with_idle_probe(None);
    let mut pair = Pair::new(5, Link::new().delay(ms(10)).rate_bits(10_000_000));
    pair.listen(|| Transfer::send(10_000_000));
    let app = Transfer::sink().ending(Ending::Stay);
    let key = pair.sim.connect(pair.client, pair.server, config, app);
    pair.sim.run_for(secs(1));
    // Pause the sender. Data then stops in mid-transfer, which makes the reader send probes.
    pair.sim.pause(pair.server, secs(600));
    pair.sim.run_for(secs(590));
    let info = pair.sim.info(key).expect("it is open");
    assert!(
        info.pto_count > 10 && info.packets_in_flight <= 34,
        "{info:?}"
    );
    pair.sim.run_for(secs(60));
    let report = pair.sim.report(key);
    assert_eq!((report.read, &report.failure), (10_000_000, &None));
}

#[test]
fn a_paused_peer_does_not_inflate_the_rtt() {
    let (mut pair, key) = waiting_pair(6, Config::default(), secs(60));
    pair.sim.pause(pair.server, secs(7_200));
    pair.sim.run_for(secs(7_300));
    let info = pair.sim.info(key).expect("it is open");
    assert!(info.srtt < Some(ms(30)), "{info:?}");
}

#[test]
fn unacknowledged_data_times_out_after_15_minutes() {
    let (mut pair, key) = waiting_pair(7, Config::default(), secs(1));
    pair.sim.partition(pair.client, pair.server);
    pair.sim.run_for(secs(3_000));
    assert_eq!(pair.sim.with(key, |io| io.write(&[1; 10])), Some(Ok(10)));
    let (took, reason) = time_to_failure(&mut pair, key);
    assert_eq!(reason, CloseReason::TimedOut { after: secs(900) });
    assert_eq!(took, secs(900));
}

#[test]
fn dropped_stream_delivers_data_to_peer_that_reads_minutes_later() {
    let mut pair = Pair::new(8, Link::new().delay(ms(10)));
    pair.listen(|| Transfer::sink().reads_after(secs(800)));
    let key = pair.connect(Transfer::send(1_000_000).ending(Ending::Drop));
    pair.sim.run_for(secs(900));
    let report = pair.sim.report(pair.peer(key));
    assert_eq!((report.read, &report.failure), (1_000_000, &None));
}

#[test]
fn the_simulation_ends_although_idle_probes_would_continue() {
    let (mut pair, key) = waiting_pair(9, Config::default(), secs(1));
    assert!(pair.sim.run_to_end(secs(120)));
    assert_eq!(pair.sim.report(key).failure, None);
}

/// The server drops its unanswered probes from the flight about twice an hour.
#[test]
fn data_is_retransmitted_at_any_point_of_a_long_silence() {
    for half_minutes in 40..80 {
        let (mut pair, client) = waiting_pair(4, Config::default(), secs(60));
        let key = pair.peer(client);
        pair.sim.partition(pair.client, pair.server);
        pair.sim.run_for(secs(30 * half_minutes));
        assert_eq!(pair.sim.with(key, |io| io.write(&[1; 10])), Some(Ok(10)));
        pair.sim.run_for(secs(1));
        let info = pair.sim.info(key).expect("it is open");
        assert!(info.packets_retransmitted > 0, "{half_minutes}: {info:?}");
    }
}
