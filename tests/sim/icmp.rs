//! An ICMP port unreachable message fails a connection attempt at once. It closes an established
//! connection only after the error has been confirmed.

use std::time::Duration;

use aqueduct::Config;
use aqueduct::error::CloseReason;
use aqueduct::sim::apps::{Ending, Transfer};
use aqueduct::sim::{ConnectionKey, Link, Rejecter, seed};

use crate::sim::{Pair, ms, secs};

/// Connecting to a closed port fails in one RTT (tests/COVERAGE.md, row 11).
#[test]
fn a_closed_port_refuses_the_connection() {
    let mut pair = Pair::new(1, Link::new().delay(ms(10)));
    pair.sim.kill(pair.server);
    let begin = pair.sim.now();
    let key = pair.connect(Transfer::send(10));
    assert!(
        pair.sim
            .run_until(secs(5), |sim| sim.report(key).failure.is_some())
    );
    assert_eq!(pair.sim.report(key).failure, Some(CloseReason::Refused));
    assert_eq!(pair.sim.now() - begin, ms(20));
}

/// The peer's process is killed during a transfer to it (tests/COVERAGE.md, row 25).
#[test]
fn killed_peer_is_detected_within_a_second_of_the_unreachable_timeout() {
    let chosen = |timeout| Config::default().with_unreachable_timeout(timeout);
    for (config, timeout) in [(chosen(ms(1)), ms(0)), (Config::default(), secs(6))] {
        let mut pair = Pair::new(2, Link::new().delay(ms(10)).rate_bits(50_000_000));
        pair.listen(Transfer::sink);
        let app = Transfer::send(100_000_000);
        let key = pair.sim.connect(pair.client, pair.server, config, app);
        pair.sim.run_for(ms(300));
        pair.sim.kill(pair.server);
        let begin = pair.sim.now();
        pair.sim
            .run_until(secs(9), |sim| sim.report(key).failure.is_some());
        assert_eq!(pair.sim.report(key).failure, Some(CloseReason::Gone));
        let took = pair.sim.now() - begin;
        assert!((timeout..timeout + secs(1)).contains(&took), "{took:?}");
    }
}

/// An open connection survives if the peer's port is closed only briefly.
#[test]
fn single_port_unreachable_does_not_close_connection() {
    let mut pair = Pair::new(3, Link::new().delay(ms(10)));
    pair.listen(|| Transfer::sink().ending(Ending::Stay));
    let key = pair.connect(Transfer::send(100).ending(Ending::Stay));
    pair.sim.run_for(ms(500));
    let (client, server) = (pair.client, pair.server);
    let old = pair.sim.address(server);
    // Give the server's address to a dead host briefly, so that one datagram hits a closed port.
    let ghost = pair.sim.add_host("ghost");
    pair.sim.link(client, ghost, Link::new().delay(ms(10)));
    pair.sim.kill(ghost);
    pair.sim.rebind(server);
    pair.sim.rebind_to(ghost, old);
    assert_eq!(pair.sim.with(key, |io| io.write(&[1; 100])), Some(Ok(100)));
    pair.sim.run_for(ms(12));
    pair.sim.rebind(ghost);
    pair.sim.rebind_to(server, old);
    pair.sim.run_for(secs(5));
    assert_eq!(pair.sim.report(key).failure, None);
    assert!(pair.sim.is_delivered(key));
}

/// Two short rejections do not add up to a long one, although nothing arrives between them.
#[test]
fn connection_survives_two_short_rejections_with_silence_between() {
    for silence in 1..=15 {
        println!("{silence} s of silence");
        let mut pair = Pair::new(4, Link::new().delay(ms(10)).rate_bits(10_000_000));
        pair.listen(Transfer::sink);
        let key = pair.connect(Transfer::send(1_000_000));
        pair.sim.run_for(ms(300));
        pair.sim.pause(pair.server, secs(silence + 4));
        pair.sim.reject(pair.server, Rejecter::Host, secs(2));
        pair.sim.run_for(secs(silence + 2));
        pair.sim.reject(pair.server, Rejecter::Host, secs(2));
        pair.sim.run_for(secs(120));
        assert_eq!(pair.sim.report(key).failure, None);
        assert!(pair.sim.is_delivered(key));
    }
}

/// Returns a client whose upload has been unanswered for `before`, and then rejected for `reload`.
/// The path returns `after` that.
fn upload_across_a_reload(
    before: Duration,
    reload: Duration,
    after: Duration,
) -> (Pair, ConnectionKey) {
    let mut pair = Pair::new(seed(4), Link::new().delay(ms(10)).rate_bits(10_000_000));
    pair.listen(Transfer::sink);
    let key = pair.connect(Transfer::send(1_000_000));
    pair.sim.run_for(ms(300));
    pair.sim.pause(pair.server, before + reload + after);
    pair.sim.run_for(before);
    pair.sim.reject(pair.server, Rejecter::Host, reload);
    pair.sim.run_for(reload + after + secs(30));
    (pair, key)
}

#[test]
fn reload_at_either_end_of_a_long_outage_ends_no_connection() {
    for (reload, outage) in (1..=5).flat_map(|it| [20, 29, 45, 300].map(|outage| (it, outage))) {
        for (before, after) in [(0, outage), (outage, 0)] {
            let (pair, key) = upload_across_a_reload(secs(before), secs(reload), secs(after));
            let outcome = (
                pair.sim.report(key).failure.clone(),
                pair.sim.is_delivered(key),
            );
            assert_eq!(
                outcome,
                (None, true),
                "{before} s, {reload} s and {after} s"
            );
        }
    }
}

#[test]
fn reload_in_the_middle_of_a_long_outage_ends_no_connection() {
    for (reload, after) in (1..=5).flat_map(|it| [15, 25, 300].map(|after| (it, after))) {
        let (pair, key) = upload_across_a_reload(secs(10), secs(reload), secs(after));
        assert_eq!(pair.sim.report(key).failure, None, "{reload} s, {after} s");
        assert!(pair.sim.is_delivered(key));
    }
}

/// Returns a client that only reads, and its server, after they have been idle for `idle`.
fn subscribed(idle: Duration) -> (Pair, [ConnectionKey; 2]) {
    let mut pair = Pair::new(5, Link::new().delay(ms(10)));
    pair.listen(|| Transfer::sink().ending(Ending::Stay));
    let client = pair.connect(Transfer::sink().ending(Ending::Stay));
    pair.sim.run_for(idle);
    let server = pair.peer(client);
    (pair, [client, server])
}

/// The NAT rejects packets to the old port, and only the client's next probe opens a new one.
#[test]
fn server_waits_for_an_idle_client_whose_nat_has_lost_its_table() {
    for idle in 1..=17 {
        let (mut pair, [client, server]) = subscribed(secs(idle));
        let (old, nat) = (pair.sim.address(pair.client), pair.sim.add_host("nat"));
        pair.sim.link(pair.server, nat, Link::new().delay(ms(10)));
        pair.sim.kill(nat);
        pair.sim.rebind(pair.client);
        pair.sim.rebind_to(nat, old);
        assert_eq!(pair.sim.with(server, |io| io.write(b"news")), Some(Ok(4)));
        pair.sim.run_for(secs(25));
        assert_eq!(pair.sim.report(server).failure, None, "after {idle} s");
        assert_eq!(pair.sim.report(client).read, 4, "after {idle} s");
    }
}

#[test]
fn server_waits_for_a_client_that_alone_has_a_longer_idle_probe() {
    let modes = [aqueduct::Config::new(), crate::sim::never_worse::secure()];
    for (config, interval) in modes.iter().flat_map(|it| [(it, 60), (it, 1_000)]) {
        let mut pair = Pair::new(5, Link::new().delay(ms(10)));
        let app = || Transfer::sink().ending(Ending::Stay);
        pair.sim.listen(pair.server, config.clone(), app);
        let config = config.clone().with_idle_probe(Some(secs(interval)));
        let client = pair.sim.connect(pair.client, pair.server, config, app());
        pair.sim.run_for(secs(5));
        let (old, nat) = (pair.sim.address(pair.client), pair.sim.add_host("nat"));
        pair.sim.link(pair.server, nat, Link::new().delay(ms(10)));
        pair.sim.kill(nat);
        pair.sim.rebind(pair.client);
        pair.sim.rebind_to(nat, old);
        pair.sim.run_for(secs(interval * 2));
        let server = pair.peer(client);
        assert_eq!(pair.sim.with(server, |io| io.write(b"news")), Some(Ok(4)));
        pair.sim.run_for(secs(1));
        assert_eq!(pair.sim.report(client).read, 4, "{interval} s");

        pair.sim.kill(pair.client);
        pair.sim.run_for(secs(interval * 3 / 2));
        assert_eq!(pair.sim.report(server).failure, Some(CloseReason::Gone));
    }
}

#[test]
fn server_notices_a_killed_client_within_23_s_of_its_last_packet() {
    for writes in [false, true] {
        let (mut pair, [_, server]) = subscribed(ms(100));
        pair.sim.kill(pair.client);
        if writes {
            assert_eq!(pair.sim.with(server, |io| io.write(b"news")), Some(Ok(4)));
        }
        pair.sim.run_for(secs(19));
        assert_eq!(pair.sim.report(server).failure, None);
        pair.sim.run_for(secs(4));
        assert_eq!(pair.sim.report(server).failure, Some(CloseReason::Gone));
    }
}
