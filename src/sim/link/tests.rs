use std::net::SocketAddr;

use super::*;

fn address(port: u16) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, 1], port))
}

fn datagram(len: usize) -> Datagram {
    Datagram {
        from: address(1),
        to: address(2),
        bytes: vec![7; len],
        ecn: None,
    }
}

fn state(link: Link) -> LinkState {
    LinkState::new(link, 42, "test")
}

/// Sends one datagram, and returns its arrival time or `None` if it was dropped.
fn arrival(state: &mut LinkState, now: Time, len: usize) -> Option<Time> {
    let mut out = Vec::new();
    state.enter(now, datagram(len), &mut out);
    match out.pop() {
        Some(LinkOutput::At(at, _)) => Some(at),
        _ => None,
    }
}

#[test]
fn link_transmits_at_exactly_its_rate() {
    let mut state = state(
        Link::new()
            .rate_bits(8_000_000)
            .delay(Duration::from_millis(5)),
    );
    let mut last = None;
    for _ in 0..1_000 {
        last = arrival(&mut state, Time::ZERO, 1_000);
    }
    // 1,000 datagrams take 1 ms each, plus 5 ms of propagation delay.
    assert_eq!(last, Some(Time::from_millis(1_005)));
}

#[test]
fn full_queue_drops_newest_datagram() {
    let mut state = state(Link::new().rate_bits(8_000_000).queue_bytes(5_000));
    let taken: Vec<bool> = (0..8)
        .map(|_| arrival(&mut state, Time::ZERO, 1_000).is_some())
        .collect();
    assert_eq!(taken, [true, true, true, true, true, false, false, false]);
    assert_eq!(state.stats.overflowed, 3);
    // After 0.5 ms the queue has space for only half a datagram, and after 1 ms for a whole one.
    assert_eq!(arrival(&mut state, Time::from_micros(500), 1_000), None);
    assert_eq!(
        arrival(&mut state, Time::from_millis(1), 1_000),
        Some(Time::from_millis(6))
    );
}

#[test]
fn rate_increase_does_not_instantly_free_queue_space() {
    let slow = Link::new().rate_bits(1_000_000).queue_bytes(100_000);
    let mut state = state(slow.clone());
    for _ in 0..90 {
        assert!(arrival(&mut state, Time::ZERO, 1_000).is_some());
    }
    state.set(slow.clone().rate_bits(100_000_000));
    state.set(slow.rate_bits(200_000_000));
    let room = (0..20).filter(|_| arrival(&mut state, Time::ZERO, 1_000).is_some());
    assert_eq!(room.count(), 10);
}

#[test]
fn jitter_also_applies_to_reordered_datagrams() {
    let late = Reorder::Delay(Duration::from_millis(2));
    let link = Link::new().delay(Duration::from_millis(20));
    let mut state = state(link.jitter(Duration::from_millis(10)).reorder(1.0, late));
    let times: Vec<_> = (0..100)
        .filter_map(|_| arrival(&mut state, Time::ZERO, 1))
        .collect();
    assert!(times.iter().all(|at| *at >= Time::from_millis(22)));
    assert!(times.iter().any(|at| *at > Time::from_millis(30)));
}

#[test]
fn idle_link_accepts_datagram_larger_than_queue() {
    let mut state = state(Link::new().rate_bits(8_000_000).queue_bytes(100));
    assert!(arrival(&mut state, Time::ZERO, 1_000).is_some());
    assert!(arrival(&mut state, Time::ZERO, 1).is_none());
}

/// In an M/D/1 queue (Poisson arrivals, constant service time), the mean wait is load / (2 (1 -
/// load)) service times (Pollaczek-Khinchine).
#[test]
fn link_delay_matches_queuing_theory() {
    let service = Duration::from_millis(1);
    for load in [0.3, 0.5, 0.8] {
        let mut state = state(Link::new().rate_bits(8_000_000));
        let mut rng = Rng::new(9, "arrivals");
        let (mut now, mut waited) = (Time::ZERO, Duration::ZERO);
        let count = 400_000;
        for _ in 0..count {
            now += rng.exponential(service.div_f64(load));
            let at = arrival(&mut state, now, 1_000).expect("the queue is unlimited");
            waited += at - now - service;
        }
        let mean = (waited / count).as_secs_f64() / service.as_secs_f64();
        let expected = load / (2.0 * (1.0 - load));
        assert!(
            (mean / expected - 1.0).abs() < 0.03,
            "{mean}, not {expected}, at load {load}"
        );
    }
}

#[test]
fn jitter_preserves_order_by_default() {
    let jitter = Duration::from_millis(50);
    let order = |link: Link| {
        let mut state = state(link.delay(Duration::from_millis(10)));
        let times: Vec<Time> = (0..200)
            .map(|n| arrival(&mut state, Time::from_millis(n), 100).expect("no loss"))
            .collect();
        let within = times.iter().zip(0..).all(|(at, n)| {
            let sent = Time::from_millis(n);
            *at >= sent + Duration::from_millis(10) && *at <= Time::from_millis(n + 60).max(*at)
        });
        (within, times.is_sorted())
    };
    assert_eq!(order(Link::new().jitter(jitter)), (true, true));
    assert_eq!(order(Link::new().reordering_jitter(jitter)), (true, false));
}

#[test]
fn datagram_is_reordered_by_configured_distance() {
    let mut state = state(Link::new().reorder(1.0, Reorder::Distance(2)));
    let mut out = Vec::new();
    state.enter(Time::ZERO, datagram(1), &mut out);
    state.link.reorder = 0.0;
    for len in [2, 3, 4] {
        state.enter(Time::ZERO, datagram(len), &mut out);
    }
    let order: Vec<usize> = out
        .iter()
        .filter_map(|output| match output {
            LinkOutput::At(_, datagram) => Some(datagram.bytes.len()),
            LinkOutput::Bottleneck(..) | LinkOutput::Held(..) => None,
        })
        .collect();
    assert_eq!(order, [2, 3, 1, 4]);
}

#[test]
fn datagram_held_for_reordering_is_released_after_timeout() {
    let mut state = state(Link::new().reorder(1.0, Reorder::Distance(2)));
    let mut out = Vec::new();
    state.enter(Time::ZERO, datagram(1), &mut out);
    let Some(LinkOutput::Held(at, id)) = out.pop() else {
        panic!("expected a held datagram");
    };
    state.release(at, id, &mut out);
    assert!(matches!(out[..], [LinkOutput::At(when, _)] if when == at));
    state.release(at, id, &mut out);
    assert_eq!(out.len(), 1, "the datagram is delivered only once");
}

#[test]
fn duplicates_and_replays_are_counted() {
    let mut state = state(Link::new().duplicate(1.0, 3).replay(1.0));
    let mut out = Vec::new();
    for len in 1..=100 {
        state.enter(Time::ZERO, datagram(len), &mut out);
    }
    let stats = state.stats;
    assert_eq!(stats.entered, 100);
    assert_eq!(stats.delivered, 100 + stats.duplicated + stats.replayed);
    assert!(
        (150..250).contains(&stats.duplicated),
        "one to three copies average two"
    );
    assert_eq!(stats.replayed, 99, "only the first has nothing to replay");
    assert_eq!(out.len(), usize::try_from(stats.delivered).unwrap());
}

#[test]
fn oversized_and_partitioned_datagrams_are_dropped() {
    let mut state = state(Link::new().mtu(1_200));
    assert!(arrival(&mut state, Time::ZERO, 1_200).is_some());
    assert!(arrival(&mut state, Time::ZERO, 1_201).is_none());
    state.is_down = true;
    assert!(arrival(&mut state, Time::ZERO, 10).is_none());
    assert_eq!((state.stats.too_large, state.stats.partitioned), (1, 1));
}

#[test]
fn ecn_faults_affect_only_ecn_capable_datagrams() {
    let leave = |link: Link, ecn: Option<Ecn>| {
        let (mut state, mut out) = (state(link), Vec::new());
        let sent = Datagram { ecn, ..datagram(9) };
        state.enter(Time::ZERO, sent, &mut out);
        let left = out.pop().map(|output| match output {
            LinkOutput::At(_, datagram) => datagram.ecn,
            _ => panic!("expected a delivery"),
        });
        (left, state.stats.marked, state.stats.ecn_dropped)
    };
    let (ect0, ect1, ce) = (Some(Ecn::Ect0), Some(Ecn::Ect1), Some(Ecn::Ce));
    assert_eq!(leave(Link::new().mark(1.0), ect0), (Some(ce), 1, 0));
    assert_eq!(leave(Link::new().mark(1.0), None), (Some(None), 0, 0));
    let faulty = |fault, ecn| leave(Link::new().ecn(fault), ecn).0;
    assert_eq!(faulty(EcnFault::Bleach, ce), Some(None));
    assert_eq!(faulty(EcnFault::Ect1, ect0), Some(ect1));
    assert_eq!(faulty(EcnFault::Ect1, ce), Some(ce));
    assert_eq!(faulty(EcnFault::Ce, ect0), Some(ce));
    assert_eq!(faulty(EcnFault::Ce, None), Some(None));
    assert_eq!(faulty(EcnFault::Drop, None), Some(None));
    assert_eq!(leave(Link::new().ecn(EcnFault::Drop), ect0), (None, 0, 1));
    let clean = Link::new().mark(1.0).ecn(EcnFault::Drop).without_faults();
    assert_eq!(leave(clean, ect0), (Some(ect0), 0, 0));
}

#[test]
fn datagram_reaches_shared_bottleneck_after_link_transmission_delay() {
    let link = Link::new()
        .rate_bits(8_000_000)
        .delay(Duration::from_millis(5));
    let mut state = state(link.through(BottleneckId(0)));
    let mut out = Vec::new();
    state.enter(Time::ZERO, datagram(1_000), &mut out);
    let Some(LinkOutput::Bottleneck(at, sent)) = out.pop() else {
        panic!("expected an arrival at the bottleneck");
    };
    assert_eq!((at, state.stats.delivered), (Time::from_millis(1), 0));
    state.propagate(Time::from_millis(20), sent, &mut out);
    assert!(matches!(out[..], [LinkOutput::At(at, _)] if at == Time::from_millis(25)));
}
