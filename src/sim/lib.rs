//! A deterministic network simulator that runs the real protocol in virtual time.
//!
//! Applications use it as `aqueduct::sim`. Start at [`Sim`].

mod app;
mod app_state;
pub mod apps;
mod balancer;
mod bottleneck;
mod check;
mod connections;
pub mod content;
mod datagram;
mod drive;
mod fault;
mod host;
mod icmp;
mod inbox;
mod ledger;
mod link;
mod network;
mod pacer_lock;
mod programs;
mod queue;
mod random;
mod recording;
mod sockets;
mod tcp;
mod trace;

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use aqueduct_proto::config::EndpointConfig;
use aqueduct_proto::time::Time;
use aqueduct_proto::wire::Batch;

pub use app::{App, Io};
pub use app_state::Report;
pub use bottleneck::{Bottleneck, BottleneckId, BottleneckStats, QueueMeter};
pub use fault::{Corruption, EcnFault, Fate, Loss, Passing, Rejecter};
pub use link::{Link, LinkStats, Reorder};
pub use random::Rng;
pub use tcp::TcpFault;
pub use trace::repeat::twice;
pub use trace::{Described, Trace};

use host::{ConnectionSlot, Host, Process};
use ledger::Ledger;
use network::{Network, SimEvent};

/// The limit on events at one instant of virtual time. A simulation that exceeds it is in an
/// endless loop.
const EVENTS_AT_ONCE_MAX: u64 = 4_000_000;

/// The identifier of a simulated host.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct HostId(usize);

/// The identifier of one end of a connection. It stays valid after the connection closes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ConnectionKey(usize);

/// A simulated network.
///
/// It has hosts, [`Link`]s between them, and an [`App`] on each end of a connection. Use the
/// ready-made [`apps`], or implement [`App`] to test your own protocol. Time jumps from event to
/// event, and a seed reproduces a run exactly on any machine.
///
/// A client behaves like a stream of `Stream::connect`. It probes during an outage, fails over to
/// new sockets, and falls back to TCP if its configuration allows that.
///
/// After each event the simulator checks that data arrives intact and in order, that senders
/// respect all windows and amplification limits, that packet numbers are unique, and that
/// outstanding data has a timer. A violation panics with the seed.
///
/// ```
/// # mod aqueduct { pub use {aqueduct_proto::*, aqueduct_sim as sim}; }
/// use aqueduct::config::Config;
/// use aqueduct::sim::{Link, Loss, Sim, apps};
/// use std::time::Duration;
///
/// let mut sim = Sim::new(7);
/// let (client, server) = (sim.add_host("client"), sim.add_host("server"));
/// let path = Link::new()
///     .rate_bits(20_000_000)
///     .queue_bytes(100_000)
///     .delay(Duration::from_millis(15))
///     .loss(Loss::random(0.02))
///     .reordering_jitter(Duration::from_millis(3));
/// sim.link(client, server, path);
///
/// sim.listen(server, Config::default(), apps::Transfer::sink);
/// let upload = sim.connect(client, server, Config::default(), apps::Transfer::send(200_000));
/// assert!(sim.run_until(Duration::from_secs(60), |sim| sim.is_closed(upload)));
///
/// let download = sim.peer(upload).expect("the server accepted it");
/// assert_eq!(sim.report(download).read, 200_000);
/// println!("{} datagrams, hash {:016x}", sim.trace().count(), sim.trace().hash());
/// ```
///
/// # Replaying a failure
///
/// Take seeds from [`seed`] or [`seeds`]. Setting the environment variable `AQUEDUCT_SEED` then
/// runs only that seed.
pub struct Sim {
    seed: u64,
    now: Time,
    events: u64,
    /// The number of events processed since time last advanced.
    events_now: u64,
    network: Network,
    hosts: Vec<Host>,
    connections: Vec<ConnectionSlot>,
    /// Both ends of every TCP connection so far.
    tcp: Vec<[tcp::TcpSocket; 2]>,
    ledger: Ledger,
    violation: Option<String>,
    /// Whether a RST is being handled, in which case sending another RST is a violation.
    is_reset: bool,
    /// The send buffer, while it is not lent.
    batch: Option<Batch>,
    touched: Vec<usize>,
    ended_programs: BTreeSet<HostId>,
}

impl Sim {
    /// Creates an empty network whose randomness derives from `seed`.
    pub fn new(seed: u64) -> Self {
        Sim {
            seed,
            now: Time::from_millis(1),
            events: 0,
            events_now: 0,
            network: Network::new(seed),
            hosts: Vec::new(),
            connections: Vec::new(),
            tcp: Vec::new(),
            ledger: Ledger::default(),
            violation: None,
            is_reset: false,
            batch: None,
            touched: Vec::new(),
            ended_programs: BTreeSet::new(),
        }
    }

    /// Returns the seed of this simulation.
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// Returns the current virtual time.
    pub fn now(&self) -> Time {
        self.now
    }

    /// Returns the number of events processed so far: datagram arrivals, timers and wake-ups.
    pub fn events(&self) -> u64 {
        self.events
    }

    /// Returns the trace of all datagrams.
    pub fn trace(&self) -> &Trace {
        &self.network.trace
    }

    /// Returns the trace mutably, to change how many datagrams it keeps.
    pub fn trace_mut(&mut self) -> &mut Trace {
        &mut self.network.trace
    }

    // --- hosts and links ------------------------------------------------------------------------

    /// Adds a host with its own IPv4 address and port.
    pub fn add_host(&mut self, name: &str) -> HostId {
        self.add_host_with(name, EndpointConfig::default())
    }

    /// Adds a host with this endpoint configuration.
    pub fn add_host_with(&mut self, name: &str, config: EndpointConfig) -> HostId {
        let number = u16::try_from(self.hosts.len()).expect("at most 65,536 hosts");
        let [high, low] = number.to_be_bytes();
        let address = SocketAddr::from(([10, high, low, 1], 4_000));
        self.hosts.push(Host::new(self.seed, name, address, config));
        let host = HostId(self.hosts.len() - 1);
        self.network.bind(address, host);
        host
    }

    /// Returns a host's current network address.
    pub fn address(&self, host: HostId) -> SocketAddr {
        self.hosts[host.0].address
    }

    /// Links two hosts with the same settings and independent randomness in both directions.
    ///
    /// This replaces any existing link. Datagrams in transit still arrive.
    pub fn link(&mut self, a: HostId, b: HostId, link: Link) {
        self.link_one_way(a, b, link.clone());
        self.link_one_way(b, a, link);
    }

    /// Links two hosts in one direction.
    pub fn link_one_way(&mut self, from: HostId, to: HostId, link: Link) {
        self.network.set_link(from, to, link);
    }

    /// Modifies the link in one direction. Datagrams in transit still arrive.
    ///
    /// # Panics
    /// If there is no such link.
    pub fn change_link(&mut self, from: HostId, to: HostId, change: impl FnOnce(Link) -> Link) {
        let route = self.route(from, to);
        let state = &mut self.network.links[route];
        state.set(change(state.link.clone()));
    }

    /// Returns the counters of the link in one direction.
    ///
    /// # Panics
    /// If there is no such link.
    pub fn link_stats(&self, from: HostId, to: HostId) -> LinkStats {
        self.network.links[self.route(from, to)].stats
    }

    /// Passes every datagram in one direction to the closure `decide` before it enters the link.
    ///
    /// # Panics
    /// If there is no such link.
    pub fn filter(
        &mut self,
        from: HostId,
        to: HostId,
        decide: impl FnMut(&Passing<'_>) -> Fate + 'static,
    ) {
        let link = self.route(from, to);
        self.network.filter(link, Box::new(decide));
    }

    /// Removes the filters in one direction.
    ///
    /// # Panics
    /// If there is no such link.
    pub fn unfilter(&mut self, from: HostId, to: HostId) {
        let link = self.route(from, to);
        self.network.unfilter(link);
    }

    fn route(&self, from: HostId, to: HostId) -> usize {
        let route = self.network.route(from, to);
        route.expect("these hosts have no link; add one with `link` first")
    }

    // --- faults ---------------------------------------------------------------------------------

    /// Drops all new datagrams between two hosts. Those in transit still arrive.
    pub fn partition(&mut self, a: HostId, b: HostId) {
        self.partition_one_way(a, b);
        self.partition_one_way(b, a);
    }

    /// Drops all traffic from one host to another, without affecting the reverse direction.
    pub fn partition_one_way(&mut self, from: HostId, to: HostId) {
        let link = self.route(from, to);
        self.network.links[link].is_down = true;
    }

    /// Removes a partition between two hosts in both directions.
    pub fn heal(&mut self, a: HostId, b: HostId) {
        for (from, to) in [(a, b), (b, a)] {
            let link = self.route(from, to);
            self.network.links[link].is_down = false;
        }
    }

    /// Makes the link in one direction queue what enters it for `time`, and then send all of it, as
    /// a radio does. The size of its queue still applies.
    ///
    /// # Panics
    /// If there is no such link.
    pub fn hold(&mut self, from: HostId, to: HostId, time: Duration) {
        let link = self.route(from, to);
        let until = &mut self.network.links[link].paused_until;
        *until = (self.now + time).max(*until);
    }

    /// Moves a host to a new port, like a NAT rebinding. Datagrams to the old port are lost.
    ///
    /// The listeners of a tokio program keep their ports, as if the NAT forwarded them.
    pub fn rebind(&mut self, host: HostId) {
        let state = &mut self.hosts[host.0];
        state.rebinds += 1;
        let mut address = state.address;
        address.set_port(20_000 + state.rebinds % 40_000);
        self.rebind_to(host, address);
    }

    /// Moves a host to another address. Datagrams sent to the old address are lost. The listeners of
    /// a tokio program keep their ports.
    pub fn rebind_to(&mut self, host: HostId, address: SocketAddr) {
        for mapped in std::mem::take(&mut self.hosts[host.0].ports).into_keys() {
            self.network.unbind(mapped);
        }
        let (old_ip, keeps_ports) = (self.address(host).ip(), self.hosts[host.0].runs_program());
        for endpoint in self.endpoints(host) {
            let old = self.address(endpoint);
            if old.ip() == old_ip {
                let port = if keeps_ports || endpoint != host {
                    old
                } else {
                    address
                }
                .port();
                self.hosts[endpoint.0].address = SocketAddr::new(address.ip(), port);
                self.network.unbind(old);
                self.network.bind(self.address(endpoint), endpoint);
            }
        }
    }

    /// Suspends a host's process for `time`. Its socket buffer fills up, and its timers fire late.
    pub fn pause(&mut self, host: HostId, time: Duration) {
        let until = self.now + time;
        for host in self.endpoints(host) {
            self.hosts[host.0].process = Process::Paused(until);
            self.network.queue.push(until, SimEvent::Resume { host });
        }
    }

    /// Sets how many bytes the socket of a paused or busy host can queue. The default is 8 MiB.
    pub fn set_socket_buffer(&mut self, host: HostId, bytes: usize) {
        self.change_host(host, |it| it.inbox.bytes_max = bytes);
    }

    /// Sets the largest UDP payload that a host can send. The default is 1,472 bytes.
    ///
    /// Larger datagrams fail as with `EMSGSIZE`. In contrast, [`Link::mtu`] drops them silently.
    pub fn set_interface_mtu(&mut self, host: HostId, bytes: usize) {
        self.change_host(host, |it| it.interface_mtu = bytes);
    }

    /// Makes a host's socket reject sends for a while, as if it were full.
    pub fn refuse_sends(&mut self, host: HostId, time: Duration) {
        let until = self.now + time;
        for host in self.endpoints(host) {
            self.hosts[host.0].sends_refused_until = until;
            self.network.queue.push(until, SimEvent::Resume { host });
        }
    }

    /// Kills a host's process and restarts it at the same address. A listening host listens again.
    pub fn restart(&mut self, host: HostId) {
        self.end_process(host, Host::restart);
    }

    /// Kills a host's process. Datagrams sent to its port then cause ICMP port unreachable errors.
    pub fn kill(&mut self, host: HostId) {
        self.end_process(host, |it| it.process = Process::Dead);
    }

    /// Delivers a datagram immediately. `to` is the receiving host, and `from` is the source
    /// address. Each listener of a tokio program gets a copy.
    pub fn inject(&mut self, from: SocketAddr, to: HostId, datagram: &[u8]) {
        for to in self.listeners(to) {
            self.inject_at(from, to, self.address(to), datagram);
        }
    }

    /// Like [`Sim::inject`], for the socket of an outgoing connection that has the address `at`.
    pub fn inject_at(&mut self, from: SocketAddr, to: HostId, at: SocketAddr, datagram: &[u8]) {
        self.arrive(to, (from, at), None, &mut datagram.to_vec());
    }

    // --- time -----------------------------------------------------------------------------------

    /// Schedules an action for a given time. A past time means now.
    pub fn at(&mut self, at: Time, action: impl FnOnce(&mut Sim) + 'static) {
        let at = at.max(self.now);
        self.network
            .queue
            .push(at, SimEvent::Action(Box::new(action)));
    }

    /// Schedules an action after a delay.
    pub fn after(&mut self, time: Duration, action: impl FnOnce(&mut Sim) + 'static) {
        self.at(self.now + time, action);
    }

    /// Processes the next event. Returns `false` if there is none.
    pub fn step(&mut self) -> bool {
        let Some((at, event)) = self.network.queue.pop() else {
            return false;
        };
        self.events_now = if at > self.now {
            0
        } else {
            self.events_now + 1
        };
        if self.events_now > EVENTS_AT_ONCE_MAX {
            self.fail("time stands still: events keep scheduling more events for the same instant");
        }
        self.now = self.now.max(at);
        self.events += 1;
        self.handle(event);
        self.stop_on_violation();
        true
    }

    /// Advances virtual time and handles all events in that period.
    pub fn run_for(&mut self, time: Duration) {
        let end = self.now + time;
        self.run_until(time, |_| false);
        self.now = end;
    }

    /// Runs until `is_done` returns true after an event. Returns false if `limit` passes first.
    pub fn run_until(&mut self, limit: Duration, mut is_done: impl FnMut(&Sim) -> bool) -> bool {
        let end = self.now + limit;
        while !is_done(self) {
            match self.network.queue.next_at() {
                Some(at) if at <= end => self.step(),
                _ => {
                    self.now = self.now.max(end);
                    return false;
                }
            };
        }
        true
    }

    /// Runs until the only remaining events are the timers of closed or idle connections. An idle
    /// connection keeps probing its peer, so its timer never stops. Returns false if `limit` passes
    /// first.
    pub fn run_to_end(&mut self, limit: Duration) -> bool {
        self.run_until(limit, |sim| {
            sim.network.queue.iter().all(|event| match event {
                network::SimEvent::ConnectionTimer { connection } => {
                    let slot = &sim.connections[*connection];
                    let connection = slot.connection.as_ref().filter(|_| !slot.is_removed);
                    connection.is_none_or(|connection| connection.is_at_rest())
                }
                _ => false,
            })
        })
    }

    /// Fails the simulation with a message, the latest datagrams and the seed.
    ///
    /// # Panics
    /// Always.
    pub fn fail(&self, what: &str) -> ! {
        let (trace, connections) = (&self.network.trace, self.describe_connections());
        panic!("{what}\nat {:?}, after\n{trace}\n{connections}", self.now);
    }

    /// Formats the next timeout and statistics of the first few live connections.
    fn describe_connections(&self) -> String {
        const SHOWN: usize = 4;
        let open = self.connections.iter().filter(|it| !it.is_removed);
        let described = open.take(SHOWN).filter_map(|it| {
            let connection = it.connection.as_ref()?;
            let (host, due) = (it.app_state.report.host.0, connection.poll_timeout());
            Some(format!(
                "host {host}: next {due:?}, {:?}\n",
                connection.info(self.now)
            ))
        });
        described.collect()
    }

    fn stop_on_violation(&mut self) {
        if let Some(violation) = self.violation.take() {
            self.fail(&violation);
        }
    }
}

/// Prints how to replay the simulation after a panic, whether from an invariant or a test's
/// assertion.
impl Drop for Sim {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let thread = std::thread::current();
            let mut variables = format!("AQUEDUCT_SEED={}", self.seed);
            if let Ok(repeat) = std::env::var("AQUEDUCT_REPEAT") {
                variables += &format!(" AQUEDUCT_REPEAT={repeat}");
            }
            match thread.name().filter(|name| *name != "main") {
                Some(test) => eprintln!("run it again: {variables} cargo test {test}"),
                None => eprintln!("run it again with {variables}"),
            }
        }
    }
}

impl fmt::Debug for Sim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sim")
            .field("seed", &self.seed)
            .field("now", &self.now)
            .field(
                "hosts",
                &self.hosts.iter().map(|host| &host.name).collect::<Vec<_>>(),
            )
            .field("connections", &self.connections.len())
            .field("waiting", &self.network.queue.iter().count())
            .finish_non_exhaustive()
    }
}

/// Returns `AQUEDUCT_SEED` if it is set, and otherwise `default`.
///
/// `AQUEDUCT_SEED_SET=N` puts N into the upper 32 bits of `default`. A test then runs with as many
/// seeds as usual, but with other ones.
///
/// # Panics
/// If a variable is not a number.
pub fn seed(default: u64) -> u64 {
    let set: u32 = from_env("AQUEDUCT_SEED_SET").unwrap_or(0);
    from_env("AQUEDUCT_SEED").unwrap_or(default | u64::from(set) << 32)
}

/// Yields only `AQUEDUCT_SEED` if it is set, and otherwise consecutive seeds from [`seed`]`(first)`.
/// With `AQUEDUCT_REPEAT=1`, it yields each [`twice`].
///
/// # Panics
/// If a variable is not a number.
pub fn seeds(first: u64, count: u64) -> impl Iterator<Item = u64> {
    let count = from_env::<u64>("AQUEDUCT_SEED").map_or(count, |_| 1);
    let first = seed(first);
    let seeds = first..first.saturating_add(count);
    let (once, repeated) = match from_env::<u8>("AQUEDUCT_REPEAT") {
        Some(1..) if !trace::repeat::is_active() => (None, Some(twice(seeds))),
        _ => (Some(seeds), None),
    };
    once.into_iter()
        .flatten()
        .chain(repeated.into_iter().flatten())
}

fn from_env<T: std::str::FromStr>(name: &str) -> Option<T> {
    let value = std::env::var(name).ok()?;
    let number = value.trim().parse();
    Some(number.unwrap_or_else(|_| panic!("{name} must be a number, not {value:?}")))
}
