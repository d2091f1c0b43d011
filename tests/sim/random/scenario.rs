//! Draws a scenario from a seed.

use std::time::Duration;

use aqueduct::error::ResetCode;
use aqueduct::protocol::congestion::{AckSample, Congested, Congestion, Controller};
use aqueduct::sim::apps::{Ending, Transfer};
use aqueduct::sim::{Bottleneck, EcnFault, Link, Loss, Rejecter, Reorder, Rng};
use aqueduct_secure::Security;

use crate::sim::memory_pressure::Uploads;
use crate::sim::{ms, secs};

/// How long the faults last. The path is clean afterwards.
pub(super) const FAULTY: Duration = Duration::from_secs(20);
/// The longest wait in a bottleneck's queue. A wait beyond the user timeout would rightly end a stream.
const QUEUING_SECONDS_MAX: u64 = 240;

/// A one-time event during a transfer.
#[derive(Clone, Copy, Debug)]
pub(super) enum Disturbance {
    Partition(Duration),
    CutUplink(Duration),
    CutDownlink(Duration),
    Rebind,
    PauseClient(Duration),
    PauseServer(Duration),
    RefuseSends(Duration),
    /// Sets the path MTU.
    Mtu(usize),
    /// Scales the link rate by this many tenths, so 10 leaves it unchanged.
    Rate(u64),
    /// Sets the one-way delay.
    Delay(Duration),
    RestartServer,
    /// Rejects the datagrams to the client (0) or the server (1).
    Reject(usize, Rejecter, Duration),
    /// Limits the ICMP errors from both hosts to one per second.
    LimitIcmp,
    /// Drops the datagrams from the client's first port (0), or to it (1), until the faults end.
    BlockFlow(usize),
    /// Drops this share of the datagrams from the client (0) or the server (1).
    OneWayLoss(usize, f64),
    /// A partition, halfway through which the client gets a new IP address: by a new route (true),
    /// or from its NAT (false).
    Move(Duration, u8, bool),
}

/// A scenario, derived entirely from its seed.
#[derive(Clone, Debug)]
pub(super) struct Scenario {
    pub(super) seed: u64,
    pub(super) up: Link,
    pub(super) down: Link,
    pub(super) connections: u64,
    /// The pauses before further connections, which inherit what the earlier ones have measured.
    pub(super) series: Vec<Duration>,
    pub(super) client: Transfer,
    pub(super) server: Transfer,
    pub(super) endings: (Ending, Ending),
    pub(super) windows: (u32, u32),
    pub(super) disturbances: Vec<(Duration, Disturbance)>,
    /// Whether the client's connections own their sockets, and so can fail over.
    pub(super) owns_sockets: bool,
    pub(super) conditions: Conditions,
    pub(super) security: Option<Security>,
    /// Other traffic that exhausts the server's memory.
    pub(super) pressure: Option<Uploads>,
    /// The CPU time of a packet at both hosts, which then have small socket buffers.
    pub(super) packet_cost: Option<Duration>,
    /// Whether a new route takes the client's old address away.
    pub(super) loses_addresses: bool,
}

/// The congestion control, bottleneck and clock settings of a scenario.
#[derive(Clone, Debug)]
pub(super) struct Conditions {
    /// The controllers of the client and the server.
    pub(super) congestion: [Congestion; 2],
    /// An optional bottleneck between the client and the server.
    pub(super) bottleneck: Option<Bottleneck>,
    /// Whether both directions share the bottleneck, as on a single radio channel.
    pub(super) is_half_duplex: bool,
    /// The resolution of both hosts' clocks.
    pub(super) clock_step: Duration,
    pub(super) timer_lateness: Duration,
}

impl Scenario {
    pub(super) fn random(seed: u64) -> Self {
        let mut rng = Rng::new(seed, "scenario");
        let clean = clean_link(&mut rng);
        let rate = clean.serialization(1_000_000);
        // Limit the transfer to what the link carries in about 10 s, and to 400 kB.
        let share = secs(10).as_secs_f64() / rate.as_secs_f64().max(0.001);
        let largest = [400_000, 100_000, 20_000, 3_000]
            .into_iter()
            .find(|bytes| *bytes as f64 <= share * 1e6)
            .unwrap_or(3_000);
        let connections = rng.pick(&[1, 1, 1, 2, 4]);
        let bytes = (
            rng.below(largest) / connections,
            rng.below(largest) / connections,
        );
        let endings = endings(&mut rng);
        let (client, server) = (app(&mut rng, bytes.0), app(&mut rng, bytes.1));
        let windows = (window(&mut rng), window(&mut rng));
        let mut disturbances: Vec<_> = (0..rng.pick(&[0, 0, 1, 1, 2, 4]))
            .map(|_| (rng.duration(secs(5)), disturbance(&mut rng)))
            .collect();
        let mut network = Rng::new(seed, "network");
        for _ in 0..network.pick(&[0, 0, 1, 1, 2, 3]) {
            let at = up_to_one_of(&mut network, &[ms(200), secs(5)]);
            disturbances.push((at, network_fault(&mut network)));
        }
        limit_host_rejections(&mut disturbances);
        let conditions = conditions(&mut Rng::new(seed, "conditions"), &clean);
        let mut memory = Rng::new(seed, "memory");
        let mut hosts = Rng::new(seed, "hosts");
        Scenario {
            seed,
            up: faulty(&mut rng, clean.clone()),
            down: faulty(&mut rng, clean),
            connections,
            series: series(&mut Rng::new(seed, "series")),
            client: client.label(1).expecting(2).ending(endings.0),
            server: server.label(2).expecting(1).ending(endings.1),
            endings,
            windows,
            disturbances,
            owns_sockets: network.chance(0.7),
            conditions,
            security: None,
            pressure: memory.chance(0.1).then(|| Uploads::random(&mut memory)),
            packet_cost: hosts.chance(0.3).then(|| hosts.duration(ms(1))),
            loses_addresses: hosts.chance(0.5),
        }
    }

    pub(super) fn is_orderly(&self) -> bool {
        let is_cut = |ending| matches!(ending, Ending::Abort(_) | Ending::Linger(_) | Ending::Drop);
        !self.restarts() && !is_cut(self.endings.0) && !is_cut(self.endings.1)
    }

    pub(super) fn restarts(&self) -> bool {
        let mut disturbances = self.disturbances.iter();
        disturbances.any(|(_, it)| matches!(it, Disturbance::RestartServer))
    }
}

fn series(rng: &mut Rng) -> Vec<Duration> {
    let count = rng.pick(&[0, 0, 4, 16]);
    (0..count).map(|_| rng.duration(FAULTY / count)).collect()
}

/// Shortens the rejections by each host to under 5 s in all. Rejections that overlap could otherwise
/// outlast the unreachable timeout, which rightly ends a connection.
fn limit_host_rejections(disturbances: &mut [(Duration, Disturbance)]) {
    let mut left = [ms(4_900); 2];
    for (_, disturbance) in disturbances {
        if let Disturbance::Reject(end, Rejecter::Host, time) = disturbance {
            *time = left[*end].min(*time);
            left[*end] -= *time;
        }
    }
}

fn conditions(rng: &mut Rng, clean: &Link) -> Conditions {
    let algorithms = [
        Congestion::NewReno,
        Congestion::Cubic,
        Congestion::Bbr,
        Congestion::Auto,
        Congestion::custom(|_| Box::new(FixedWindow(40_000))),
    ];
    let bottleneck = rng.chance(0.4).then(|| bottleneck(rng, clean));
    Conditions {
        congestion: [rng.pick(&algorithms), rng.pick(&algorithms)],
        bottleneck,
        is_half_duplex: rng.chance(0.3),
        clock_step: sometimes(rng, 0.1, &[ms(1), ms(4), ms(16)]),
        timer_lateness: sometimes(rng, 0.2, &[ms(1), ms(5), ms(30)]),
    }
}

/// Returns one of `times` with the given probability, and zero otherwise.
fn sometimes(rng: &mut Rng, probability: f64, times: &[Duration]) -> Duration {
    if rng.chance(probability) {
        rng.pick(times)
    } else {
        Duration::ZERO
    }
}

/// Returns a random bottleneck that is no faster than the fault-free link `clean`.
fn bottleneck(rng: &mut Rng, clean: &Link) -> Bottleneck {
    let megabyte = clean.serialization(1_000_000).as_secs_f64();
    let rate = if megabyte > 0.0 {
        (8e6 / megabyte) as u64
    } else {
        50_000_000
    };
    let rate = rate / rng.pick(&[1, 1, 2, 5]);
    let mut bottleneck = Bottleneck::new().rate_bits(rate);
    let queue = 1_500 * rng.pick(&[2, 10, 50, 200]);
    let queue = queue.min(rate / 8 * QUEUING_SECONDS_MAX);
    bottleneck = bottleneck.queue_bytes(queue);
    if rng.chance(0.5) {
        bottleneck = bottleneck.mark_above(queue / rng.pick(&[2, 4, 20]));
    }
    if rng.chance(0.3) {
        bottleneck = bottleneck.policer(rate / 2, rng.pick(&[3_000, 15_000, 100_000]));
    }
    if rng.chance(0.3) {
        bottleneck = bottleneck.bursts_every(rng.pick(&[ms(1), ms(5), ms(20)]));
    }
    bottleneck
}

/// A custom congestion controller with a constant window in bytes.
#[derive(Debug)]
struct FixedWindow(u64);

impl Controller for FixedWindow {
    fn on_ack(&mut self, _: &AckSample) {}
    fn on_congestion(&mut self, _: &Congested) {}
    fn on_mtu(&mut self, _: u16) {}

    fn cwnd(&self) -> u64 {
        self.0
    }

    fn pacing_rate(&self, srtt: Duration) -> u64 {
        let micros = u64::try_from(srtt.as_micros()).unwrap_or(u64::MAX).max(1);
        self.0 * 2_000_000 / micros
    }
}

fn clean_link(rng: &mut Rng) -> Link {
    let delays = [
        Duration::from_micros(1),
        Duration::from_micros(50),
        ms(1),
        ms(10),
        ms(50),
        ms(300),
        ms(1_500),
    ];
    let delay = up_to_one_of(rng, &delays);
    let link = Link::new().delay(delay);
    match rng.pick(&[
        10_000_u64,
        100_000,
        1_000_000,
        10_000_000,
        100_000_000,
        10_000_000_000,
        0,
    ]) {
        0 => link,
        rate => link
            .rate_bits(rate)
            .queue_bytes(1_500 * rng.pick(&[2, 10, 50, 200, 1_000])),
    }
}

fn faulty(rng: &mut Rng, mut link: Link) -> Link {
    link = match rng.below(6) {
        0 => link,
        1 | 2 => link.loss(Loss::random(rng.pick(&[0.001, 0.01, 0.03, 0.1, 0.3, 0.5]))),
        3 | 4 => {
            let (mean, length) = (
                rng.pick(&[0.01, 0.05, 0.2]),
                rng.pick(&[2.0, 10.0, 50.0, 200.0]),
            );
            link.loss(Loss::bursts(mean, length))
        }
        _ => link.loss(Loss::EveryNth(rng.between(2, 50))),
    };
    if rng.chance(0.3) {
        link = link.duplicate(rng.unit() * 0.2, 5);
    }
    if rng.chance(0.3) {
        link = link.corrupt(rng.unit() * 0.1);
    }
    if rng.chance(0.2) {
        link = link.replay(rng.unit() * 0.1);
    }
    if rng.chance(0.2) {
        link = link.mtu(rng.pick(&[1_200, 1_300, 1_452, 1_472]));
    }
    if rng.chance(0.2) {
        link = link.mark(rng.pick(&[0.001, 0.05, 1.0]));
    }
    if rng.chance(0.2) {
        let faults = [
            EcnFault::Bleach,
            EcnFault::Ect1,
            EcnFault::Ce,
            EcnFault::Drop,
        ];
        link = link.ecn(rng.pick(&faults));
    }
    match rng.below(6) {
        0 => link.reorder(
            rng.unit() * 0.5,
            Reorder::Distance(rng.pick(&[1, 2, 3, 10, 60])),
        ),
        1 => link.reorder(rng.unit() * 0.5, Reorder::Delay(rng.duration(secs(1)))),
        2 => link.jitter(rng.duration(secs(1))),
        3 => link.reordering_jitter(up_to_one_of(rng, &[ms(1), ms(20), secs(1)])),
        _ => link,
    }
}

/// Picks one of `scales`, and returns a random duration up to it.
fn up_to_one_of(rng: &mut Rng, scales: &[Duration]) -> Duration {
    let max = rng.pick(scales);
    rng.duration(max)
}

fn app(rng: &mut Rng, bytes: u64) -> Transfer {
    let mut app = Transfer::send(bytes);
    if rng.chance(0.3) {
        // Use single-byte writes only for short streams, to keep the test fast.
        app = app.writes_of(if bytes < 3_000 {
            1
        } else {
            rng.pick(&[100, 1_000, 5_000])
        });
    }
    if rng.chance(0.2) && bytes < 100_000 {
        app = app
            .writes_of(rng.pick(&[500, 2_000]))
            .writes_every(rng.duration(ms(20)));
    }
    if rng.chance(0.2) {
        app = app
            .reads_of(rng.pick(&[300, 3_000]))
            .reads_every(rng.duration(ms(5)));
    }
    if rng.chance(0.2) {
        app = app.reads_after(rng.duration(secs(8)));
    }
    app
}

fn endings(rng: &mut Rng) -> (Ending, Ending) {
    let abort = Ending::Abort(ResetCode::from_application(777));
    match rng.below(16) {
        0..6 => (Ending::Shutdown, Ending::Shutdown),
        6..9 => (Ending::Shutdown, Ending::AfterPeer),
        9..12 => (Ending::AfterPeer, Ending::Shutdown),
        12 => (Ending::Drop, Ending::AfterPeer),
        13 => (Ending::AfterPeer, Ending::Drop),
        14 if rng.chance(0.5) => (abort, Ending::Shutdown),
        14 => (Ending::Linger(rng.duration(secs(2))), Ending::Shutdown),
        _ => (Ending::Shutdown, rng.pick(&[abort, Ending::Linger(ms(0))])),
    }
}

fn window(rng: &mut Rng) -> u32 {
    rng.pick(&[4_096, 10_000, 65_536, 262_144, 262_144, 1 << 20])
}

fn disturbance(rng: &mut Rng) -> Disturbance {
    let time = up_to_one_of(rng, &[ms(100), secs(2), secs(12)]);
    match rng.below(20) {
        0..2 => Disturbance::Partition(time),
        2..4 => Disturbance::CutUplink(time),
        4..6 => Disturbance::CutDownlink(time),
        6..9 => Disturbance::Rebind,
        9..11 => Disturbance::PauseClient(time),
        11..13 => Disturbance::PauseServer(time),
        13..15 => Disturbance::RefuseSends(time),
        15 => Disturbance::Rate(rng.pick(&[1, 5, 20, 100])),
        16 => Disturbance::Delay(time / 10),
        17 | 18 => Disturbance::Mtu(rng.pick(&[1_200, 1_232, 1_400, 1_472, 9_000])),
        _ => Disturbance::RestartServer,
    }
}

fn network_fault(rng: &mut Rng) -> Disturbance {
    let (time, end) = (up_to_one_of(rng, &[secs(2), secs(12)]), rng.pick(&[0, 1]));
    match rng.below(9) {
        0 => Disturbance::Reject(end, Rejecter::Host, time),
        1 => Disturbance::Reject(end, Rejecter::Router, time),
        2 => Disturbance::LimitIcmp,
        3..6 => Disturbance::BlockFlow(end),
        6 => Disturbance::OneWayLoss(end, rng.pick(&[0.5, 0.9])),
        _ => Disturbance::Move(time, rng.pick(&[1, 2, 3]), rng.chance(0.5)),
    }
}
