//! Many connections that start together on a link that cannot hold all their windows.

use std::time::Duration;

use aqueduct::Config;
use aqueduct::sim::apps::{Ending, Transfer};
use aqueduct::sim::{Link, seed};
use aqueduct_testkit::cases;

use crate::keys::Keys;
use crate::path::{LIMIT, Path};

/// Uploads `bytes` on each of `count` connections. Returns the bytes sent per delivered byte, and
/// the time taken relative to the link's rate.
fn upload(configs: [Config; 2], [rate, queue, count, bytes]: [u64; 4]) -> (f64, f64) {
    let [client, server] = configs;
    let mut path = Path::over(seed(1), Link::new().rate_bits(rate).queue_bytes(queue));
    let (sim, total) = (&mut path.sim, count * bytes);
    let sink = || Transfer::sink().expecting(1).ending(Ending::Stay);
    sim.listen(path.server, server, sink);
    for _ in 0..count {
        let app = Transfer::send(bytes).label(1).ending(Ending::Stay);
        sim.connect(path.client, path.server, client.clone(), app);
    }
    let began = sim.now();
    assert!(sim.run_until(LIMIT, |sim| sim.bytes_delivered() == total));
    let sent = sim.link_stats(path.client, path.server).entered_bytes;
    let ideal = Duration::from_secs(total * 8 / rate);
    (
        sent as f64 / total as f64,
        (sim.now() - began).div_duration_f64(ideal),
    )
}

/// Without the response to overload, the three cases send over 3.4 bytes per delivered byte.
#[test]
fn many_connections_back_off_on_slow_link() {
    for case in cases([
        [1_000_000, 30_000, 30, 50_000],
        [1_000_000, 250_000, 100, 20_000],
        [10_000_000, 30_000, 100, 50_000],
    ]) {
        for configs in [[Config::new(), Config::new()], Keys::new().configs()] {
            let (sent, time) = upload(configs, case);
            println!("{case:?}: {sent:.2} bytes per byte, {time:.2} of the ideal time");
            assert!(sent < 2.5 && time < 1.75);
        }
    }
}
