//! Checks the events that a `Controller` receives, field by field.

use std::sync::{Arc, Mutex, MutexGuard};

use super::*;
use crate::congestion::{AckSample, Cause, Congested, LostPacket, RateSample, Sent};

/// Every event that a controller has received.
#[derive(Clone, Debug, Default)]
struct Events {
    sent: Vec<Sent>,
    acks: Vec<AckSample>,
    lost: Vec<LostPacket>,
    congested: Vec<Congested>,
    restarts: Vec<(Time, u64)>,
    /// One letter per event, in order: sent, ACK, lost, congested or restart.
    order: String,
}

/// A controller with a fixed window that records its events.
#[derive(Clone, Debug, Default)]
struct Spy {
    events: Arc<Mutex<Events>>,
    quantum: Option<u64>,
}

impl Spy {
    fn events(&self) -> MutexGuard<'_, Events> {
        self.events.lock().unwrap()
    }

    /// Returns a script that uses this controller and has an RTT of 100 ms.
    fn script(&self) -> Script {
        let spy = self.clone();
        let choice = Congestion::custom(move |_| Box::new(spy.clone()));
        let mut script = Script::new();
        script.recovery = Recovery::new(number(0), choice, Setup::new(MTU));
        script.recovery.in_flight.set_skips(Skips::never());
        script.recovery.on_handshake_rtt(ms(100));
        script
    }

    fn last_ack(&self) -> AckSample {
        *self.events().acks.last().unwrap()
    }
}

impl Controller for Spy {
    fn on_ack(&mut self, sample: &AckSample) {
        let mut events = self.events();
        events.acks.push(*sample);
        events.order.push('a');
    }

    fn on_congestion(&mut self, event: &Congested) {
        let mut events = self.events();
        events.congested.push(*event);
        events.order.push('c');
    }

    fn on_mtu(&mut self, _mtu: u16) {}

    fn cwnd(&self) -> u64 {
        12_000
    }

    fn pacing_rate(&self, _srtt: Duration) -> u64 {
        1_200_000
    }

    fn on_sent(&mut self, sent: &Sent) {
        let mut events = self.events();
        events.sent.push(*sent);
        events.order.push('s');
    }

    fn on_lost(&mut self, lost: &LostPacket) {
        let mut events = self.events();
        events.lost.push(*lost);
        events.order.push('l');
    }

    fn on_restart_from_idle(&mut self, now: Time, delivered: u64) {
        let mut events = self.events();
        events.restarts.push((now, delivered));
        events.order.push('r');
    }

    fn send_quantum(&self) -> Option<u64> {
        self.quantum
    }

    fn state(&self) -> &'static str {
        "watching"
    }
}

#[test]
fn ack_sample_has_every_field_set() {
    let spy = Spy::default();
    let mut script = spy.script();
    script.recovery.on_drained(at(0), Limit::Application);
    script.send(at(10), 4);
    script.recovery.on_drained(at(10), Limit::Pacing);
    script.send(at(15), 6);
    script.recovery.on_drained(at(15), Limit::Cwnd);
    script.ack(at(130), &[4..=7, 2..=2]);
    assert_eq!(script.lost(), [0, 1, 3]);
    let rate = RateSample {
        prior_delivered: 0,
        delivered: 5 * 1_200,
        interval: ms(120),
        rate: Some(50_000),
        tx_in_flight: 10 * 1_200,
        lost: 3 * 1_200,
        app_limited: true,
    };
    let srtt = (ms(100) * 7 + ms(115)) / 8;
    let expected = AckSample {
        now: at(130),
        newly_acked: 5 * 1_200,
        growth: 0,
        newly_lost: 3 * 1_200,
        newly_marked: 0,
        inflight_before: 10 * 1_200,
        inflight: 2 * 1_200,
        delivered: 5 * 1_200,
        lost: 3 * 1_200,
        rtt: Some(ms(115)),
        srtt,
        min_rtt: ms(100),
        rate: Some(rate),
        cwnd_limited: true,
    };
    assert_eq!(spy.events().acks, [expected]);
    assert!(
        spy.events().order.ends_with("lllca"),
        "losses, congestion, and then the sample"
    );
}

#[test]
fn controller_sees_every_sent_packet() {
    let spy = Spy::default();
    let mut script = spy.script();
    script.send(at(0), 9);
    script
        .recovery
        .on_sent(at(1), next_packet(&script.recovery), true);
    script.ack(at(100), &[0..=9]);
    script
        .recovery
        .on_sent(at(350), next_packet(&script.recovery), true);
    let probe = Contents {
        mtu_probe: Some(9_000),
        ..Contents::default()
    };
    script.send_with(at(350), probe, true);
    script.recovery.begin_batch(at(350));
    let events = spy.events();
    let inflight: Vec<_> = events
        .sent
        .iter()
        .map(|sent| sent.inflight / 1_200)
        .collect();
    assert_eq!(inflight, [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 0, 1]);
    let limited: Vec<_> = events.sent.iter().map(|sent| sent.app_limited).collect();
    assert!(!limited[9], "the last packet filled the window");
    assert!(limited[10], "the window is not full");
    assert!(!limited[11] && !limited[0]);
    let sizes: u64 = events.sent.iter().map(|sent| sent.size).sum();
    assert_eq!(sizes, 11 * 1_200 + 9_000, "probes count too");
}

#[test]
fn idle_time_is_measured_from_last_ack() {
    let spy = Spy::default();
    let mut script = spy.script();
    script.send(at(0), 2);
    script.ack(at(100), &[0..=0]);
    script.ack(at(180), &[0..=1]);
    script.ack(at(200), &[0..=1]);
    script.send(at(500), 2);
    script.recovery.begin_batch(at(500));
    let idle: Vec<_> = spy.events().sent.iter().map(|sent| sent.idle).collect();
    assert_eq!(idle, [None, None, Some(ms(320)), None]);
}

#[test]
fn sender_with_packets_in_flight_is_never_reported_idle() {
    let spy = Spy::default();
    let mut script = spy.script();
    script.send(at(0), 1);
    for n in 0..50 {
        script.send(at(100 * n + 50), 1);
        script.ack(at(100 * n + 100), &[n..=n]);
    }
    assert!(spy.events().sent.iter().all(|sent| sent.idle.is_none()));
    assert_eq!(spy.events().restarts, []);
}

#[test]
fn idle_restart_reports_bytes_delivered_in_last_round_trip() {
    let spy = Spy::default();
    let mut script = spy.script();
    for round in 0..3 {
        let first = script.recovery.next_number().get();
        script.send(at(100 * round), 8);
        script.ack(at(100 * round + 100), &[first..=first + 5]);
        script.ack(at(100 * round + 100), &[first..=first + 7]);
    }
    let first = script.recovery.next_number().get();
    script.send(at(300), 1);
    script.ack(at(400), &[first..=first]);
    script.send(at(5_000), 2);
    script.recovery.begin_batch(at(5_000));
    assert_eq!(spy.events().restarts, [(at(5_000), 8 * 1_200)]);
    assert!(
        spy.events().order.ends_with("rss"),
        "the restart precedes the first packet after idle"
    );
}

#[test]
fn controller_sees_every_loss_except_mtu_probes() {
    let spy = Spy::default();
    let mut script = spy.script();
    script.send(at(0), 2);
    let probe = Contents {
        mtu_probe: Some(9_000),
        ..Contents::default()
    };
    script.send_with(at(0), probe, true);
    script.send(at(0), 4);
    script.ack(at(100), &[6..=6]);
    script.send(at(100), 3);
    script.ack(at(200), &[7..=9]);
    let events = spy.events().clone();
    let numbers: Vec<_> = events.lost.iter().map(|lost| lost.number.get()).collect();
    assert_eq!(numbers, [0, 1, 3, 4, 5]);
    assert_eq!(events.congested.len(), 1);
    let lost: Vec<_> = events.lost.iter().map(|lost| lost.lost / 1_200).collect();
    assert_eq!(
        lost,
        [1, 2, 3, 4, 5],
        "since they were sent, all in one round trip"
    );
    assert_eq!(events.acks.last().unwrap().lost, 5 * 1_200);
    assert_eq!(
        events.lost[0],
        LostPacket {
            now: at(100),
            number: number(0),
            size: 1_200,
            sent_at: at(0),
            prior_delivered: 0,
            tx_in_flight: 9_000 + 6 * 1_200,
            lost: 1_200,
            app_limited: true,
        }
    );
    let snapshot = script.recovery.snapshot();
    assert_eq!(
        snapshot.bytes_lost,
        9_000 + 5 * 1_200,
        "the statistics include the probe"
    );
}

#[test]
fn congestion_event_counts_lost_bytes_as_in_flight() {
    let spy = Spy::default();
    let mut script = spy.script();
    script.send(at(0), 10);
    script.ack(at(100), &[4..=6]);
    let event = Congested {
        now: at(100),
        cause: Cause::Loss,
        inflight: 7 * 1_200,
    };
    assert_eq!(spy.events().congested, [event]);
}

#[test]
fn spuriously_lost_packet_counts_as_delivered_without_rate_sample() {
    let spy = Spy::default();
    let mut script = spy.script();
    script.send(at(0), 5);
    script.ack(at(100), &[1..=4]);
    script.ack(at(140), &[0..=4]);
    let sample = spy.last_ack();
    assert_eq!((sample.newly_acked, sample.growth), (1_200, 0));
    assert_eq!((sample.rate, sample.rtt), (None, None));
    assert_eq!((sample.delivered, sample.lost), (6_000, 1_200));
    let snapshot = script.recovery.snapshot();
    assert_eq!(
        (snapshot.bytes_lost, snapshot.bytes_spurious),
        (1_200, 1_200)
    );
}

#[test]
fn cwnd_limited_is_determined_at_send_time() {
    let spy = Spy::default();
    let mut script = spy.script();
    // Nine packets do not fill the window of ten.
    script.send(at(0), 9);
    script.ack(at(100), &[0..=8]);
    assert_eq!(
        (spy.last_ack().cwnd_limited, spy.last_ack().growth),
        (false, 0)
    );
    // Ten packets fill the window. All ten ACKs count as window-limited, although the flight drains
    // meanwhile.
    script.send(at(100), 10);
    for n in 9..19 {
        script.ack(at(200), &[n..=n]);
        assert!(spy.last_ack().cwnd_limited, "packet {n}");
        assert_eq!(spy.last_ack().growth, 1_200);
    }
    // The packets of the next round trip do not fill the window.
    script.send(at(200), 3);
    script.ack(at(300), &[19..=21]);
    assert!(!spy.last_ack().cwnd_limited);
}

#[test]
fn old_path_packets_do_not_reach_controller() {
    let spy = Spy::default();
    let mut script = spy.script();
    script.send(at(0), 10);
    script.recovery.on_new_path(MTU);
    let before = spy.events().order.len();
    script.ack(at(100), &[3..=9]);
    assert_eq!(script.lost(), [0, 1, 2]);
    assert_eq!(
        spy.events().order.len(),
        before,
        "the controller receives no event"
    );
    script.send(at(100), 2);
    script.ack(at(200), &[3..=11]);
    let sample = spy.last_ack();
    assert_eq!((sample.delivered, sample.lost), (2_400, 0));
    assert_eq!(sample.rate.unwrap().rate, Some(24_000));
}

#[test]
fn nat_rebinding_reports_no_loss_to_controller() {
    let spy = Spy::default();
    let mut script = spy.script();
    script.send(at(0), 10);
    script.recovery.begin_batch(at(0));
    let before = spy.events().order.len();
    script.out = Outcome::default();
    script.recovery.on_rebound(at(100), &mut script.out);
    assert_eq!(script.lost(), (0..10).collect::<Vec<_>>());
    assert_eq!(
        spy.events().order.len(),
        before,
        "the controller receives no event"
    );
    // The stall during the rebinding must not count as a low delivery rate.
    script.send(at(100), 2);
    script.ack(at(200), &[10..=11]);
    let sample = spy.last_ack();
    assert_eq!((sample.newly_acked, sample.lost), (2_400, 0));
    assert!(sample.rate.unwrap().app_limited);
}

#[test]
fn pacer_uses_the_controllers_send_quantum() {
    for (wanted, quantum) in [(None, 2_400), (Some(1_200), 1_200), (Some(6_500), 6_000)] {
        let spy = Spy {
            quantum: wanted,
            ..Spy::default()
        };
        assert_eq!(spy.script().recovery.control.pacer().quantum(), quantum);
    }
    assert_eq!(
        Spy::default().script().recovery.snapshot().state,
        "watching"
    );
}

#[test]
fn auto_congestion_control_chooses_algorithm_for_each_path() {
    let mut script = Script::new();
    script.recovery = Recovery::new(number(0), Congestion::Auto, Setup::new(MTU));
    script
        .recovery
        .in_flight
        .set_skips(Skips::new(0, number(u64::MAX), 0));
    let name = |script: &Script| script.recovery.snapshot().algorithm;
    script.send(Time::ZERO, 1);
    assert_eq!(name(&script), "undecided");
    script.ack(Time::from_millis(1), &[0..=0]);
    assert_eq!(name(&script), "CUBIC");
    // Move from a LAN to a cellular network, and back.
    script.recovery.on_new_path(MTU);
    assert_eq!(name(&script), "undecided");
    script.send(Time::from_millis(10), 1);
    script.ack(Time::from_millis(50), &[1..=1]);
    assert_eq!(name(&script), "BBR");
    script.recovery.on_new_path(MTU);
    script.send(Time::from_millis(60), 1);
    script.ack(Time::from_millis(61), &[2..=2]);
    assert_eq!(name(&script), "CUBIC");
}
