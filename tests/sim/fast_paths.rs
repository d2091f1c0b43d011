//! The fast paths give the same datagrams and state as the general paths.

use aqueduct::config::Config;
use aqueduct::protocol::congestion::Congestion;
use aqueduct::sim::{Link, Loss, apps, seeds};

use crate::sim::{Pair, ms, secs};

#[derive(Clone, Copy, Debug)]
enum Traffic {
    /// Requests of 256 bytes, with responses of this size.
    Requests(usize),
    Bulk,
    SlowReader,
}

/// Returns the hash of all datagrams so far, and the state of both ends, every 20 ms.
fn run(seed: u64, link: Link, config: &Config, traffic: Traffic) -> Vec<String> {
    let Pair {
        mut sim,
        client,
        server,
    } = Pair::new(seed, link);
    let (ours, theirs) = (config.clone(), config.clone());
    let upload = apps::Transfer::send(600_000).label(1);
    let sink = || apps::Transfer::sink().expecting(1);
    let (key, expected) = match traffic {
        Traffic::Requests(response) => {
            sim.listen(server, theirs, move || apps::Responder::new(256, response));
            let requests = apps::Requests::new(40, 256, response);
            (sim.connect(client, server, ours, requests), 40 * 256)
        }
        Traffic::Bulk => {
            sim.listen(server, theirs, sink);
            (sim.connect(client, server, ours, upload), 600_000)
        }
        Traffic::SlowReader => {
            let slow = move || sink().reads_of(20_000).reads_every(ms(30));
            sim.listen(server, theirs, slow);
            (sim.connect(client, server, ours, upload), 600_000)
        }
    };
    let (mut seen, end) = (Vec::new(), sim.now() + secs(120));
    while !sim.is_closed(key) && sim.now() < end {
        sim.run_for(ms(20));
        let ends = [Some(key), sim.peer(key)].map(|it| sim.connection(it?));
        let state = format!("{:x} {ends:?}", sim.trace().hash());
        seen.push(state.replace("fast_paths: false", "fast_paths: true"));
    }
    let read = sim.peer(key).map(|peer| sim.report(peer).read);
    assert_eq!(read, Some(expected), "seed {seed}, {traffic:?}");
    seen
}

#[test]
fn fast_paths_match_the_general_paths() {
    for seed in seeds(0, 4) {
        let far = Link::new().rate_bits(20_000_000).delay(ms(10));
        let lossy = far.clone().loss(Loss::random(0.03)).duplicate(0.02, 2);
        let links = [
            Link::new().delay(ms(1) / 20),
            far.queue_bytes(30_000),
            lossy.reordering_jitter(ms(3)),
        ];
        let congestion = match seed % 4 {
            0 => Congestion::Auto,
            1 => Congestion::Cubic,
            2 => Congestion::Bbr,
            _ => Congestion::NewReno,
        };
        let fast = Config::default().with_congestion(congestion);
        let general = aqueduct_proto::internal::without_fast_paths(fast.clone());
        for (path, link) in links.into_iter().enumerate() {
            let requests = [256, 3_000].map(Traffic::Requests).into_iter();
            for traffic in requests.chain([Traffic::Bulk, Traffic::SlowReader]) {
                let [fast, general] =
                    [&fast, &general].map(|config| run(seed, link.clone(), config, traffic));
                for (step, (fast, general)) in fast.iter().zip(&general).enumerate() {
                    let case = format!("seed {seed}, path {path}, {traffic:?}, step {step}");
                    assert_eq!(fast, general, "{case}");
                }
                assert_eq!(fast.len(), general.len());
            }
        }
    }
}
