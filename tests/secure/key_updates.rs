//! Key updates, made frequent by a low limit of packets per key.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use aqueduct::Config;
use aqueduct::protocol::wire;
use aqueduct::sim::apps::Transfer;
use aqueduct::sim::{Fate, Link, seed};

use crate::secure::keys::Keys;
use crate::secure::path::{LIMIT, Path};

fn configs(packets_per_key: u32) -> [Config; 2] {
    let securities = Keys::new().securities();
    securities.map(|it| Config::new().with_security(it.with_packets_per_key(packets_per_key)))
}

#[test]
fn connection_survives_outage_spanning_many_key_updates() {
    const BYTES: u64 = 8_000_000;
    for packets_per_key in [64, 128, 1 << 22] {
        let mut path = Path::over(seed(8), Link::new().rate_bits(2_000_000_000));
        let (is_down, lost) = (Rc::new(Cell::new(false)), Rc::new(Cell::new(0)));
        let shared = (Rc::clone(&is_down), Rc::clone(&lost));
        path.sim.filter(path.client, path.server, move |_| {
            let (is_down, lost) = &shared;
            lost.set(lost.get() + u32::from(is_down.get()));
            match is_down.get() {
                true => Fate::Drop,
                false => Fate::Pass,
            }
        });
        let key = path.start(configs(packets_per_key), BYTES);
        assert!(
            path.sim
                .run_until(LIMIT, |it| it.bytes_delivered() > BYTES / 2)
        );
        is_down.set(true);
        path.sim.run_for(Duration::from_secs(1));
        is_down.set(false);
        // A receiver derives eight keys in advance. The lost packets must span more keys than that.
        assert!(lost.get() > 10 * 64, "only {} were lost", lost.get());
        path.assert_delivers(key, BYTES);
    }
}

#[test]
fn both_sides_of_an_upload_update_their_keys() {
    let mut path = Path::over(seed(9), Link::new().rate_bits(10_000_000));
    let captures = [
        path.capture(path.client, path.server),
        path.capture(path.server, path.client),
    ];
    let [client, server] = configs(64);
    path.sim.listen(path.server, server, Transfer::sink);
    let upload = Transfer::send(3_000_000);
    let key = path.sim.connect(path.client, path.server, client, upload);
    path.run_to_close();
    assert!(path.sim.is_delivered(key));
    for capture in captures {
        let all = capture.borrow();
        let sealed = all.iter().filter(|it| wire::is_sealed(it));
        let counters = sealed.map(|it| u32::from_be_bytes(it[4..8].try_into().unwrap()));
        let generations: BTreeSet<_> = counters.map(|it| it >> 20).collect();
        let per_key = all.len() / generations.len();
        assert!(generations.len() > 2, "{generations:?}");
        assert!((50..128).contains(&per_key), "{per_key} packets per key");
    }
}
