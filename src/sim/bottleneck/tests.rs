use std::net::SocketAddr;

use super::*;
use crate::Rng;

fn datagram(len: usize) -> Datagram {
    Datagram {
        from: SocketAddr::from(([10, 0, 0, 1], 1)),
        to: SocketAddr::from(([10, 0, 0, 2], 2)),
        bytes: vec![7; len],
        ecn: Some(Ecn::Ect0),
    }
}

/// A bottleneck with its pending events, which the network would normally hold.
struct Fixture {
    state: BottleneckState,
    due: Vec<Time>,
    /// The link, length, ECN field and departure time of each forwarded datagram.
    left: Vec<(usize, usize, Option<Ecn>, Time)>,
}

impl Fixture {
    fn new(config: Bottleneck) -> Self {
        Fixture {
            state: BottleneckState::new(Time::ZERO, config),
            due: Vec::new(),
            left: Vec::new(),
        }
    }

    /// Completes all transmissions that end by `now`.
    fn run(&mut self, now: Time) {
        while let Some(index) = (0..self.due.len()).min_by_key(|index| self.due[*index]) {
            let at = self.due[index];
            if at > now {
                break;
            }
            self.due.swap_remove(index);
            let Some((transmitted, next)) = self.state.serve(at) else {
                continue;
            };
            self.due.extend(next);
            let Transmitted {
                link,
                datagram,
                leaves_at,
            } = transmitted;
            self.left
                .push((link, datagram.bytes.len(), datagram.ecn, leaves_at));
        }
    }

    /// Offers a datagram to the bottleneck. Returns false if it was dropped.
    fn enter(&mut self, now: Time, link: usize, len: usize) -> bool {
        self.run(now);
        match self.state.enter(now, link, datagram(len)) {
            Admission::Forwarded(datagram) => {
                self.left.push((link, len, datagram.ecn, now));
                true
            }
            Admission::Queued => true,
            Admission::Started(at) => {
                self.due.push(at);
                true
            }
            Admission::Overflowed(_) | Admission::Policed(_) => false,
        }
    }

    fn change(&mut self, now: Time, change: impl FnOnce(Bottleneck) -> Bottleneck) {
        self.run(now);
        let config = change(self.state.config.clone());
        self.due.extend(self.state.change(now, config));
    }

    fn times(&self) -> Vec<Time> {
        self.left.iter().map(|left| left.3).collect()
    }
}

const FOREVER: Time = Time::from_millis(1 << 40);

/// Returns a bottleneck that sends 1,000 bytes per millisecond.
fn slow() -> Bottleneck {
    Bottleneck::new().rate_bits(8_000_000)
}

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

#[test]
fn shared_queue_is_fifo_across_links() {
    let mut fixture = Fixture::new(slow());
    for (link, len) in [(1, 1_000), (2, 500), (1, 1_500)] {
        assert!(fixture.enter(Time::ZERO, link, len));
    }
    fixture.run(FOREVER);
    let order: Vec<(usize, usize)> = fixture.left.iter().map(|left| (left.0, left.1)).collect();
    assert_eq!(order, [(1, 1_000), (2, 500), (1, 1_500)]);
    let times = [1_000, 1_500, 3_000].map(Time::from_micros);
    assert_eq!(fixture.times(), times);
}

#[test]
fn queue_drops_datagrams_over_its_limit_unless_empty() {
    let mut fixture = Fixture::new(slow().queue_bytes(3_000));
    let taken = [1_000; 4].map(|len| fixture.enter(Time::ZERO, 0, len));
    assert_eq!(taken, [true, true, true, false]);
    fixture.run(FOREVER);
    assert!(fixture.enter(Time::from_millis(10), 0, 9_000));
    assert!(!fixture.enter(Time::from_millis(10), 0, 1));
    let stats = fixture.state.stats;
    assert_eq!((stats.entered, stats.overflowed, stats.passed), (6, 2, 3));
}

/// In an M/D/1 queue (Poisson arrivals, constant service time), the mean wait is load / (2 (1 -
/// load)) service times (Pollaczek-Khinchine), and the utilization equals the load.
#[test]
fn bottleneck_delay_matches_queuing_theory() {
    for load in [0.3, 0.5, 0.8] {
        let mut fixture = Fixture::new(slow());
        let (mut rng, mut now) = (Rng::new(9, "arrivals"), Time::ZERO);
        for _ in 0..400_000 {
            now += rng.exponential(ms(1).div_f64(load));
            assert!(fixture.enter(now, 0, 1_000));
        }
        fixture.run(now);
        let meter = fixture.state.meter.at(now);
        let mean = meter.mean_delay().as_secs_f64() * 1e3;
        let expected = load / (2.0 * (1.0 - load));
        assert!(
            (mean / expected - 1.0).abs() < 0.03,
            "{mean}, not {expected}"
        );
        assert!((meter.utilisation() / load - 1.0).abs() < 0.01, "{meter:?}");
        assert!(
            (meter.rate() / (1e6 * load) - 1.0).abs() < 0.01,
            "{meter:?}"
        );
    }
}

/// A token bucket passes at most bucket + rate x time bytes. It reaches that bound if the offered
/// load always exceeds the rate.
#[test]
fn policer_enforces_token_bucket_limit() {
    let mut rng = Rng::new(4, "policer");
    for bucket in [3_000, 20_000, 200_000_u64] {
        let mut fixture = Fixture::new(Bottleneck::new().policer(8_000_000, bucket));
        // Offer four times the rate, with no gap long enough to refill the bucket.
        let (mut now, mut passed) = (Time::ZERO, 0_u64);
        for _ in 0..100_000 {
            now += rng.duration(Duration::from_micros(500));
            passed += if fixture.enter(now, 0, 1_000) {
                1_000
            } else {
                0
            };
            let most = bucket + now.as_micros();
            assert!(passed <= most, "{passed} of {most} at {now:?}");
        }
        let most = bucket + now.as_micros();
        assert!(passed + 2_000 > most * 99 / 100, "{passed} of {most}");
    }
}

#[test]
fn policer_refills_only_at_its_ticks() {
    let policer = Bottleneck::new().policer(8_000_000, 20_000);
    let mut fixture = Fixture::new(policer.refill_every(Duration::from_millis(10)));
    let mut burst = |millis| {
        let at = Time::ZERO + Duration::from_millis(millis);
        (0..30).filter(|_| fixture.enter(at, 0, 1_000)).count()
    };
    assert_eq!(
        [0, 9, 10, 19, 25, 60].map(&mut burst),
        [20, 0, 10, 0, 10, 20]
    );
}

#[test]
fn idle_policer_refills_up_to_bucket_size() {
    let mut fixture = Fixture::new(Bottleneck::new().policer(8_000_000, 5_000));
    let burst = |fixture: &mut Fixture, at| (0..10).filter(|_| fixture.enter(at, 0, 1_000)).count();
    assert_eq!(burst(&mut fixture, Time::ZERO), 5, "the bucket starts full");
    assert_eq!(burst(&mut fixture, Time::from_millis(2)), 2);
    assert_eq!(burst(&mut fixture, Time::from_millis(1_000)), 5);
}

#[test]
fn queue_above_threshold_marks_only_ecn_capable_datagrams() {
    let mut fixture = Fixture::new(slow().mark_above(2_000));
    for _ in 0..4 {
        fixture.enter(Time::ZERO, 0, 1_000);
    }
    let mut not_ect = datagram(1_000);
    not_ect.ecn = None;
    fixture.state.enter(Time::ZERO, 0, not_ect);
    fixture.run(FOREVER);
    let marks: Vec<_> = fixture.left.iter().map(|left| left.2).collect();
    let (ect, ce) = (Some(Ecn::Ect0), Some(Ecn::Ce));
    assert_eq!(marks, [ect, ect, ce, ce, None]);
    assert_eq!(fixture.state.stats.marked, 2);
}

#[test]
fn aggregation_delays_datagrams_until_next_burst() {
    let mut fixture = Fixture::new(slow().bursts_every(ms(5)));
    let mut now = Time::ZERO;
    let mut rng = Rng::new(1, "arrivals");
    let mut waited = Duration::ZERO;
    for _ in 0..20_000 {
        now += ms(3) + rng.exponential(ms(7));
        fixture.enter(now, 0, 1_000);
        fixture.run(FOREVER);
        let left = *fixture.times().last().expect("the datagram was forwarded");
        assert!(left.as_nanos().is_multiple_of(5_000_000));
        waited += left - now - ms(1);
        fixture.left.clear();
    }
    let mean = (waited / 20_000).as_secs_f64() * 1e3;
    assert!((mean - 2.5).abs() < 0.1, "{mean} ms");
}

#[test]
fn rate_change_applies_to_current_transmission() {
    let mut fixture = Fixture::new(slow());
    for _ in 0..3 {
        fixture.enter(Time::ZERO, 0, 1_000);
    }
    // The rate falls tenfold when half of the first datagram has been sent.
    fixture.change(Time::from_micros(500), |it| it.rate_bits(800_000));
    // Halfway through the second datagram, the rate rises so that the rest is sent almost at once.
    fixture.change(Time::from_micros(10_500), |it| it.rate_bits(8_000_000_000));
    fixture.run(FOREVER);
    let times = [5_500_000, 10_500_500, 10_501_500].map(Time::from_nanos);
    assert_eq!(fixture.times(), times);
    let meter = fixture.state.meter.at(Time::from_nanos(21_003_000));
    assert!((meter.utilisation() - 0.5).abs() < 1e-6, "{meter:?}");
}
