//! Logs one line when a peer falls silent, and one when its silence ends.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use aqueduct::monitor::{Monitor, Peer};

use crate::error::Error;
use crate::threads;

const CHECK_MIN: Duration = Duration::from_secs(1);
/// A check visits every connection. The pause is this multiple of its time, up to the maximum, so
/// that thousands of idle connections cost about 1% of a core.
const PAUSE_FACTOR: u32 = 100;
const CHECK_MAX: Duration = Duration::from_secs(10);

/// Watches the peers of this process until it ends.
pub(crate) fn watch(log: impl Fn(&str) + Send + 'static) -> Result<(), Error> {
    let watch = move || {
        let mut outages = Outages::default();
        loop {
            let start = Instant::now();
            outages.update(&Monitor::process().peers(), start, &log);
            thread::sleep((start.elapsed() * PAUSE_FACTOR).clamp(CHECK_MIN, CHECK_MAX));
        }
    };
    threads::spawn(watch).map(drop).map_err(Error::other)
}

/// The silent peers, by their incarnation or else their address.
#[derive(Default)]
struct Outages(BTreeMap<Result<u64, SocketAddr>, Outage>);

struct Outage {
    address: SocketAddr,
    noticed_at: Instant,
    /// The silence before it was noticed.
    earlier: Duration,
}

impl Outages {
    fn update(&mut self, peers: &[Peer], now: Instant, log: impl Fn(&str)) {
        let id = |peer: &Peer| peer.incarnation.ok_or(peer.address);
        let peers = BTreeMap::from_iter(peers.iter().map(|it| (id(it), it)));
        self.0.retain(|id, outage| {
            let noticed = now - outage.noticed_at;
            let end = match peers.get(id) {
                Some(peer) if peer.since_heard >= noticed => return true,
                Some(_) => "the peer responds again",
                None => "the silent peer's connections have ended",
            };
            let (address, seconds) = (outage.address, (outage.earlier + noticed).as_secs());
            log(&format!("{address}: {end} after {seconds}s"));
            false
        });
        for (id, peer) in peers.into_iter().filter(|(_, it)| it.is_silent()) {
            self.0.entry(id).or_insert_with(|| {
                let (address, count) = (peer.address, peer.connections);
                log(&format!(
                    "warning: {address}: the peer is silent; keeping its connections ({count})"
                ));
                Outage {
                    address,
                    noticed_at: now,
                    earlier: peer.silence,
                }
            });
        }
    }
}
