//! The handshake that starts in the SYN, and the path cache that protects it against loss.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use aqueduct::Config;
use aqueduct::protocol::connection::Carrier;
use aqueduct::protocol::crypto::{Provider, Side};
use aqueduct::protocol::drive::{Destination, Handshakes, OneSocket, Received, Room, flush};
use aqueduct::protocol::endpoint::{Endpoint, Listening};
use aqueduct::protocol::limits::{FAST_HANDSHAKES_MAX, TLS_HANDSHAKE_LIFE};
use aqueduct::protocol::time::Time;
use aqueduct::protocol::wire::{self, Batch, Kind, Meta, Transport};
use aqueduct::sim::apps::Transfer;
use aqueduct::sim::{ConnectionKey, Fate, Link, Loss, Sim};
use aqueduct_secure::rustls::NamedGroup::{X25519, secp256r1, secp384r1};
use aqueduct_secure::{Security, default_provider};
use aqueduct_testkit::tier;

use crate::secure::keys::Keys;
use crate::secure::path::{LIMIT, Path, RTT};

/// Returns the time from a new connection's start until the server has read its first byte.
fn first_byte_after(path: &mut Path, configs: [Config; 2]) -> Duration {
    let (begin, before) = (path.sim.now(), path.sim.bytes_delivered());
    path.start(configs, 1_000);
    assert!(
        path.sim
            .run_until(LIMIT, |sim| sim.bytes_delivered() > before)
    );
    path.sim.now() - begin
}

#[test]
fn either_side_can_turn_the_fast_handshake_off() {
    for (client, server, round_trips) in [(true, true, 1), (true, false, 2), (false, true, 2)] {
        let [one, other] = Keys::new().configs();
        let configs = [
            one.with_fast_handshake(client),
            other.with_fast_handshake(server),
        ];
        let took = first_byte_after(&mut Path::new(1), configs);
        assert_eq!(took, RTT * round_trips + RTT / 2);
    }
}

/// An empty list stands for the default, and a key share of length 0 for a HelloRetryRequest.
#[test]
fn x25519_is_preferred_and_only_a_server_without_it_costs_a_round_trip() {
    let (keys, all) = (Keys::new(), &[secp384r1, X25519, secp256r1][..]);
    let trusted = [keys.client.public_key(), keys.server.public_key()];
    for (client, server, group, len) in [
        (&[][..], &[][..], X25519, 32),
        (&[], all, X25519, 32),
        (all, &[], secp384r1, 97),
        (&[], &[secp384r1], secp384r1, 0),
        (&[], &[X25519], X25519, 32),
        (&[secp256r1], &[], secp256r1, 65),
    ] {
        let sides = [(&keys.client, client), (&keys.server, server)].map(|(key, groups)| {
            let mut provider = Arc::unwrap_or_clone(default_provider());
            provider.kx_groups.retain(|it| groups.contains(&it.name()));
            match groups {
                [] => Security::new(key, trusted.clone()),
                _ => Security::with_provider(key, trusted.clone(), provider.into()).unwrap(),
            }
        });
        let (mut hello, mut response) = (Vec::new(), Vec::new());
        sides[0]
            .start(Side::Client, vec![0])
            .unwrap()
            .write(&mut hello);
        let mut session = sides[1].start(Side::Server, vec![0]).unwrap();
        session.read(&hello, false).unwrap();
        session.write(&mut response);
        // The `key_share` extension of a ServerHello (RFC 8446 s4.2.8).
        let (share, round_trips) = match len {
            0 => (vec![51, 2, group.into()], 2),
            _ => (vec![51, len + 4, group.into(), len], 1),
        };
        let share = Vec::from_iter(share.into_iter().flat_map(u16::to_be_bytes));
        assert!(
            response.windows(share.len()).any(|it| it == share),
            "{client:?} to {server:?}"
        );
        let took = first_byte_after(
            &mut Path::new(1),
            sides.map(|it| Config::new().with_security(it)),
        );
        assert_eq!(
            took,
            RTT * round_trips + RTT / 2,
            "{client:?} to {server:?}"
        );
    }
}

/// Returns the first SYN of a new connection.
fn syn(config: &Config, seed: u8) -> Vec<u8> {
    let mut client = Endpoint::new(Arc::default(), [seed; 32]);
    let to = SocketAddr::from(([192, 0, 2, 1], 7_000));
    let (_, mut connection) = client
        .connect(Time::ZERO, to, Arc::new(config.clone()))
        .unwrap();
    let mut batch = Batch::new();
    let mut socket = OneSocket::new(&mut batch, |_, _| Room::Full);
    let _ = flush(&mut connection, Time::ZERO, &mut socket);
    batch.bytes().to_vec()
}

#[test]
fn spoofed_syns_cause_bounded_state_and_no_amplification() {
    let [client, config] = Keys::new().configs();
    let (mut server, config) = (Endpoint::new(Arc::default(), [0; 32]), Arc::new(config));
    server.set_listening(Listening::Yes, &config);
    let (mut connections, mut batch) = (Vec::new(), Batch::new());
    for host in 1..=100 {
        let (syn, from) = (
            syn(&client, host),
            SocketAddr::from(([198, 51, 100, host], 9_000)),
        );
        let (to_ip, ecn) = (None, None);
        let meta = Meta { from, to_ip, ecn };
        // The first SYN and each duplicate must pay for their own responses.
        for _ in 0..3 {
            let (now, mut syn) = (Time::ZERO, syn.clone());
            let mut received = Received::one(&mut syn, &meta);
            received.advance();
            match received.route(&mut server, now, Transport::Udp, &mut batch) {
                Destination::Arrival(arrival) => {
                    let (udp, config) = (Transport::Udp, config.clone());
                    connections.push(received.accept(&mut server, now, udp, arrival, config).1);
                }
                Destination::Connection(_) => {}
                other => {
                    assert!(matches!(other, Destination::Reply(_)) && batch.bytes().len() <= 256);
                    continue;
                }
            }
            let (connection, mut sent) = (connections.last_mut().unwrap(), Vec::new());
            received.deliver(&mut server, connection, now, Carrier::Socket);
            let table = Handshakes::of(&mut server);
            while let Some(handle) = table.poll_start(now, false) {
                table.on_signed(now, handle, Handshakes::start(now, connection).unwrap());
            }
            let mut socket = OneSocket::new(&mut batch, |_, batch| {
                sent.push(batch.bytes().len());
                Room::Free
            });
            let _ = flush(connection, now, &mut socket);
            assert!(
                sent.len() > 1 && sent.iter().sum::<usize>() <= syn.len(),
                "{sent:?}"
            );
        }
    }
    assert_eq!([connections.len(), server.len()], [FAST_HANDSHAKES_MAX; 2]);
}

#[test]
fn a_flood_costs_honest_clients_one_round_trip() {
    let (mut path, [client, server]) = (Path::new(1), Keys::new().configs());
    let spoofer = path.sim.add_host("spoofer");
    path.sim.link(spoofer, path.server, Link::new());
    path.sim.partition_one_way(path.server, spoofer);
    path.sim.listen(path.server, server.clone(), Transfer::sink);
    for _ in 0..2 * FAST_HANDSHAKES_MAX {
        path.sim
            .connect(spoofer, path.server, client.clone(), Transfer::send(1));
    }
    path.sim.run_for(RTT);
    assert_eq!(path.sim.endpoint_len(path.server).0, FAST_HANDSHAKES_MAX);
    let configs = [client, server];
    assert_eq!(
        first_byte_after(&mut path, configs.clone()),
        RTT * 2 + RTT / 2
    );
    // The spoofers repeat their SYNs until their connect timeout.
    path.sim
        .run_for(configs[0].connect_timeout() + TLS_HANDSHAKE_LIFE);
    assert_eq!(first_byte_after(&mut path, configs), RTT + RTT / 2);
}

/// The first SYNACK is lost, and its flight is late. If the cookie key changes in between, the
/// second SYN gets another connection ID, to which that flight does not belong.
#[test]
fn a_flight_from_an_earlier_cookie_epoch_is_ignored() {
    let configs = Keys::new().configs();
    for delay in [0, 150, 190, 200, 210, 220, 230, 250].map(Duration::from_millis) {
        for before_change in (1..=4).map(|it| Duration::from_millis(it * 50)) {
            println!("delay {delay:?}, {before_change:?} before the key changes");
            let mut path = Path::new(1);
            let period = aqueduct::protocol::limits::COOKIE_KEY_PERIOD;
            let elapsed = (path.sim.now() - Time::ZERO).as_nanos() % period.as_nanos();
            path.sim.run_for(
                period * 2 - Duration::from_nanos(elapsed.try_into().unwrap()) - before_change,
            );
            let mut has_lost = false;
            path.sim.filter(path.server, path.client, move |passing| {
                match wire::peek(passing.bytes).unwrap().kind {
                    _ if has_lost => Fate::Pass,
                    Kind::SynAck => {
                        has_lost = true;
                        Fate::Drop
                    }
                    _ => Fate::Delay(delay),
                }
            });
            let key = path.start(configs.clone(), 100);
            path.assert_delivers(key, 100);
        }
    }
}

/// Makes successive connections, on each of which both sides send 1 kB. Returns the sorted times
/// until the client had read the server's bytes, and the number of SYNs.
fn successive_connections(loss: f64, fec: bool, count: usize) -> (Vec<Duration>, usize) {
    let [client, server] = Keys::new().configs().map(|it| it.with_fec(fec));
    let mut path = Path::over(7, Link::new().loss(Loss::Random(loss)));
    let sent = path.capture(path.client, path.server);
    path.sim.listen(path.server, server, || {
        Transfer::send(1_000).label(2).expecting(1)
    });
    let times = (0..count).map(|_| {
        let (begin, app) = (path.sim.now(), Transfer::send(1_000).label(1).expecting(2));
        let key: ConnectionKey = path
            .sim
            .connect(path.client, path.server, client.clone(), app);
        assert!(
            path.sim
                .run_until(LIMIT, |sim: &Sim| sim.report(key).read == 1_000)
        );
        path.sim.now() - begin
    });
    let mut times = Vec::from_iter(times);
    times.sort();
    let is_syn = |it: &&Vec<u8>| wire::peek(it).is_ok_and(|it| it.kind == Kind::Syn);
    let syns = sent.borrow().iter().filter(is_syn).count();
    (times, syns)
}

#[test]
fn earlier_connections_protect_a_new_one_against_loss() {
    let p99 = |fec, count| successive_connections(0.05, fec, count).0[count * 99 / 100];
    // A dozen of the first connections can be slow, which must be less than 1% of the sample.
    let protected = p99(true, tier(2_000, 5_000));
    let cold = p99(false, tier(150, 1_250));
    println!("seed 7: p99 {protected:?} with the cache, {cold:?} without");
    assert!(protected <= RTT * 5 && cold >= RTT * 10);
}

#[test]
fn a_clean_path_gets_no_copies() {
    let (times, syns) = successive_connections(0.0, true, 20);
    assert_eq!((times, syns), (vec![RTT * 2; 20], 20));
}
