//! Servers that a search cannot find, and how soon their streams fail.

use aqueduct::Config;
use aqueduct::error::{CloseReason, ResetCode};
use aqueduct::sim::{Fate, Link, Sim, seed, seeds};
use aqueduct::time::Time;
use aqueduct::wire::{self, Kind};
use aqueduct_testkit::{expect_speed, tier};

use super::{Event, Pool, RTT, modes};
use crate::sim::{ms, secs};

/// A client that cannot search shows what the UNKNOWN alone takes.
#[test]
fn restart_of_a_single_server_costs_one_more_round_trip() {
    for (config, rtt) in [2, 30, 100, 300]
        .into_iter()
        .flat_map(|rtt| modes().map(|it| (it, ms(rtt))))
    {
        let [(searching, ports), (control, _)] = [true, false].map(|can_search| {
            let mut pool = Pool::new(seed(1), 1, &config);
            pool.sim
                .link(pool.client, pool.servers[0], Link::new().delay(rtt / 2));
            let keys = pool.connect(1);
            if !can_search {
                pool.sim.enable_outage_probes(keys[0]);
            }
            pool.sim.restart(pool.servers[0]);
            let took = pool.request(&keys, secs(5));
            assert_eq!(pool.forgotten(&keys), 1);
            (took, pool.ports(&keys))
        });
        println!("{rtt:?}: {searching:?} instead of {control:?}");
        assert!(config.is_secure() || control == rtt);
        assert!(searching <= control + rtt);
        assert_eq!(ports, 12);
    }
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
            RTT * 3
        };
        pool.request(first, limit);
        assert_eq!(pool.forgotten(first), first.len());
        pool.sim.run_for(secs(3));
        let later = Vec::from_iter(later.iter().copied().filter(|it| !pool.sim.is_closed(*it)));
        pool.request(&later, if config.is_secure() { limit } else { RTT });
        assert_eq!(pool.forgotten(&later), later.len());
        assert!(pool.ports(&keys) <= 8 * 12, "{}", pool.ports(&keys));
    }
}

/// nginx may forward nothing more on a flow that it used while the server was down.
#[test]
fn silent_flows_end_with_the_other_streams_of_a_restarted_server() {
    for config in modes() {
        let mut pool = Pool::new(seed(1), 1, &config);
        let keys = pool.connect(8);
        let cid = |key: &_| pool.sim.connection(*key).and_then(|it| it.peer_cid());
        let mut flows = Vec::from_iter(keys[1..].iter().map(|it| (cid(it), None)));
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
        assert_eq!(pool.forgotten(&keys), keys.len());
        assert!(took > secs(1), "the flow was not silent");
    }
}

/// No stream has an UNKNOWN on its own route, so the misses of their searches end none.
#[test]
fn streams_outlast_a_long_pause_of_their_server_in_a_pool() {
    for config in modes() {
        let mut pool = Pool::new(seed(1), 3, &config);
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

/// The balancer may keep the flow, forget it, or also stop choosing the server. A flow that stays relies
/// on ICMP errors, as with a single server. That takes longer if trials happen to get several of them.
#[test]
fn killed_server_of_a_pool_is_noticed_within_10_s() {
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
            slowest = slowest.max(pool.request(&keys, secs(15)));
            ports = ports.max(pool.ports(&keys));
            let failure = &pool.sim.report(keys[0]).failure;
            if !matches!(failure, Some(CloseReason::Gone | CloseReason::Forgotten)) {
                pool.sim
                    .fail(&format!("{servers} servers, case {knowledge}: {failure:?}"));
            }
        }
        println!("{servers} servers, case {knowledge}: at most {slowest:.2?} and {ports} ports");
        expect_speed(slowest <= secs(10), "a killed server is noticed late");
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

/// Release 0.3.0 sends such packets, and only ten per second to a network.
#[test]
fn unknown_without_an_incarnation_starts_no_search_and_ends_all_streams() {
    for (config, count) in modes()
        .into_iter()
        .flat_map(|it| [(it.clone(), 1), (it, 100)])
    {
        let mut pool = Pool::new(seed(1), 1, &config);
        let keys = pool.connect(count);
        let mut full_at = Time::ZERO;
        pool.sim.filter(pool.servers[0], pool.client, move |it| {
            let Some(packet) = it.packet().filter(|it| it.kind() == Kind::Unknown) else {
                return Fate::Pass;
            };
            if full_at >= it.now + secs(1) {
                return Fate::Drop;
            }
            full_at = full_at.max(it.now) + ms(100);
            let (mut bytes, pn) = ([0; 64], wire::PacketNumber::new(packet.pn.get().into()));
            let len = wire::PacketBuilder::new(&mut bytes, Kind::Unknown, packet.dcid, pn).finish();
            Fate::Replace(bytes[..len].to_vec())
        });
        pool.sim.restart(pool.servers[0]);
        let took = pool.request(&keys, secs(3));
        assert_eq!(
            (pool.forgotten(&keys), pool.ports(&keys) <= count as u64),
            (count, true)
        );
        assert!(config.is_secure() || count > 1 || took == RTT);
    }
}
