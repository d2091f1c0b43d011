//! Tests for the known pitfalls of delivery rate sampling.

use std::time::Duration;

use super::*;

const SIZE: u64 = 1_000;
const MIN_RTT: Duration = Duration::from_millis(10);

fn at(millis: u64) -> Time {
    Time::from_millis(millis)
}

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// A sampler and the delivery state of every packet sent.
#[derive(Default)]
struct Flow {
    delivery: Delivery,
    sent: Vec<Snapshot>,
    inflight: u64,
}

impl Flow {
    fn send(&mut self, now: Time, count: u64) {
        for _ in 0..count {
            let number = PacketNumber::new(u64::try_from(self.sent.len()).unwrap());
            let snapshot = self.delivery.on_sent(now, number, SIZE, self.inflight);
            self.inflight += SIZE;
            self.sent.push(snapshot);
        }
    }

    /// Reports that sending has stopped because of `limit`.
    fn drained(&mut self, now: Time, limit: Limit) {
        self.delivery.on_drained(limit, Some(now));
    }

    /// Acknowledges `packets` with a single ACK and returns its sample.
    fn ack(&mut self, now: Time, packets: std::ops::RangeInclusive<usize>) -> RateSample {
        let newest = *packets.end();
        for _ in packets {
            self.delivery.on_delivered(now, SIZE);
            self.inflight -= SIZE;
        }
        let number = PacketNumber::new(u64::try_from(newest).unwrap());
        self.delivery
            .sample(number, &self.sent[newest], Nanos::of(MIN_RTT))
    }

    fn lose(&mut self) {
        self.delivery.on_lost(SIZE);
        self.inflight -= SIZE;
    }
}

#[test]
fn first_ack_gives_a_rate_sample() {
    let mut flow = Flow::default();
    flow.send(at(100), 10);
    let sample = flow.ack(at(120), 0..=9);
    assert_eq!((sample.prior_delivered, sample.delivered), (0, 10_000));
    assert_eq!(sample.interval, ms(20));
    assert_eq!(sample.rate, Some(500_000), "the first ACK gives a sample");
}

#[test]
fn sample_uses_longer_of_send_and_ack_intervals() {
    // Ten packets are sent over 27 ms, but their ACKs arrive compressed into 1 ms.
    let mut flow = Flow::default();
    for n in 0..10 {
        flow.send(at(3 * n), 1);
        flow.drained(at(3 * n), Limit::Pacing);
    }
    let first = flow.ack(at(40), 0..=0);
    assert_eq!(first.interval, ms(40));
    let rest = flow.ack(at(41), 1..=9);
    // Packet 9 was sent before any delivery, so its sample covers all ten packets over 41 ms.
    assert_eq!((rest.delivered, rest.interval), (10_000, ms(41)));
    // The second flight is sent over 30 ms, and one ACK covers nearly all of it.
    for n in 0..=10 {
        flow.send(at(41 + 3 * n), 1);
        flow.drained(at(41 + 3 * n), Limit::Pacing);
    }
    flow.ack(at(81), 10..=10);
    flow.send(at(81), 1);
    let sample = flow.ack(at(92), 11..=21);
    assert_eq!(sample.prior_delivered, 11_000);
    assert_eq!(
        sample.interval,
        ms(40),
        "from packet 10 at 41 ms to packet 21 at 81 ms"
    );
    assert_eq!(sample.rate, Some(275_000));
}

#[test]
fn interval_below_min_rtt_gives_no_rate() {
    let mut flow = Flow::default();
    flow.send(at(0), 2);
    let sample = flow.ack(at(9), 0..=1);
    assert_eq!((sample.rate, sample.delivered), (None, 2_000));
    assert_eq!(flow.delivery.latest_rate(), None);
    let mut flow = Flow::default();
    flow.send(at(0), 2);
    assert_eq!(flow.ack(at(10), 0..=1).rate, Some(200_000));
}

#[test]
fn zero_interval_gives_no_rate() {
    let mut flow = Flow::default();
    flow.send(at(0), 1);
    flow.delivery.on_delivered(at(0), SIZE);
    let sample = flow
        .delivery
        .sample(PacketNumber::new(0), &flow.sent[0], Nanos::ZERO);
    assert_eq!((sample.interval, sample.rate), (Duration::ZERO, None));
}

#[test]
fn small_bursts_are_app_limited() {
    let mut flow = Flow::default();
    for round in 0..5 {
        let now = at(100 * round);
        flow.send(now, 3);
        flow.drained(now, Limit::Application);
        let first = flow.sent.len() - 3;
        let sample = flow.ack(now + ms(20), first..=first + 2);
        flow.drained(now + ms(20), Limit::Application);
        assert!(sample.app_limited, "round {round}");
    }
    assert_eq!(
        flow.delivery.latest_rate(),
        None,
        "application-limited rates are not reported"
    );
}

#[test]
fn waiting_for_pacer_is_not_app_limited() {
    let mut flow = Flow::default();
    let mut limited = Vec::new();
    // The pacer allows a packet every 5 ms, the RTT is 20 ms, and data is always queued.
    for n in 0..40_u64 {
        let now = at(5 * n);
        if n >= 4 {
            let acked = usize::try_from(n - 4).unwrap();
            limited.push(flow.ack(now, acked..=acked).app_limited);
            flow.drained(now, Limit::Pacing);
        }
        flow.send(now, 1);
        flow.drained(now, Limit::Pacing);
    }
    assert!(limited[0], "a new connection starts application-limited");
    assert!(limited[5..].iter().all(|&limited| !limited));
    assert_eq!(flow.delivery.latest_rate(), Some(200_000));
}

#[test]
fn write_before_pacer_deadline_is_not_app_limited() {
    let mut flow = Flow::default();
    flow.send(at(0), 10);
    flow.drained(at(0), Limit::Pacing);
    flow.ack(at(20), 0..=9);
    flow.drained(at(20), Limit::Pacing);
    flow.send(at(20), 2);
    // The application briefly runs out of data, but writes again by the pacer's 25 ms deadline.
    flow.delivery.on_drained(Limit::Application, Some(at(25)));
    flow.send(at(25), 1);
    assert!(!flow.sent.last().unwrap().app_limited);
    // This time the application writes after the pacer's deadline.
    flow.delivery.on_drained(Limit::Application, Some(at(30)));
    flow.send(at(31), 1);
    assert!(flow.sent.last().unwrap().app_limited);
}

#[test]
fn full_window_is_not_app_limited() {
    let mut flow = Flow::default();
    flow.send(at(0), 10);
    flow.delivery.on_drained(Limit::Application, None);
    flow.ack(at(20), 0..=0);
    // The application sends more as soon as the ACK opens the window.
    flow.send(at(20), 1);
    assert!(!flow.sent[10].app_limited);
}

#[test]
fn flow_control_limit_is_not_app_limited() {
    let mut flow = Flow::default();
    flow.send(at(0), 4);
    flow.drained(at(0), Limit::Window);
    flow.ack(at(20), 0..=3);
    flow.drained(at(20), Limit::Window);
    flow.send(at(50), 4);
    assert!(flow.sent[4..].iter().all(|sent| !sent.app_limited));
    assert_eq!(flow.ack(at(70), 4..=7).rate, Some(200_000));
}

#[test]
fn app_limited_ends_when_packet_sent_after_pause_is_acked() {
    let mut flow = Flow::default();
    flow.send(at(0), 4);
    flow.drained(at(0), Limit::Application);
    // The application is idle from 0 to 10 ms, with four packets in flight.
    flow.send(at(10), 4);
    flow.drained(at(10), Limit::Cwnd);
    flow.ack(at(20), 0..=3);
    flow.send(at(20), 1);
    assert!(
        flow.sent[8].app_limited,
        "no packet sent after the gap is acknowledged yet"
    );
    flow.ack(at(30), 4..=4);
    flow.send(at(30), 1);
    assert!(!flow.sent[9].app_limited);
    assert!(flow.ack(at(40), 5..=8).app_limited);
    assert!(!flow.ack(at(50), 9..=9).app_limited);
}

#[test]
fn loss_does_not_extend_app_limited_phase() {
    let mut flow = Flow::default();
    flow.send(at(0), 10);
    flow.drained(at(0), Limit::Application);
    flow.send(at(10), 4);
    flow.drained(at(10), Limit::Cwnd);
    // Nine of the ten packets sent before the application paused are lost. Counting delivered bytes
    // would end the application-limited phase much too late.
    (0..9).for_each(|_| flow.lose());
    flow.ack(at(20), 9..=9);
    flow.ack(at(30), 10..=10);
    flow.send(at(30), 1);
    assert!(!flow.sent[14].app_limited);
}

#[test]
fn idle_time_is_excluded_from_sample_interval() {
    let mut flow = Flow::default();
    flow.send(at(0), 10);
    flow.drained(at(0), Limit::Application);
    flow.ack(at(20), 0..=9);
    flow.drained(at(20), Limit::Application);
    flow.send(at(5_000), 10);
    let sample = flow.ack(at(5_020), 10..=19);
    assert_eq!((sample.delivered, sample.interval), (10_000, ms(20)));
}

#[test]
fn slow_paced_flow_measures_its_pacing_rate() {
    // One packet every 50 ms with an RTT of 20 ms is 20,000 bytes per second. Restarting the
    // interval at each packet would measure 50,000.
    let mut flow = Flow::default();
    for n in 0..20_u64 {
        let index = usize::try_from(n).unwrap();
        flow.send(at(50 * n), 1);
        flow.drained(at(50 * n), Limit::Pacing);
        let sample = flow.ack(at(50 * n + 20), index..=index);
        flow.drained(at(50 * n + 20), Limit::Pacing);
        if n > 0 {
            assert_eq!(sample.rate, Some(20_000), "packet {n}");
        }
    }
}

#[test]
fn sample_reports_losses_since_packet_was_sent() {
    let mut flow = Flow::default();
    flow.send(at(0), 2);
    flow.lose();
    flow.send(at(10), 2);
    assert_eq!(
        (flow.sent[3].lost, flow.sent[3].tx_in_flight),
        (1_000, 3_000)
    );
    flow.lose();
    let sample = flow.ack(at(40), 3..=3);
    assert_eq!((sample.lost, sample.tx_in_flight), (1_000, 3_000));
}

#[test]
fn reordered_ack_does_not_rewind_send_interval() {
    let mut flow = Flow::default();
    for n in 0..11 {
        flow.send(at(n), 1);
    }
    flow.ack(at(30), 1..=9);
    flow.ack(at(31), 0..=0);
    flow.send(at(31), 1);
    assert_eq!(flow.sent[11].first_sent_at, at(9));
}

#[test]
fn samples_stay_exact_after_ten_terabytes() {
    let mut delivery = Delivery::default();
    // Send 1.5 GB every 10 ms with 1% loss, for more than 10 TB in total.
    let size = 1_500_000_000;
    let mut sample = RateSample::default();
    for step in 0..7_000 {
        let (now, number) = (at(10 * step), PacketNumber::new(step));
        delivery.on_drained(Limit::Cwnd, None);
        let sent = delivery.on_sent(now, number, size, 0);
        delivery.on_lost(size / 100);
        delivery.on_delivered(at(10 * step + 10), size - size / 100);
        sample = delivery.sample(number, &sent, Nanos::of(MIN_RTT));
    }
    assert_eq!(delivery.delivered() + delivery.lost(), 10_500_000_000_000);
    assert_eq!((sample.delivered, sample.lost), (1_485_000_000, 15_000_000));
    assert_eq!(sample.rate, Some(148_500_000_000));
    assert_eq!(delivery.latest_rate(), Some(148_500_000_000));
}

#[test]
fn extreme_rates_do_not_overflow() {
    assert_eq!(
        bytes_per_second(u64::MAX, Nanos::of(Duration::from_nanos(1))),
        Some(u64::MAX)
    );
    assert_eq!(
        bytes_per_second(u64::MAX, Nanos::of(Duration::from_nanos(u64::MAX))),
        Some(1_000_000_000)
    );
    assert_eq!(
        bytes_per_second(1, Nanos::of(Duration::from_secs(u64::MAX))),
        Some(0)
    );
}
