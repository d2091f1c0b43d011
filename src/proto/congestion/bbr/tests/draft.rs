//! The example test cases in appendix A of draft-ietf-ccwg-bbr-06. The prefixes `a01` to `a22` are
//! its section numbers. Case 5 does not apply, because a probe that only builds a queue ends a round
//! earlier here. The last test covers the precautionary probe, for which the draft has no case.

use aqueduct_testkit::cases;

use super::*;

#[test]
fn a01_startup_exits_on_bandwidth_plateau() {
    let mut flow = Flow::new(default_path());
    flow.run_until(State::Drain, secs(2));
    assert!(flow.bbr.full_pipe.full_bw_now && flow.bbr.full_pipe.full_bw_reached);
    let max_bw = flow.bbr.max_bw.max_bw();
    assert!(max_bw.abs_diff(100 * MBIT) <= 2 * MBIT, "{max_bw}");
    assert_eq!(flow.lost, 0);
    let rounds = flow.bbr.rounds.round_count;
    assert!((4..=6).contains(&rounds), "{rounds} rounds");
}

#[test]
fn a02_startup_exits_on_loss_when_app_limited() {
    let mut flow = Flow::new(default_path());
    flow.app = App::Rate(30 * MBIT);
    flow.run(secs(1));
    assert_eq!(flow.bbr.state, State::Startup);
    // Startup allows for 10% without a queue, or for the loss of its earlier round trips.
    flow.path.loss_ppm = 300_000;
    flow.run_while(flow.now + secs(1), |flow| flow.bbr.state == State::Startup);
    // So little is in flight that the same ACK ends both Drain and Down.
    assert!(flow.bbr.state.is_probe_bw());
    assert!(flow.bbr.full_pipe.full_bw_now && flow.bbr.full_pipe.full_bw_reached);
    assert!(flow.bbr.long_term.is_bounded());
}

#[test]
fn a03_drain_exits_when_bytes_in_flight_reach_bdp() {
    let mut flow = Flow::new(default_path());
    flow.run_until(State::Drain, secs(2));
    assert_eq!(State::Drain.pacing_gain(), 50);
    let target = flow.bbr.inflight_at(flow.bbr.bw);
    assert!(flow.inflight > target);
    flow.run_while(flow.now + secs(1), |flow| flow.bbr.state == State::Drain);
    assert!(flow.bbr.state.is_probe_bw());
    assert!(flow.inflight <= target, "{} of {target}", flow.inflight);
}

#[test]
fn a04_drain_exits_after_three_rounds() {
    let mut flow = Flow::new(default_path());
    flow.run_until(State::Drain, secs(2));
    let began = flow.bbr.drain_start_round;
    // Each ACK ends a round trip, and leaves the queue as long as it was.
    for state in [State::Drain, State::Drain, State::Drain, State::ProbeBwDown] {
        let prior = flow.delivered;
        (flow.now, flow.delivered) = (flow.now + 40 * MS, prior + flow.path.bdp());
        flow.bbr.on_ack(&AckSample {
            inflight: flow.inflight,
            ..ack(flow.now, prior, flow.delivered, flow.path.rate)
        });
        assert_eq!(flow.bbr.state, state);
    }
    assert_eq!(flow.bbr.rounds.round_count, began + 4);
}

#[test]
fn a06_probe_up_exits_on_loss_when_app_limited() {
    let mut flow = flow_in(State::ProbeBwUp, default_path());
    flow.app = App::Rate(50 * MBIT);
    flow.run(80 * MS);
    assert_eq!(flow.bbr.state, State::ProbeBwUp);
    flow.path.loss_ppm = 100_000;
    flow.run_while(flow.now + secs(1), |flow| {
        flow.bbr.state == State::ProbeBwUp
    });
    assert!(flow.bbr.state.is_probe_bw_but_up());
    assert!(flow.bbr.cycle.prev_probe_too_high());
    // Few bytes were in flight only because the application limited them, so the loss sets no
    // long-term bound.
    assert!(!flow.bbr.long_term.is_bounded());
}

#[test]
fn a07_app_limited_flow_keeps_probing_without_loss() {
    let mut starting = Flow::new(default_path());
    starting.app = App::Rate(20 * MBIT);
    starting.run(secs(4));
    assert_eq!(starting.bbr.state, State::Startup);
    let mut probing = flow_in(State::ProbeBwUp, default_path());
    probing.app = App::Rate(20 * MBIT);
    probing.run(secs(2));
    assert_eq!(probing.bbr.state, State::ProbeBwUp);
}

#[test]
fn a08_probe_down_exits_when_queue_is_drained() {
    let mut flow = flow_in(State::ProbeBwUp, default_path());
    flow.run_until(State::ProbeBwDown, secs(1));
    assert_eq!(State::ProbeBwDown.pacing_gain(), 90);
    assert!(flow.queue_bytes() > 100_000);
    flow.run_until(State::ProbeBwCruise, secs(2));
    assert!(flow.inflight <= flow.bbr.inflight_at(flow.bbr.max_bw.max_bw()));
    assert!(flow.queue_bytes() < 50_000, "{}", flow.queue_bytes());
}

#[test]
fn a09_probe_down_times_out_into_refill() {
    let mut flow = flow_in(State::ProbeBwUp, default_path());
    flow.run_until(State::ProbeBwDown, secs(1));
    let began = flow.now;
    flow.bbr.min_rtt.schedule(flow.now);
    flow.path.rate = flow.path.rate * 85 / 100;
    flow.run_while(flow.now + secs(4), |flow| {
        flow.bbr.state == State::ProbeBwDown
    });
    assert_eq!(flow.bbr.state, State::ProbeBwRefill);
    assert!(flow.now - began >= secs(2), "{:?}", flow.now - began);
}

#[test]
fn a10_probe_rtt_halves_bytes_in_flight_for_200_ms() {
    let mut flow = flow_in(State::ProbeBwCruise, default_path());
    // Other flows keep a standing queue, so the RTT never returns to its minimum.
    flow.path.rtt = 45 * MS;
    flow.run_until(State::ProbeRtt, secs(7));
    let began = flow.now;
    flow.run(100 * MS);
    assert_eq!(flow.bbr.state.cwnd_gain(), 50);
    assert!(flow.inflight <= flow.bbr.bdp() / 2, "{}", flow.inflight);
    flow.run_while(flow.now + secs(1), |flow| flow.bbr.state == State::ProbeRtt);
    let took = flow.now - began;
    assert!(took > 200 * MS && took < 350 * MS, "{took:?}");
    assert_eq!(flow.bbr.state, State::ProbeBwCruise);
    let delivered = flow.run(secs(1));
    assert!(share(&flow, delivered, secs(1)) >= 90);
}

#[test]
fn a11_restart_from_idle_skips_probe_rtt() {
    let mut flow = flow_in(State::ProbeBwCruise, default_path());
    flow.app = App::Rate(MBIT);
    flow.run(200 * MS);
    flow.app = App::Silent;
    flow.run(secs(6));
    assert_eq!(flow.inflight, 0);
    flow.app = App::Bulk;
    flow.run(MS);
    assert!(flow.bbr.idle_restart);
    let before = flow.entered(State::ProbeRtt);
    flow.run(secs(1));
    assert_eq!(flow.entered(State::ProbeRtt), before);
    assert!(!flow.bbr.idle_restart);
}

#[test]
fn a12_startup_finds_bandwidth_despite_ack_aggregation() {
    let mut flow = Flow::new(Path {
        aggregation: 20 * MS,
        ..default_path()
    });
    flow.run_until(State::Drain, secs(3));
    let max_bw = flow.bbr.max_bw.max_bw();
    assert!((95 * MBIT..=115 * MBIT).contains(&max_bw), "{max_bw}");
    assert!(flow.bbr.cwnd() > 2 * flow.path.bdp());
}

#[test]
fn a13_cruise_fills_link_despite_ack_aggregation() {
    let mut flow = flow_in(State::ProbeBwCruise, default_path());
    flow.path.aggregation = 50 * MS;
    flow.run(secs(3));
    let round = flow.bbr.rounds.round_count;
    let extra = flow.bbr.extra_acked.extra_acked(round);
    assert!(extra > flow.path.bdp() / 2, "{extra}");
    let delivered = flow.run(secs(5));
    assert!(share(&flow, delivered, secs(5)) >= 93);
}

#[test]
fn a14_tiny_bdp_keeps_at_least_four_packets() {
    let mut flow = Flow::new(Path::new(8_000, 20 * MS, 100_000));
    flow.run(secs(60));
    assert!(flow.bbr.state.is_probe_bw() || flow.bbr.state == State::ProbeRtt);
    // Four packets take 600 ms, which becomes the minimum RTT. The window is twice that BDP, plus
    // the ACK aggregation.
    let window = flow.bbr.cwnd() / MTU;
    assert!((4..=12).contains(&window), "{window}");
    assert!(flow.bbr.pacing_rate(20 * MS) <= 10_000);
    let delivered = flow.run(secs(60));
    assert!(share(&flow, delivered, secs(60)) >= 93);
}

#[test]
fn a15_adapts_to_tenfold_bandwidth_increase() {
    let mut flow = Flow::new(Path::new(10 * MBIT, 40 * MS, 50_000));
    flow.run(secs(15));
    flow.path = Path::new(100 * MBIT, 40 * MS, 500_000);
    flow.run(secs(10));
    let delivered = flow.run(secs(5));
    assert!(share(&flow, delivered, secs(5)) >= 90);
}

#[test]
fn a16_adapts_to_tenfold_bandwidth_drop() {
    let mut flow = Flow::new(Path::new(100 * MBIT, 40 * MS, 500_000));
    flow.run(secs(15));
    flow.path.rate = 10 * MBIT;
    flow.path.queue = 50_000;
    flow.run_while(flow.now + secs(2), |flow| flow.bbr.bw >= 30 * MBIT);
    assert!(flow.bbr.bw < 30 * MBIT, "{}", flow.bbr.bw);
    // ProbeRTT runs twice in this time, and postpones the next probe each time.
    flow.run(secs(9));
    let max_bw = flow.bbr.max_bw.max_bw();
    assert!(max_bw <= 11 * MBIT, "{max_bw}");
    let delivered = flow.run(secs(5));
    assert!(share(&flow, delivered, secs(5)) >= 90);
}

/// The bottleneck's buffer holds at least two seconds of data at the lower rate, so ProbeRTT
/// interrupts every ProbeBW cycle.
#[test]
#[ignore = "runs in the full tier"]
fn a16_adapts_to_bandwidth_drop_behind_deep_queue() {
    for (rate, slower, rtt) in cases([(100, 10, 40), (100, 1, 40), (20, 10, 250)]) {
        let mut flow = Flow::new(Path::new(rate * MBIT, rtt * MS, 2_500_000));
        flow.run(secs(15));
        flow.path.rate = slower * MBIT;
        flow.run(secs(60));
        let max_bw = flow.bbr.max_bw.max_bw();
        assert!(
            max_bw <= slower * MBIT * 5 / 4,
            "{rate} to {slower}: {max_bw}"
        );
        let min_rtt = flow.bbr.min_rtt.min_rtt().unwrap();
        assert!(min_rtt <= 2 * rtt * MS, "{rate} to {slower}: {min_rtt:?}");
        let delivered = flow.run(secs(5));
        assert!(share(&flow, delivered, secs(5)) >= 90, "{rate} to {slower}");
    }
}

#[test]
fn a17_policer_causes_little_sustained_loss() {
    let mut flow = Flow::new(Path {
        policer_burst: Some(125_000),
        ..Path::new(10 * MBIT, 40 * MS, 0)
    });
    flow.run(secs(20));
    let before = flow.lost;
    let delivered = flow.run(secs(20));
    assert!(share(&flow, delivered, secs(20)) >= 85);
    let lost = (flow.lost - before) * 1_000 / delivered;
    assert!(lost <= 50, "{lost} per mille");
}

#[test]
fn a18_undo_restores_long_term_bound_and_probing() {
    let mut flow = flow_in(State::ProbeBwUp, default_path());
    flow.run(20 * MS);
    let cwnd = flow.bbr.cwnd();
    for number in 0..40 {
        let packet = lost_packet(&flow, number, flow.inflight, (number + 1) * MTU);
        flow.bbr.on_lost(&packet);
    }
    flow.bbr.on_congestion(&congested(&flow, Cause::Loss));
    assert_eq!(flow.bbr.state, State::ProbeBwDown);
    assert!(flow.bbr.long_term.is_bounded());
    flow.bbr.on_undo(flow.now);
    assert_eq!(flow.bbr.state, State::ProbeBwRefill);
    assert!(!flow.bbr.long_term.is_bounded());
    assert!(flow.bbr.cwnd() >= cwnd);
    flow.run_until(State::ProbeBwUp, secs(1));
}

#[test]
fn a18_undo_restores_short_term_bounds() {
    let mut flow = flow_in(State::ProbeBwCruise, default_path());
    flow.run(200 * MS);
    flow.path.loss_ppm = 200_000;
    flow.run_while(flow.now + secs(1), |flow| {
        flow.bbr.short_term.bw_shortterm == UNBOUNDED
    });
    assert!(flow.bbr.short_term.inflight_shortterm < UNBOUNDED);
    flow.bbr.on_undo(flow.now);
    assert_eq!(flow.bbr.short_term.bw_shortterm, UNBOUNDED);
    assert_eq!(flow.bbr.short_term.inflight_shortterm, UNBOUNDED);
}

#[test]
fn a19_undo_restores_window_after_spurious_timeout() {
    let mut flow = flow_in(State::ProbeBwCruise, default_path());
    flow.run(200 * MS);
    let cwnd = flow.bbr.cwnd();
    let packet = lost_packet(&flow, 0, flow.inflight, MTU);
    flow.bbr.on_lost(&packet);
    flow.bbr.on_congestion(&congested(&flow, Cause::Loss));
    flow.bbr.on_congestion(&congested(&flow, Cause::Persistent));
    assert_eq!(flow.bbr.cwnd(), 2 * MTU);
    flow.bbr.on_undo(flow.now);
    assert_eq!(flow.bbr.cwnd(), cwnd);
}

#[test]
fn a20_probe_rtt_during_startup_returns_to_startup() {
    let mut flow = Flow::new(default_path());
    flow.app = App::Rate(10 * MBIT);
    flow.run(secs(1));
    flow.path.rtt = 45 * MS;
    flow.run_until(State::ProbeRtt, secs(6));
    flow.run_while(flow.now + secs(1), |flow| flow.bbr.state == State::ProbeRtt);
    assert_eq!(flow.bbr.state, State::Startup);
    flow.app = App::Bulk;
    flow.run_until(State::Drain, secs(2));
}

#[test]
fn a21_lossy_probe_lowers_long_term_bound() {
    let mut flow = flow_in(State::ProbeBwUp, default_path());
    flow.bbr.long_term.inflight_longterm = 3 * flow.path.bdp();
    flow.path.queue = flow.path.bdp() / 10;
    flow.run_while(flow.now + secs(2), |flow| {
        flow.bbr.state == State::ProbeBwUp
    });
    assert_eq!(flow.bbr.state, State::ProbeBwDown);
    assert!(flow.bbr.cycle.prev_probe_too_high());
    let (bound, bdp) = (flow.bbr.long_term.inflight_longterm, flow.path.bdp());
    assert!(bound >= bdp * 7 / 10 && bound <= bdp * 14 / 10, "{bound}");
}

#[test]
fn a22_app_limited_refill_keeps_bandwidth_estimate() {
    let mut flow = flow_in(State::ProbeBwRefill, default_path());
    let max_bw = flow.bbr.max_bw.max_bw();
    flow.app = App::Rate(5 * MBIT);
    flow.run_until(State::ProbeBwUp, secs(1));
    assert_eq!(flow.bbr.max_bw.max_bw(), max_bw);
    flow.app = App::Bulk;
    flow.run_until(State::ProbeBwDown, secs(2));
    assert!(flow.bbr.max_bw.max_bw() >= max_bw * 98 / 100);
}

#[test]
fn bandwidth_is_probed_again_after_loss_free_precautionary_probe() {
    let mut flow = flow_in(State::ProbeBwUp, default_path());
    flow.path.queue = flow.path.bdp() / 10;
    flow.run_until(State::ProbeBwDown, secs(1));
    assert!(flow.bbr.cycle.prev_probe_too_high());
    flow.bbr.min_rtt.schedule(flow.now);
    flow.path.queue = 10 * flow.path.bdp();
    flow.run_until(State::ProbeBwUp, secs(4));
    let lost = flow.lost;
    let risky = flow.bbr.long_term.inflight_longterm;
    flow.run_until(State::ProbeBwDown, secs(1));
    let ended = flow.now;
    assert!(flow.inflight + 20 * MTU > risky && flow.inflight <= risky);
    flow.run_while(flow.now + secs(1), |flow| {
        flow.bbr.state != State::ProbeBwRefill
    });
    assert!(flow.now - ended < 70 * MS, "{:?}", flow.states);
    flow.run_until(State::ProbeBwUp, secs(1));
    let bound = flow.bbr.long_term.inflight_longterm;
    flow.run(100 * MS);
    assert_eq!(flow.bbr.state, State::ProbeBwUp);
    assert!(flow.bbr.long_term.inflight_longterm > bound);
    assert_eq!(flow.lost, lost);
}
