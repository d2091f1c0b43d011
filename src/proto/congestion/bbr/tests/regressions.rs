//! Regression tests for bugs that other BBR implementations have had.

use super::*;

/// A controller driven by synthetic ACKs, each of which completes one round trip.
struct Scripted {
    bbr: Bbr,
    now: Time,
    total: u64,
    next_lost: u64,
}

impl Scripted {
    fn new() -> Self {
        Scripted {
            bbr: Bbr::new(Setup::new(1_200)),
            now: Time::from_millis(1_000),
            total: 0,
            next_lost: 0,
        }
    }

    /// Simulates one 40 ms round trip with delivery rate `rate`. `change` can modify the ACK
    /// sample.
    fn round(&mut self, rate: u64, change: impl Fn(&mut AckSample)) {
        self.now += 40 * MS;
        let prior = self.total;
        self.total += 500_000;
        let mut sample = ack(self.now, prior, self.total, rate);
        change(&mut sample);
        self.bbr.on_ack(&sample);
    }

    /// Reports `count` lost packets whose numbers are `step` apart.
    fn lose(&mut self, count: u64, step: u64) {
        for lost in 1..=count {
            self.next_lost += step;
            self.bbr.on_lost(&LostPacket {
                now: self.now,
                number: PacketNumber::new(self.next_lost),
                size: MTU,
                sent_at: self.now,
                prior_delivered: self.total,
                tx_in_flight: 100 * MTU,
                lost: lost * MTU,
                app_limited: false,
            });
        }
    }
}

fn many_lost(sample: &mut AckSample) {
    if let Some(rate) = &mut sample.rate {
        rate.lost = 30 * MTU;
    }
}

#[test]
fn queue_without_rate_growth_ends_startup_early() {
    for (rtt, rounds) in [(40 * MS, 3), (60 * MS, 1)] {
        let mut scripted = Scripted::new();
        scripted.round(10_000_000, |sample| sample.rtt = Some(40 * MS));
        let mut ended_after = 0;
        while scripted.bbr.state == State::Startup {
            scripted.round(10_000_000, |sample| sample.rtt = Some(rtt));
            ended_after += 1;
        }
        assert_eq!(ended_after, rounds, "{rtt:?}");
    }
}

/// A delayed ACK at the start of a round shows a lower rate and a longer RTT, even if the path has
/// spare bandwidth.
#[test]
fn one_late_ack_does_not_end_startup() {
    let mut scripted = Scripted::new();
    for rate in [10_000_000, 20_000_000] {
        scripted.round(rate, |sample| sample.rtt = Some(40 * MS));
    }
    let within_the_round = ack(scripted.now + MS, 0, scripted.total + MTU, 38_000_000);
    scripted.bbr.on_ack(&within_the_round);
    scripted.round(24_000_000, |sample| sample.rtt = Some(70 * MS));
    assert_eq!(scripted.bbr.state, State::Startup);
    scripted.round(80_000_000, |sample| sample.rtt = Some(40 * MS));
    assert_eq!(scripted.bbr.state, State::Startup);
}

#[test]
fn startup_counts_loss_bursts_not_lost_packets() {
    for (step, ends) in [(1, false), (2, true)] {
        let mut scripted = Scripted::new();
        scripted.round(50 * MBIT, |_| ());
        scripted.lose(30, step);
        // BBR counts losses per round trip. The first ACK starts that round trip, and the second
        // ends it.
        scripted.round(70 * MBIT, many_lost);
        scripted.round(90 * MBIT, many_lost);
        let ended = scripted.bbr.state != State::Startup;
        assert_eq!(ended, ends, "every {step}th packet lost");
    }
}

/// Returns the bandwidth estimate after Startup as a percentage of the true one, with `loss_ppm`
/// losses per million packets.
fn rate_after_startup(seed: u64, loss_ppm: u64) -> u64 {
    let setup = Setup {
        seed,
        ..Setup::new(1_200)
    };
    let mut flow = Flow::with(default_path(), setup);
    flow.path.loss_ppm = loss_ppm;
    flow.run_while(flow.now + secs(5), |flow| flow.bbr.state == State::Startup);
    assert!(flow.bbr.full_pipe.full_bw_reached, "{loss_ppm}");
    flow.bbr.max_bw.max_bw() * 100 / flow.path.rate
}

#[test]
fn high_loss_ends_startup_despite_rate_growth() {
    for seed in 0..20 {
        let rate = rate_after_startup(seed, 600_000);
        assert!(rate <= 50, "seed {seed}: {rate}");
    }
}

#[test]
fn random_loss_does_not_end_startup_early() {
    for seed in 0..20 {
        let rate = rate_after_startup(seed, 50_000);
        assert!(rate >= 85, "seed {seed}: {rate}");
    }
}

#[test]
fn startup_losses_do_not_set_short_term_bounds() {
    let mut flow = Flow::new(default_path());
    flow.path.loss_ppm = 10_000;
    flow.run_while(flow.now + secs(1), |flow| flow.bbr.state == State::Startup);
    assert!(flow.lost > 0);
    assert_eq!(flow.bbr.short_term.bw_shortterm, UNBOUNDED);
    assert_eq!(flow.bbr.short_term.inflight_shortterm, UNBOUNDED);
}

#[test]
fn reno_coexistence_probe_interval_counts_packets_not_bytes() {
    // With 20 packets in flight, Reno regains its window in 20 rounds. Counting bytes instead of
    // packets would give 24,000 rounds.
    let path = Path::new(20 * MTU * 50, 20 * MS, 10 * 20 * MTU);
    let mut flow = flow_in(State::ProbeBwDown, path);
    let (began, round) = (flow.now, flow.bbr.rounds.round_count);
    flow.run_while(flow.now + secs(5), |flow| {
        flow.bbr.state != State::ProbeBwRefill
    });
    let rounds = flow.bbr.rounds.round_count - round;
    assert!((17..=23).contains(&rounds), "{rounds}");
    assert!(flow.now - began < secs(1));
}

#[test]
fn first_ack_updates_bandwidth_estimate_and_cwnd() {
    let mut bbr = Bbr::new(Setup::new(1_200));
    bbr.on_ack(&ack(Time::from_millis(1_040), 0, MTU, 30_000));
    assert_eq!(bbr.max_bw.max_bw(), 30_000);
    assert_eq!(bbr.rounds.round_count, 1);
    assert_eq!(bbr.cwnd(), 16_000 + MTU);
}

#[test]
fn window_reaches_twice_the_bdp() {
    let flow = flow_in(State::ProbeBwRefill, default_path());
    let bdp = flow.path.bdp();
    assert!(flow.bbr.cwnd() >= 19 * bdp / 10, "{}", flow.bbr.cwnd());
    assert!(flow.bbr.cwnd() <= 22 * bdp / 10, "{}", flow.bbr.cwnd());
}

#[test]
fn long_term_bound_grows_only_when_cwnd_limited() {
    for (cwnd_limited, grows) in [(false, false), (true, true)] {
        let mut flow = flow_in(State::ProbeBwUp, default_path());
        let mut bbr = flow.bbr.clone();
        bbr.long_term.inflight_longterm = bbr.cwnd;
        let bound = bbr.cwnd;
        for _ in 0..20 {
            flow.now += 2 * MS;
            let mut sample = ack(
                flow.now,
                flow.delivered,
                flow.delivered + 100_000,
                100 * MBIT,
            );
            (sample.newly_acked, sample.cwnd_limited) = (100_000, cwnd_limited);
            flow.delivered += 100_000;
            bbr.on_ack(&sample);
        }
        let grown = bbr.long_term.inflight_longterm > bound;
        assert_eq!(grown, grows, "window full: {cwnd_limited}");
    }
}

#[test]
fn max_bw_filter_advances_once_per_cycle() {
    let mut flow = flow_in(State::ProbeBwDown, default_path());
    flow.run_until(State::ProbeBwCruise, secs(2));
    // The bandwidth halves during Cruise. The estimate must follow after two cycles, not two
    // rounds.
    let max_bw = flow.bbr.max_bw.max_bw();
    flow.path.rate /= 2;
    flow.run(secs(1));
    assert_eq!(flow.bbr.max_bw.max_bw(), max_bw);
    let probes = flow.entered(State::ProbeBwUp);
    flow.run_while(flow.now + secs(20), |flow| {
        flow.bbr.max_bw.max_bw() > max_bw * 6 / 10
    });
    assert_eq!(flow.entered(State::ProbeBwUp) - probes, 2);
}

#[test]
fn initial_pacing_rate_uses_measured_rtt() {
    let bbr = Bbr::new(Setup::new(1_200));
    assert_eq!(bbr.pacing_rate(100 * MS), 443_200);
    let mut bbr = Bbr::new(Setup::new(1_200));
    bbr.on_ack(&AckSample {
        srtt: 100 * MS,
        ..ack(Time::from_millis(1_100), 0, MTU, 10_000)
    });
    assert_eq!(bbr.pacing_rate(Duration::ZERO), 443_200);
}

#[test]
fn send_quantum_follows_pacing_rate_within_bounds() {
    let quantum = |rate: u64| {
        let mut scripted = Scripted::new();
        (0..6).for_each(|_| scripted.round(rate, |_| ()));
        let paced = scripted.bbr.pacing_rate(40 * MS);
        (scripted.bbr.send_quantum(), paced / 1_000)
    };
    assert_eq!(Bbr::new(Setup::new(1_200)).send_quantum(), None);
    assert_eq!(quantum(MBIT / 10).0, Some(2 * MTU));
    let (typical, millisecond) = quantum(100 * MBIT);
    assert_eq!(typical, Some(millisecond));
    assert_eq!(quantum(10_000 * MBIT).0, Some(64 << 10));
}

#[test]
fn cruise_paces_one_percent_below_bandwidth() {
    let flow = flow_in(State::ProbeBwCruise, default_path());
    let rate = flow.bbr.pacing_rate(40 * MS);
    let whole = flow.bbr.bw;
    assert!(rate.abs_diff(whole * 99 / 100) <= 1, "{rate} of {whole}");
}

#[test]
fn app_limited_rounds_do_not_end_startup() {
    let mut scripted = Scripted::new();
    for _ in 0..50 {
        scripted.round(10 * MBIT, |sample| {
            if let Some(rate) = &mut sample.rate {
                rate.app_limited = true;
            }
        });
    }
    assert_eq!(scripted.bbr.state, State::Startup);
    (0..4).for_each(|_| scripted.round(10 * MBIT, |_| ()));
    assert_ne!(scripted.bbr.state, State::Startup);
}

#[test]
fn idle_restart_happens_only_after_app_limited_send() {
    let sent = |app_limited| Sent {
        now: Time::from_millis(9_000),
        size: MTU,
        inflight: 0,
        app_limited,
        idle: Some(secs(1)),
    };
    let mut scripted = Scripted::new();
    (0..9).for_each(|_| scripted.round(10 * MBIT, |_| ()));
    scripted.bbr.on_sent(&sent(false));
    scripted.bbr.on_sent(&sent(true));
    assert!(
        !scripted.bbr.idle_restart,
        "only the packet after an application-limited one restarts"
    );
    scripted.bbr.on_sent(&sent(false));
    assert!(scripted.bbr.idle_restart);
}

#[test]
#[ignore = "runs in the full tier"]
fn path_with_one_second_rtt_stays_full() {
    let mut flow = Flow::new(Path::new(20 * MBIT, secs(1), 2_500_000));
    // The application sends a small request first, and then bulk data.
    flow.app = App::Rate(MBIT / 10);
    flow.run(200 * MS);
    flow.app = App::Bulk;
    flow.run(secs(20));
    let delivered = flow.run(secs(100));
    assert!(share(&flow, delivered, secs(100)) >= 90);
}

#[test]
fn ten_microsecond_rtt_does_not_freeze_window() {
    let mut flow = Flow::new(Path::new(1_000 * MBIT, Duration::from_micros(10), 200_000));
    flow.run(100 * MS);
    assert!(flow.bbr.cwnd() > 20 * MTU, "{}", flow.bbr.cwnd());
    let delivered = flow.run(200 * MS);
    assert!(share(&flow, delivered, 200 * MS) >= 90);
}

#[test]
fn bandwidth_is_estimated_without_on_sent_calls() {
    let mut scripted = Scripted::new();
    (0..20).for_each(|_| scripted.round(100 * MBIT, |_| ()));
    assert_eq!(scripted.bbr.max_bw.max_bw(), 100 * MBIT);
    assert!(scripted.bbr.state.is_probe_bw());
}

#[test]
fn probe_rtt_samples_do_not_lower_bandwidth() {
    let mut flow = flow_in(State::ProbeBwCruise, default_path());
    flow.path.rtt = 45 * MS;
    let max_bw = flow.bbr.max_bw.max_bw();
    flow.run_until(State::ProbeRtt, secs(7));
    flow.run_until(State::ProbeBwCruise, secs(1));
    assert!(flow.bbr.max_bw.max_bw() >= max_bw * 98 / 100);
    let delivered = flow.run(secs(5));
    assert!(share(&flow, delivered, secs(5)) >= 90);
}

#[test]
fn losses_in_one_round_lower_bandwidth_bound_only_once() {
    let mut flow = flow_in(State::ProbeBwCruise, default_path());
    // Without a standing queue, the losses would count as random.
    flow.path.rtt = 60 * MS;
    flow.run(300 * MS);
    let max_bw = flow.bbr.max_bw.max_bw();
    for number in 0..50 {
        let packet = lost_packet(&flow, 2 * number, flow.inflight, (number + 1) * MTU);
        flow.bbr.on_lost(&packet);
    }
    assert_eq!(flow.bbr.short_term.bw_shortterm, UNBOUNDED);
    flow.run(100 * MS);
    let once = flow.bbr.short_term.bw_shortterm;
    assert!(
        once >= max_bw * 7 / 10 && once <= max_bw,
        "{once} of {max_bw}"
    );
    flow.run(400 * MS);
    assert_eq!(flow.bbr.short_term.bw_shortterm, once);
}

#[test]
fn ce_mark_always_counts_as_congestion() {
    let cut = |is_marked: bool| {
        let mut flow = flow_in(State::ProbeBwCruise, default_path());
        flow.run(300 * MS);
        let packet = lost_packet(&flow, 0, flow.inflight, MTU);
        flow.bbr.on_lost(&packet);
        if is_marked {
            flow.bbr.on_congestion(&congested(&flow, Cause::Mark));
        }
        flow.run(100 * MS);
        flow.bbr.short_term.bw_shortterm < UNBOUNDED
    };
    assert!(!cut(false), "one packet of hundreds");
    assert!(cut(true));
}

#[test]
fn probe_up_paces_25_percent_faster() {
    let flow = flow_in(State::ProbeBwUp, default_path());
    let rate = flow.bbr.pacing_rate(40 * MS);
    let wanted = flow.bbr.bw * 125 * 99 / 10_000;
    assert!(rate.abs_diff(wanted) <= 1, "{rate}, {wanted}");
}

#[test]
fn startup_pacing_gain_is_four() {
    let mut flow = Flow::new(default_path());
    flow.run(200 * MS);
    assert_eq!(flow.bbr.state, State::Startup);
    let rate = flow.bbr.pacing_rate(40 * MS);
    let wanted = flow.bbr.bw * 4;
    assert!(rate.abs_diff(wanted) <= 1, "{rate}, {wanted}");
}

/// quinn #2798 compared a gain with a target in bytes, so the window of an application-limited flow
/// grew by every byte sent.
#[test]
fn app_limited_flow_has_bounded_window() {
    let mut flow = Flow::new(default_path());
    flow.app = App::Rate(10 * MBIT);
    flow.run(secs(10));
    assert_eq!(flow.bbr.state, State::Startup);
    // 50,000 bytes are in flight, and 12,500,000 were sent.
    let cwnd = flow.bbr.cwnd();
    assert!((50_000..=200_000).contains(&cwnd), "{cwnd}");
}

/// One packet is more than the 2% loss threshold of a small window. A flow that ignored it would take
/// twice its share beside several TCP flows.
#[test]
fn single_loss_ends_the_bandwidth_probe_of_a_small_window() {
    let path = Path::new(20 * MTU * 50, 20 * MS, 10 * 20 * MTU);
    for (count, ends) in [(0, false), (1, true)] {
        let mut flow = flow_in(State::ProbeBwUp, path.clone());
        for lost in 1..=count {
            let packet = lost_packet(&flow, 2 * lost, 20 * MTU, lost * MTU);
            flow.bbr.on_lost(&packet);
        }
        assert_eq!(flow.bbr.state != State::ProbeBwUp, ends, "{count} lost");
    }
}

/// xquic #552 stored the end of a round in 32 bits, so after 4.3 GB every ACK started a round.
#[test]
fn round_counting_works_after_ten_terabytes() {
    let mut bbr = Bbr::new(Setup::new(1_200));
    let start = 10_000_000_000_000;
    // The second packet was sent with the first, and the third after the first was acknowledged.
    for (packet, acked_before, rounds) in [(1, 0, 1), (2, 0, 1), (3, 1, 2)] {
        let now = Time::from_millis(1_000 + 40 * packet);
        let (prior, total) = (start + acked_before * MTU, start + packet * MTU);
        bbr.on_ack(&ack(now, prior, total, 30_000));
        assert_eq!(bbr.rounds.round_count, rounds, "packet {packet}");
    }
}

/// In bun #37455, a busy program read its ACKs late. The window covered only the path's BDP, so
/// each event loop iteration sent just four packets.
#[test]
fn ack_aggregation_on_low_rtt_path_does_not_collapse_cwnd() {
    let mut flow = Flow::new(Path::new(100 * MBIT, Duration::from_micros(50), 1_000_000));
    flow.run(100 * MS);
    flow.path.aggregation = 12 * MS;
    flow.run(secs(5));
    // Four packets every 12 ms would be 3% of the bandwidth.
    let delivered = flow.run(secs(10));
    let got = share(&flow, delivered, secs(10));
    assert!(got >= 30, "{got}");
}
