//! The sockets, ports and packets that searches may take.

use std::time::Duration;

use aqueduct::Config;
use aqueduct::error::ResetCode;
use aqueduct::protocol::wire::{self, Kind};
use aqueduct::sim::{ConnectionKey, Fate, Passing, Sim, seed, seeds};
use aqueduct_testkit::tier;

use super::{Event, Pool, modes};
use crate::sim::never_worse::secure;
use crate::sim::{ms, secs};

/// Returns the UNKNOWN with which a process of this incarnation would answer a numbered packet.
fn unknown_for(passing: &Passing<'_>, incarnation: u64) -> Option<Vec<u8>> {
    let (_, dcid, number) = wire::quoted(passing.bytes).filter(|it| it.0.is_numbered())?;
    let (mut bytes, number) = ([0; 64], wire::PacketNumber::new(number.get().into()));
    let mut packet = wire::PacketBuilder::new(&mut bytes, Kind::Unknown, dcid, number);
    packet.offset(incarnation);
    let len = packet.finish();
    Some(bytes[..len].to_vec())
}

/// Moves the flows of all streams at once, and checks the budget until each has a response.
fn displace(pool: &mut Pool, keys: &[ConnectionKey], limit: Duration) {
    let (began, packets) = (pool.sim.now(), pool.packets());
    pool.apply(Event::LostTable);
    pool.send(keys);
    while pool.answered(keys) + pool.forgotten(keys) < keys.len() {
        pool.sim.run_for(ms(50));
        let took = pool.sim.now() - began;
        assert!(took < limit, "{} have a response", pool.answered(keys));
        // A stream that has moved keeps the one socket that it has replaced.
        let sockets = keys.iter().map(|it| pool.sim.spare_sockets(*it));
        assert!(sockets.filter(|it| *it > 1).sum::<usize>() <= 8 * 16);
        let allowed = 500 + took.as_millis() as u64 / 10 + 8 * 12 * pool.servers.len() as u64;
        assert!(
            pool.ports(keys) <= allowed,
            "{} ports in {took:?}",
            pool.ports(keys)
        );
    }
    let (took, ports, packets) = (
        pool.sim.now() - began,
        pool.ports(keys),
        pool.packets() - packets,
    );
    let (count, servers) = (keys.len() as u64, pool.servers.len());
    println!("{count} streams, {servers} servers: {took:.1?}, {ports} ports, {packets} packets");
    assert!(packets <= ports * 2 + count * (15 + took.as_secs()));
}

#[test]
fn streams_of_a_process_take_turns_and_all_find_their_servers() {
    for config in modes() {
        for (count, servers, limit) in
            tier(vec![(200, 3, 12)], vec![(1_000, 3, 45), (400, 16, 120)])
        {
            let mut pool = Pool::with(seed(1), servers, &config, 0.02, Sim::add_hashing_balancer);
            let keys = pool.connect(count);
            displace(&mut pool, &keys, secs(limit));
            assert_eq!(pool.answered(&keys), count);
        }
    }
}

#[test]
fn streams_of_a_removed_server_fail_without_waiting_for_their_turns() {
    for config in modes() {
        let mut pool = Pool::new(seed(1), 4, &config);
        let mut keys = pool.connect(tier(200, 1_000));
        let server = pool.servers[0];
        let ended = Vec::from_iter(keys.extract_if(.., |it| pool.server_of(*it) == server));
        pool.sim.kill(server);
        pool.remove(server);
        pool.request(&[&keys[..], &ended].concat(), secs(10));
        assert_eq!(pool.forgotten(&ended), ended.len());
        pool.settle(&keys, secs(60));
        assert_eq!(pool.answered(&keys), keys.len());
    }
}

#[test]
fn aborted_streams_give_up_their_turns() {
    let mut pool = Pool::with(seed(1), 64, &Config::new(), 0.0, Sim::add_balancer);
    let keys = pool.connect(9);
    pool.apply(Event::LostTable);
    pool.send(&keys);
    pool.sim.run_for(ms(120));
    let (running, waiting): (Vec<_>, Vec<_>) =
        keys.iter().partition(|it| pool.sim.trials(**it) > 0);
    assert_eq!(running.len(), 8);
    for key in running {
        pool.sim.with(key, |io| io.abort(ResetCode::ABORTED));
        assert_eq!(pool.sim.spare_sockets(key), 0);
    }
    pool.sim.run_for(ms(60));
    assert!(pool.ports(&waiting) > 0);
}

/// The NAT drops all new flows, so only the route in use has answers.
#[test]
fn nat_without_free_ports_gets_few_and_the_stream_fails_in_time() {
    for config in modes() {
        let mut pool = Pool::new(seed(1), 1, &config);
        let keys = pool.connect(1);
        let (port, packets) = (pool.sim.local_address(keys[0]), pool.packets());
        pool.sim.filter(pool.client, pool.servers[0], move |it| {
            match Some(it.from) == port {
                true => Fate::Pass,
                false => Fate::Drop,
            }
        });
        pool.sim.restart(pool.servers[0]);
        pool.request(&keys, secs(9));
        assert_eq!((pool.forgotten(&keys), pool.ports(&keys)), (1, 16));
        assert!(
            pool.packets() - packets < 180,
            "{}",
            pool.packets() - packets
        );
    }
}

/// The server gets no new flows, but answers another stream. So the stream whose flow is blocked waits, and
/// searches ever more rarely.
#[test]
fn blocked_flow_to_a_draining_server_causes_few_searches() {
    let mut pool = Pool::with(seed(1), 4, &Config::new(), 0.0, Sim::add_balancer);
    let keys = pool.connect(1);
    pool.config = Config::new().with_peer_timeout(Some(secs(4)));
    let (server, others) = (pool.server_of(keys[0]), pool.connect(4));
    assert_eq!(pool.server_of(others[3]), server);
    pool.sim.set_balancer_pool(pool.address, &pool.servers[1..]);
    let port = pool.sim.local_address(keys[0]);
    pool.sim
        .filter(pool.client, server, move |it| match Some(it.from) == port {
            true => Fate::Drop,
            false => Fate::Pass,
        });
    pool.request(&keys, secs(600));
    // Ordinary trials are 6 s apart, and a search among three other servers has 48 ports.
    assert!(pool.ports(&keys) <= 100 + 8 * 48, "{}", pool.ports(&keys));
    pool.sim.unfilter(pool.client, server);
    pool.expect_answers(&keys, secs(3));
}

/// Answers the client's packets with UNKNOWN from ever new processes, for this long.
fn answer_all(pool: &mut Pool, time: Duration, fate: fn() -> Fate) {
    let seen = std::rc::Rc::<std::cell::RefCell<Vec<_>>>::default();
    let (client, address, queue) = (pool.client, pool.address, seen.clone());
    pool.sim.filter(client, pool.servers[0], move |it| {
        queue
            .borrow_mut()
            .extend(unknown_for(it, it.index + 1).map(|bytes| (it.from, bytes)));
        fate()
    });
    for _ in 0..time.as_millis() / 10 {
        pool.sim.run_for(ms(10));
        for (to, bytes) in seen.take() {
            pool.sim.inject_at(address, client, to, &bytes);
        }
    }
    pool.sim.unfilter(client, pool.servers[0]);
}

#[test]
fn forged_unknown_opens_no_port_while_a_secure_server_answers() {
    for seed in seeds(1, tier(1, 20)) {
        let mut pool = Pool::new(seed, 1, &secure());
        let keys = pool.connect(1);
        for step in 1..20 {
            let key = keys[0];
            pool.sim.after(ms(250) * step, move |sim| {
                _ = sim.with(key, |io| io.write(b"request"))
            });
        }
        answer_all(&mut pool, secs(6), || Fate::Pass);
        assert_eq!((pool.answered(&keys), pool.ports(&keys)), (1, 0));
    }
}

#[test]
fn forged_unknown_costs_a_plaintext_stream_one_round() {
    let mut pool = Pool::new(seed(1), 1, &Config::new());
    let keys = pool.connect(1);
    pool.sim.after(ms(1), {
        let key = keys[0];
        move |sim| _ = sim.with(key, |io| io.write(b"request"))
    });
    answer_all(&mut pool, ms(10), || Fate::Pass);
    pool.sim.run_for(secs(20));
    assert_eq!((pool.answered(&keys), pool.ports(&keys)), (1, 12));
    assert_eq!(pool.sim.info(keys[0]).map(|it| it.failovers), Some(0));
}

/// Each new route starts the search again, and the flight is never acknowledged.
#[test]
fn probes_of_searches_leave_the_flight() {
    let mut pool = Pool::new(seed(1), 1, &Config::new());
    let key = pool.connect(1)[0];
    pool.sim.after(ms(1), move |sim| {
        _ = sim.with(key, |io| io.write(b"request"))
    });
    while pool.ports(&[key]) < 3_000 {
        let (now, limit) = (pool.sim.now(), pool.ports(&[key]) + 1_000);
        answer_all(&mut pool, ms(500), || Fate::Drop);
        pool.sim
            .with(key, |io| io.connection().handle_new_route(now + ms(500)));
        let flight = pool.sim.info(key).expect("open").packets_in_flight;
        assert!(
            flight < 2_048 + 128 && pool.ports(&[key]) < limit,
            "{flight}"
        );
        assert!(!pool.sim.is_closed(key) && now < aqueduct::protocol::time::Time::ZERO + secs(120));
    }
}

#[test]
fn endless_pool_ends_a_search_after_1024_ports() {
    for config in modes() {
        let mut pool = Pool::new(seed(1), 1, &config);
        let keys = pool.connect(1);
        let key = keys[0];
        pool.sim.after(ms(1), move |sim| {
            _ = sim.with(key, |io| io.write(b"request"))
        });
        answer_all(&mut pool, secs(3), || Fate::Drop);
        assert_eq!((pool.forgotten(&keys), pool.ports(&keys)), (1, 1_024));
    }
}
