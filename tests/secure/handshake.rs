//! The handshake under loss, tampering and wrong keys.

use aqueduct::Config;
use aqueduct::error::{CloseReason, SecureError};
use aqueduct::protocol::wire::{self, Body, Options, PacketBuilder, PacketNumber, integrity};
use aqueduct::sim::apps::Transfer;
use aqueduct::sim::{Fate, Link, Sim, seeds};
use aqueduct_secure::Security;
use aqueduct_testkit::tier;

use crate::secure::keys::Keys;
use crate::secure::path::{LIMIT, Path, RTT};

/// Runs a handshake that must fail promptly, and returns the client's error.
fn handshake_error(configs: [Config; 2]) -> CloseReason {
    let mut path = Path::new(1);
    let (begin, key) = (path.sim.now(), path.start(configs, 1_000));
    path.sim.run_until(LIMIT, |sim| sim.is_closed(key));
    assert!(path.sim.now() <= begin + RTT * 3, "the error is late");
    path.run_to_close();
    assert_eq!(path.sim.bytes_delivered(), 0);
    let opened = |key| path.sim.report(key).opened_at.is_some();
    assert!(!path.sim.accepted(path.server).into_iter().any(opened));
    path.sim.report(key).failure.clone().unwrap()
}

#[test]
fn each_wrong_configuration_has_its_own_error() {
    let (keys, others) = (Keys::new(), Keys::new());
    let [client, server] = keys.configs();
    let unlisted = Security::new(&others.client, [keys.server.public_key()]);
    let impostor = Security::new(&others.server, [keys.client.public_key()]);
    let [unlisted, impostor] = [unlisted, impostor].map(|it| Config::new().with_security(it));

    let error = handshake_error([client.clone(), impostor]);
    assert!(matches!(
        error,
        CloseReason::Secure(SecureError::Untrusted(_))
    ));
    assert!(
        error
            .to_string()
            .contains(&others.server.public_key().to_string()),
        "{error}"
    );
    let error = handshake_error([unlisted, server.clone()]);
    assert_eq!(error, CloseReason::Secure(SecureError::NotAllowed));
    let error = handshake_error([client.clone(), Config::new()]);
    assert_eq!(error, CloseReason::Secure(SecureError::PlaintextPeer));
    let error = handshake_error([Config::new(), server]);
    assert!(error.to_string().contains("secure mode"), "{error}");
    // A peer is not trusted merely because it has the same key.
    let error = handshake_error([client.clone(), client]);
    assert!(matches!(
        error,
        CloseReason::Secure(SecureError::Untrusted(_))
    ));
}

#[test]
fn first_application_byte_is_sent_after_one_rtt() {
    let mut path = Path::new(1);
    let (begin, key) = (path.sim.now(), path.start(Keys::new().configs(), 1_000));
    assert!(path.sim.run_until(LIMIT, |sim| sim.bytes_delivered() > 0));
    assert_eq!(path.sim.now(), begin + RTT + RTT / 2);
    path.assert_delivers(key, 1_000);
}

#[test]
fn the_handshake_survives_every_pattern_of_loss() {
    let configs = Keys::new()
        .configs()
        .map(|it| it.with_connect_timeout(LIMIT));
    // Each bit of `mask` drops one datagram. Skip masks that drop the first twelve SYNs, because
    // the backoff would then exceed the connect timeout.
    for mask in (0..1_u32 << tier(9, 14)).filter(|mask| mask.trailing_ones() < 12) {
        println!("mask {mask:#b}");
        let mut path = Path::new(1);
        path.attack(move |index, _| match index < 32 && mask >> index & 1 == 1 {
            true => Fate::Drop,
            false => Fate::Pass,
        });
        let key = path.start(configs.clone(), 100);
        path.assert_delivers(key, 100);
    }
}

#[test]
fn handshake_fits_1200_byte_mtu() {
    let mut path = Path::over(1, Link::new().mtu(1_200));
    let key = path.start(Keys::new().configs(), 50_000);
    path.assert_delivers(key, 50_000);
}

/// Flips one bit of a cleartext packet, and repairs its checksum.
fn flipped(packet: &[u8], bit: usize) -> Vec<u8> {
    let mut packet = packet.to_vec();
    packet[bit / 8] ^= 1 << (bit % 8);
    let sum = integrity::checksum(&packet);
    packet[4..8].copy_from_slice(&sum.to_be_bytes());
    packet
}

/// Returns what both sides have learned from the handshake, if both have opened.
fn negotiated(path: &mut Path, configs: [Config; 2]) -> Option<String> {
    let key = path.start(configs, 3_000);
    let is_open = |sim: &Sim, key| sim.report(key).opened_at.is_some();
    let both = |sim: &Sim| is_open(sim, key) && sim.peer(key).is_some_and(|it| is_open(sim, it));
    path.sim
        .run_until(LIMIT, |sim| both(sim) || sim.is_closed(key));
    if !both(&path.sim) {
        assert_eq!(path.sim.bytes_delivered(), 0);
        return None;
    }
    let parameters = [key, path.sim.peer(key).unwrap()].map(|key| {
        let connection = path.sim.connection(key).unwrap();
        (
            connection.peer_key().cloned(),
            connection.datagram_len_max(),
            connection.write_limit(),
        )
    });
    path.assert_delivers(key, 3_000);
    Some(format!("{parameters:?}"))
}

#[test]
fn handshake_tampering_cannot_change_negotiated_parameters() {
    let configs = Keys::new().configs();
    let expected = negotiated(&mut Path::new(1), configs.clone()).unwrap();
    let (mut failed, mut tampered) = (0, 0);
    // Covers the SYN and SYNACK up to their padding, and the start of each TLS flight.
    for target in 0..6 {
        for bit in (0..128 * 8).step_by(tier(11, 1)) {
            println!("datagram {target}, bit {bit}");
            let mut path = Path::new(1);
            path.attack(move |index, passing| {
                let is_clear = !wire::is_sealed(passing.bytes);
                match index == target && is_clear && bit / 8 < passing.bytes.len() {
                    true => Fate::Replace(flipped(passing.bytes, bit)),
                    false => Fate::Pass,
                }
            });
            match negotiated(&mut path, configs.clone()) {
                Some(parameters) => assert_eq!(parameters, expected),
                None => failed += 1,
            }
            let noticed = Some(CloseReason::Secure(SecureError::Tampered));
            let mut keys = path.sim.connections();
            tampered += u32::from(keys.any(|key| path.sim.report(key).failure == noticed));
        }
    }
    assert!(tampered > 0 && failed > tampered, "{tampered} of {failed}");
}

/// Returns a copy of a SYN or SYNACK with its secure-mode flag inverted.
fn with_mode_inverted(datagram: &[u8]) -> Option<Vec<u8>> {
    let packet = wire::decode(datagram).ok()?;
    let (Body::Syn(opening) | Body::SynAck(opening)) = &packet.body else {
        return None;
    };
    let (mut buffer, number) = (
        vec![0; datagram.len()],
        PacketNumber::new(packet.pn.get().into()),
    );
    let mut forged = PacketBuilder::new(&mut buffer, packet.kind(), packet.dcid, number);
    forged.opening(opening);
    let features = Some(packet.options.features.unwrap_or(0) ^ Options::SECURE);
    forged.options(&Options {
        features,
        ..packet.options
    });
    forged.pad_to(datagram.len());
    forged.finish();
    Some(buffer)
}

#[test]
fn forged_handshake_cannot_downgrade_to_plaintext() {
    let [client, server] = Keys::new().configs();
    let pairs = [
        [client.clone(), Config::new()],
        [Config::new(), server.clone()],
        [client, server],
    ];
    for configs in pairs {
        let mut path = Path::new(1);
        let capture = path.capture(path.server, path.client);
        path.attack(|_, passing| {
            with_mode_inverted(passing.bytes).map_or(Fate::Pass, Fate::Replace)
        });
        let is_mixed = configs[0].is_secure() != configs[1].is_secure();
        let [client, server] = configs;
        path.sim.listen(path.server, server, Transfer::sink);
        let key = path
            .sim
            .connect(path.client, path.server, client, Transfer::send(100));
        assert!(path.sim.run_until(LIMIT, |sim| sim.is_closed(key)));
        assert_eq!(path.sim.bytes_delivered(), 0);
        assert!(path.sim.report(key).failure.is_some());
        let kind = wire::decode(&capture.borrow()[0]).unwrap().kind();
        assert_eq!(
            kind == wire::Kind::SynAck,
            is_mixed,
            "the forged SYN had no effect"
        );
    }
}

#[test]
fn stalled_handshake_times_out_on_both_sides() {
    let mut path = Path::new(1);
    path.attack(|index, _| if index < 3 { Fate::Pass } else { Fate::Drop });
    let configs = Keys::new()
        .configs()
        .map(|it| it.with_fast_handshake(false));
    let key = path.start(configs, 100);
    path.sim.run_for(RTT * 2);
    assert_eq!(path.sim.endpoint_len(path.server).0, 1);
    path.sim
        .run_for(aqueduct::protocol::limits::TLS_HANDSHAKE_LIFE);
    assert_eq!(path.sim.endpoint_len(path.server), (0, 0));
    let timed_out = CloseReason::Secure(SecureError::TimedOut);
    assert_eq!(path.sim.report(key).failure, Some(timed_out));
}

#[test]
fn simultaneous_open_succeeds_in_secure_mode() {
    for seed in seeds(1, 8) {
        let Path {
            mut sim,
            client,
            server,
        } = Path::new(seed);
        let [one, other] = Keys::new().configs();
        let app = || Transfer::send(5_000).label(1).expecting(1);
        let one = sim
            .connect_rendezvous(client, server, 7, one, app())
            .unwrap();
        sim.run_for(RTT / 4 * u32::try_from(seed % 4).unwrap());
        let other = sim
            .connect_rendezvous(server, client, 7, other, app())
            .unwrap();
        assert!(sim.run_until(LIMIT, |sim| sim.is_closed(one) && sim.is_closed(other)));
        for report in [one, other].map(|key| sim.report(key)) {
            assert_eq!((report.read, &report.failure), (5_000, &None));
        }
    }
}
