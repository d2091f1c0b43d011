//! The peer timeout, which one side sets alone.

use aqueduct::Config;
use aqueduct::error::CloseReason;
use aqueduct::sim::apps::{Ending, Transfer};
use aqueduct::sim::{ConnectionKey, Link, Loss, seeds};
use aqueduct_testkit::tier;

use crate::sim::{Pair, ms, secs};

/// What the side with the timeout has sent. Its peer reads nothing for an hour.
const SENT: [u64; 3] = [0, 100, 50_000_000];

/// Returns the end that has the timeout, after both have been open for 5 s.
fn open(seed: u64, config: &Config, is_client: bool, bytes: u64) -> (Pair, ConnectionKey) {
    let link = Link::new().delay(ms(20)).loss(Loss::random(0.05));
    let (mut pair, quiet) = (Pair::new(seed, link), Config::new().with_idle_probe(None));
    let app = move |is_own: bool| match is_own {
        true => Transfer::send(bytes).ending(Ending::Stay),
        false => Transfer::sink()
            .reads_after(secs(3_600))
            .ending(Ending::Stay),
    };
    let config = |is_own: bool| {
        if is_own {
            config.clone()
        } else {
            quiet.clone()
        }
    };
    pair.sim
        .listen(pair.server, config(!is_client), move || app(!is_client));
    let key = pair
        .sim
        .connect(pair.client, pair.server, config(is_client), app(is_client));
    pair.sim.run_for(secs(5));
    let own = if is_client { key } else { pair.peer(key) };
    (pair, own)
}

#[test]
fn only_a_silent_peer_ends_the_connection_whatever_this_side_does() {
    let cases = SENT.into_iter().flat_map(|it| [(it, true), (it, false)]);
    for (seed, (bytes, is_client)) in seeds(1, tier(12, 300)).zip(cases.cycle()) {
        let after = secs(4 + seed % 3 * 20);
        let config = Config::new().with_peer_timeout(Some(after));
        let (mut pair, key) = open(seed, &config, is_client, bytes);
        pair.sim.run_for(secs(300));
        assert_eq!(pair.sim.report(key).failure, None, "{bytes} bytes");

        pair.sim.partition(pair.client, pair.server);
        let began = pair.sim.now();
        // A write in the silence does not restart the time.
        pair.sim.run_for(after / 4);
        let _ = pair.sim.with(key, |io| io.write(b"more"));
        pair.sim.run_until(after * 2, |sim| sim.is_closed(key));
        assert_eq!(
            pair.sim.report(key).failure,
            Some(CloseReason::Silent { after })
        );
        let took = pair.sim.now() - began;
        assert!((after / 3..=after).contains(&took), "{took:?} of {after:?}");
    }
}

#[test]
fn own_pause_is_not_the_peers_silence() {
    let config = Config::new().with_peer_timeout(Some(secs(4)));
    let (mut pair, key) = open(1, &config, true, 100);
    pair.sim.pause(pair.client, secs(60));
    pair.sim.run_for(secs(120));
    assert_eq!(pair.sim.report(key).failure, None);
}

#[test]
fn long_peer_timeout_outlasts_the_default_user_timeout() {
    let config = Config::new().with_peer_timeout(Some(secs(3_600)));
    let (mut pair, key) = open(1, &config, true, 0);
    pair.sim.partition(pair.client, pair.server);
    assert_eq!(pair.sim.with(key, |io| io.write(b"late")), Some(Ok(4)));
    pair.sim.run_for(secs(3_000));
    pair.sim.heal(pair.client, pair.server);
    pair.sim.run_for(secs(700));
    assert!(pair.sim.is_delivered(key));
    let chosen = Config::new().with_user_timeout(None);
    assert_eq!(chosen.with_peer_timeout(Some(secs(1))).user_timeout(), None);
}
