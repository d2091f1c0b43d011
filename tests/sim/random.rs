//! Random scenarios that vary the path, faults, applications, congestion control and clocks. No
//! byte may be lost, duplicated, reordered or corrupted, and every connection must close once the
//! faults stop.

mod scenario;

use std::net::SocketAddr;
use std::time::Duration;

use aqueduct::config::{Config, EndpointConfig, Keepalive};
use aqueduct::error::{CloseReason, ResetCode, SecureError};
use aqueduct::protocol::time::Time;
use aqueduct::sim::apps::Transfer;
use aqueduct::sim::{
    App, Bottleneck, BottleneckId, ConnectionKey, Fate, HostId, Io, Link, Loss, Sim, seeds,
};
use aqueduct_secure::{PrivateKey, Security};
use aqueduct_testkit::tier;

use self::scenario::{Disturbance, FAULTY, Scenario};
use crate::sim::memory_pressure::{BUDGET, Uploads};
use crate::sim::secs;

/// The default number of scenarios, which is enough to reach an eviction and a failover.
const QUICK_SCENARIOS: u64 = 120;
/// The number of scenarios with `AQUEDUCT_FULL=1`. `AQUEDUCT_SCENARIOS` overrides it.
const SCENARIOS: u64 = 5_000;
/// The maximum number of threads that run scenarios.
const THREADS_MAX: u64 = 16;
/// Long enough for a handshake to outlast all faults.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3_000);

/// Drops the datagrams on one link that are from or to the current port of `client`, for a while.
pub(crate) fn block_flow(sim: &mut Sim, client: HostId, link: (HostId, HostId), time: Duration) {
    let (address, until) = (sim.address(client), sim.now() + time);
    sim.filter(link.0, link.1, move |it| {
        match it.now < until && (it.from == address || it.to == address) {
            true => Fate::Drop,
            false => Fate::Pass,
        }
    });
}

fn disturb(
    sim: &mut Sim,
    client: HostId,
    server: HostId,
    what: Disturbance,
    loses_addresses: bool,
) {
    let links = [(client, server), (server, client)];
    match what {
        Disturbance::Partition(time) => {
            sim.partition(client, server);
            sim.after(time, move |sim| sim.heal(client, server));
        }
        Disturbance::CutUplink(time) => {
            sim.partition_one_way(client, server);
            sim.after(time, move |sim| sim.heal(client, server));
        }
        Disturbance::CutDownlink(time) => {
            sim.partition_one_way(server, client);
            sim.after(time, move |sim| sim.heal(client, server));
        }
        Disturbance::Rebind => sim.rebind(client),
        Disturbance::PauseClient(time) => sim.pause(client, time),
        Disturbance::PauseServer(time) => sim.pause(server, time),
        Disturbance::RefuseSends(time) => sim.refuse_sends(client, time),
        Disturbance::Mtu(bytes) => both_ways(sim, client, server, |link| link.mtu(bytes)),
        Disturbance::Rate(tenths) => both_ways(sim, client, server, |link| {
            let megabyte = link.serialization(1_000_000).as_secs_f64();
            if megabyte > 0.0 {
                link.rate_bits((8e5 / megabyte) as u64 * tenths)
            } else {
                link
            }
        }),
        Disturbance::Delay(time) => both_ways(sim, client, server, |link| link.delay(time)),
        Disturbance::RestartServer => sim.restart(server),
        Disturbance::Reject(end, by, time) => sim.reject(links[end].0, by, time),
        Disturbance::LimitIcmp => {
            sim.limit_icmp(client, secs(1));
            sim.limit_icmp(server, secs(1));
        }
        Disturbance::BlockFlow(end) => block_flow(sim, client, links[end], FAULTY - secs(5)),
        Disturbance::OneWayLoss(end, share) => {
            let (from, to) = links[end];
            sim.change_link(from, to, |link| link.loss(Loss::random(share)));
        }
        Disturbance::Move(time, network, is_new_route) => {
            disturb(sim, client, server, Disturbance::Partition(time), false);
            let address = SocketAddr::from(([172, 16, network, 1], 4_000));
            // As in TCP, a handshake does not survive the loss of its socket's route.
            sim.after(time / 2, move |sim| {
                match is_new_route && !has_handshake(sim, client) {
                    true if loses_addresses => sim.replace_address(client, address),
                    true => sim.change_route(client, address),
                    false => sim.rebind_to(client, address),
                }
            });
        }
    }
}

/// Returns whether a connection of `host` has yet to complete its handshake.
fn has_handshake(sim: &Sim, host: HostId) -> bool {
    let mut own = sim
        .connections()
        .filter(|it| sim.report(*it).host == host && !sim.is_closed(*it));
    own.any(|key| sim.connection(key).is_some_and(|it| !it.is_confirmed()))
}

fn both_ways(sim: &mut Sim, a: HostId, b: HostId, change: impl Fn(Link) -> Link) {
    sim.change_link(a, b, &change);
    sim.change_link(b, a, &change);
}

/// Statistics of one or more scenario runs.
#[derive(Clone, Copy, Default, Debug)]
struct Stats {
    packets: u64,
    faults: u64,
    bytes: u64,
    failed: u64,
    orderly: u64,
    evicted: u64,
    trials: u64,
}

fn run(scenario: &Scenario) -> Stats {
    let mut sim = Sim::new(scenario.seed);
    let endpoint = match scenario.pressure {
        Some(_) => EndpointConfig::new().with_memory(BUDGET),
        None => EndpointConfig::new(),
    };
    let client = sim.add_host("client");
    let server = sim.add_host_with("server", endpoint);
    let bottleneck = connect_hosts(&mut sim, client, server, scenario);
    let [at_client, at_server] = [0, 1].map(|end| config(scenario, end));
    let pressure = scenario.pressure.as_ref();
    let uploader = pressure.map(|it| (it, it.start(&mut sim, server, &at_client)));
    listen(&mut sim, server, at_server, scenario, uploader);
    let connect = |sim: &mut Sim, app: Transfer| {
        let key = sim.connect(client, server, at_client.clone(), app);
        match scenario.owns_sockets {
            true => sim.enable_failover(key, &[]),
            false => sim.enable_outage_probes(key),
        }
        key
    };
    let mut keys: Vec<_> = (0..scenario.connections)
        .map(|_| connect(&mut sim, scenario.client.clone()))
        .collect();
    for (at, what) in scenario.disturbances.clone() {
        let loses_addresses = scenario.loses_addresses;
        sim.after(at, move |sim| {
            disturb(sim, client, server, what, loses_addresses)
        });
    }
    sim.after(FAULTY, move |sim| {
        sim.heal(client, server);
        both_ways(sim, client, server, Link::without_faults);
        if let Some(id) = bottleneck {
            sim.change_bottleneck(id, Bottleneck::without_policer);
        }
    });
    for pause in &scenario.series {
        sim.run_for(*pause);
        let request = Transfer::send(200).label(1).expecting(2);
        keys.push(connect(&mut sim, request.ending(scenario.endings.0)));
    }
    if let Some(uploads) = pressure {
        sim.run_for(uploads.last_start());
    }
    let is_over = sim.run_until(FAULTY * 100, |sim| {
        let mut all = sim.connections();
        all.all(|key| sim.is_closed(key) && sim.has_left(key))
    });
    if !is_over {
        sim.fail(&format!("a stall\n{scenario:#?}"));
    }
    check(scenario, &sim, &keys);
    if let Some((uploads, host)) = uploader.filter(|_| !scenario.restarts()) {
        uploads.check(&sim, host);
    }
    let left = |sim: &Sim| [client, server].map(|host| sim.endpoint_len(host));
    // Both endpoints must free all connection state, including TIME_WAIT.
    if !sim.run_until(FAULTY * 100, |sim| left(sim) == [(0, 0); 2]) {
        sim.fail(&format!(
            "connection state was not freed: {:?}\n{scenario:#?}",
            left(&sim)
        ));
    }
    // Only stale timers remain. The latest of them is the connect timeout.
    if !sim.run_to_end(CONNECT_TIMEOUT * 2) {
        sim.fail(&format!("no end: {sim:?}\n{scenario:#?}"));
    }
    run_stats(&sim, client, server, scenario)
}

/// Serves the scenario's client, and the uploads of another host if there are any.
fn listen(
    sim: &mut Sim,
    server: HostId,
    config: Config,
    scenario: &Scenario,
    uploader: Option<(&Uploads, HostId)>,
) {
    let app = scenario.server.clone();
    let uploads = uploader.map(|(uploads, host)| (sim.address(host), uploads.reader()));
    sim.listen(server, config, move || {
        let (mut app, mut uploads) = (app.clone(), uploads.clone());
        move |io: &mut Io<'_>| match &mut uploads {
            Some((from, reader)) if from.ip() == io.connection().remote().ip() => {
                reader.on_wake(io)
            }
            _ => app.on_wake(io),
        }
    });
}

/// Returns true if the server evicted this connection for lack of memory.
fn is_evicted(sim: &Sim, key: ConnectionKey) -> bool {
    matches!(sim.report(key).failure, Some(CloseReason::Resources(_)))
}

/// Sets up the links, the bottleneck and the clocks of both hosts.
fn connect_hosts(
    sim: &mut Sim,
    client: HostId,
    server: HostId,
    scenario: &Scenario,
) -> Option<BottleneckId> {
    let conditions = &scenario.conditions;
    for host in [client, server] {
        sim.set_clock_step(host, conditions.clock_step);
        sim.set_timer_lateness(host, conditions.timer_lateness);
        if let Some(cost) = scenario.packet_cost {
            sim.set_packet_cost(host, cost);
            sim.set_socket_buffer(host, 100_000);
        }
    }
    let (mut up, mut down) = (scenario.up.clone(), scenario.down.clone());
    let bottleneck = conditions.bottleneck.clone();
    let bottleneck = bottleneck.map(|it| sim.add_bottleneck(it));
    if let Some(id) = bottleneck {
        up = up.through(id);
        if conditions.is_half_duplex {
            down = down.through(id);
        }
    }
    sim.link_one_way(client, server, up);
    sim.link_one_way(server, client, down);
    bottleneck
}

/// Returns the configuration of the client (`end` 0) or the server (`end` 1).
fn config(scenario: &Scenario, end: usize) -> Config {
    // Keep-alive lets a side that only receives detect that its peer is gone.
    let keepalive = Keepalive {
        idle: secs(30),
        interval: secs(10),
        count: 30,
    };
    let windows = [scenario.windows.0, scenario.windows.1];
    let config = Config::default()
        .with_connect_timeout(CONNECT_TIMEOUT)
        .with_user_timeout(Some(secs(400)))
        .with_keepalive(Some(keepalive))
        .with_receive_window(windows[end])
        .with_congestion(scenario.conditions.congestion[end].clone());
    match scenario.security.clone() {
        Some(security) => config.with_security(security),
        None => config,
    }
}

/// Checks that every connection error has a cause in the scenario. If the scenario is "orderly" (it
/// has no restart, abort, linger or drop), also checks that all data was delivered.
fn check(scenario: &Scenario, sim: &Sim, keys: &[ConnectionKey]) {
    for (number, &key) in keys.iter().enumerate() {
        let report = sim.report(key);
        let pauses = (number + 1).saturating_sub(scenario.connections as usize);
        if is_forgotten_handshake(scenario, sim, key, scenario.series[..pauses].iter().sum()) {
            continue;
        }
        // The server's application sees an eviction only if it has not dropped the stream yet, so
        // also recognize an eviction by the client's error.
        let is_reset = matches!(
            report.failure,
            Some(CloseReason::Reset(ResetCode::RESOURCES) | CloseReason::Forgotten)
        );
        let was_evicted = is_reset || sim.peer(key).is_some_and(|peer| is_evicted(sim, peer));
        if was_evicted && scenario.pressure.is_some() {
            continue;
        }
        for end in sim.peer(key).into_iter().chain([key]) {
            if !is_explained(scenario, sim, key, end) {
                let report = sim.report(end);
                sim.fail(&format!(
                    "an error without a reason: {report:?}\n{scenario:#?}"
                ));
            }
        }
        if report.failure.is_some() {
            continue;
        }
        if scenario.is_orderly() && !sim.is_delivered(key) {
            sim.fail(&format!("bytes are missing: {report:?}\n{scenario:#?}"));
        }
        if let Some(peer) = sim.peer(key)
            && scenario.is_orderly()
            && !sim.is_delivered(peer)
        {
            sim.fail(&format!(
                "bytes are missing: {:?}\n{scenario:#?}",
                sim.report(peer)
            ));
        }
    }
}

/// A handshake does not survive a change of address. The server never accepts that connection, so the
/// UNKNOWN packets for others may end it before its timeout.
fn is_forgotten_handshake(
    scenario: &Scenario,
    sim: &Sim,
    client: ConnectionKey,
    began: Duration,
) -> bool {
    let report = sim.report(client);
    let lifetime = began..=report.closed_at.map_or(began, |at| at - Time::ZERO);
    let has_moved = scenario.disturbances.iter().any(|(at, what)| {
        lifetime.contains(at) && matches!(what, Disturbance::Rebind | Disturbance::Move(..))
    });
    has_moved && sim.peer(client).is_none() && report.failure == Some(CloseReason::Forgotten)
}

/// Returns false if `end` has an error that nothing in the scenario can cause. It is one of the
/// ends of the connection that `client` has opened.
fn is_explained(scenario: &Scenario, sim: &Sim, client: ConnectionKey, end: ConnectionKey) -> bool {
    let report = sim.report(end);
    let Some(failure) = &report.failure else {
        return true;
    };
    let is_accepted = sim.peer(client).is_some();
    let follows_client = end != client && sim.report(client).failure.is_some();
    if scenario.restarts() || follows_client || (is_accepted && !scenario.is_orderly()) {
        return true;
    }
    let mut faults = scenario.disturbances.iter().map(|(_, it)| it);
    match failure {
        CloseReason::Refused | CloseReason::Unreachable(_) if report.opened_at.is_none() => {
            faults.any(|it| matches!(it, Disturbance::Reject(1, ..)))
        }
        // A handshake has only 30 s after the SYNACK, and does not survive a change of address. A
        // TLS server that times out sends alert 90 (`user_canceled`).
        CloseReason::Unconfirmed { .. }
        | CloseReason::Secure(SecureError::TimedOut | SecureError::Alert(90)) => report.read == 0,
        _ => false,
    }
}

fn run_stats(sim: &Sim, client: HostId, server: HostId, scenario: &Scenario) -> Stats {
    let links = [
        sim.link_stats(client, server),
        sim.link_stats(server, client),
    ];
    let failed = sim
        .connections()
        .filter(|key| sim.report(*key).failure.is_some())
        .count();
    Stats {
        packets: sim.trace().count(),
        faults: links.iter().map(|stats| stats.faults()).sum(),
        bytes: sim.bytes_delivered(),
        failed: failed as u64,
        orderly: u64::from(scenario.is_orderly()),
        evicted: sim
            .connections()
            .filter(|key| is_evicted(sim, *key))
            .count() as u64,
        trials: sim.connections().map(|key| sim.trials(key)).sum(),
    }
}

impl Stats {
    fn add(&mut self, other: Stats) {
        self.packets += other.packets;
        self.faults += other.faults;
        self.bytes += other.bytes;
        self.failed += other.failed;
        self.orderly += other.orderly;
        self.evicted += other.evicted;
        self.trials += other.trials;
    }
}

#[test]
fn random_scenarios_never_lose_data_or_stall() {
    run_all(None);
}

#[test]
fn random_scenarios_pass_in_secure_mode() {
    let key = PrivateKey::generate().unwrap();
    run_all(Some(
        &Security::new(&key, [key.public_key()]).with_packets_per_key(256),
    ));
}

/// Returns how many random scenarios to run.
pub(crate) fn scenario_count() -> u64 {
    let wanted = std::env::var("AQUEDUCT_SCENARIOS").ok();
    let wanted = wanted.and_then(|count| count.parse().ok());
    wanted.unwrap_or(tier(QUICK_SCENARIOS, SCENARIOS))
}

/// Scenarios in which a failover ended a live stream, never validated its path behind a long queue,
/// closed each trial before its response, never timed out, or sent a reset beyond the
/// anti-amplification limit.
#[test]
fn rare_failover_scenarios_pass() {
    let key = PrivateKey::generate().expect("random numbers");
    let secure = Some(Security::new(&key, [key.public_key()]).with_packets_per_key(256));
    for (seed, security) in [
        (14_611, None),
        (17_147, None),
        (5_808, secure.clone()),
        (31_004, secure.clone()),
        (791, secure),
    ] {
        run(&Scenario {
            security,
            series: Vec::new(),
            packet_cost: None,
            loses_addresses: false,
            ..Scenario::random(seed)
        });
    }
}

/// Other connections get UNKNOWN, while the probes of a healthy one wait in a queue of over ten seconds.
#[test]
fn late_reports_about_other_connections_end_no_stream() {
    let key = PrivateKey::generate().expect("random numbers");
    for seed in [1_159, 1_332] {
        run(&Scenario {
            security: Some(Security::new(&key, [key.public_key()]).with_packets_per_key(256)),
            ..Scenario::random(seed)
        });
    }
}

/// A server's first RTT sample must start at the SYN of a fast handshake, not at its signature.
#[test]
fn deferred_fast_handshake_gives_no_rtt_sample_below_that_of_the_path() {
    let key = PrivateKey::generate().expect("random numbers");
    run(&Scenario {
        security: Some(Security::new(&key, [key.public_key()]).with_packets_per_key(256)),
        ..Scenario::random(1_198_549_042_431_262_757)
    });
}

/// The probes of 17 connections filled a half-duplex link of 20 kbit/s, and kept its RTT high.
#[test]
fn connections_on_a_crowded_link_finish_after_a_pause() {
    run(&Scenario::random(16_521_851_254_763_159_601));
}

fn run_all(security: Option<&Security>) {
    let all: Vec<u64> = seeds(1, scenario_count()).collect();
    let threads = std::thread::available_parallelism().map_or(1, |count| count.get() as u64);
    let threads = threads.min(THREADS_MAX) as usize;
    let mut total = Stats::default();
    std::thread::scope(|scope| {
        let all = &all;
        let parts: Vec<_> = (0..threads)
            .map(|part| {
                scope.spawn(move || {
                    let mut run_stats = Stats::default();
                    for seed in all.iter().skip(part).step_by(threads) {
                        run_stats.add(run(&Scenario {
                            security: security.cloned(),
                            ..Scenario::random(*seed)
                        }));
                    }
                    run_stats
                })
            })
            .collect();
        for part in parts {
            total.add(part.join().expect("every scenario of this part passes"));
        }
    });
    println!(
        "{} scenarios, {total:?}: 0 bytes lost, duplicated, reordered or corrupted, 0 stalls",
        all.len()
    );
    let is_too_few = (all.len() as u64) < QUICK_SCENARIOS;
    assert!(is_too_few || total.evicted > 0, "no memory pressure");
    assert!(is_too_few || total.trials > 0, "no failover");
}
