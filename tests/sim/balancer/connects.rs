//! Connects whose first port leads nowhere, and those on a slow or lossy path.

use std::time::Duration;

use aqueduct::sim::apps::{Ending, Transfer};
use aqueduct::sim::{ConnectionKey, Link, Loss, Sim, seeds};
use aqueduct::{Config, TcpMode};

use super::{Pool, modes};
use crate::sim::{ms, secs};

/// Connects, and returns how long that took. It also checks that exactly one server has accepted.
fn connect(pool: &mut Pool) -> (ConnectionKey, Duration) {
    let (began, app) = (pool.sim.now(), Transfer::sink().ending(Ending::Stay));
    let config = pool.config.clone().with_connect_timeout(secs(120));
    let key = pool.sim.connect_to(pool.client, pool.address, config, app);
    let key = key.expect("a valid address");
    let is_open = (pool.sim).run_until(secs(120), |sim| sim.report(key).opened_at.is_some());
    let took = pool.sim.now() - began;
    if is_open {
        pool.request(&[key], secs(120));
    }
    if !is_open || pool.answered(&[key]) == 0 {
        // Heavy loss can outlast the 30 s of a handshake, on any port. That counts as the whole wait.
        let failure = format!("{:?}", pool.sim.report(key).failure);
        if !failure.contains("Secure(TimedOut)") && !failure.contains("Unconfirmed") {
            pool.sim.fail(&failure);
        }
        return (key, secs(120));
    }
    pool.sim.run_for(secs(30));
    let opened = pool
        .sim
        .connections()
        .filter(|it| pool.sim.report(*it).opened_at.is_some());
    assert_eq!(opened.count(), 2);
    (key, took)
}

#[test]
fn connect_leaves_the_flow_of_a_dead_server() {
    for (seed, config) in seeds(1, 2).zip(modes()) {
        for (dead, limit) in [(1, ms(1_600)), (3, ms(4_600))] {
            // The balancer takes the servers in turn.
            let mut pool = Pool::undeclared(seed, 4, &config);
            for number in 0..dead {
                pool.silence(pool.servers[number]);
            }
            let (key, took) = connect(&mut pool);
            assert!(took < limit, "{took:?}");
            assert_eq!(pool.server_of(key), pool.servers[dead]);
            assert_eq!(pool.ports(&[key]), dead as u64);
            assert_eq!(pool.sim.spare_sockets(key), 0);
        }
    }
}

#[test]
fn connect_with_the_fallback_tries_ports_too() {
    for (seed, config) in seeds(1, 2).zip(modes()) {
        let mut pool = Pool::undeclared(seed, 4, &config);
        pool.config = config.with_tcp(TcpMode::Fallback);
        pool.silence(pool.servers[0]);
        let (_, took) = connect(&mut pool);
        assert!(took < secs(3), "{took:?}");
    }
}

/// Returns the time to connect to a pool of two, with and without further ports.
fn times(seed: u64, config: &Config, link: &Link) -> [Duration; 2] {
    [true, false].map(|has_failover| {
        let config = config.clone().with_connect_timeout(secs(120));
        let mut pool = Pool::with(seed, 2, &config, 0.0, Sim::add_balancer);
        for server in &pool.servers {
            pool.sim.link(pool.client, *server, link.clone());
        }
        if !has_failover {
            pool.sim.disable_failover(pool.client);
        }
        connect(&mut pool).1
    })
}

#[test]
fn further_ports_do_not_delay_a_connect_on_a_slow_path() {
    for (seed, config) in seeds(1, 2).zip(modes()) {
        for rtt in [900, 1_300, 2_500, 5_000].map(ms) {
            let [took, control] = times(seed, &config, &Link::new().delay(rtt / 2));
            assert!(control < secs(120), "{rtt:?}");
            assert!(took <= control, "{rtt:?}: {took:?} instead of {control:?}");
        }
    }
}

/// One secure handshake in a hundred fails at this loss, so a small sample says nothing.
#[test]
#[ignore = "runs in the full tier"]
fn further_ports_do_not_delay_connects_on_a_lossy_path() {
    let link = Link::new()
        .delay(ms(300))
        .jitter(ms(200))
        .loss(Loss::random(0.3));
    for config in modes() {
        let all = seeds(1, 1_000).map(|seed| times(seed, &config, &link));
        let all = Vec::from_iter(all);
        let failed = [0, 1].map(|run| all.iter().filter(|it| it[run] == secs(120)).count());
        println!("{} failed, and {} of the control", failed[0], failed[1]);
        assert!(failed[0] <= failed[1] + all.len() / 200 && failed[0] <= all.len() / 50);
        let [took, control] = [0, 1].map(|run| all.iter().map(|it| it[run]).sum::<Duration>());
        println!("{took:.1?} instead of {control:.1?}");
        // The two runs of a seed lose different packets.
        assert!(took <= control.mul_f64(1.1));
    }
}
