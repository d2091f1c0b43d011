//! What the connections to one peer process share, and what they must not share.

use std::net::SocketAddr;
use std::time::Duration;

use aqueduct::sim::apps::{Echo, Requests, Responder};
use aqueduct::sim::{Fate, Link, Rejecter, Sim, seed};
use aqueduct::{Config, TcpMode};
use aqueduct_testkit::tier;

use crate::sim::crowd::{Clients, Crowd, Shape};
use crate::sim::never_worse::secure;
use crate::sim::random::block_flow;
use crate::sim::{Pair, ms, secs};

fn crowd(count: u32, config: &Config) -> Crowd {
    let shape = Shape {
        clients: Clients::OneProcess,
        count,
        rtt: ms(40),
        rate_bits: 100_000_000,
        has_failover: true,
    };
    Crowd::connect(seed(1), config, shape)
}

#[test]
fn slow_host_behind_the_same_nat_does_not_delay_its_neighbor() {
    for config in [Config::new(), secure()] {
        let mut sim = Sim::new(seed(1));
        let server = sim.add_host("server");
        sim.listen(server, config.clone(), || Responder::new(100, 100_000));
        let [slow, fast] =
            [(4_000, 500_000, 20_000), (4_001, 8_000_000, 100_000)].map(|(port, rate, queue)| {
                let host = sim.add_host("client");
                sim.rebind_to(host, SocketAddr::from(([192, 0, 2, 1], port)));
                sim.link(
                    host,
                    server,
                    Link::new().delay(ms(20)).rate_bits(rate).queue_bytes(queue),
                );
                host
            });
        for _ in 0..20 {
            sim.connect(
                slow,
                server,
                config.clone(),
                Requests::new(u32::MAX, 100, 100_000),
            );
        }
        for _ in 0..5 {
            sim.run_for(secs(4));
            let key = sim.connect(fast, server, config.clone(), Requests::new(1, 100, 100_000));
            assert!(sim.run_until(ms(600), |sim| sim.report(key).read == 100_000));
        }
    }
}

#[test]
fn one_blocked_flow_fails_over_as_fast_in_a_crowd_as_alone() {
    let [alone, crowded] = [1, 200].map(|count| {
        let mut crowd = crowd(count, &Config::new());
        let (host, sim) = (crowd.hosts[0], &mut crowd.sim);
        let (port, cid) = (
            sim.address(host),
            sim.connection(crowd.keys[0]).and_then(|it| it.peer_cid()),
        );
        sim.filter(host, crowd.server, move |it| {
            let is_blocked = it.from == port
                && aqueduct::protocol::wire::peek(it.bytes).is_ok_and(|it| it.dcid == cid);
            if is_blocked { Fate::Drop } else { Fate::Pass }
        });
        crowd.start(secs(1), secs(1), secs(3));
        crowd.finish()
    });
    assert_eq!((alone.failovers, crowded.failovers), (1, 1));
    assert!(
        crowded.slowest <= alone.slowest + ms(10),
        "{crowded:?}, {alone:?}"
    );
}

#[test]
fn crowd_follows_the_first_connections_that_fail_over() {
    for tcp in [TcpMode::Off, TcpMode::Fallback] {
        let [alone, crowded] = [1, 300].map(|count| {
            let mut crowd = crowd(count, &Config::new().with_tcp(tcp));
            let (host, server) = (crowd.hosts[0], crowd.server);
            match tcp {
                TcpMode::Off => block_flow(&mut crowd.sim, host, (host, server), secs(200)),
                _ => crowd.sim.filter(host, server, |_| Fate::Drop),
            }
            crowd.start(ms(10), secs(1), secs(1));
            crowd.finish()
        });
        println!("{tcp:?}: {crowded:.2?}, alone {alone:.2?}");
        assert_eq!(crowded.failovers, 300);
        assert!(crowded.slowest <= alone.slowest + ms(600));
    }
}

#[test]
fn few_icmp_errors_end_all_connections_to_a_killed_server() {
    let Crowd {
        mut sim,
        server,
        keys,
        ..
    } = crowd(200, &Config::new());
    sim.limit_icmp(server, secs(1));
    sim.kill(server);
    for key in &keys {
        assert_eq!(sim.with(*key, |io| io.write(b"request")), Some(Ok(7)));
    }
    sim.run_for(Config::new().unreachable_timeout() + secs(3));
    assert!(keys.iter().all(|key| sim.is_closed(*key)));
}

fn processes(count: u32, config: &Config) -> Crowd {
    let shape = Shape {
        clients: Clients::Separate,
        count,
        rtt: ms(1),
        rate_bits: 1_000_000_000,
        has_failover: true,
    };
    Crowd::connect(seed(1), config, shape)
}

/// Lets each of `count` processes send a request after `fail`, and expects all to fail in `time`.
fn expect_all_to_notice(count: u32, config: &Config, fail: fn(&mut Crowd), time: Duration) {
    let mut crowd = processes(count, config);
    fail(&mut crowd);
    let Crowd { mut sim, keys, .. } = crowd;
    let begin = sim.now();
    for key in &keys {
        assert_eq!(sim.with(*key, |io| io.write(b"request")), Some(Ok(7)));
    }
    sim.run_until(time, |sim| keys.iter().all(|key| sim.is_closed(*key)));
    println!("after {:?}", sim.now() - begin);
    assert_eq!(keys.iter().filter(|it| !sim.is_closed(**it)).count(), 0);
}

#[test]
fn many_processes_notice_a_restarted_server_at_once() {
    let restart = |crowd: &mut Crowd| crowd.sim.restart(crowd.server);
    expect_all_to_notice(200, &Config::new(), restart, ms(10));
    expect_all_to_notice(200, &secure(), restart, secs(2));
}

/// The server's host sends one error per second for all of them together.
#[test]
fn sparse_icmp_errors_tell_many_processes_of_a_killed_server() {
    let kill = |crowd: &mut Crowd| {
        crowd.sim.limit_icmp(crowd.server, secs(1));
        crowd.sim.kill(crowd.server);
    };
    for config in [Config::new(), secure()] {
        expect_all_to_notice(60, &config, kill, secs(480));
    }
}

/// Expects all processes to outlast an outage in which a firewall rejects `flaps` times for `reload`.
fn expect_all_to_outlast(count: u32, limit: Duration, flaps: u32, reload: Duration) {
    for config in [Config::new(), secure()] {
        let mut crowd = processes(count, &config);
        let (server, period) = (crowd.server, secs(20));
        crowd.sim.limit_icmp(server, limit);
        crowd.sim.pause(server, period * (flaps + 2));
        crowd.start(secs(1), secs(1), secs(2));
        for _ in 0..flaps {
            crowd.sim.run_for(period);
            crowd.sim.reject(server, Rejecter::Host, reload);
        }
        crowd.sim.run_for(period * 3);
        crowd.finish();
    }
}

/// A host that has been quiet has errors to spare.
#[test]
fn client_outlasts_a_firewall_that_keeps_flapping_in_an_outage() {
    for reload in 1..=5 {
        expect_all_to_outlast(1, Duration::ZERO, 20, secs(reload));
    }
}

#[test]
fn processes_that_share_the_errors_outlast_three_reloads_in_an_outage() {
    for (count, reload) in [1, 2, 4, 16].into_iter().flat_map(|it| [(it, 1), (it, 5)]) {
        expect_all_to_outlast(count, secs(1), 3, secs(reload));
    }
}

/// Each UNKNOWN may be forged, and the connections pass them on to each other.
#[test]
fn secure_connections_wait_900_ms_for_their_real_peer() {
    for count in [1, 2, 20] {
        let Crowd {
            mut sim,
            server,
            keys,
            ..
        } = crowd(count, &secure());
        sim.restart(server);
        for key in &keys {
            assert_eq!(sim.with(*key, |io| io.write(b"request")), Some(Ok(7)));
        }
        sim.run_for(ms(900));
        assert!(!keys.iter().any(|key| sim.is_closed(*key)), "of {count}");
        sim.run_for(ms(500));
        assert!(keys.iter().all(|key| sim.is_closed(*key)), "of {count}");
    }
}

#[test]
fn few_unknown_packets_end_all_connections_to_a_restarted_server() {
    let shape = Shape {
        clients: Clients::OneProcess,
        count: 40,
        rtt: ms(1),
        rate_bits: 1_000_000_000,
        has_failover: true,
    };
    for config in [Config::new(), secure()] {
        for phase in (0..1_000).step_by(tier(100, 10)) {
            let Crowd {
                mut sim,
                server,
                keys,
                ..
            } = Crowd::connect(seed(1), &config, shape);
            sim.run_for(ms(phase));
            sim.restart(server);
            for key in &keys {
                assert_eq!(sim.with(*key, |io| io.write(b"request")), Some(Ok(7)));
            }
            if !sim.run_until(ms(2_200), |sim| keys.iter().all(|key| sim.is_closed(*key))) {
                sim.fail(&format!("a stream is still open, at a phase of {phase} ms"));
            }
        }
    }
}

#[test]
fn restart_behind_a_balancer_spares_the_streams_of_a_paused_server() {
    let mut sim = Sim::new(seed(1));
    let [client, restarted, paused] = ["client", "restarted", "paused"].map(|it| sim.add_host(it));
    for server in [restarted, paused] {
        sim.link(client, server, Link::new().delay(ms(100)));
        sim.listen(server, Config::new(), Echo::default);
    }
    // Both servers have one IP address, as behind a balancer.
    sim.rebind_to(paused, SocketAddr::new(sim.address(restarted).ip(), 4_001));
    let [ended, kept] = [restarted, paused].map(|server| {
        [(); 20].map(|()| sim.connect(client, server, Config::new(), Requests::new(20, 100, 100)))
    });
    sim.run_for(secs(1));
    sim.restart(restarted);
    sim.pause(paused, secs(15));
    sim.run_for(secs(25));
    assert!(ended.iter().all(|key| sim.report(*key).failure.is_some()));
    assert_eq!(kept.map(|key| sim.report(key).read), [2_000; 20]);
}

/// On loopback, ICMP errors need no time to end a stream.
#[test]
fn closed_ports_of_old_trials_end_no_stream() {
    let Pair {
        mut sim,
        client,
        server,
    } = Pair::new(seed(1), Link::new().delay(ms(1)));
    let port = SocketAddr::from(([127, 0, 0, 1], 4_000));
    sim.rebind_to(client, port);
    sim.listen(server, Config::new(), Echo::default);
    let keys =
        [(); 30].map(|()| sim.connect(client, server, Config::new(), Requests::new(100, 100, 100)));
    sim.run_for(ms(50));
    let end = sim.now() + secs(12);
    sim.filter(client, server, move |it| match it.from == port {
        true if it.now < end => Fate::Drop,
        true => Fate::Pass,
        false => Fate::Delay(secs(7)),
    });
    sim.run_for(secs(20));
    assert_eq!(keys.map(|key| sim.report(key).read), [10_000; 30]);
}

#[test]
fn late_answer_to_a_trial_does_not_move_a_client_in_its_next_outage() {
    let mut pair = Pair::new(seed(1), Link::new().delay(ms(10)));
    pair.listen(Echo::default);
    let key = pair.connect(Requests::new(1_000, 100, 100));
    let Pair {
        mut sim,
        client,
        server,
    } = pair;
    sim.run_for(secs(1));
    let (port, start) = (sim.address(client), sim.now());
    // The server reads the bare probe late, and the trial later still.
    sim.filter(client, server, move |it| {
        match (it.now - start).as_millis() {
            _ if it.from != port => Fate::Delay(ms(600)),
            300..1_200 if it.packet().is_some_and(|it| it.ack.is_none()) => {
                Fate::Delay(start + ms(1_275) - it.now)
            }
            0..1_750 => Fate::Drop,
            _ => Fate::Pass,
        }
    });
    sim.run_for(secs(5));
    assert_eq!(
        (sim.trials(key), sim.info(key).map(|it| it.failovers)),
        (1, Some(0))
    );
}

#[test]
fn few_connections_probe_a_silent_peer() {
    let mut crowd = crowd(500, &Config::new());
    crowd.sim.partition(crowd.hosts[0], crowd.server);
    crowd.start(ms(10), secs(1), secs(1));
    let mut trying_after = |time| {
        crowd.sim.run_for(time);
        crowd
            .keys
            .iter()
            .filter(|key| crowd.sim.trials(**key) > 0)
            .count()
    };
    assert!((1..=4).contains(&trying_after(ms(1_500))));
    assert!((5..100).contains(&trying_after(ms(9_500))));
    crowd.sim.heal(crowd.hosts[0], crowd.server);
    let slowest = crowd.finish().slowest;
    // The outage lasted 11 s, and probes are up to 2.5 s apart. The requests follow within a few RTTs.
    assert!(slowest < ms(13_700), "{slowest:?}");
}

/// A full firewall table lets only one flow through, and no new one.
#[test]
fn blocked_flows_do_not_hold_back_a_healthy_one() {
    let Crowd {
        mut sim,
        server,
        hosts,
        keys,
        ..
    } = crowd(100, &Config::new());
    let cid = sim.connection(keys[0]).and_then(|it| it.peer_cid());
    let heals_at = sim.now() + ms(700);
    sim.filter(hosts[0], server, move |it| {
        let is_healthy = aqueduct::protocol::wire::peek(it.bytes).is_ok_and(|it| it.dcid == cid);
        if is_healthy && it.now >= heals_at {
            Fate::Pass
        } else {
            Fate::Drop
        }
    });
    for key in keys.iter().rev() {
        sim.run_for(ms(5));
        assert_eq!(sim.with(*key, |io| io.write(b"request")), Some(Ok(7)));
    }
    assert!(sim.run_until(ms(1_200), |sim| sim.is_delivered(keys[0])));
}

#[test]
fn crowd_falls_back_within_a_short_user_timeout() {
    let config = Config::new()
        .with_tcp(TcpMode::Fallback)
        .with_user_timeout(Some(ms(1_600)));
    let mut crowd = crowd(30, &config);
    crowd
        .sim
        .filter(crowd.hosts[0], crowd.server, |_| Fate::Drop);
    crowd.start(ms(10), secs(1), secs(1));
    assert_eq!(crowd.finish().failovers, 30);
}
