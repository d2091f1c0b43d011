use aqueduct_testkit::tier;
use proptest::prelude::*;

use super::*;

const MTU: u16 = 1_200;

/// Returns a congestion event with a full window.
fn congested(cause: Cause) -> Congested {
    Congested {
        now: Time::ZERO,
        cause,
        inflight: u64::MAX,
    }
}

fn acked(bytes: u64) -> AckSample {
    AckSample {
        newly_acked: bytes,
        growth: bytes,
        ..AckSample::default()
    }
}

/// Returns a controller in congestion avoidance with a window of `datagrams`.
fn avoiding(datagrams: u64) -> NewReno {
    let mut reno = NewReno::new(MTU);
    let target = 2 * datagrams * u64::from(MTU);
    reno.on_ack(&acked(target - reno.cwnd()));
    reno.on_congestion(&congested(Cause::Loss));
    assert_eq!(reno.cwnd(), datagrams * u64::from(MTU));
    reno
}

#[test]
fn initial_window_is_16000_bytes_or_two_datagrams() {
    let table = [
        (1_200, 16_000),
        (1_460, 16_000),
        (1_472, 16_000),
        (9_000, 18_000),
        (65_487, 130_974),
    ];
    for (mtu, window) in table {
        assert_eq!(NewReno::new(mtu).cwnd(), window, "mtu {mtu}");
    }
}

#[test]
fn slow_start_doubles_the_window_every_round() {
    let mut reno = NewReno::new(MTU);
    for round in 1..=20 {
        reno.on_ack(&acked(reno.cwnd()));
        assert_eq!(reno.cwnd(), 16_000 << round);
    }
}

#[test]
fn ack_division_does_not_speed_up_growth() {
    for mut reno in [NewReno::new(MTU), avoiding(20)] {
        let mut divided = reno.clone();
        reno.on_ack(&acked(1_200));
        for _ in 0..1_200 {
            divided.on_ack(&acked(1));
        }
        assert_eq!(divided.cwnd(), reno.cwnd());
    }
}

#[test]
fn congestion_avoidance_adds_one_datagram_per_window() {
    let mut reno = avoiding(20);
    for datagrams in 20..60_u64 {
        assert_eq!(reno.cwnd(), datagrams * 1_200);
        for _ in 0..datagrams {
            reno.on_ack(&acked(1_200));
        }
    }
    assert_eq!(reno.cwnd(), 60 * 1_200);
}

#[test]
fn acked_bytes_beyond_ssthresh_count_for_congestion_avoidance() {
    let mut reno = avoiding(20);
    reno.on_congestion(&congested(Cause::Persistent));
    assert_eq!((reno.cwnd(), reno.ssthresh()), (2_400, 24_000));
    // The first 21,600 bytes reach `ssthresh`. The next 24,000 are one window, which adds a
    // datagram.
    reno.on_ack(&acked(21_600 + 24_000));
    assert_eq!(reno.cwnd(), 24_000 + 1_200);
}

#[test]
fn loss_halves_window_down_to_two_datagrams() {
    let mut reno = avoiding(20);
    let halves = [12_000, 6_000, 3_000, 2_400, 2_400];
    for window in halves {
        reno.on_congestion(&congested(Cause::Loss));
        assert_eq!((reno.cwnd(), reno.ssthresh()), (window, window));
    }
}

#[test]
fn idle_restart_returns_to_initial_window() {
    let mut reno = avoiding(100);
    reno.on_restart_from_idle(Time::ZERO, 0);
    assert_eq!((reno.cwnd(), reno.ssthresh()), (16_000, 120_000));
    let mut small = avoiding(8);
    small.on_restart_from_idle(Time::ZERO, 0);
    assert_eq!(small.cwnd(), 9_600, "a restart never grows the window");
}

#[test]
fn window_after_idle_covers_bytes_delivered_in_last_round() {
    let mut reno = avoiding(100);
    reno.on_restart_from_idle(Time::ZERO, 50_000);
    assert_eq!((reno.cwnd(), reno.ssthresh()), (50_000, 120_000));
    // If the window had grown beyond `ssthresh`, the restart raises `ssthresh` to three quarters of
    // that window.
    let mut grown = avoiding(100);
    while grown.cwnd() < 240_000 {
        grown.on_ack(&acked(grown.cwnd()));
    }
    grown.on_restart_from_idle(Time::ZERO, 0);
    assert_eq!((grown.cwnd(), grown.ssthresh()), (16_000, 180_000));
    assert_eq!(grown.state(), "slow start");
}

#[test]
fn ce_keeps_80_percent_of_window_outside_slow_start() {
    let mut reno = avoiding(20);
    reno.on_congestion(&congested(Cause::Mark));
    assert_eq!((reno.cwnd(), reno.ssthresh()), (19_200, 19_200));
    let mut starting = NewReno::new(MTU);
    starting.on_congestion(&congested(Cause::Mark));
    assert_eq!(starting.cwnd(), 8_000);
}

#[test]
fn loss_sets_underused_cwnd_to_half_the_flight_size() {
    let mut reno = avoiding(100);
    let event = Congested {
        inflight: 6_000,
        ..congested(Cause::Loss)
    };
    reno.on_sent(&Sent {
        size: 1_200,
        inflight: 10_800,
        ..Sent::default()
    });
    let mut full = reno.clone();
    reno.on_congestion(&event);
    assert_eq!(reno.cwnd(), 6_000, "half of 12,000, not of 120,000");
    // A window with less than a datagram free counts as full.
    full.on_sent(&Sent {
        size: 1_200,
        inflight: 117_700,
        ..Sent::default()
    });
    full.on_congestion(&event);
    assert_eq!(full.cwnd(), 60_000);
}

#[test]
fn undo_reverts_loss_but_not_ce_reduction() {
    let mut reno = avoiding(20);
    reno.on_ack(&acked(10_000));
    let before = reno.clone();
    reno.on_congestion(&congested(Cause::Loss));
    reno.on_congestion(&congested(Cause::Persistent));
    assert_eq!(reno.cwnd(), 2_400);
    reno.on_undo(Time::ZERO);
    assert_eq!(
        format!("{:?}", reno.current),
        format!("{:?}", before.current)
    );
    reno.on_congestion(&congested(Cause::Loss));
    reno.on_congestion(&congested(Cause::Mark));
    let marked = reno.cwnd();
    reno.on_undo(Time::ZERO);
    assert_eq!(reno.cwnd(), marked);
}

#[test]
fn undo_never_shrinks_the_window() {
    let mut reno = avoiding(20);
    while reno.cwnd() <= 48_000 {
        reno.on_ack(&acked(reno.cwnd()));
    }
    let grown = reno.cwnd();
    reno.on_undo(Time::ZERO);
    assert_eq!((reno.cwnd(), reno.ssthresh()), (grown, 24_000));
}

#[test]
fn mtu_change_keeps_window_in_bytes() {
    let mut reno = avoiding(20);
    reno.on_mtu(9_000);
    assert_eq!(reno.cwnd(), 24_000);
    reno.on_mtu(65_487);
    assert_eq!(reno.cwnd(), 130_974, "two datagrams must fit");
    reno.on_mtu(1_200);
    assert_eq!(reno.cwnd(), 130_974);
}

#[test]
fn pacing_gain_drops_after_slow_start() {
    let rtt = Duration::from_millis(100);
    assert_eq!(NewReno::new(MTU).pacing_rate(rtt), 2 * 160_000);
    assert_eq!(avoiding(20).pacing_rate(rtt), 240_000 * 5 / 4);
    assert_eq!(
        avoiding(20).pacing_rate(Duration::from_secs(8 * 7 * 86_400)),
        0
    );
    assert!(avoiding(20).pacing_rate(Duration::ZERO) > 0);
}

#[test]
fn ten_terabytes_are_counted_exactly() {
    let mut reno = NewReno::new(MTU);
    let (mut total, batch) = (0_u64, 10_000_000_u64);
    while total < 10_000_000_000_000 {
        reno.on_ack(&acked(batch));
        total += batch;
    }
    assert_eq!(reno.cwnd(), 16_000 + total);
    assert_eq!(
        reno.pacing_rate(Duration::from_millis(1)),
        (16_000 + total) * 2_000
    );
    reno.on_congestion(&congested(Cause::Loss));
    let half = (16_000 + total) / 2;
    assert_eq!(reno.cwnd(), half);
    // Acknowledging one more window, in chunks, adds one datagram.
    for _ in 0..half / batch + 1 {
        reno.on_ack(&acked(batch));
    }
    assert_eq!(reno.cwnd(), half + 1_200);
}

#[derive(Clone, Copy, Debug)]
enum Op {
    Ack(u64),
    Loss,
    Mark,
    Persistent,
    Undo,
    Idle,
    Mtu(u16),
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        8 => (0_u64..10_000_000).prop_map(Op::Ack),
        1 => Just(Op::Ack(u64::MAX >> 20)),
        2 => Just(Op::Loss),
        1 => Just(Op::Mark),
        1 => Just(Op::Persistent),
        1 => Just(Op::Undo),
        1 => Just(Op::Idle),
        1 => (1_200_u16..=65_487).prop_map(Op::Mtu),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: tier(32, 256), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn arbitrary_events_keep_window_within_bounds(
        ops in prop::collection::vec(op(), 1..60),
    ) {
        let mut reno = NewReno::new(MTU);
        for op in ops {
            let before = reno.cwnd();
            match op {
                Op::Ack(bytes) => {
                    reno.on_ack(&acked(bytes));
                    prop_assert!(reno.cwnd() >= before);
                    // The window may also grow by up to a datagram for bytes acknowledged earlier.
                    prop_assert!(reno.cwnd() - before <= bytes + u64::from(reno.mtu));
                }
                Op::Loss => reno.on_congestion(&congested(Cause::Loss)),
                Op::Mark => reno.on_congestion(&congested(Cause::Mark)),
                Op::Undo => reno.on_undo(Time::ZERO),
                Op::Persistent => reno.on_congestion(&congested(Cause::Persistent)),
                Op::Idle => reno.on_restart_from_idle(Time::ZERO, 0),
                Op::Mtu(mtu) => reno.on_mtu(mtu),
            }
            prop_assert!(reno.cwnd() >= minimum_window(reno.mtu));
            if let Op::Loss | Op::Mark | Op::Persistent | Op::Idle = op {
                prop_assert!(reno.cwnd() <= before);
            }
        }
    }
}
