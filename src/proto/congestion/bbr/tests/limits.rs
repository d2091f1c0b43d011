//! Tests of extreme inputs and of the deviations from the draft.

use aqueduct_testkit::{cases, tier};
use proptest::prelude::*;

use super::*;

/// Returns the goodput as a percentage of the bandwidth, over 30 seconds after three of warm-up.
fn goodput(path: Path, setup: Setup) -> u64 {
    let mut flow = Flow::with(path, setup);
    flow.run(secs(3));
    let delivered = flow.run(secs(30));
    share(&flow, delivered, secs(30))
}

fn losing(path: Path, per_mille: u64) -> Path {
    Path {
        loss_ppm: per_mille * 1_000,
        ..path
    }
}

fn tolerating(per_mille: u16) -> Setup {
    Setup {
        loss_tolerance: per_mille,
        ..Setup::new(1_200)
    }
}

#[test]
#[ignore = "runs in the full tier"]
fn ten_terabytes_do_not_overflow() {
    let start = 10_000_000_000_000;
    let mut flow = Flow::new(default_path());
    flow.delivered = start;
    flow.lost = start / 100;
    flow.run_until(State::ProbeBwCruise, secs(60));
    let delivered = flow.run(secs(20));
    assert!(share(&flow, delivered, secs(20)) >= 93);
}

#[test]
fn one_percent_random_loss_costs_little_goodput() {
    for path in cases([
        default_path(),
        Path::new(20 * MBIT, 200 * MS, 2_500_000),
        Path::new(10 * MBIT, 10 * MS, 62_500),
        Path::new(2 * MBIT, 100 * MS, 125_000),
    ]) {
        for per_mille in cases([10, 5, 1]) {
            let got = goodput(losing(path.clone(), per_mille), Setup::new(1_200));
            assert!(got >= 82, "{got} of 100 at {per_mille} per mille, {path:?}");
        }
    }
}

#[test]
fn five_percent_random_loss_keeps_most_goodput() {
    for per_mille in cases([50, 20]) {
        let got = goodput(losing(default_path(), per_mille), Setup::new(1_200));
        assert!(got >= 85, "{got} of 100 at {per_mille} per mille");
    }
}

#[test]
fn loss_within_configured_tolerance_keeps_goodput() {
    for per_mille in cases([50, 30]) {
        let got = goodput(
            losing(default_path(), u64::from(per_mille)),
            tolerating(per_mille),
        );
        assert!(got >= 83, "{got} of 100 at {per_mille} per mille");
    }
}

#[test]
fn bandwidth_probe_without_rate_growth_ends_after_two_rounds() {
    let mut flow = flow_in(State::ProbeBwUp, default_path());
    let began = flow.bbr.rounds.round_count;
    flow.run_until(State::ProbeBwDown, secs(1));
    assert_eq!(flow.bbr.rounds.round_count - began, 2);
    assert!(flow.queue_bytes() < flow.path.bdp() * 6 / 10);
}

#[test]
fn queue_overflow_sets_inflight_bound_just_above_bdp() {
    let mut flow = flow_in(State::ProbeBwUp, default_path());
    flow.path.queue = flow.path.bdp() / 10;
    flow.run_until(State::ProbeBwDown, secs(1));
    assert!(flow.bbr.cycle.prev_probe_too_high());
    let (bound, bdp) = (flow.bbr.long_term.inflight_longterm, flow.path.bdp());
    assert!(bound >= bdp && bound <= bdp * 12 / 10, "{bound}");
    let delivered = flow.run(secs(2));
    assert!(share(&flow, delivered, secs(2)) >= 80);
}

/// The bandwidth estimate is the maximum of many samples, and so slightly too high.
#[test]
fn cruise_drains_queue_from_overestimated_bandwidth() {
    let mut flow = flow_in(State::ProbeBwCruise, default_path());
    flow.path.rate = flow.path.rate * 97 / 100;
    // Skip the ACKs of packets that waited in Startup's queue.
    flow.run(100 * MS);
    flow.rtts.clear();
    let delivered = flow.run(secs(1));
    assert_eq!(flow.bbr.state, State::ProbeBwCruise);
    assert!(share(&flow, delivered, secs(1)) >= 99);
    let longest = flow.rtts.iter().max().copied().unwrap_or_default();
    assert!(longest <= 48 * MS, "{longest:?}");
}

/// The lower rate at which Cruise drains a queue must not be mistaken for the path's bandwidth.
#[test]
fn loss_with_standing_queue_does_not_collapse_rate() {
    let mut flow = flow_in(State::ProbeBwCruise, default_path());
    flow.path.rtt = 60 * MS;
    flow.path.loss_ppm = 10_000;
    flow.run(secs(1));
    let (bw, max_bw) = (flow.bbr.short_term.bw_shortterm, flow.bbr.max_bw.max_bw());
    assert!(bw >= max_bw * 80 / 100, "{bw} of {max_bw}");
}

#[test]
fn loss_with_standing_queue_counts_as_congestion() {
    // Another flow keeps the queue full, and the queue drops 1% of the packets.
    let mut flow = flow_in(State::ProbeBwCruise, default_path());
    flow.run(300 * MS);
    flow.path.rtt = 60 * MS;
    flow.path.loss_ppm = 10_000;
    flow.run(secs(1));
    assert!(flow.bbr.short_term.bw_shortterm < flow.bbr.max_bw.max_bw());
}

#[test]
fn larger_mtu_raises_the_minimum_window() {
    let mut bbr = Bbr::new(Setup::new(1_200));
    bbr.on_mtu(1_400);
    assert_eq!(bbr.cwnd(), 16_000);
    bbr.on_mtu(9_000);
    assert_eq!(bbr.cwnd(), 36_000);
    bbr.on_mtu(0);
    assert_eq!(bbr.cwnd(), 36_000);
}

#[test]
fn window_collapses_and_recovers_after_persistent_congestion() {
    let mut flow = flow_in(State::ProbeBwCruise, default_path());
    flow.run(200 * MS);
    let cwnd = flow.bbr.cwnd();
    // Drop every packet for five seconds.
    flow.path.loss_ppm = 1_000_000;
    flow.run(secs(5));
    flow.bbr.on_congestion(&congested(&flow, Cause::Persistent));
    assert_eq!(flow.bbr.cwnd(), 2 * MTU);
    flow.path.loss_ppm = 0;
    flow.run(secs(1));
    assert!(flow.bbr.cwnd() >= cwnd / 2, "{} of {cwnd}", flow.bbr.cwnd());
    let delivered = flow.run(secs(3));
    assert!(share(&flow, delivered, secs(3)) >= 90);
}

#[test]
fn different_seeds_desynchronize_probes() {
    let probes = |seed| {
        let mut flow = Flow::with(
            default_path(),
            Setup {
                seed,
                ..Setup::new(1_200)
            },
        );
        flow.run(secs(tier(10, 20)));
        let probes = flow
            .states
            .iter()
            .filter(|(_, state)| *state == State::ProbeBwUp);
        probes.map(|&(at, _)| at).collect::<Vec<_>>()
    };
    let [first, again, other] = [1, 1, 2].map(probes);
    assert_eq!(first, again);
    assert!(first.iter().all(|at| !other.contains(at)) || first[1] != other[1]);
}

/// A controller event. The property test sends them in arbitrary order.
#[derive(Clone, Debug)]
enum Event {
    Ack(u64, u64, Option<u64>, bool),
    Lost(u64, u64),
    Congested(bool),
    Undo,
    Sent(u64, bool),
    Mtu(u16),
}

fn any_event() -> impl Strategy<Value = Event> {
    let size = prop_oneof![Just(0), 0..100_000u64, Just(u64::MAX)];
    prop_oneof![
        (
            size.clone(),
            size.clone(),
            proptest::option::of(any::<u64>()),
            any::<bool>()
        )
            .prop_map(|(acked, inflight, rate, limited)| Event::Ack(
                acked, inflight, rate, limited
            )),
        (size.clone(), size.clone()).prop_map(|(inflight, lost)| Event::Lost(inflight, lost)),
        any::<bool>().prop_map(Event::Congested),
        Just(Event::Undo),
        (size, any::<bool>()).prop_map(|(inflight, limited)| Event::Sent(inflight, limited)),
        any::<u16>().prop_map(Event::Mtu),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(tier(32, 256)))]

    #[test]
    fn arbitrary_events_keep_window_and_rate_positive(
        events in proptest::collection::vec((0..3_000u64, any_event()), 1..300),
        tolerance in 0..=150u16,
    ) {
        let mut bbr = Bbr::new(tolerating(tolerance));
        let (mut now, mut total, mut mtu) = (Time::ZERO, 0u64, 1_200u16);
        for (wait, event) in events {
            now += Duration::from_millis(wait);
            match event {
                Event::Ack(acked, inflight, rate, limited) => {
                    let prior = total;
                    total = total.saturating_add(acked);
                    let mut sample = ack(now, prior, total, rate.unwrap_or(0));
                    (sample.newly_acked, sample.inflight) = (acked, inflight);
                    (sample.rtt, sample.cwnd_limited) = (rate.map(Duration::from_nanos), limited);
                    bbr.on_ack(&sample);
                }
                Event::Lost(inflight, lost) => bbr.on_lost(&LostPacket {
                    now,
                    number: PacketNumber::new(lost),
                    size: lost,
                    sent_at: now,
                    prior_delivered: total,
                    tx_in_flight: inflight,
                    lost,
                    app_limited: false,
                }),
                Event::Congested(persistent) => bbr.on_congestion(&Congested {
                    now,
                    cause: if persistent { Cause::Persistent } else { Cause::Mark },
                    inflight: 0,
                }),
                Event::Undo => bbr.on_undo(now),
                Event::Sent(inflight, app_limited) => bbr.on_sent(&Sent {
                    now,
                    size: 1_200,
                    inflight,
                    app_limited,
                    idle: None,
                }),
                Event::Mtu(bytes) => {
                    mtu = bytes.max(1);
                    bbr.on_mtu(bytes);
                }
            }
            prop_assert!(bbr.cwnd() >= 2 * u64::from(mtu));
            prop_assert!(bbr.pacing_rate(40 * MS) > 0);
            prop_assert!(bbr.send_quantum().is_none_or(|quantum| quantum > 0));
        }
    }
}

#[test]
fn one_burst_of_loss_does_not_lower_the_rate_until_the_next_probe() {
    let mut flow = flow_in(State::ProbeBwCruise, default_path());
    flow.run(200 * MS);
    let usual = std::mem::replace(&mut flow.path.rate, default_path().rate / 2);
    flow.run(60 * MS);
    flow.path.loss_ppm = 500_000;
    flow.run(10 * MS);
    flow.path.loss_ppm = 0;
    flow.run_while(flow.now + secs(1), |it| {
        it.bbr.short_term.inflight_shortterm == UNBOUNDED
    });
    flow.path.rate = usual;
    flow.run(200 * MS);
    let delivered = flow.run(500 * MS);
    let got = share(&flow, delivered, 500 * MS);
    assert!(got >= 95, "{got}");
}

#[test]
fn flow_leaves_headroom_while_a_short_queue_refills() {
    let inflight_after = |queue: Duration| {
        let mut flow = Flow::new(default_path());
        flow.run_until(State::ProbeBwCruise, secs(60));
        flow.bbr.long_term.inflight_longterm = flow.path.bdp() * 2;
        for rtt in [40 * MS + queue; 100] {
            let (now, total) = (flow.now + 4 * MS, flow.delivered + MTU);
            (flow.now, flow.delivered) = (now, total);
            flow.bbr.on_ack(&AckSample {
                rtt: Some(rtt),
                srtt: rtt,
                ..ack(now, total - 10 * MTU, total, flow.path.rate)
            });
        }
        assert_eq!(flow.bbr.state, State::ProbeBwCruise);
        flow.bbr.inflight_with_headroom() * 100 / flow.path.bdp()
    };
    let (shared, alone) = (inflight_after(10 * MS), inflight_after(Duration::ZERO));
    assert!(shared <= 105 && alone >= 150, "{shared}% and {alone}%");
}
