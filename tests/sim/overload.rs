//! A server that is short of CPU time. Its clients must not take it for a broken path.

use std::time::Duration;

use aqueduct::Config;
use aqueduct::sim::apps::{Echo, Requests};
use aqueduct::sim::{Io, Link, Sim, seed};
use aqueduct_testkit::tier;

use crate::sim::crowd::{Clients, Crowd, Outcome, Shape};
use crate::sim::never_worse::secure;
use crate::sim::{Pair, ms, secs};

/// Linux doubles the usual `net.core.rmem_max` of 212,992 bytes.
const USUAL_BUFFER: usize = 425_984;
const PACKET_COST: Duration = Duration::from_micros(10);

/// Runs a scene with each kind of crowd, and checks its outcome.
fn check_crowds(scene: impl Fn(&mut Crowd), is_right: impl Fn(Shape, &Outcome) -> bool) {
    let mut sizes = vec![(100, secure()), (tier(500, 1_000), Config::new())];
    sizes.extend(tier(None, Some((2_000, secure()))));
    let mut wrong = 0;
    for (count, config) in sizes {
        for clients in Clients::ALL {
            let shape = Shape {
                clients,
                count,
                rtt: ms(1) / 5,
                rate_bits: 10_000_000_000,
                has_failover: true,
            };
            let mut crowd = Crowd::connect(seed(1), &config, shape);
            crowd.sim.set_packet_cost(crowd.server, PACKET_COST);
            // On Linux, a busy listener spreads its sources over 16 sockets. The other crowds must
            // also do with one, as on other systems.
            let is_spread = clients == Clients::Separate && count > 1_000;
            let buffer = USUAL_BUFFER * if is_spread { 16 } else { 1 };
            crowd.sim.set_socket_buffer(crowd.server, buffer);
            scene(&mut crowd);
            let outcome = crowd.finish();
            println!("seed {}, {count} of {clients:?}: {outcome:.2?}", seed(1));
            wrong += u32::from(!is_right(shape, &outcome));
        }
    }
    assert_eq!(wrong, 0);
}

/// Lets the server run for 10 ms in each period, for 5 s.
fn throttle(crowd: &mut Crowd, period: Duration) {
    let server = crowd.server;
    for at in (0..).map(|it| period * it).take_while(|at| *at < secs(5)) {
        crowd
            .sim
            .after(at, move |sim| sim.pause(server, period - ms(10)));
    }
}

#[test]
fn server_with_a_tenth_of_a_cpu_starves_no_client() {
    let scene = |crowd: &mut Crowd| {
        throttle(crowd, ms(100));
        crowd.start(secs(1), Duration::ZERO, secs(5));
    };
    check_crowds(scene, |shape, outcome| {
        // A round serves each client once, with a request and a response.
        let round = ms(100) + PACKET_COST * 2 * 10 * shape.count;
        let packets_max = if shape.shares_probes() { 2.5 } else { 5.0 };
        outcome.slowest < round * 3 && outcome.packets_per_request < packets_max
    });
}

#[test]
fn clients_resume_soon_after_the_server_does() {
    let scene = |crowd: &mut Crowd| {
        crowd.start(secs(1), secs(1), secs(5));
        crowd.sim.run_for(secs(1));
        crowd.sim.pause(crowd.server, secs(2));
    };
    check_crowds(scene, |shape, outcome| {
        let is_cheap = match shape.shares_probes() {
            true => outcome.packets_per_request < 6.0 && outcome.failovers < 20,
            // Where the socket has dropped all else, a trial may be the first packet to be answered.
            false => outcome.packets_per_request < 10.0,
        };
        // A separate client learns of the return only from its own next packet.
        outcome.slowest < ms(if shape.shares_probes() { 2_500 } else { 3_500 }) && is_cheap
    });
}

#[test]
fn simultaneous_requests_are_all_served_soon() {
    let scene = |crowd: &mut Crowd| {
        throttle(crowd, ms(20));
        crowd.start(ms(10), secs(1), secs(3));
    };
    check_crowds(scene, |shape, outcome| {
        let round = ms(20) + PACKET_COST * 3 * 2 * shape.count;
        outcome.slowest < round * 3 && outcome.packets_per_request < 6.0
    });
}

#[test]
fn loss_after_a_pause_costs_little_more_than_the_pause() {
    let mut pair = Pair::new(seed(1), Link::new().delay(ms(1)));
    pair.listen(Echo::default);
    let key = pair.connect(Requests::new(1_000, 100, 100));
    let Pair {
        mut sim,
        client,
        server,
    } = pair;
    sim.run_for(ms(100));
    sim.hold(client, server, secs(2));
    sim.run_for(ms(1_999));
    sim.partition_one_way(client, server);
    sim.run_for(ms(100));
    sim.heal(client, server);
    let read = sim.report(key).read;
    assert!(sim.run_until(ms(2_200), |sim| sim.report(key).read > read));
}

/// Linux frees the space of a socket in large steps, so a server that has resumed still drops the
/// responses to its first ACKs. The path's delay rises by `rise` well before the pause.
fn assert_dropped_data_is_soon_retransmitted(rise: Duration) {
    let configs = [Config::new(), secure()].into_iter();
    for (config, backlog) in configs.flat_map(|it| [(it.clone(), 1), (it, 6)]) {
        let Pair {
            mut sim,
            client,
            server,
        } = Pair::new(seed(1), Link::new().delay(ms(1)).rate_bits(1_000_000));
        sim.listen(server, config.clone(), || |_: &mut Io<'_>| {});
        let key = sim.connect(client, server, config, |_: &mut Io<'_>| {});
        let write = |sim: &mut Sim| {
            sim.with(key, |io| io.write(&[7; 1_000]).expect("an open stream"));
            sim.run_for(ms(5));
        };
        sim.run_for(secs(1));
        if !rise.is_zero() {
            sim.change_link(server, client, |link| link.delay(ms(1) + rise));
            for _ in 0..20 {
                write(&mut sim);
                sim.run_for(rise * 2);
            }
        }
        // The slow link stands for the socket, whose backlog is acknowledged in several parts.
        sim.hold(client, server, secs(5));
        (0..backlog).for_each(|_| write(&mut sim));
        sim.partition_one_way(client, server);
        write(&mut sim);
        sim.run_for(ms(5_150) + rise);
        sim.heal(client, server);
        let is_acked = |sim: &Sim| sim.connection(key).is_some_and(|it| it.is_all_acked());
        assert!(!is_acked(&sim));
        assert!(sim.run_until(ms(500) + rise * 2, |sim| is_acked(sim)));
    }
}

#[test]
fn data_that_a_paused_server_dropped_is_soon_retransmitted() {
    assert_dropped_data_is_soon_retransmitted(Duration::ZERO);
}

#[test]
fn lasting_rise_of_the_rtt_does_not_hide_a_later_pause() {
    assert_dropped_data_is_soon_retransmitted(ms(700));
}
