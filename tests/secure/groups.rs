//! The choice of the key exchange group and the cipher, as seen on the wire.

use std::sync::Arc;

use aqueduct::Config;
use aqueduct::protocol::crypto::{Provider, Side};
use aqueduct::sim::Fate;
use aqueduct_secure::rustls::NamedGroup::{self, X25519, secp384r1};
use aqueduct_secure::{Security, default_provider};
use aqueduct_testkit::tier;

use crate::secure::identities::Padded;
use crate::secure::keys::Keys;
use crate::secure::path::{Capture, LIMIT, Path};

/// Returns the datagrams of the client and of the server.
fn handshake(padding: usize, is_fast: bool) -> [Capture; 2] {
    let [client, server] = Keys::new().securities();
    let configs = [Padded(client, padding), Padded(server, 0)]
        .map(|it| Config::new().with_security(it).with_fast_handshake(is_fast));
    let mut path = Path::new(1);
    let directions = [(path.client, path.server), (path.server, path.client)];
    let captures = directions.map(|(from, to)| path.capture(from, to));
    let key = path.start(configs, 100);
    path.assert_delivers(key, 100);
    captures
}

/// Looks for the header of a `KeyShareEntry` (RFC 8446 s4.2.8).
fn has_share(capture: &Capture, group: NamedGroup, len: u16) -> bool {
    let header = [group.into(), len].map(u16::to_be_bytes).concat();
    capture.borrow().concat().windows(4).any(|it| it == header)
}

#[test]
fn x25519_is_chosen_from_a_hello_of_many_fragments() {
    for padding in [0, 50, 200, 2_000] {
        for is_fast in [true, false] {
            let [_, server] = handshake(padding, is_fast);
            assert!(has_share(&server, X25519, 32), "{padding}, {is_fast}");
        }
    }
}

#[test]
fn an_oversized_hello_is_refused_at_its_header() {
    let [_, server] = Keys::new().securities();
    let mut session = server.start(Side::Server, vec![0]).unwrap();
    session.read(&[1, 1], false).unwrap();
    session.read(&[0, 0], false).unwrap_err();
}

#[test]
fn a_client_generates_no_p384_key() {
    let [client, _] = handshake(0, true);
    assert!(has_share(&client, X25519, 32));
    assert!(!has_share(&client, secp384r1, 97));
}

#[test]
fn aes_128_is_preferred_unless_the_provider_has_another_order() {
    let (keys, mut reversed) = (Keys::new(), Arc::unwrap_or_clone(default_provider()));
    reversed.cipher_suites.reverse();
    let own = Security::with_provider(&keys.client, [keys.server.public_key()], reversed.into());
    let [client, server] = keys.configs();
    let own = Config::new().with_security(own.unwrap());
    // AES-128-GCM is 0x1301, and ChaCha20-Poly1305 is 0x1303 (RFC 8446 B.4).
    for (client, suite) in [(client, 1), (own, 3)] {
        let mut path = Path::new(1);
        let capture = path.capture(path.server, path.client);
        let key = path.start([client, server.clone()], 100);
        path.assert_delivers(key, 100);
        // In a ServerHello, it follows the empty session ID.
        let bytes = capture.borrow().concat();
        assert!(bytes.windows(5).any(|it| it == [0, 0x13, suite, 0, 0]));
    }
}

#[test]
fn a_hello_retry_request_survives_every_pattern_of_loss() {
    let (keys, mut provider) = (Keys::new(), Arc::unwrap_or_clone(default_provider()));
    provider.kx_groups.retain(|it| it.name() == secp384r1);
    let server = Security::with_provider(&keys.server, [keys.client.public_key()], provider.into());
    let server = Config::new().with_security(server.unwrap());
    let [client, _] = keys.configs().map(|it| it.with_connect_timeout(LIMIT));
    for mask in 0..1_u32 << tier(7, 11) {
        println!("mask {mask:#b}");
        let mut path = Path::new(1);
        path.attack(move |index, _| match index < 32 && mask >> index & 1 == 1 {
            true => Fate::Drop,
            false => Fate::Pass,
        });
        let key = path.start([client.clone(), server.clone()], 100);
        path.assert_delivers(key, 100);
    }
}
