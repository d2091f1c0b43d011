//! Streams that must find their server again behind a balancer, and servers that are really gone.

mod bounds;
mod connects;
mod gone;

use std::net::SocketAddr;
use std::time::Duration;

use aqueduct::error::CloseReason;
use aqueduct::sim::apps::{Echo, Ending, Transfer};
use aqueduct::sim::{ConnectionKey, Fate, HostId, Link, Loss, Sim, seeds};
use aqueduct::{Config, TcpMode};
use aqueduct_testkit::tier;

use crate::sim::never_worse::secure;
use crate::sim::{ms, secs};

const RTT: Duration = ms(100);
const REQUEST: [u8; 100] = [7; 100];

/// One client process, and echo servers behind a balancer.
struct Pool {
    sim: Sim,
    client: HostId,
    servers: Vec<HostId>,
    address: SocketAddr,
    config: Config,
}

#[derive(Clone, Copy, Debug)]
enum Event {
    /// The client's host loses its address, and gets another.
    NewAddress,
    NewNatPort,
    LostTable,
}

impl Event {
    const ALL: [Event; 3] = [Event::NewAddress, Event::NewNatPort, Event::LostTable];
}

type AddBalancer = fn(&mut Sim, &[HostId]) -> SocketAddr;

impl Pool {
    fn new(seed: u64, servers: usize, config: &Config) -> Self {
        Pool::with(seed, servers, config, 0.0, Sim::add_hashing_balancer)
    }

    fn with(seed: u64, servers: usize, config: &Config, loss: f64, add: AddBalancer) -> Self {
        let mut sim = Sim::new(seed);
        let client = sim.add_host("client");
        sim.prepare_program(client);
        let servers = Vec::from_iter((0..servers).map(|number| {
            let server = sim.add_host(&format!("server {number}"));
            sim.link(
                client,
                server,
                Link::new().delay(RTT / 2).loss(Loss::random(loss)),
            );
            sim.listen(server, config.clone().with_pool(true), Echo::default);
            server
        }));
        Pool {
            address: add(&mut sim, &servers),
            sim,
            client,
            servers,
            config: config.clone(),
        }
    }

    /// Creates servers that do not declare their pool.
    fn undeclared(seed: u64, servers: usize, config: &Config) -> Self {
        let mut pool = Pool::with(seed, servers, config, 0.0, Sim::add_balancer);
        for server in &pool.servers {
            pool.sim.listen(*server, config.clone(), Echo::default);
        }
        pool
    }

    /// Drops all that is sent to a server, and sends no ICMP error, as nginx does for a dead one.
    fn silence(&mut self, server: HostId) {
        self.sim.partition(self.client, server);
    }

    /// Opens streams, and lets each make a few requests.
    fn connect(&mut self, count: usize) -> Vec<ConnectionKey> {
        let keys = Vec::from_iter((0..count).map(|_| {
            self.sim.run_for(ms(2));
            let (config, app) = (self.config.clone(), Transfer::sink().ending(Ending::Stay));
            let key = self.sim.connect_to(self.client, self.address, config, app);
            key.expect("a valid address")
        }));
        let is_open = |sim: &Sim| keys.iter().all(|it| sim.report(*it).opened_at.is_some());
        assert!(self.sim.run_until(secs(30), is_open));
        for _ in 0..3 {
            self.request(&keys, secs(30));
            assert_eq!(self.answered(&keys), count);
        }
        self.sim.run_for(secs(1));
        keys
    }

    fn server_of(&self, key: ConnectionKey) -> HostId {
        self.sim.report(self.sim.peer(key).expect("accepted")).host
    }

    fn apply(&mut self, event: Event) {
        match event {
            Event::NewAddress => self.sim.replace_address(self.client, elsewhere()),
            Event::NewNatPort => self.sim.rebind(self.client),
            Event::LostTable => self.sim.reset_balancer(self.address, &self.servers),
        }
    }

    /// Makes the balancer forget its flows, and choose among all servers but this one.
    fn remove(&mut self, server: HostId) {
        self.servers.retain(|it| *it != server);
        self.apply(Event::LostTable);
    }

    fn send(&mut self, keys: &[ConnectionKey]) {
        for key in keys {
            assert_eq!(
                self.sim.with(*key, |io| io.write(&REQUEST)),
                Some(Ok(REQUEST.len()))
            );
        }
    }

    /// Sends a request on each stream. Returns the time until all have a response or have failed.
    fn request(&mut self, keys: &[ConnectionKey], limit: Duration) -> Duration {
        self.send(keys);
        self.settle(keys, limit)
    }

    fn settle(&mut self, keys: &[ConnectionKey], limit: Duration) -> Duration {
        let (began, mut left) = (self.sim.now(), keys.to_vec());
        self.sim.run_until(limit, |sim| {
            while left
                .pop_if(|it| is_answered(sim, *it) || sim.is_closed(*it))
                .is_some()
            {}
            left.is_empty()
        });
        self.sim.now() - began
    }

    fn answered(&self, keys: &[ConnectionKey]) -> usize {
        keys.iter()
            .filter(|it| is_answered(&self.sim, **it))
            .count()
    }

    #[track_caller]
    fn expect_answers(&mut self, keys: &[ConnectionKey], limit: Duration) {
        self.request(keys, limit);
        if self.answered(keys) < keys.len() {
            self.sim
                .fail(&format!("a stream has no response after {limit:?}"));
        }
    }

    fn forgotten(&self, keys: &[ConnectionKey]) -> usize {
        let failures = keys.iter().map(|it| &self.sim.report(*it).failure);
        failures
            .filter(|it| **it == Some(CloseReason::Forgotten))
            .count()
    }

    fn ports(&self, keys: &[ConnectionKey]) -> u64 {
        keys.iter().map(|it| self.sim.trials(*it)).sum()
    }

    /// Returns how many packets the client has sent to these servers.
    fn packets(&self) -> u64 {
        let sent = |it: &HostId| self.sim.link_stats(self.client, *it).entered;
        self.servers.iter().map(sent).sum()
    }
}

fn is_answered(sim: &Sim, key: ConnectionKey) -> bool {
    sim.report(key).read == sim.report(key).written
}

fn elsewhere() -> SocketAddr {
    ([10, 200, 0, 1], 4_000).into()
}

fn modes() -> [Config; 2] {
    [Config::new(), secure()]
}

/// Prints a row of the table in docs/reference/RESULTS.md for each mode. Of 1,000 streams, `required` must have
/// the response to a request within `limit`.
fn measure(servers: usize, count: u64, limit: Duration, required: usize) {
    for config in modes() {
        let (mut times, mut ports, mut packets) = (Vec::new(), Vec::new(), Vec::new());
        for (seed, event) in seeds(1, count).zip(Event::ALL.into_iter().cycle()) {
            let mut pool = Pool::with(seed, servers, &config, 0.02, Sim::add_hashing_balancer);
            let keys = pool.connect(1);
            let before = (pool.ports(&keys), pool.packets());
            pool.apply(event);
            let took = pool.request(&keys, secs(30));
            times.push(if pool.answered(&keys) == 1 {
                took
            } else {
                Duration::MAX
            });
            if times.last() > Some(&limit) {
                println!(
                    "seed {seed}, {event:?}: {took:.2?}, {:?}",
                    pool.sim.report(keys[0]).failure
                );
            }
            if pool.ports(&keys) > before.0 {
                ports.push(pool.ports(&keys) - before.0);
                packets.push(pool.packets() - before.1);
            }
        }
        times.sort();
        let mean = |all: &[u64]| all.iter().sum::<u64>() as f64 / all.len().max(1) as f64;
        println!(
            "{servers} servers, secure {}: median, 99% and 99.9% {:.2?}, {} lost; per search {:.1} ports (at most {:?}), {:.1} packets",
            config.is_secure(),
            [500, 990, 999].map(|it| times[(times.len() * it).div_ceil(1_000) - 1]),
            times.iter().filter(|it| **it == Duration::MAX).count(),
            mean(&ports),
            ports.iter().max(),
            mean(&packets),
        );
        let late = times.iter().filter(|it| **it > limit).count();
        assert!(
            late <= (times.len() * (1_000 - required)).div_ceil(1_000),
            "{late} are late"
        );
    }
}

/// The control, in which no UNKNOWN arrives.
#[test]
fn stream_finds_its_server_among_1() {
    measure(1, tier(15, 6_000), secs(3), 990);
}

#[test]
fn stream_finds_its_server_among_3() {
    measure(3, tier(90, 6_000), secs(3), 999);
}

#[test]
fn stream_finds_its_server_among_16() {
    measure(16, tier(45, 3_000), secs(5), 990);
}

#[test]
fn stream_finds_its_server_among_64() {
    measure(64, tier(15, 3_000), secs(5), 990);
}

#[test]
fn stream_finds_its_server_if_the_balancer_takes_them_in_turn() {
    for (seed, config) in seeds(1, 2).zip(modes()) {
        for servers in [2, 16] {
            let mut pool = Pool::with(seed, servers, &config, 0.0, Sim::add_balancer);
            let keys = pool.connect(5);
            for event in Event::ALL {
                pool.apply(event);
                pool.expect_answers(&keys, secs(5));
            }
        }
    }
}

/// No UNKNOWN arrives on the route in use, so the first trial must start the search.
#[test]
fn search_follows_a_new_default_route_or_a_blocked_flow() {
    for (seed, config) in seeds(1, tier(6, 200)).zip(modes().iter().cycle()) {
        let mut pool = Pool::new(seed, 16, config);
        let keys = pool.connect(1);
        let (port, server) = (pool.sim.local_address(keys[0]), pool.server_of(keys[0]));
        let block = move |it: &aqueduct::sim::Passing<'_>| match Some(it.from) == port {
            true => Fate::Drop,
            false => Fate::Pass,
        };
        pool.sim.filter(pool.client, server, block);
        pool.expect_answers(&keys, secs(4));
        pool.sim.change_route(pool.client, elsewhere());
        pool.expect_answers(&keys, secs(4));
    }
}

/// The name's first address stops working, and its second leads to the same pool.
#[test]
fn search_covers_another_address_of_the_name() {
    for seed in seeds(1, tier(3, 50)) {
        let mut pool = Pool::new(seed, 16, &Config::new());
        let (balancer, first) = (pool.address, pool.servers[0]);
        pool.address = pool.sim.address(first);
        let keys = pool.connect(1);
        pool.sim.enable_failover(keys[0], &[balancer]);
        let port = pool.sim.local_address(keys[0]).expect("a route").port();
        // The next two ports are those of the trials of the two addresses.
        pool.sim.filter(pool.client, first, move |it| {
            match it.from.port() <= port + 2 {
                true => Fate::Drop,
                false => Fate::Pass,
            }
        });
        pool.sim.run_for(secs(1));
        pool.expect_answers(&keys, secs(5));
    }
}

/// A server's packets may keep arriving while the client's go to another server.
#[test]
fn download_and_upload_survive_each_event() {
    const BYTES: u64 = 1_500_000;
    let balancers: [AddBalancer; 2] = [Sim::add_balancer, Sim::add_hashing_balancer];
    for (seed, config) in seeds(1, tier(2, 40)).zip(modes().iter().cycle()) {
        for (add, (up, down)) in balancers
            .into_iter()
            .flat_map(|it| [(it, (0, BYTES)), (it, (BYTES, 0))])
        {
            let mut pool = Pool::with(seed, 8, config, 0.0, add);
            let link = Link::new()
                .delay(RTT / 2)
                .rate_bits(1_000_000)
                .loss(Loss::random(0.01));
            for server in pool.servers.clone() {
                pool.sim
                    .link(pool.client, server, link.clone().queue_bytes(20_000));
                pool.sim
                    .listen(server, config.clone().with_pool(true), move || {
                        Transfer::send(down)
                    });
            }
            let key = (pool.sim).connect_to(
                pool.client,
                pool.address,
                config.clone(),
                Transfer::send(up),
            );
            let key = key.expect("a valid address");
            for event in Event::ALL {
                pool.sim.run_for(secs(3));
                pool.apply(event);
            }
            if !pool
                .sim
                .run_until(secs(40), |sim| sim.bytes_delivered() == BYTES)
            {
                pool.sim
                    .fail(&format!("{up} up, {down} down: {:?}", pool.sim.report(key)));
            }
        }
    }
}

#[test]
fn idle_client_finds_a_server_that_has_data_for_it() {
    for (seed, config) in seeds(1, tier(4, 100)).zip(modes().iter().cycle()) {
        let mut pool = Pool::with(seed, 16, config, 0.0, Sim::add_balancer);
        let key = pool.connect(1)[0];
        let (server, read) = (
            pool.sim.peer(key).expect("accepted"),
            pool.sim.report(key).read,
        );
        pool.apply(Event::LostTable);
        pool.send(&[server]);
        assert!(
            pool.sim
                .run_until(secs(18), |sim| sim.report(key).read > read)
        );
    }
}

#[test]
fn stream_with_the_fallback_searches_over_udp() {
    for seed in seeds(1, tier(3, 100)) {
        let mut pool = Pool::new(seed, 64, &Config::new().with_tcp(TcpMode::Fallback));
        let keys = pool.connect(1);
        for event in Event::ALL {
            pool.apply(event);
            pool.expect_answers(&keys, secs(8));
        }
    }
}

/// Its ports stay silent, and are probed until it answers. Some flows still lead to it, and their
/// streams must not believe the UNKNOWN packets of the others.
#[test]
fn searches_wait_for_a_paused_server() {
    for (seed, config) in seeds(1, tier(4, 100)).zip(modes().iter().cycle()) {
        let mut pool = Pool::new(seed, 3, config);
        let keys = pool.connect(18);
        pool.sim.pause(pool.server_of(keys[0]), secs(5));
        pool.apply(Event::LostTable);
        pool.expect_answers(&keys, secs(10));
    }
}

#[test]
fn search_passes_dead_servers_that_the_balancer_still_chooses() {
    for seed in seeds(1, tier(4, 100)) {
        let mut pool = Pool::with(seed, 8, &Config::new(), 0.0, Sim::add_balancer);
        let keys = pool.connect(1);
        for number in [3, 4, 6] {
            pool.sim.kill(pool.servers[number]);
        }
        pool.apply(Event::LostTable);
        pool.expect_answers(&keys, secs(2));
    }
}

/// The new flow leads to the dead server in one case of three, and its host reports that. The 24 ports of a
/// search then miss the stream's server once in 17,000 times.
#[test]
fn moved_stream_finds_its_server_beside_a_dead_one() {
    let mut lost = Vec::new();
    for (seed, config) in seeds(1, tier(40, 2_000)).zip(modes().iter().cycle()) {
        let mut pool = Pool::new(seed, 3, config);
        let keys = pool.connect(1);
        let own = pool.server_of(keys[0]);
        let dead = *pool.servers.iter().find(|it| **it != own).expect("another");
        pool.sim.limit_icmp(dead, secs(1));
        pool.sim.kill(dead);
        for event in Event::ALL {
            pool.apply(event);
            pool.request(&keys, secs(40));
            if pool.answered(&keys) == 0 {
                lost.push(seed);
                break;
            }
        }
    }
    println!("lost with the seeds {lost:?}");
    assert!(lost.len() <= tier(0, 2));
}

/// No new port reaches such a server, so only the old flow can answer after an outage.
#[test]
fn stream_to_a_draining_server_outlasts_an_outage() {
    for (seed, config) in seeds(1, tier(2, 40)).zip(modes().iter().cycle()) {
        for outage in (0..20).map(|it| ms(900 + 370 * it)) {
            let mut pool = Pool::new(seed, 3, config);
            let keys = pool.connect(1);
            let (own, all) = (pool.server_of(keys[0]), pool.servers.clone());
            pool.servers.retain(|it| *it != own);
            pool.sim.set_balancer_pool(pool.address, &pool.servers);
            all.iter().for_each(|it| pool.silence(*it));
            pool.send(&keys);
            pool.sim.run_for(outage);
            all.iter().for_each(|it| pool.sim.heal(pool.client, *it));
            pool.expect_answers(&keys, secs(5));
        }
    }
}

/// The other servers have answered once, before the whole path went silent.
#[test]
fn outage_during_the_search_of_a_silent_flow_does_not_end_the_stream() {
    for (seed, config) in seeds(1, tier(2, 40)).zip(modes().iter().cycle()) {
        let mut pool = Pool::new(seed, 8, config);
        let keys = pool.connect(1);
        pool.silence(pool.server_of(keys[0]));
        pool.send(&keys);
        assert!(pool.sim.run_until(secs(20), |sim| sim.trials(keys[0]) > 24));
        pool.servers
            .clone()
            .into_iter()
            .for_each(|it| pool.silence(it));
        pool.sim.run_for(secs(120));
        for server in &pool.servers {
            pool.sim.heal(pool.client, *server);
        }
        pool.expect_answers(&keys, secs(10));
    }
}

#[test]
fn outage_during_a_search_does_not_end_the_stream() {
    for (seed, config) in seeds(1, 2).zip(modes()) {
        let mut pool = Pool::with(seed, 64, &config, 0.0, Sim::add_balancer);
        let keys = pool.connect(1);
        pool.apply(Event::LostTable);
        pool.send(&keys);
        assert!(pool.sim.run_until(secs(1), |sim| sim.trials(keys[0]) > 12));
        for server in &pool.servers {
            pool.sim.partition(pool.client, *server);
        }
        pool.sim.run_for(secs(40));
        for server in &pool.servers {
            pool.sim.heal(pool.client, *server);
        }
        pool.expect_answers(&keys, secs(10));
    }
}
