//! Servers that a search cannot find, and how soon their streams fail.

use aqueduct::Config;
use aqueduct::error::{CloseReason, ResetCode};
use aqueduct::protocol::wire;
use aqueduct::sim::{Fate, Link, Sim, seed, seeds};
use aqueduct_testkit::{expect_speed, tier};

use super::{Event, Pool, RTT, modes};
use crate::sim::{ms, secs};

#[test]
fn restart_outside_a_pool_is_noticed_without_a_search() {
    for (config, rtt) in [2, 30, 100, 300]
        .into_iter()
        .flat_map(|rtt| modes().map(|it| (it, ms(rtt))))
    {
        let mut pool = Pool::undeclared(seed(1), 1, &config);
        pool.sim
            .link(pool.client, pool.servers[0], Link::new().delay(rtt / 2));
        let keys = pool.connect(20);
        pool.sim.restart(pool.servers[0]);
        let took = pool.request(&keys, secs(5));
        assert_eq!(pool.forgotten(&keys), keys.len());
        match config.is_secure() {
            // The wait for the real peer lasts until an outage's first trial.
            true => assert!(pool.ports(&keys) <= 20),
            false => assert_eq!((took, pool.ports(&keys)), (rtt, 0)),
        }
    }
}

#[test]
fn stream_fails_at_another_server_of_an_undeclared_pool_and_names_the_setting() {
    // The client's own setting declares nothing.
    let mut pool = Pool::undeclared(seed(1), 3, &Config::new());
    pool.config = Config::new().with_pool(true);
    let keys = pool.connect(1);
    pool.apply(Event::NewNatPort);
    assert_eq!(pool.request(&keys, secs(1)), RTT);
    let error = pool.sim.report(keys[0]).failure.clone().expect("a failure");
    assert!(
        error
            .to_string()
            .contains("`--pool` or `Config::with_pool`")
    );
}

#[test]
fn few_searches_tell_all_streams_of_a_restart() {
    for config in modes() {
        let mut pool = Pool::new(seed(1), 1, &config);
        let keys = pool.connect(tier(200, 1_000));
        let (first, later) = keys.split_at(keys.len() / 2);
        pool.sim.restart(pool.servers[0]);
        let limit = if config.is_secure() {
            ms(1_400)
        } else {
            RTT * 4
        };
        pool.request(first, limit);
        assert_eq!(pool.forgotten(first), first.len());
        pool.sim.run_for(secs(3));
        let later = Vec::from_iter(later.iter().copied().filter(|it| !pool.sim.is_closed(*it)));
        pool.request(&later, if config.is_secure() { limit } else { RTT });
        assert_eq!(pool.forgotten(&later), later.len());
        assert!(pool.ports(&keys) <= 8 * 24, "{}", pool.ports(&keys));
    }
}

/// nginx may forward nothing more on a flow that it used while the server was down.
#[test]
fn silent_flows_to_a_restarted_server_end() {
    for (config, count) in modes()
        .into_iter()
        .flat_map(|it| [(it.clone(), 1), (it, 100)])
    {
        let mut pool = Pool::new(seed(1), 1, &config);
        let keys = pool.connect(count);
        let cid = |key: &_| pool.sim.connection(*key).and_then(|it| it.peer_cid());
        let mut flows = Vec::from_iter(keys.iter().map(|it| (cid(it), None)));
        pool.sim.filter(pool.client, pool.servers[0], move |it| {
            let dcid = wire::peek(it.bytes).ok().and_then(|it| it.dcid);
            let flow = flows.iter_mut().find(|(cid, _)| *cid == dcid);
            match flow.is_some_and(|(_, port)| *port.get_or_insert(it.from) == it.from) {
                true => Fate::Drop,
                false => Fate::Pass,
            }
        });
        pool.sim.restart(pool.servers[0]);
        let took = pool.request(&keys, secs(25));
        println!("{count} streams: {took:.1?}");
        assert_eq!(pool.forgotten(&keys), keys.len());
        assert!(took > secs(1), "the flow was not silent");
    }
}

/// It looks the same if the server is paused for that long.
#[test]
fn streams_of_a_silent_server_end_and_the_others_stay() {
    for (servers, count) in [(3, 1), (3, 100), (16, 30)] {
        let mut times = Vec::new();
        for (seed, config) in seeds(1, tier(4, 60)).zip(modes().iter().cycle()) {
            let mut pool = Pool::with(seed, servers, config, 0.02, Sim::add_hashing_balancer);
            let mut others = pool.connect(count);
            let dead = pool.server_of(others[0]);
            let orphans = Vec::from_iter(others.extract_if(.., |it| pool.server_of(*it) == dead));
            pool.silence(dead);
            times.push(pool.request(&orphans, secs(120)));
            assert_eq!(pool.forgotten(&orphans), orphans.len());
            pool.expect_answers(&others, secs(5));
        }
        times.sort();
        let late = times.iter().filter(|it| **it > secs(15)).count();
        let (first, median, last) = (times[0], times[times.len() / 2], times[times.len() - 1]);
        println!(
            "{servers} servers, {count} streams: {first:.1?}, {median:.1?}, {last:.1?}; {late} over 15 s"
        );
        assert!(first > secs(8));
        expect_speed(median < secs(16), "a silent server is noticed late");
    }
}

#[test]
fn streams_outlast_a_long_pause_of_their_server_outside_a_pool() {
    for config in modes() {
        let mut pool = Pool::undeclared(seed(1), 3, &config);
        let keys = pool.connect(9);
        pool.sim.pause(pool.server_of(keys[0]), secs(60));
        pool.expect_answers(&keys, secs(75));
    }
}

#[test]
fn server_that_has_dropped_the_connection_causes_no_search() {
    for config in modes() {
        let mut pool = Pool::new(seed(1), 3, &config);
        let keys = pool.connect(1);
        drop_silently(&mut pool, keys[0]);
        let took = pool.request(&keys, secs(2));
        // The wait for the real peer in secure mode lasts until an outage's first trial.
        let trials = u64::from(config.is_secure());
        assert_eq!((pool.forgotten(&keys), pool.ports(&keys)), (1, trials));
        assert!(config.is_secure() || took == RTT);
    }
}

#[test]
fn search_ends_at_a_server_that_has_dropped_the_connection() {
    let mut pool = Pool::with(seed(1), 8, &Config::new(), 0.0, Sim::add_balancer);
    let keys = pool.connect(1);
    drop_silently(&mut pool, keys[0]);
    pool.apply(Event::LostTable);
    pool.request(&keys, RTT * 2);
    assert_eq!(pool.forgotten(&keys), 1);
}

/// Makes the server abort a connection, and loses its RST.
fn drop_silently(pool: &mut Pool, key: aqueduct::sim::ConnectionKey) {
    let (server, end) = (pool.server_of(key), pool.sim.peer(key).expect("accepted"));
    pool.sim.partition(pool.client, server);
    pool.sim.with(end, |io| io.abort(ResetCode::ABORTED));
    pool.sim.heal(pool.client, server);
}

/// The balancer may keep the flow, forget it, or also stop choosing the server.
#[test]
fn killed_server_of_a_pool_is_noticed_within_15_s() {
    let cases = [3, 16, 64]
        .into_iter()
        .flat_map(|it| [(it, 0), (it, 1), (it, 2)]);
    for (servers, knowledge) in cases {
        let (mut slowest, mut ports) = (ms(0), 0);
        for (seed, config) in seeds(1, tier(2, 100)).zip(modes().iter().cycle()) {
            let mut pool = Pool::new(seed, servers, config);
            let keys = pool.connect(1);
            let server = pool.server_of(keys[0]);
            pool.sim.limit_icmp(server, secs(1));
            pool.sim.kill(server);
            match knowledge {
                0 => {}
                1 => pool.apply(Event::LostTable),
                _ => pool.remove(server),
            }
            slowest = slowest.max(pool.request(&keys, secs(30)));
            ports = ports.max(pool.ports(&keys));
            let failure = &pool.sim.report(keys[0]).failure;
            if !matches!(failure, Some(CloseReason::Gone | CloseReason::Forgotten)) {
                pool.sim
                    .fail(&format!("{servers} servers, case {knowledge}: {failure:?}"));
            }
        }
        println!("{servers} servers, case {knowledge}: at most {slowest:.2?} and {ports} ports");
        expect_speed(slowest <= secs(15), "a killed server is noticed late");
    }
}

#[test]
fn killed_pool_is_noticed_by_its_icmp_errors() {
    for (seed, config) in seeds(1, tier(2, 40)).zip(modes().iter().cycle()) {
        for count in [1, 40] {
            let mut pool = Pool::new(seed, 3, config);
            let keys = pool.connect(count);
            for server in &pool.servers {
                pool.sim.limit_icmp(*server, secs(1));
                pool.sim.kill(*server);
            }
            println!("{count} streams: {:.1?}", pool.request(&keys, secs(40)));
            let is_gone = |it: &_| pool.sim.report(*it).failure == Some(CloseReason::Gone);
            assert!(keys.iter().all(is_gone));
        }
    }
}

/// Each step also moves the flows of the other servers, as a new hash table does.
#[test]
fn rolling_replacement_ends_only_the_streams_of_the_replaced_server() {
    for (seed, config) in seeds(1, tier(2, 40)).zip(modes().iter().cycle()) {
        let mut pool = Pool::new(seed, 4, config);
        let mut keys = pool.connect(24);
        for server in pool.servers.clone() {
            let ended = Vec::from_iter(keys.extract_if(.., |it| pool.server_of(*it) == server));
            pool.sim.restart(server);
            pool.apply(Event::LostTable);
            pool.request(&[&keys[..], &ended].concat(), secs(10));
            assert_eq!(
                (pool.answered(&keys), pool.forgotten(&ended)),
                (keys.len(), ended.len())
            );
            keys.extend(pool.connect(ended.len()));
        }
    }
}

#[test]
fn stream_of_an_endpoint_fails_at_once_at_another_server() {
    let mut pool = Pool::with(seed(1), 3, &Config::new(), 0.0, Sim::add_balancer);
    let keys = pool.connect(1);
    pool.sim.enable_outage_probes(keys[0]);
    pool.apply(Event::NewNatPort);
    assert_eq!(pool.request(&keys, secs(1)), RTT);
    assert_eq!(pool.forgotten(&keys), 1);
}

/// It follows the steps of BALANCERS, while a server crashes and clients move.
#[test]
fn rollout_behind_a_balancer_that_keeps_its_flows_ends_only_the_expected_streams() {
    for (seed, config) in seeds(1, tier(2, 40)).zip(modes().iter().cycle()) {
        let mut pool = Pool::new(seed, 6, config);
        let new = pool.servers.split_off(3);
        pool.sim.set_balancer_pool(pool.address, &pool.servers);
        let mut keys = pool.connect(18);
        for (old, new) in pool.servers.clone().into_iter().zip(new) {
            pool.servers.push(new);
            pool.sim.set_balancer_pool(pool.address, &pool.servers);
            pool.apply(Event::NewNatPort);
            pool.expect_answers(&keys, secs(10));

            pool.servers.retain(|it| *it != old);
            pool.sim.set_balancer_pool(pool.address, &pool.servers);
            let added = pool.connect(6);
            assert!(added.iter().all(|it| pool.server_of(*it) != old));
            keys.extend(added);
            pool.sim.run_for(secs(20));
            pool.expect_answers(&keys, secs(1));

            // The old server dies in its drain, and another crashes while the balancer still chooses it.
            let dead = [old, pool.servers[0]];
            let ended =
                Vec::from_iter(keys.extract_if(.., |it| dead.contains(&pool.server_of(*it))));
            dead.into_iter().for_each(|it| pool.sim.kill(it));
            pool.apply(Event::NewNatPort);
            pool.request(&[&keys[..], &ended].concat(), secs(30));
            assert_eq!(pool.answered(&keys), keys.len());
            assert!(
                ended
                    .iter()
                    .all(|it| pool.sim.report(*it).failure.is_some())
            );
            pool.sim.restart(dead[1]);
        }
    }
}
