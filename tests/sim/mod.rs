//! End-to-end tests of the protocol over simulated networks with faults. The simulator verifies
//! every byte that is read.
//!
//! A failing test prints its seed. Replay it with `AQUEDUCT_SEED=<seed> cargo test --test
//! transport <name>`. `AQUEDUCT_SCENARIOS=<count>` sets the number of random scenarios.

mod balancer;
mod clocks;
mod close;
mod close_races;
mod congestion;
mod crowd;
mod crowded_link;
mod determinism;
mod ecn;
mod failover;
mod fast_paths;
mod fault_subsets;
mod fresh_datagrams;
mod handshake;
mod icmp;
mod idle;
mod liveness;
mod loss;
mod memory_pressure;
mod metered;
mod never_worse;
mod overload;
mod partition;
mod path_mtu;
mod peer_timeout;
mod peers;
mod random;
mod reassembly;
mod rebind;
mod reorder;
mod restart;
mod scripts;
mod send_limits;
mod simulator;
mod slow_readers;
mod small_mtu;
mod states;
mod tcp;
mod trace;
mod transfer;
mod windows;
mod zero_window;

use std::time::Duration;

use aqueduct::config::Config;
use aqueduct::protocol::congestion::Congestion;
use aqueduct::sim::{App, ConnectionKey, HostId, Link, Sim, apps};

/// A client and a server with one path between them.
struct Pair {
    sim: Sim,
    client: HostId,
    server: HostId,
}

impl Pair {
    fn new(seed: u64, link: Link) -> Self {
        let mut sim = Sim::new(aqueduct::sim::seed(seed));
        let (client, server) = (sim.add_host("client"), sim.add_host("server"));
        sim.link(client, server, link);
        Pair {
            sim,
            client,
            server,
        }
    }

    fn listen<A: App + 'static>(&mut self, make: impl FnMut() -> A + 'static) {
        self.sim.listen(self.server, Config::default(), make);
    }

    fn connect(&mut self, app: impl App + 'static) -> ConnectionKey {
        self.sim
            .connect(self.client, self.server, Config::default(), app)
    }

    /// Runs until both ends of the connection are closed and released. Fails after `limit`.
    fn run_to_close(&mut self, key: ConnectionKey, limit: Duration) {
        let is_over = |sim: &Sim, key| sim.is_closed(key) && sim.has_left(key);
        let done = self.sim.run_until(limit, |sim| {
            is_over(sim, key) && sim.peer(key).is_none_or(|peer| is_over(sim, peer))
        });
        if !done {
            let reports: Vec<_> = self
                .sim
                .connections()
                .map(|key| self.sim.report(key))
                .collect();
            self.sim
                .fail(&format!("not closed within {limit:?}: {reports:#?}"));
        }
    }

    /// Returns the server's end of the connection.
    fn peer(&self, key: ConnectionKey) -> ConnectionKey {
        self.sim.peer(key).expect("the server accepted it")
    }

    /// Uploads and verifies `bytes` bytes, and returns the time from connecting to the reader's
    /// EOF.
    fn upload(&mut self, bytes: u64, limit: Duration) -> Duration {
        self.upload_with(Congestion::default(), bytes, limit)
    }

    /// Like [`Self::upload`], with the given congestion controller.
    fn upload_with(&mut self, congestion: Congestion, bytes: u64, limit: Duration) -> Duration {
        let begin = self.sim.now();
        // Disable the user timeout, because the reader's FIN may be lost many times in a row.
        let no_user_timeout = Config::default().with_user_timeout(None);
        let sink = || apps::Transfer::sink().expecting(5);
        self.sim.listen(self.server, no_user_timeout, sink);
        let config = Config::default()
            .with_congestion(congestion)
            .with_connect_timeout(limit)
            .with_user_timeout(None);
        let app = apps::Transfer::send(bytes).label(5);
        let key = self.sim.connect(self.client, self.server, config, app);
        self.run_to_close(key, limit);
        let report = self.sim.report(self.peer(key));
        assert_eq!(report.read, bytes);
        assert_eq!(report.failure, None);
        assert_eq!(self.sim.report(key).failure, None);
        report.end_at.expect("the end of the stream") - begin
    }
}

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

const fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}
