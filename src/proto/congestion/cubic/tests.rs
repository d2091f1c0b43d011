use aqueduct_testkit::{cases, tier};
use proptest::prelude::*;

use super::*;
use crate::congestion::RateSample;

const MTU: u16 = 1_200;
const DATAGRAM: u64 = 1_200;
const RTT: Duration = Duration::from_millis(100);

/// Returns a congestion event with a full window.
fn congested(cause: Cause) -> Congested {
    Congested {
        now: Time::ZERO,
        cause,
        inflight: u64::MAX,
    }
}

/// A flow that always fills its window, on a lossless path with a fixed RTT.
#[derive(Clone, Debug)]
struct Flow {
    cubic: Cubic,
    now: Time,
    rtt: Duration,
    delivered: u64,
    /// The bytes that each ACK covers.
    step: u64,
}

impl Flow {
    fn new(rtt: Duration) -> Self {
        Flow {
            cubic: Cubic::new(Setup::new(MTU)),
            now: Time::from_millis(1),
            rtt,
            delivered: 0,
            step: DATAGRAM,
        }
    }

    /// Returns a flow in congestion avoidance, after a loss at a window of `datagrams`.
    fn after_loss_at(datagrams: u64, rtt: Duration) -> Self {
        let mut flow = Flow::new(rtt);
        flow.cubic.current.cwnd = FixedBytes::new(datagrams * DATAGRAM);
        flow.cubic.on_congestion(&congested(Cause::Loss));
        flow
    }

    /// Sends and acknowledges one window, spread evenly over a round trip.
    fn round(&mut self) {
        let (begun, prior) = (self.now, self.delivered);
        let flight = self.cwnd() - self.cwnd() % DATAGRAM;
        let mut acked = 0;
        while acked < flight {
            let bytes = self.step.min(flight - acked);
            acked += bytes;
            let passed = self.rtt.as_nanos() * u128::from(acked) / u128::from(flight);
            self.now = begun + Duration::from_nanos(u64::try_from(passed).unwrap());
            self.ack(bytes, prior, flight);
        }
    }

    fn ack(&mut self, bytes: u64, prior_delivered: u64, flight: u64) {
        self.delivered += bytes;
        self.cubic.on_sent(&Sent {
            now: self.now,
            size: bytes,
            inflight: flight.saturating_sub(bytes),
            ..Sent::default()
        });
        self.cubic.on_ack(&AckSample {
            now: self.now,
            newly_acked: bytes,
            growth: bytes,
            inflight: flight.saturating_sub(bytes),
            delivered: self.delivered,
            rtt: Some(self.rtt),
            srtt: self.rtt,
            min_rtt: self.rtt,
            rate: Some(RateSample {
                prior_delivered,
                tx_in_flight: flight,
                ..RateSample::default()
            }),
            cwnd_limited: true,
            ..AckSample::default()
        });
    }

    fn rounds(&mut self, count: usize) {
        for _ in 0..count {
            self.round();
        }
    }

    fn cwnd(&self) -> u64 {
        self.cubic.cwnd()
    }

    /// Returns the window in datagrams, for comparison with the RFC's formulas.
    fn datagrams(&self) -> f64 {
        self.cwnd() as f64 / DATAGRAM as f64
    }
}

/// Returns W(t) of RFC 9438 in datagrams, after a loss at `w_max`.
fn exact(w_max: f64, t: f64) -> f64 {
    let k = (0.3 * w_max / 0.4).cbrt();
    0.4 * (t - k).powi(3) + w_max
}

/// Runs a flow after a loss at `w_max`, for twice the time K that the curve takes to regain
/// `w_max`. Returns the window's largest deviation from the formula, in datagrams.
fn error_after_loss(w_max: u64, rtt: Duration, step: u64) -> f64 {
    let mut flow = Flow::after_loss_at(w_max, rtt);
    flow.step = step;
    let k = (0.3 * w_max as f64 / 0.4).cbrt();
    flow.round();
    let began = flow.cubic.current.stage.as_ref().unwrap().began;
    let mut worst: f64 = 0.0;
    loop {
        let t = (flow.now - began).as_secs_f64();
        if t > 2.0 * k {
            return worst;
        }
        worst = worst.max((flow.datagrams() - exact(w_max as f64, t)).abs());
        flow.round();
    }
}

#[test]
fn initial_window_is_16000_bytes_or_two_datagrams() {
    for (mtu, window) in [(1_200, 16_000), (1_472, 16_000), (9_000, 18_000)] {
        assert_eq!(Cubic::new(Setup::new(mtu)).cwnd(), window, "mtu {mtu}");
    }
}

#[test]
fn slow_start_doubles_the_window_every_round() {
    let mut flow = Flow::new(RTT);
    for round in 1..=12 {
        // Only whole datagrams are in flight, and acknowledged.
        let doubled = 2 * flow.cwnd() - flow.cwnd() % DATAGRAM;
        flow.round();
        assert_eq!(flow.cwnd(), doubled, "round {round}");
        assert_eq!(flow.cubic.state(), "slow start");
    }
}

#[test]
fn window_follows_cubic_curve_after_loss() {
    for (w_max, rtt_ms) in cases([
        (300, 100),
        (1_000, 50),
        (1_000, 100),
        (5_000, 100),
        (1_000, 200),
    ]) {
        let error = error_after_loss(w_max, Duration::from_millis(rtt_ms), DATAGRAM);
        assert!(
            error <= 1.5,
            "{error} datagrams from W_max {w_max} at {rtt_ms} ms"
        );
    }
}

/// Dropping fractions or adding only whole datagrams would deviate from the curve (quinn bd0c3bfe,
/// neqo #3113, #3648).
#[test]
fn curve_is_independent_of_bytes_per_ack() {
    for step in [50, 400, 12_000, 100_000] {
        let error = error_after_loss(500, RTT, step);
        assert!(error <= 1.5, "{error} datagrams with {step} bytes each");
    }
}

/// quinn #2640 multiplied the window by both beta (0.7) and the fast convergence factor (0.85),
/// which left 0.595 of it instead of 0.7.
#[test]
fn fast_convergence_lowers_w_max_but_not_cwnd() {
    let mut cubic = Flow::after_loss_at(1_000, RTT).cubic;
    assert_eq!((cubic.cwnd(), cubic.current.w_max), (840_000, 1_200_000));
    cubic.on_congestion(&congested(Cause::Loss));
    assert_eq!(cubic.cwnd(), 588_000);
    assert_eq!(
        cubic.current.w_max,
        840_000 * 85 / 100,
        "fast convergence lowers W_max"
    );
    assert_eq!(cubic.current.prior, 840_000);
}

#[test]
fn no_fast_convergence_after_regaining_w_max() {
    let mut flow = Flow::after_loss_at(100, RTT);
    while flow.cwnd() < 120_000 {
        flow.round();
    }
    let reached = flow.cwnd();
    flow.cubic.on_congestion(&congested(Cause::Loss));
    assert_eq!(flow.cubic.current.w_max, reached);
}

/// The minimum window also applies after ordinary losses (msquic #1066).
#[test]
fn window_never_falls_below_two_datagrams() {
    let mut cubic = Flow::after_loss_at(5, RTT).cubic;
    for cause in [Cause::Loss, Cause::Mark, Cause::Persistent, Cause::Loss] {
        for _ in 0..10 {
            cubic.on_congestion(&congested(cause));
            assert!(cubic.cwnd() >= 2_400 && cubic.ssthresh() >= 2_400);
        }
    }
    assert_eq!(cubic.cwnd(), 2_400);
}

#[test]
fn after_slow_start_ce_mark_cuts_cwnd_less_than_loss() {
    let mut cubic = Flow::after_loss_at(1_000, RTT).cubic;
    cubic.on_congestion(&congested(Cause::Mark));
    assert_eq!(cubic.cwnd(), 840_000 * 85 / 100);
    let mut starting = Flow::new(RTT);
    starting.rounds(3);
    let window = starting.cwnd();
    starting.cubic.on_congestion(&congested(Cause::Mark));
    assert_eq!(starting.cwnd(), window * 7 / 10);
}

/// A reduction must start from the bytes in flight, because an unused window was never validated
/// (rfc8312bis #148).
#[test]
fn loss_reduces_underused_cwnd_relative_to_flight_size() {
    let mut flow = Flow::after_loss_at(1_000, RTT);
    let event = Congested {
        inflight: 9 * DATAGRAM,
        ..congested(Cause::Loss)
    };
    // Two round trips with ten datagrams each.
    for _ in 0..2 {
        let prior = flow.delivered;
        for _ in 0..10 {
            flow.ack(DATAGRAM, prior, 10 * DATAGRAM);
        }
    }
    let mut unused = flow.cubic.clone();
    unused.on_congestion(&event);
    assert_eq!(
        unused.cwnd(),
        8_400,
        "seven tenths of ten, not of seven hundred"
    );
    // A full window counts as used even if stretch ACKs leave little in flight when the loss is
    // detected.
    flow.round();
    let full = flow.cwnd();
    flow.cubic.on_congestion(&event);
    assert_eq!(flow.cwnd(), full * 7 / 10);
}

/// The target window is capped at 1.5 times the current one, even if the cubic curve is far above
/// that (rfc8312bis #14).
#[test]
fn window_grows_at_most_50_percent_per_rtt() {
    let mut flow = Flow::after_loss_at(100, RTT);
    flow.round();
    // An hour passes that is not reported as idle, so the curve moves far ahead.
    flow.now += Duration::from_secs(3_600);
    for _ in 0..20 {
        let before = flow.cwnd();
        let prior = flow.delivered;
        // One ACK covers the whole window.
        flow.ack(before, prior, before);
        assert_eq!(flow.cwnd(), before + before / 2);
    }
}

#[test]
fn idle_time_is_excluded_from_curve() {
    let mut busy = Flow::after_loss_at(500, RTT);
    busy.rounds(10);
    let mut paused = busy.clone();
    let idle = Duration::from_secs(10);
    paused.now += idle;
    paused.cubic.on_sent(&Sent {
        now: paused.now,
        size: DATAGRAM,
        idle: Some(idle),
        ..Sent::default()
    });
    for _ in 0..80 {
        busy.round();
        paused.round();
        assert_eq!(busy.cwnd(), paused.cwnd());
    }
}

/// In quiche #2370, a flow with nothing in flight before each packet stayed at two datagrams,
/// because the curve was shifted by more than the elapsed time.
#[test]
fn short_idle_periods_do_not_stall_growth() {
    let mut flow = Flow::after_loss_at(3, RTT);
    let mut before = flow.cwnd();
    assert_eq!(before, 2_520);
    for _ in 0..200 {
        // The next packet is sent just after the previous one is acknowledged.
        let idle = Duration::from_micros(10);
        flow.now += idle;
        flow.cubic.on_sent(&Sent {
            now: flow.now,
            size: DATAGRAM,
            idle: Some(idle),
            ..Sent::default()
        });
        flow.round();
        if let Some(stage) = &flow.cubic.current.stage {
            assert!(stage.began <= flow.now && stage.counted <= flow.now);
        }
        assert!(flow.cwnd() >= before);
        before = flow.cwnd();
    }
    assert!(before > 50 * DATAGRAM, "{before}");
}

#[test]
fn app_limited_time_is_excluded_from_curve() {
    let mut full = Flow::after_loss_at(500, RTT);
    full.rounds(10);
    let mut sparse = full.clone();
    for _ in 0..100 {
        sparse.now += RTT;
        sparse.cubic.on_ack(&AckSample {
            now: sparse.now,
            newly_acked: DATAGRAM,
            growth: 0,
            srtt: RTT,
            ..AckSample::default()
        });
    }
    assert_eq!(sparse.cwnd(), full.cwnd());
    for _ in 0..80 {
        full.round();
        sparse.round();
        assert_eq!(full.cwnd(), sparse.cwnd());
    }
}

#[test]
fn undo_restores_state_before_loss() {
    let mut flow = Flow::after_loss_at(500, RTT);
    flow.rounds(20);
    let before = flow.clone();
    flow.cubic.on_congestion(&congested(Cause::Loss));
    flow.round();
    assert!(flow.cwnd() < before.cwnd());
    flow.cubic.on_undo(flow.now);
    assert_eq!(
        format!("{:?}", flow.cubic.current),
        format!("{:?}", before.cubic.current)
    );
    // A second undo has no effect.
    flow.cubic.current.cwnd = FixedBytes::new(12_000);
    flow.cubic.on_undo(flow.now);
    assert_eq!(flow.cwnd(), 12_000);
}

#[test]
fn undo_reverts_persistent_congestion_and_preceding_loss() {
    let mut flow = Flow::new(RTT);
    flow.rounds(4);
    let window = flow.cwnd();
    flow.cubic.on_congestion(&congested(Cause::Loss));
    flow.cubic.on_congestion(&congested(Cause::Persistent));
    assert_eq!(flow.cwnd(), 2_400);
    flow.cubic.on_undo(flow.now);
    assert_eq!((flow.cwnd(), flow.cubic.ssthresh()), (window, u64::MAX));
    assert_eq!(flow.cubic.state(), "slow start");
}

#[test]
fn undo_never_shrinks_the_window() {
    let mut flow = Flow::after_loss_at(20, RTT);
    while flow.datagrams() <= 20.0 {
        flow.round();
    }
    let grown = flow.cwnd();
    flow.cubic.on_undo(flow.now);
    assert_eq!(flow.cwnd(), grown);
    assert!(flow.cubic.ssthresh() < grown);
}

#[test]
fn ce_reduction_is_not_undone() {
    let mut cubic = Flow::after_loss_at(500, RTT).cubic;
    cubic.on_congestion(&congested(Cause::Mark));
    let marked = cubic.cwnd();
    cubic.on_undo(Time::ZERO);
    assert_eq!(cubic.cwnd(), marked);
}

#[test]
fn persistent_congestion_restarts_slow_start_and_curve() {
    let mut flow = Flow::after_loss_at(100, RTT);
    flow.cubic.on_congestion(&congested(Cause::Persistent));
    assert_eq!((flow.cwnd(), flow.cubic.ssthresh()), (2_400, 84_000));
    assert_eq!(flow.cubic.state(), "slow start");
    while flow.cubic.is_slow_start() {
        let before = flow.cwnd();
        flow.round();
        assert!(flow.cwnd() <= 2 * before);
    }
    flow.round();
    let stage = flow.cubic.current.stage.as_ref().unwrap();
    assert!(
        stage.curve.at(Duration::ZERO) >= 84_000,
        "the curve starts at its plateau"
    );
}

#[test]
fn idle_restart_lowers_window_and_preserves_ssthresh() {
    for (delivered, window) in [(0, 16_000), (60_000, 60_000), (10_000_000, 840_000)] {
        let mut cubic = Flow::after_loss_at(1_000, RTT).cubic;
        cubic.on_restart_from_idle(Time::ZERO, delivered);
        assert_eq!((cubic.cwnd(), cubic.ssthresh()), (window, 840_000));
    }
    // If the window had grown far beyond `ssthresh`, the restart raises `ssthresh` to three
    // quarters of that window.
    let mut flow = Flow::after_loss_at(100, RTT);
    while flow.datagrams() < 400.0 {
        flow.round();
    }
    let grown = flow.cwnd();
    flow.cubic.on_restart_from_idle(flow.now, 0);
    assert_eq!(flow.cubic.ssthresh(), grown / 4 * 3);
}

#[test]
fn low_rtt_path_uses_reno_friendly_growth() {
    let mut flow = Flow::after_loss_at(100, Duration::from_millis(1));
    // Regaining the 30 datagrams that the loss removed from the window takes 57 round trips, at
    // 9/17 of a datagram each. After that, the window grows by one datagram per round trip.
    flow.rounds(57);
    let back = flow.datagrams();
    assert!((99.0..=101.0).contains(&back), "{back}");
    flow.rounds(50);
    let later = flow.datagrams() - back;
    assert!((48.0..=51.0).contains(&later), "{later}");
}

#[test]
fn ten_terabytes_are_counted_without_overflow() {
    let mut flow = Flow::new(Duration::from_millis(10));
    flow.step = u64::MAX;
    while flow.delivered < 10_000_000_000_000 {
        flow.round();
    }
    let reached = flow.cwnd();
    assert!(reached >= 1 << 42, "{reached}");
    flow.cubic.on_congestion(&congested(Cause::Loss));
    let reduced = flow.cwnd();
    assert_eq!(u128::from(reduced), u128::from(reached) * 7 / 10);
    for _ in 0..1_000 {
        let before = flow.cwnd();
        flow.round();
        assert!(flow.cwnd() > before && flow.cwnd() <= before + before / 2);
    }
    // Send another ten terabytes in congestion avoidance, with many reductions.
    let mut avoiding = Flow::after_loss_at(10_000_000, Duration::from_secs(1));
    while avoiding.delivered < 10_000_000_000_000 {
        let begun = avoiding.cwnd();
        avoiding.step = begun / 4;
        avoiding.rounds(200);
        let grown = avoiding.cwnd();
        assert!(grown > begun);
        avoiding.cubic.on_congestion(&congested(Cause::Loss));
        assert_eq!(avoiding.cwnd(), grown * 7 / 10);
    }
}

#[test]
fn window_grows_steadily_at_extreme_rtts() {
    for rtt in [Duration::from_micros(50), Duration::from_secs(2)] {
        let mut flow = Flow::after_loss_at(50, rtt);
        let mut before = flow.cwnd();
        for round in 0..200 {
            flow.step = before / 16;
            flow.round();
            let most = before + before / 2 + DATAGRAM;
            assert!(
                (before..=most).contains(&flow.cwnd()),
                "{rtt:?}, round {round}"
            );
            before = flow.cwnd();
        }
        assert!(before > 100 * DATAGRAM, "{rtt:?}: {before}");
    }
}

#[test]
fn pacing_gain_drops_after_slow_start() {
    assert_eq!(Flow::new(RTT).cubic.pacing_rate(RTT), 320_000);
    let avoiding = Flow::after_loss_at(100, RTT).cubic;
    assert_eq!(avoiding.pacing_rate(RTT), 840_000 * 5 / 4);
    assert!(avoiding.pacing_rate(Duration::ZERO) > 0);
}

#[test]
fn pacing_rate_uses_min_rtt_and_is_capped_at_slow_start_rate() {
    let mut flow = Flow::after_loss_at(100, RTT);
    flow.round();
    let pace = |srtt| flow.cubic.pacing_rate(srtt);
    assert_eq!(pace(RTT * 3 / 2), pace(RTT));
    assert_eq!(pace(RTT * 4), flow.cwnd() * 5, "two windows in 400 ms");
}

#[test]
fn mtu_change_keeps_window_in_bytes() {
    let mut cubic = Flow::after_loss_at(20, RTT).cubic;
    for (mtu, window) in [(9_000, 18_000), (65_487, 130_974), (1_200, 130_974)] {
        cubic.on_mtu(mtu);
        assert_eq!(cubic.cwnd(), window.max(16_800), "mtu {mtu}");
    }
}

#[test]
fn hystart_sets_ssthresh_to_flight_size_at_rtt_increase() {
    let mut flow = Flow::new(Duration::from_millis(50));
    flow.rounds(4);
    // Only whole datagrams are in flight, so round the window down.
    let full = flow.cwnd() - flow.cwnd() % DATAGRAM;
    flow.rtt = Duration::from_millis(60);
    flow.round();
    assert_eq!(flow.cubic.state(), "conservative slow start");
    // The eighth sample of the round detected the RTT increase.
    let slowed = flow.cwnd();
    assert!(slowed < full + full / 4 + 8 * DATAGRAM, "{slowed}");
    for _ in 0..4 {
        let before = flow.cwnd();
        flow.round();
        assert!(flow.cwnd() <= before + before / 4);
    }
    assert_eq!(flow.cubic.state(), "conservative slow start");
    flow.round();
    assert_eq!(flow.cubic.state(), "congestion avoidance");
    assert_eq!(flow.cubic.ssthresh(), full);
    assert_eq!(flow.cubic.current.w_max, full);
    assert!(flow.cwnd() < full + full / 8, "{} of {full}", flow.cwnd());
}

#[derive(Clone, Copy, Debug)]
enum Op {
    Round,
    Ack {
        bytes: u64,
        growth: u64,
        millis: u64,
    },
    Congested {
        cause: Cause,
        inflight: u64,
    },
    Undo,
    Sent {
        inflight: u64,
        idle: Option<Duration>,
    },
    Restart(u64),
    Mtu(u16),
    Rtt(Duration),
}

fn op() -> impl Strategy<Value = Op> {
    let cause = prop_oneof![
        Just(Cause::Loss),
        Just(Cause::Mark),
        Just(Cause::Persistent)
    ];
    let bytes = prop_oneof![8 => 0_u64..10_000_000, 1 => Just(u64::MAX >> 20)];
    let nanos = prop_oneof![8 => 0_u64..10_000_000_000, 1 => Just(u64::MAX >> 8)];
    prop_oneof![
        6 => Just(Op::Round),
        6 => (bytes.clone(), 0_u64..2, 0_u64..1_000_000).prop_map(|(bytes, grows, millis)| Op::Ack {
            bytes,
            growth: bytes * grows,
            millis,
        }),
        2 => (cause, bytes.clone()).prop_map(|(cause, inflight)| Op::Congested { cause, inflight }),
        1 => Just(Op::Undo),
        1 => (bytes.clone(), proptest::option::of(nanos.clone()))
            .prop_map(|(inflight, idle)| Op::Sent { inflight, idle: idle.map(Duration::from_nanos) }),
        1 => bytes.prop_map(Op::Restart),
        1 => (1_200_u16..=65_487).prop_map(Op::Mtu),
        1 => nanos.prop_map(|nanos| Op::Rtt(Duration::from_nanos(nanos))),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: tier(32, 256), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn arbitrary_events_keep_window_within_bounds(
        ops in prop::collection::vec(op(), 1..60),
    ) {
        let mut flow = Flow::new(RTT);
        for op in ops {
            let before = flow.cwnd();
            match op {
                Op::Round => {
                    flow.step = (before / 8).max(1);
                    flow.round();
                    prop_assert!(flow.cwnd() >= before || flow.cubic.ssthresh() < u64::MAX);
                    prop_assert!(flow.cwnd() <= before.saturating_mul(2).saturating_add(65_487));
                }
                Op::Ack { bytes, growth, millis } => {
                    flow.now += Duration::from_millis(millis);
                    flow.delivered += bytes;
                    flow.cubic.on_ack(&AckSample {
                        now: flow.now,
                        newly_acked: bytes,
                        growth,
                        delivered: flow.delivered,
                        srtt: flow.rtt,
                        min_rtt: flow.rtt,
                        ..AckSample::default()
                    });
                    prop_assert!(flow.cwnd() >= before);
                    // A small window may grow by up to a datagram even if fewer bytes were
                    // acknowledged.
                    prop_assert!(flow.cwnd() - before <= growth + 65_487);
                }
                Op::Congested { cause, inflight } => {
                    let event = Congested { now: flow.now, cause, inflight };
                    flow.cubic.on_congestion(&event);
                    prop_assert!(flow.cwnd() <= before.max(minimum_window(flow.cubic.mtu)));
                }
                Op::Undo => {
                    flow.cubic.on_undo(flow.now);
                    prop_assert!(flow.cwnd() >= before);
                }
                Op::Sent { inflight, idle } => flow.cubic.on_sent(&Sent {
                    now: flow.now,
                    size: 1_200,
                    inflight,
                    idle,
                    ..Sent::default()
                }),
                Op::Restart(delivered) => {
                    flow.cubic.on_restart_from_idle(flow.now, delivered);
                    prop_assert!(flow.cwnd() <= before);
                }
                Op::Mtu(mtu) => flow.cubic.on_mtu(mtu),
                Op::Rtt(rtt) => flow.rtt = rtt,
            }
            prop_assert!(flow.cwnd() >= minimum_window(flow.cubic.mtu));
            prop_assert!(flow.cubic.ssthresh() >= 2_400);
            let _ = flow.cubic.pacing_rate(flow.rtt);
        }
    }
}
