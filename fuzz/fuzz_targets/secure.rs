//! Runs a secure connection past an on-path attacker who can rewrite any packet and correct its
//! checksum. The simulator checks that the data read is a prefix of the data written.

#![no_main]

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use aqueduct::Config;
use aqueduct::protocol::wire::{self, Body, integrity};
use aqueduct::secure::rustls::pki_types::PrivatePkcs8KeyDer;
use aqueduct::secure::rustls::server::WebPkiClientVerifier;
use aqueduct::secure::rustls::{ClientConfig, NamedGroup, RootCertStore, ServerConfig};
use aqueduct::secure::{PrivateKey, Security, default_provider};
use aqueduct::sim::apps::Transfer;
use aqueduct::sim::{Fate, Link, Sim};
use libfuzzer_sys::arbitrary::{self, Arbitrary};

const NAME: &str = "service.test";
/// The ID of the packet that acknowledges fragments (docs/spec/WIRE.md, "Retransmitting
/// fragments").
const STATUS_ID: u64 = 0x200;

/// Raw keys, and large certificates at the client, the server or both. A flight of over three
/// fragments is followed by a status.
static CONFIGS: LazyLock<[Config; 4]> = LazyLock::new(|| {
    let key = PrivateKey::generate().expect("the system has random numbers");
    let [client, server, both] =
        [[2_500, 0], [0, 2_500], [2_500; 2]].map(|it| certificates(it).expect("they are valid"));
    let configs = [
        Security::new(&key, [key.public_key()]),
        client,
        server,
        both,
    ]
    .map(|it| Config::new().with_security(it.with_packets_per_key(64)));
    assert_eq!(
        run(&configs[3], Vec::new()),
        [true; 2],
        "each side must send a status"
    );
    configs
});

#[derive(Arbitrary, Debug)]
enum Attack {
    Pass,
    Drop,
    Delay(u8),
    Replay(u8),
    /// Sends a modified copy, instead of the packet or after it.
    Rewrite {
        at: u16,
        mask: Vec<u8>,
        len: Option<u16>,
        keeps_original: bool,
    },
}

libfuzzer_sys::fuzz_target!(|input: (u8, Vec<Attack>)| {
    run(&CONFIGS[usize::from(input.0) % CONFIGS.len()], input.1);
});

/// Returns whether the client and the server have sent a status.
fn run(config: &Config, attacks: Vec<Attack>) -> [bool; 2] {
    let mut sim = Sim::new(1);
    sim.trace_mut().keep(0);
    let (client, server) = (sim.add_host("client"), sim.add_host("server"));
    sim.link(client, server, Link::new().delay(Duration::from_millis(5)));
    let shared = Rc::new(RefCell::new((attacks.into_iter(), Vec::new(), [false; 2])));
    for (from, to) in [(client, server), (server, client)] {
        let shared = Rc::clone(&shared);
        sim.filter(from, to, move |passing| {
            let (attacks, seen, has_status) = &mut *shared.borrow_mut();
            has_status[usize::from(from == server)] |= wire::decode(passing.bytes)
                .is_ok_and(|it| matches!(it.body, Body::Dgram { id: STATUS_ID, .. }));
            seen.push(passing.bytes.to_vec());
            attacks
                .next()
                .map_or(Fate::Pass, |attack| apply(attack, seen))
        });
    }
    let app = |own, peer| Transfer::send(4_000).label(own).expecting(peer);
    sim.listen(server, config.clone(), move || app(2, 1));
    let key = sim.connect(client, server, config.clone(), app(1, 2));
    sim.run_until(Duration::from_secs(60), |sim| sim.is_closed(key));
    shared.borrow().2
}

/// Gives the client and the server a certificate each, padded with about this many bytes.
fn certificates([client, server]: [usize; 2]) -> Result<Security, Box<dyn std::error::Error>> {
    let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519)?;
    let key = || PrivatePkcs8KeyDer::from(pair.serialize_der()).into();
    let issue = |bytes: usize| {
        let padding = (0..bytes / 20).map(|it| format!("name{it:06}.example"));
        let mut params =
            rcgen::CertificateParams::new(Vec::from_iter(padding.chain([NAME.into()])))?;
        // A random serial number varies in length, and an input would not replay.
        params.serial_number = Some(1.into());
        params.self_signed(&pair).map(|it| vec![it.der().clone()])
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(issue(0)?);
    let mut provider = Arc::unwrap_or_clone(default_provider());
    provider
        .kx_groups
        .retain(|it| it.name() == NamedGroup::X25519);
    let (roots, provider) = (Arc::new(roots), Arc::new(provider));
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
    let server = ServerConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(verifier.build()?)
        .with_single_cert(issue(server)?, key())?;
    let client = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_client_auth_cert(issue(client)?, key())?;
    Ok(Security::client(client, NAME.try_into()?).and_server(server))
}

fn apply(attack: Attack, seen: &[Vec<u8>]) -> Fate {
    match attack {
        Attack::Pass => Fate::Pass,
        Attack::Drop => Fate::Drop,
        Attack::Delay(millis) => Fate::Delay(Duration::from_millis(millis.into())),
        Attack::Replay(which) => Fate::Inject(vec![seen[usize::from(which) % seen.len()].clone()]),
        Attack::Rewrite {
            at,
            mask,
            len,
            keeps_original,
        } => {
            let mut packet = seen[seen.len() - 1].clone();
            packet.resize(
                len.map_or(packet.len(), |len| 32 + usize::from(len) % 1_200),
                0,
            );
            let at = usize::from(at) % packet.len();
            packet[at..]
                .iter_mut()
                .zip(mask)
                .for_each(|(byte, mask)| *byte ^= mask);
            if !wire::is_sealed(&packet) {
                let sum = integrity::checksum(&packet);
                packet[4..8].copy_from_slice(&sum.to_be_bytes());
            }
            match keeps_original {
                true => Fate::Inject(vec![packet]),
                false => Fate::Replace(packet),
            }
        }
    }
}
