//! Simulates one flow over a path with a fixed delay, unlimited bandwidth and scripted drops.

use std::collections::VecDeque;

use aqueduct_testkit::{cases, tier};

use super::*;

struct Path {
    rtt: Duration,
    now: Time,
    script: Script,
    /// The packets that will be acknowledged, with the arrival time of each ACK.
    on_the_way: VecDeque<(Time, u64)>,
    /// The ranges of packet numbers that the receiver has seen.
    received: Vec<RangeInclusive<u64>>,
    /// The receive window, which limits the bytes in flight regardless of the congestion window.
    credit: u64,
    bytes_acked: u64,
}

impl Path {
    fn new(rtt: Duration) -> Self {
        let mut script = Script::new();
        script.recovery.on_handshake_rtt(rtt);
        Path {
            rtt,
            now: Time::ZERO,
            script,
            on_the_way: VecDeque::new(),
            received: Vec::new(),
            credit: u64::MAX,
            bytes_acked: 0,
        }
    }

    /// Runs the simulation up to `until`, dropping the packets for which `drops` returns true.
    fn run(&mut self, until: Time, drops: impl Fn(u64) -> bool) {
        loop {
            let wake = self.send(&drops);
            let ack = self.on_the_way.front().map(|&(at, _)| at);
            let timer = self.script.deadline().map(|(at, _)| at);
            let next = [wake, ack, timer].into_iter().flatten().min();
            match next.filter(|&at| at <= until) {
                Some(at) => self.now = at,
                None => break,
            }
            if ack == Some(self.now) {
                self.receive();
            } else if timer == Some(self.now) {
                self.script.timeout(self.now);
                for _ in 0..self.script.out.probes {
                    self.transmit(&drops);
                }
            }
        }
        self.now = until;
    }

    /// Sends everything allowed, and returns the pacer's deadline if it is the limit.
    fn send(&mut self, drops: &impl Fn(u64) -> bool) -> Option<Time> {
        loop {
            let flight = self.script.recovery.snapshot().bytes_in_flight;
            if flight + u64::from(MTU) > self.credit {
                return None;
            }
            match self.script.recovery.admission(self.now, MTU, DATA) {
                Admission::Send => {}
                Admission::At(at) => return Some(at),
                Admission::AwaitAck => return None,
            }
            self.transmit(drops);
        }
    }

    fn transmit(&mut self, drops: &impl Fn(u64) -> bool) {
        let n = self.script.recovery.next_number().get();
        self.script.send(self.now, 1);
        if !drops(n) {
            self.on_the_way.push_back((self.now + self.rtt, n));
        }
    }

    /// Delivers the next packet and processes its ACK.
    fn receive(&mut self) {
        let Some((_, n)) = self.on_the_way.pop_front() else {
            return;
        };
        match self.received.last_mut() {
            Some(last) if *last.end() + 1 == n => *last = *last.start()..=n,
            _ => self.received.push(n..=n),
        }
        let newest: Vec<_> = self.received.iter().rev().take(32).cloned().collect();
        self.script.ack(self.now, &newest);
        self.bytes_acked += 1_200 * u64::try_from(self.script.out.acked.len()).unwrap();
    }
}

#[test]
fn unpaced_slow_start_doubles_window_each_round() {
    // This RTT is too short for pacing, so each round sends as many datagrams as fit in the window,
    // in one burst.
    let rtt = Duration::from_micros(200);
    let mut path = Path::new(rtt);
    let (mut window, mut acked) = (16_000, 0);
    for round in 1..=12 {
        path.run(Time::ZERO + rtt * round, |_| false);
        let flight = window - window % 1_200;
        (window, acked) = (window + flight, acked + flight);
        assert_eq!(path.bytes_acked, acked, "after {round} round trips");
        assert_eq!(path.script.cwnd(), window);
    }
}

#[test]
fn paced_slow_start_grows_by_every_byte_acknowledged() {
    let mut path = Path::new(ms(100));
    for round in 1..=10 {
        path.run(at(100 * round), |_| false);
        assert_eq!(path.script.cwnd(), 16_000 + path.bytes_acked);
    }
    // Pacing delays packets by up to half an RTT, so the last doubling is incomplete.
    assert!(path.script.cwnd() >= 15_000 << 9);
    assert!(path.script.cwnd() <= 16_000 << 10);
}

/// Returns the theoretical mean window in packets, with one loss every `period` packets.
///
/// A sawtooth between W/2 and W sends W^2 * 3/8 packets in W/2 round trips, which gives the Mathis
/// formula, 1.2247 / sqrt(p). `recovery` adds one round trip of W/2 packets after each loss, in
/// which the window does not grow.
fn saw_tooth(period: f64, recovery: bool) -> f64 {
    let flat = if recovery { 0.5 } else { 0.0 };
    let top = (-flat + (flat * flat + 1.5 * period).sqrt()) / 0.75;
    period / (top / 2.0 + 2.0 * flat)
}

/// Returns the measured mean packets in flight over twenty sawtooth cycles, after five of warm-up.
fn mean_window(period: u32, rtt: Duration) -> f64 {
    let drops = |n: u64| n % u64::from(period) == u64::from(period) - 1;
    let cycle = rtt.mul_f64(f64::from(period) / saw_tooth(f64::from(period), true));
    let mut path = Path::new(rtt);
    path.run(Time::ZERO + cycle * 5, drops);
    let before = path.script.recovery.snapshot().packets_sent;
    path.run(path.now + cycle * 20, drops);
    let sent = path.script.recovery.snapshot().packets_sent - before;
    f64::from(u32::try_from(sent).unwrap()) * rtt.as_secs_f64() / (cycle * 20).as_secs_f64()
}

#[test]
fn mean_window_follows_the_mathis_formula() {
    assert!((saw_tooth(1e4, false) / 122.47 - 1.0).abs() < 1e-3);
    for period in [100, 1_000, 10_000].into_iter().take(tier(2, 3)) {
        for rtt in cases([Duration::from_micros(200), ms(10), ms(200)]) {
            // A small window is visibly affected by the round trip spent in recovery, and by
            // rounding when an odd number of datagrams is halved.
            let small = period == 100;
            let expected = saw_tooth(f64::from(period), small);
            let percent_max = if small { 12.0 } else { 10.0 };
            let window = mean_window(period, rtt);
            let percent = (window / expected - 1.0) * 100.0;
            println!(
                "1 in {period}, {rtt:?}: {window:.1} packets, model {expected:.1}, {percent:+.1} %"
            );
            assert!(
                percent.abs() < percent_max,
                "{window:.1} instead of {expected:.1} for 1 in {period}, {rtt:?}"
            );
        }
    }
}

#[test]
fn cwnd_stays_within_twice_the_receive_window() {
    for rtt in cases([Duration::from_micros(50), ms(20)]) {
        let mut path = Path::new(rtt);
        path.credit = 128 * 1_024;
        path.run(Time::ZERO + rtt * 1_000, |_| false);
        assert!(
            path.script.cwnd() <= 2 * 128 * 1_024,
            "{} bytes",
            path.script.cwnd()
        );
        assert!(path.bytes_acked >= 900 * 120_000);
    }
}

#[test]
fn sixteen_losses_are_detected_without_pto() {
    let mut path = Path::new(ms(50));
    path.run(at(250), |_| false);
    let next = path.script.recovery.next_number().get();
    path.run(at(352), |n| n >= next && n < next + 64 && n % 4 == 0);
    assert_eq!(path.script.recovery.snapshot().packets_lost, 16);
    assert_eq!(path.script.recovery.snapshot().pto_count, 0);
}

#[test]
fn cwnd_drops_to_two_datagrams_after_outage() {
    let mut path = Path::new(ms(50));
    path.run(at(300), |_| false);
    let alive = path.script.recovery.next_number().get();
    path.run(at(5_000), |n| n >= alive);
    let during = path.script.recovery.snapshot();
    assert!(during.pto_count >= 4);
    assert_eq!(
        during.packets_lost, 0,
        "nothing is lost before something later arrives"
    );
    // A probe gets through and reveals seconds of lost packets, which is persistent congestion.
    path.script.send(path.now, 1);
    let probe = path.script.recovery.next_number().prev().get();
    path.script.send(path.now, 1);
    path.script.ack(path.now + ms(50), &[probe..=probe + 1]);
    assert_eq!(path.script.recovery.snapshot().pto_count, 0);
    assert_eq!(path.script.recovery.snapshot().packets_in_flight, 0);
    assert_eq!(path.script.cwnd(), 2_400);
}
