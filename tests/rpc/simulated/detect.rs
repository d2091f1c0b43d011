//! Failure detection over simulated networks (docs/cluster/RPC.md). Two hosts monitor each other with
//! heartbeat datagrams.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use aqueduct::config::Config;
use aqueduct::detect::{Beat, Evidence, Heartbeats, HeartbeatsConfig, PeerEvent, Verdict};
use aqueduct::error::CloseReason;
use aqueduct::protocol::time::Time;
use aqueduct::sim::{App, HostId, Io, Link, Loss, Sim, seeds};
use aqueduct_testkit::tier;

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);
const PEER: u8 = 0;
/// Returns a link with 5% loss and 50 ms of jitter, which also reorders packets.
fn lossy_link() -> Link {
    Link::new()
        .rate_bits(10_000_000)
        .delay(Duration::from_millis(20))
        .loss(Loss::random(0.05))
        .reordering_jitter(Duration::from_millis(50))
}

fn clean_link() -> Link {
    Link::new()
        .rate_bits(10_000_000)
        .delay(Duration::from_millis(20))
}

/// One host's failure detector and its events, shared by all connections to the other host.
struct Detector {
    nodes: Heartbeats<u8>,
    events: Vec<(Time, PeerEvent<u8>)>,
}

impl Detector {
    fn new() -> Rc<RefCell<Self>> {
        let mut nodes = Heartbeats::new(HeartbeatsConfig::for_interval(HEARTBEAT_INTERVAL));
        nodes.watch(PEER);
        Rc::new(RefCell::new(Detector {
            nodes,
            events: Vec::new(),
        }))
    }
}

/// Sends heartbeats on one connection, and passes received ones to the host's detector.
struct HeartbeatApp {
    detector: Rc<RefCell<Detector>>,
    incarnation: u64,
    number: u64,
    next: Time,
}

impl HeartbeatApp {
    fn new(detector: &Rc<RefCell<Detector>>, incarnation: u64) -> Self {
        HeartbeatApp {
            detector: detector.clone(),
            incarnation,
            number: 0,
            next: Time::ZERO,
        }
    }
}

impl App for HeartbeatApp {
    fn on_wake(&mut self, io: &mut Io<'_>) {
        let now = io.now();
        let detector = &mut *self.detector.borrow_mut();
        while let Ok(data) = io.recv_datagram() {
            if let Some(beat) = Beat::decode(&data) {
                detector.nodes.on_heartbeat(now, &PEER, beat.incarnation);
            }
        }
        let failure: Option<CloseReason> = io.take_error();
        if io.is_open() || failure.is_some() {
            detector
                .nodes
                .observe(now, &PEER, &Evidence::of(&io.info(), failure));
        }
        if io.is_open() && now >= self.next {
            self.number += 1;
            let beat = Beat {
                interval: HEARTBEAT_INTERVAL,
                incarnation: self.incarnation,
                number: self.number,
            };
            io.send_datagram(&beat.encode())
                .expect("the peer takes datagrams");
            self.next = now + HEARTBEAT_INTERVAL;
        }
        while let Some(event) = detector.nodes.poll(now) {
            detector.events.push((now, event));
        }
        let check = detector
            .nodes
            .next_check(now)
            .unwrap_or(now + HEARTBEAT_INTERVAL);
        io.wake_at(check.min(self.next).max(now + Duration::from_millis(1)));
    }
}

/// Two hosts that watch each other.
struct MonitoredPair {
    sim: Sim,
    client: HostId,
    server: HostId,
    detectors: [Rc<RefCell<Detector>>; 2],
    /// The incarnation number of the server process.
    server_incarnation: Rc<Cell<u64>>,
}

impl MonitoredPair {
    fn new(seed: u64, link: Link) -> Self {
        let mut sim = Sim::new(aqueduct::sim::seed(seed));
        let (client, server) = (sim.add_host("client"), sim.add_host("server"));
        sim.link(client, server, link);
        let (detectors, server_incarnation) =
            ([Detector::new(), Detector::new()], Rc::new(Cell::new(100)));
        let (server_detector, shared_incarnation) =
            (detectors[1].clone(), server_incarnation.clone());
        sim.listen(server, monitored(), move || {
            HeartbeatApp::new(&server_detector, shared_incarnation.get())
        });
        let mut pair = MonitoredPair {
            sim,
            client,
            server,
            detectors,
            server_incarnation,
        };
        pair.connect();
        pair.run(5);
        assert_eq!(pair.events(0), [PeerEvent::Up(PEER)]);
        assert_eq!(pair.events(1), [PeerEvent::Up(PEER)]);
        pair
    }

    fn connect(&mut self) {
        let app = HeartbeatApp::new(&self.detectors[0], 1);
        self.sim.connect(self.client, self.server, monitored(), app);
    }

    fn run(&mut self, seconds: u64) {
        self.sim.run_for(Duration::from_secs(seconds));
    }

    /// Takes the events that the host's detector has reported since the last call.
    fn events(&mut self, host: usize) -> Vec<PeerEvent<u8>> {
        self.detectors[host]
            .borrow_mut()
            .events
            .drain(..)
            .map(|(_, event)| event)
            .collect()
    }
}

fn is_down(event: &PeerEvent<u8>) -> bool {
    matches!(event, PeerEvent::Down(..))
}

#[test]
fn loss_and_jitter_never_mark_peer_down() {
    for seed in seeds(0, tier(1, 2)) {
        println!("seed {seed}");
        let mut pair = MonitoredPair::new(seed, lossy_link());
        pair.run(tier(200, 3_600));
        for host in 0..2 {
            let events = pair.events(host);
            let suspicions = events
                .iter()
                .filter(|event| matches!(event, PeerEvent::Suspect(..)))
                .count();
            println!(
                "host {host}: {} events, {suspicions} suspicions",
                events.len()
            );
            assert!(!events.iter().any(is_down), "{events:?}");
        }
    }
}

#[test]
fn host_resuming_from_pause_does_not_report_peer_down() {
    for seed in seeds(0, 5) {
        println!("seed {seed}");
        let mut pair = MonitoredPair::new(seed, clean_link());
        let paused = pair.client;
        pair.sim.pause(paused, Duration::from_secs(2));
        pair.run(10);
        let events = pair.events(0);
        assert!(!events.iter().any(is_down), "the paused one: {events:?}");
        // The other host correctly reported the paused one as down, and then as up again.
        let events = pair.events(1);
        assert!(
            events.contains(&PeerEvent::Down(PEER, Verdict::PathDead)),
            "{events:?}"
        );
        assert_eq!(events.last(), Some(&PeerEvent::Up(PEER)));
    }
}

#[test]
fn incarnation_number_reveals_fast_restart() {
    let mut pair = MonitoredPair::new(5, clean_link());
    let server = pair.server;
    pair.server_incarnation.set(200);
    pair.sim.restart(server);
    pair.sim.run_for(Duration::from_millis(150));
    // The old connection fails immediately, so the client reconnects.
    pair.connect();
    pair.run(5);
    let events = pair.events(0);
    assert!(events.contains(&PeerEvent::Restarted(PEER)), "{events:?}");
    let silent = PeerEvent::Down(PEER, Verdict::PathDead);
    assert!(
        !events.contains(&silent),
        "no heartbeat timed out: {events:?}"
    );
    assert_eq!(
        pair.detectors[0].borrow().nodes.incarnation(&PEER),
        Some(200)
    );
}

#[test]
fn one_way_partition_is_detected_by_receiver() {
    let mut pair = MonitoredPair::new(6, clean_link());
    let (client, server) = (pair.client, pair.server);
    pair.sim.partition_one_way(client, server);
    let cut_at = pair.sim.now();
    pair.run(5);
    let down_at = pair.detectors[1]
        .borrow()
        .events
        .iter()
        .find(|(_, event)| is_down(event))
        .map(|(at, _)| *at);
    let after = down_at.expect("the server detects the partition") - cut_at;
    assert!(after <= Duration::from_secs(1), "{after:?}");
    assert!(
        pair.events(1)
            .contains(&PeerEvent::Down(PEER, Verdict::PathDead))
    );
    // The client still receives heartbeats, so it does not report the server as down.
    let events = pair.events(0);
    assert!(!events.iter().any(is_down), "{events:?}");

    pair.sim.heal(client, server);
    pair.run(5);
    assert_eq!(pair.events(1).last(), Some(&PeerEvent::Up(PEER)));
}

/// Returns a configuration that treats a closed port as `Monitor` does.
fn monitored() -> Config {
    Config::default().with_unreachable_timeout(Duration::from_millis(1))
}

/// The killed host's kernel sends ICMP port unreachable, so the verdict is `ProcessDead`.
#[test]
fn killed_peer_is_detected_through_icmp() {
    let mut pair = MonitoredPair::new(7, clean_link());
    let server = pair.server;
    let killed_at = pair.sim.now();
    pair.sim.kill(server);
    pair.run(3);
    let events = pair.detectors[0].borrow().events.clone();
    let (down_at, _) = events
        .iter()
        .find(|(_, event)| *event == PeerEvent::Down(PEER, Verdict::ProcessDead))
        .expect("down");
    assert!(*down_at - killed_at <= Duration::from_secs(1), "{events:?}");
}
