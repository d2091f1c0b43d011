//! Idle connections, keep-alive, the idle timeout and the user timeout.

use aqueduct::config::{Config, Keepalive};
use aqueduct::error::{CloseReason, ResetCode};
use aqueduct::protocol::congestion::Congestion;
use aqueduct::sim::apps::{Ending, Transfer};
use aqueduct::sim::{ConnectionKey, Link};

use crate::sim::{Pair, ms, secs};

fn idle_pair(config: Config) -> (Pair, ConnectionKey) {
    let mut pair = Pair::new(1, Link::new().delay(ms(10)));
    let at_server = Config::default().with_idle_probe(None);
    let sink = || Transfer::sink().ending(Ending::Stay);
    pair.sim.listen(pair.server, at_server, sink);
    let app = Transfer::send(100).ending(Ending::Stay);
    let key = pair.sim.connect(pair.client, pair.server, config, app);
    pair.sim.run_for(secs(2));
    assert!(pair.sim.is_delivered(key));
    (pair, key)
}

#[test]
fn idle_connection_sends_nothing_if_idle_probe_is_off() {
    let (mut pair, key) = idle_pair(Config::default().with_idle_probe(None));
    let (sent, events) = (pair.sim.trace().count(), pair.sim.events());
    pair.sim.run_for(secs(24 * 3_600));
    assert_eq!(pair.sim.trace().count(), sent, "no datagram in a day");
    assert!(
        pair.sim.events() - events <= 10,
        "{} wakes",
        pair.sim.events() - events
    );
    assert_eq!(pair.sim.with(key, |io| io.write(&[1; 10])), Some(Ok(10)));
    pair.sim.run_for(secs(1));
    assert!(pair.sim.is_delivered(key));
}

/// A dead peer is detected after `idle + count * interval`.
#[test]
fn keepalive_fails_only_when_peer_is_dead() {
    let keepalive = Keepalive {
        idle: secs(10),
        interval: secs(2),
        count: 3,
    };
    let (mut pair, key) = idle_pair(
        Config::default()
            .with_idle_probe(None)
            .with_keepalive(Some(keepalive)),
    );
    let before = pair.sim.link_stats(pair.client, pair.server).entered;
    pair.sim.run_for(secs(600));
    assert_eq!(pair.sim.report(key).failure, None);
    let probes = pair.sim.link_stats(pair.client, pair.server).entered - before;
    assert!((58..=62).contains(&probes), "{probes} datagrams in 600 s");

    pair.sim.partition(pair.client, pair.server);
    let begin = pair.sim.now();
    assert!(
        pair.sim
            .run_until(secs(60), |sim| sim.report(key).failure.is_some())
    );
    assert_eq!(
        pair.sim.report(key).failure,
        Some(CloseReason::KeepAlive { probes: 3 })
    );
    let took = pair.sim.now() - begin;
    assert!((secs(6)..=secs(17)).contains(&took), "{took:?}");
}

/// Keep-alive works even if the path is cut while another probe, such as an MTU probe, is in
/// flight.
#[test]
fn keepalive_detects_peer_death_right_after_handshake() {
    let keepalive = Keepalive {
        idle: ms(100),
        interval: ms(100),
        count: 3,
    };
    for congestion in [Congestion::Auto, Congestion::Cubic] {
        for after in 21..150 {
            let mut pair = Pair::new(after, Link::new().delay(ms(10)));
            pair.listen(|| Transfer::sink().ending(Ending::Stay));
            let config = Config::default()
                .with_keepalive(Some(keepalive))
                .with_congestion(congestion.clone());
            let app = Transfer::sink().ending(Ending::Stay);
            let key = pair.sim.connect(pair.client, pair.server, config, app);
            pair.sim.run_for(ms(after));
            pair.sim.partition(pair.client, pair.server);
            pair.sim.run_for(ms(700));
            assert_eq!(
                pair.sim.report(key).failure,
                Some(CloseReason::KeepAlive { probes: 3 }),
                "{congestion:?}, cut after {after} ms"
            );
        }
    }
}

#[test]
fn lower_idle_timeout_applies_to_both_sides() {
    let (mut pair, key) = idle_pair(Config::default().with_idle_timeout(Some(secs(30))));
    let peer = pair.peer(key);
    let begin = pair.sim.now();
    assert!(pair.sim.run_until(secs(60), |sim| {
        sim.report(key).failure.is_some() && sim.report(peer).failure.is_some()
    }));
    // The side that times out first sends a RST, which may arrive before the other side times out.
    let silent = CloseReason::Idle { after: secs(30) };
    let reset_by_peer = CloseReason::Reset(ResetCode::TIMED_OUT);
    let failures = [key, peer].map(|key| pair.sim.report(key).failure.clone().expect("failed"));
    assert!(
        failures
            .iter()
            .all(|failure| *failure == silent || *failure == reset_by_peer),
        "{failures:?}"
    );
    assert!(failures.contains(&silent), "{failures:?}");
    assert!(pair.sim.now() - begin <= secs(31));
}

/// The connection fails when data stays unacknowledged for the user timeout.
#[test]
fn unacknowledged_data_triggers_user_timeout() {
    let (mut pair, key) = idle_pair(Config::default().with_user_timeout(Some(secs(45))));
    pair.sim.partition(pair.client, pair.server);
    let begin = pair.sim.now();
    assert_eq!(pair.sim.with(key, |io| io.write(&[1; 10])), Some(Ok(10)));
    assert!(
        pair.sim
            .run_until(secs(100), |sim| sim.report(key).failure.is_some())
    );
    assert_eq!(
        pair.sim.report(key).failure,
        Some(CloseReason::TimedOut { after: secs(45) })
    );
    let took = pair.sim.now() - begin;
    assert!(took >= secs(45) && took < secs(46), "{took:?}");
}

#[test]
fn data_survives_long_partition_if_user_timeout_is_off() {
    let (mut pair, key) = idle_pair(Config::default().with_user_timeout(None));
    pair.sim.partition(pair.client, pair.server);
    assert_eq!(pair.sim.with(key, |io| io.write(&[1; 10])), Some(Ok(10)));
    pair.sim.run_for(secs(3_600));
    pair.sim.heal(pair.client, pair.server);
    pair.sim.run_for(secs(61));
    assert_eq!(pair.sim.report(key).failure, None);
    assert!(
        pair.sim.is_delivered(key),
        "within one back-off of the path's return"
    );
}
