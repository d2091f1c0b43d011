//! Runs a secure connection past an on-path attacker who can rewrite any packet and correct its
//! checksum. The simulator checks that the data read is a prefix of the data written.

#![no_main]

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::LazyLock;
use std::time::Duration;

use aqueduct::Config;
use aqueduct::secure::{PrivateKey, Security};
use aqueduct::sim::apps::Transfer;
use aqueduct::sim::{Fate, Link, Sim};
use aqueduct::wire::{self, integrity};
use libfuzzer_sys::arbitrary::{self, Arbitrary};

static CONFIG: LazyLock<Config> = LazyLock::new(|| {
    let key = PrivateKey::generate().expect("the system has random numbers");
    Config::new().with_security(Security::new(&key, [key.public_key()]).with_packets_per_key(64))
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

libfuzzer_sys::fuzz_target!(|attacks: Vec<Attack>| {
    let mut sim = Sim::new(1);
    sim.trace_mut().keep(0);
    let (client, server) = (sim.add_host("client"), sim.add_host("server"));
    sim.link(client, server, Link::new().delay(Duration::from_millis(5)));
    let shared = Rc::new(RefCell::new((attacks.into_iter(), Vec::new())));
    for (from, to) in [(client, server), (server, client)] {
        let shared = Rc::clone(&shared);
        sim.filter(from, to, move |passing| {
            let (attacks, seen) = &mut *shared.borrow_mut();
            seen.push(passing.bytes.to_vec());
            attacks
                .next()
                .map_or(Fate::Pass, |attack| apply(attack, seen))
        });
    }
    let app = |own, peer| Transfer::send(4_000).label(own).expecting(peer);
    sim.listen(server, CONFIG.clone(), move || app(2, 1));
    let key = sim.connect(client, server, CONFIG.clone(), app(1, 2));
    sim.run_until(Duration::from_secs(60), |sim| sim.is_closed(key));
});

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
