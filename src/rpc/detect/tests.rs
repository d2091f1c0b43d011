//! Tests of the detectors in virtual time. The integration tests cover networks and real processes.

use std::time::Duration;

use aqueduct_proto::error::CloseReason;
use aqueduct_proto::time::Time;
use aqueduct_testkit::tier;

use super::*;

const BEAT: Duration = Duration::from_millis(100);

fn at(millis: u64) -> Time {
    Time::from_millis(millis)
}

/// Returns a detector that has received a heartbeat every 100 ms up to `until` ms.
fn steady(config: PhiConfig, until: u64) -> PhiAccrual {
    let mut peer = PhiAccrual::new(config);
    for beat in 1..=until / 100 {
        peer.heard(at(100 * beat));
    }
    peer
}

#[test]
fn suspicion_grows_monotonically_during_silence() {
    for config in [PhiConfig::default(), PhiConfig::for_interval(BEAT)] {
        let peer = steady(config, 5_000);
        let mut last = -1.0;
        for silence in 0..100_000 {
            let level = peer.level(at(5_000 + silence));
            assert!(
                level >= last && level.is_finite(),
                "{level} after {silence} ms"
            );
            last = level;
        }
        assert!(last > 1_000.0);
    }
}

#[test]
fn phi_to_silence_duration_conversion_round_trips() {
    let peer = steady(PhiConfig::for_interval(BEAT), 5_000);
    for phi in [0.1, 0.5, 1.0, 3.0, 8.0, 16.0, 50.0] {
        let silence = peer.silence_of(phi);
        let back = peer.level(at(5_000) + silence);
        assert!((back - phi).abs() < 0.001, "{phi} came back as {back}");
    }
}

/// One, two and three standard deviations above the mean correspond to a `phi` of 0.8, 1.64 and
/// 2.87. The approximation's error is below 0.05.
#[test]
fn phi_matches_the_normal_distribution_tail() {
    let mut peer = PhiAccrual::new(PhiConfig::default());
    for beat in 1..=200 {
        peer.heard(at(100 * beat));
    }
    for (deviations, tail) in [
        (0_u64, 0.5_f64),
        (1, 0.158_655),
        (2, 0.022_750),
        (3, 0.001_350),
    ] {
        let phi = peer.level(at(20_100 + 50 * deviations));
        assert!((phi + tail.log10()).abs() < 0.05, "{deviations}: {phi}");
    }
}

#[test]
fn jitter_lengthens_the_detection_timeout() {
    let calm = steady(PhiConfig::default(), 20_000);
    let mut rough = PhiAccrual::new(PhiConfig::default());
    let mut now = at(0);
    for beat in 0..201_u64 {
        now += Duration::from_millis(if beat % 2 == 0 { 10 } else { 190 });
        rough.heard(now);
    }
    assert_eq!(rough.mean(), BEAT);
    assert_eq!(rough.std(), Duration::from_millis(90));
    assert!(rough.silence_of(8.0) > calm.silence_of(8.0) + Duration::from_millis(200));
}

#[test]
fn statistics_cover_only_the_sample_window() {
    let mut peer = PhiAccrual::new(PhiConfig {
        window: 10,
        ..PhiConfig::default()
    });
    let mut now = at(0);
    for interval in [300; 50].into_iter().chain([120; 11]) {
        now += Duration::from_millis(interval);
        peer.heard(now);
    }
    assert_eq!(
        (peer.mean(), peer.std()),
        (Duration::from_millis(120), Duration::from_millis(50))
    );
}

#[test]
fn outage_does_not_lengthen_the_detection_timeout() {
    let mut peer = steady(PhiConfig::for_interval(BEAT), 5_000);
    let before = peer.silence_of(8.0);
    assert!(matches!(peer.liveness(at(65_000)), Liveness::Dead { .. }));
    peer.heard(at(65_000));
    assert_eq!(peer.liveness(at(65_000)), Liveness::Alive);
    assert_eq!(peer.silence_of(8.0), before);
}

#[test]
fn next_check_returns_time_of_next_liveness_change() {
    let mut deadline = Deadline::new(Duration::from_millis(500));
    deadline.heard(at(5_000));
    let phi = steady(PhiConfig::for_interval(BEAT), 5_000);
    fn walk(detector: &impl Detector) {
        let mut now = at(5_000);
        assert_eq!(detector.liveness(now), Liveness::Alive);
        now = detector.next_check(now).expect("it may become suspect");
        assert!(matches!(detector.liveness(now), Liveness::Suspect { since, .. } if since == now));
        now = detector.next_check(now).expect("it may die");
        assert_eq!(detector.liveness(now), Liveness::Dead { since: now });
        assert_eq!(detector.next_check(now), None);
    }
    walk(&deadline);
    walk(&phi);
}

#[test]
fn peer_that_never_sent_anything_stays_unknown() {
    let deadline = Deadline::new(BEAT);
    let phi = PhiAccrual::new(PhiConfig::default());
    for detector in [&deadline as &dyn Detector, &phi] {
        assert_eq!(detector.liveness(at(1_000_000)), Liveness::Unknown);
        assert_eq!(detector.next_check(at(1)), None);
    }
}

#[test]
fn pings_are_sent_only_to_idle_peers() {
    let mut pinger = Pinger::new(BEAT, Deadline::new(Duration::from_millis(500)));
    let mut pings = 0;
    for millis in 0..10_000 {
        // The peer sends traffic for five seconds, then stops.
        if millis < 5_000 && millis % 20 == 0 {
            pinger.evidence(at(millis));
        }
        while let Some(event) = pinger.poll(at(millis)) {
            match event {
                PingEvent::Ping(_) => {
                    pings += 1;
                    assert!(millis >= 5_000, "a ping at {millis} ms to an active peer");
                }
                PingEvent::Up => assert_eq!(millis, 0),
                PingEvent::Suspect(_) => assert_eq!(millis, 4_980 + 250),
                PingEvent::Down => assert_eq!(millis, 4_980 + 500),
            }
        }
    }
    assert!((49..=51).contains(&pings), "{pings} pings in five seconds");
    pinger.evidence(at(10_000));
    assert_eq!(pinger.poll(at(10_000)), Some(PingEvent::Up));
}

#[test]
fn unexpected_and_duplicate_pongs_are_ignored() {
    let mut pinger = Pinger::new(BEAT, Deadline::new(Duration::from_millis(500)));
    assert_eq!(pinger.poll(at(1)), Some(PingEvent::Ping(1)));
    assert_eq!(pinger.on_pong(at(2), 9), None);
    assert_eq!(pinger.poll(at(2)), None);
    assert_eq!(pinger.on_pong(at(3), 1), Some(Duration::from_millis(2)));
    assert_eq!(pinger.on_pong(at(4), 1), None, "a duplicate");
    // Only the most recent pings are remembered.
    for second in 1..100 {
        while pinger.poll(at(1_000 * second)).is_some() {}
    }
    assert_eq!(pinger.on_pong(at(100_000), 2), None);
}

/// A detector that monitors one node and is polled every 10 ms.
struct Harness {
    nodes: Heartbeats<char>,
    now: Time,
}

impl Harness {
    fn new() -> Self {
        let mut nodes = Heartbeats::new(HeartbeatsConfig::default());
        nodes.watch('b');
        Harness { nodes, now: at(1) }
    }

    /// Receives a heartbeat that announces `interval` ms, and returns the events of the next `time` ms.
    fn announce(&mut self, interval: u64, time: u64) -> Vec<PeerEvent<char>> {
        let beat = Beat {
            interval: Duration::from_millis(interval),
            incarnation: 1,
            number: 1,
        };
        assert!(self.nodes.on_beat(self.now, &'b', &beat));
        self.advance(time, None)
    }

    /// Advances by `time` ms and returns the events. The node sends heartbeats if `incarnation` is
    /// set.
    fn advance(&mut self, time: u64, incarnation: Option<u64>) -> Vec<PeerEvent<char>> {
        let mut events = Vec::new();
        for step in 0..time / 10 {
            if let Some(incarnation) = incarnation.filter(|_| step % 10 == 0) {
                self.nodes.on_heartbeat(self.now, &'b', incarnation);
            }
            events.extend(std::iter::from_fn(|| self.nodes.poll(self.now)));
            self.now += Duration::from_millis(10);
        }
        events
    }
}

#[test]
fn silent_node_is_down_within_a_second() {
    let mut harness = Harness::new();
    assert_eq!(harness.advance(5_000, Some(1)), [PeerEvent::Up('b')]);
    let silent_from = harness.now;
    let events = harness.advance(900, None);
    println!("{events:?} after {:?}", harness.now - silent_from);
    let down = PeerEvent::Down('b', Verdict::PathDead);
    assert!(matches!(&events[..], [PeerEvent::Suspect('b', _), last] if *last == down));
}

#[test]
fn suspending_local_process_does_not_make_peers_suspect() {
    let mut harness = Harness::new();
    harness.advance(5_000, Some(1));
    for pause in [200, 2_000, 60_000] {
        harness.now += Duration::from_millis(pause);
        // The first poll after the pause happens before any heartbeat is received.
        assert_eq!(harness.nodes.poll(harness.now), None, "after {pause} ms");
        assert_eq!(harness.advance(2_000, Some(1)), []);
    }
    // Silence that continues after the pause is still detected.
    harness.now += Duration::from_secs(2);
    assert!(
        harness
            .advance(1_000, None)
            .contains(&PeerEvent::Down('b', Verdict::PathDead))
    );
}

#[test]
fn peer_restart_is_reported_and_old_incarnation_is_ignored() {
    let mut harness = Harness::new();
    harness.advance(1_000, Some(1));
    assert_eq!(harness.advance(500, Some(2)), [PeerEvent::Restarted('b')]);
    assert!(
        !harness.nodes.on_heartbeat(harness.now, &'b', 1),
        "a late heartbeat of the old incarnation"
    );
    assert_eq!(harness.advance(500, Some(2)), []);
    assert_eq!(harness.nodes.incarnation(&'b'), Some(2));
    // The node goes down and returns after a restart, with a new incarnation number.
    assert!(
        harness
            .advance(1_000, None)
            .contains(&PeerEvent::Down('b', Verdict::PathDead))
    );
    assert_eq!(harness.advance(500, Some(3)), [PeerEvent::Restarted('b')]);
    // The node goes down and returns without a restart, so its incarnation number is the same.
    harness.advance(1_000, None);
    assert_eq!(harness.advance(500, Some(3)), [PeerEvent::Up('b')]);
    // Many restarts queue only one event.
    for incarnation in 4..10_000 {
        harness.nodes.on_heartbeat(harness.now, &'b', incarnation);
    }
    assert_eq!(
        std::iter::from_fn(|| harness.nodes.poll(harness.now)).count(),
        1
    );
}

#[test]
fn heartbeats_from_unmonitored_nodes_are_ignored() {
    let mut harness = Harness::new();
    assert!(!harness.nodes.on_heartbeat(harness.now, &'x', 1));
    assert_eq!(harness.nodes.level(harness.now, &'x'), None);
    harness.advance(500, Some(1));
    harness.nodes.forget(&'b');
    assert_eq!(harness.advance(5_000, Some(1)), []);
}

#[test]
fn transport_distinguishes_dead_from_stalled_process() {
    let heard = Evidence {
        since_heard: Some(Duration::from_millis(5)),
        ..Evidence::default()
    };

    // The node acknowledges packets, but its heartbeats have stopped.
    let mut harness = Harness::new();
    harness.advance(2_000, Some(1));
    let mut events = Vec::new();
    for _ in 0..20 {
        harness.nodes.observe(harness.now, &'b', &heard);
        events.extend(harness.advance(100, None));
    }
    assert_eq!(events, [PeerEvent::Stalled('b')]);
    assert_eq!(harness.advance(100, Some(1)), [PeerEvent::Up('b')]);

    // The node sends heartbeats, but its application does not read the data that it has received.
    let stuck = Evidence {
        unread: 70,
        read: 30,
        ..heard.clone()
    };
    let mut events = Vec::new();
    for _ in 0..60 {
        harness.nodes.observe(harness.now, &'b', &stuck);
        events.extend(harness.advance(100, Some(1)));
    }
    assert_eq!(events, [PeerEvent::Stalled('b')]);
    harness.nodes.observe(
        harness.now,
        &'b',
        &Evidence {
            unread: 70,
            read: 31,
            ..heard.clone()
        },
    );
    assert_eq!(harness.advance(100, Some(1)), [PeerEvent::Up('b')]);

    // The node's host reports that the port is closed.
    let gone = Evidence {
        failure: Some(CloseReason::Gone),
        ..heard.clone()
    };
    harness.nodes.observe(harness.now, &'b', &gone);
    assert_eq!(
        harness.nodes.poll(harness.now),
        Some(PeerEvent::Down('b', Verdict::ProcessDead))
    );

    // A connection timeout does not prove that the process is dead.
    let after = Duration::from_secs(60);
    let cut = Evidence {
        failure: Some(CloseReason::TimedOut { after }),
        ..heard
    };
    let mut harness = Harness::new();
    harness.advance(1_000, Some(1));
    harness.nodes.observe(harness.now, &'b', &cut);
    assert_eq!(harness.nodes.poll(harness.now), None);
}

/// A paused process that resumes sends ACKs before its next heartbeat is due.
#[test]
fn resumed_peer_is_reported_stalled_only_if_it_sends_no_heartbeats() {
    let heard = Evidence {
        since_heard: Some(Duration::from_millis(5)),
        ..Evidence::default()
    };
    // Try pauses both shorter and longer than the detector needs to suspect the node.
    let silences = (200..1_000).step_by(tier(70, 10)).chain([5_000]);
    for (beats, silence) in silences.flat_map(|silence| [(Some(1), silence), (None, silence)]) {
        let mut harness = Harness::new();
        harness.advance(2_000, Some(1));
        if harness.advance(silence, None).is_empty() {
            continue;
        }
        let mut events = Vec::new();
        for _ in 0..20 {
            harness.nodes.observe(harness.now, &'b', &heard);
            events.extend(harness.nodes.poll(harness.now));
            events.extend(harness.advance(100, beats));
        }
        let stalls = beats.is_none().then_some(PeerEvent::Stalled('b'));
        let expected: Vec<_> = [PeerEvent::Up('b')].into_iter().chain(stalls).collect();
        assert_eq!(events, expected, "{beats:?} after {silence} ms");
    }
}

#[test]
fn hung_peer_is_still_reported_stalled_after_network_outage() {
    let heard = Evidence {
        since_heard: Some(Duration::from_millis(5)),
        ..Evidence::default()
    };
    for silence in (0..1_000).step_by(50).chain([5_000]) {
        let mut harness = Harness::new();
        harness.advance(2_000, Some(1));
        let mut events = Vec::new();
        for part in [Some(&heard), None, Some(&heard)] {
            let time = if part.is_some() { 5_000 } else { silence };
            for _ in 0..time / 10 {
                if let Some(heard) = part {
                    harness.nodes.observe(harness.now, &'b', heard);
                }
                events.extend(harness.advance(10, None));
            }
        }
        assert_eq!(events.last(), Some(&PeerEvent::Stalled('b')));
        assert!(!events.contains(&PeerEvent::Up('b')), "{events:?}");
    }
}

#[test]
fn malformed_heartbeats_are_rejected() {
    let beat = Beat {
        interval: BEAT,
        incarnation: 0x0102_0304_0506_0708,
        number: 9,
    };
    let bytes = beat.encode();
    assert_eq!(bytes[..8], *b"AQHB\x01\x00\x00\x64");
    for at in 0..BEAT_BYTES {
        assert_eq!(Beat::decode(&bytes[..at]), None);
    }
    for at in 0..5 {
        let mut other = bytes;
        other[at] ^= 1;
        assert_eq!(Beat::decode(&other), None);
    }
    let longer = [&bytes[..], b"more"].concat();
    assert_eq!(Beat::decode(&longer), Some(beat));
    let slow = Beat {
        interval: Duration::from_secs(100),
        ..beat
    };
    assert_eq!(
        Beat::decode(&slow.encode()).map(|beat| beat.interval),
        Some(Duration::from_millis(65_535))
    );
}

#[test]
fn an_outage_that_ends_with_other_traffic_is_no_sample() {
    let mut peer = steady(PhiConfig::for_interval(BEAT), 5_000);
    let before = peer.silence_of(8.0);
    peer.evidence(at(25_000));
    peer.heard(at(25_050));
    assert_eq!(peer.silence_of(8.0), before);
}

#[test]
fn neither_an_outage_nor_a_stall_delays_the_next_detection() {
    let heard = Evidence {
        since_heard: Some(Duration::ZERO),
        ..Evidence::default()
    };
    for acknowledges_from in [0, 100, 199] {
        let mut harness = Harness::new();
        harness.advance(5_000, Some(1));
        for step in 0..200 {
            if step >= acknowledges_from {
                harness.nodes.observe(harness.now, &'b', &heard);
            }
            harness.advance(100, None);
        }
        harness.advance(1_000, Some(1));
        let down = PeerEvent::Down('b', Verdict::PathDead);
        assert_eq!(
            harness.advance(700, None).last(),
            Some(&down),
            "{acknowledges_from}"
        );
    }
}

#[test]
fn a_peer_may_have_another_interval_and_change_it() {
    let mut harness = Harness::new();
    let intervals = [1_000, 100, 10_000, 10, 700, 100]
        .into_iter()
        .flat_map(|it| [it; 10]);
    let events = Vec::from_iter(intervals.flat_map(|it| harness.announce(it, it)));
    assert_eq!(events, [PeerEvent::Up('b')]);
    let down = PeerEvent::Down('b', Verdict::PathDead);
    assert_eq!(harness.advance(700, None).last(), Some(&down));
}

#[test]
fn an_announced_interval_counts_only_within_bounds() {
    let down = PeerEvent::Down('b', Verdict::PathDead);
    for (announced, counted) in [(1, 100), (1_000, 1_000), (65_535, 10_000)] {
        let mut harness = Harness::new();
        assert!(!harness.announce(announced, 6 * counted).contains(&down));
        assert_eq!(harness.advance(counted, None).last(), Some(&down));
    }
}
