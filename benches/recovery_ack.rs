//! Measures loss recovery's cost per ACK block, with up to 200,000 packets in flight. The cost must
//! depend on the packets newly acknowledged or lost, not on the number in flight.

use std::hint::black_box;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use aqueduct::congestion::{Congestion, Setup};
use aqueduct::recovery::{Contents, Outcome, Recovery, SentPacket};
use aqueduct::time::Time;
use aqueduct::wire::{Offset, PacketNumber};
use aqueduct_testkit::statistics::percentile;
use criterion::{BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};

const RTT: Duration = Duration::from_millis(50);

/// A connection with packets in flight, and a receiver that acknowledges the oldest of them.
struct Flow {
    recovery: Recovery,
    outcome: Outcome,
    now: Time,
    /// The oldest packet number that the receiver has not acknowledged.
    oldest: PacketNumber,
    /// The acknowledged ranges, newest first.
    ranges: Vec<RangeInclusive<PacketNumber>>,
}

impl Flow {
    fn new(flight: u64) -> Self {
        let first = PacketNumber::new(1);
        let mut recovery = Recovery::new(first, Congestion::NewReno, Setup::new(1_472));
        recovery.on_handshake_rtt(RTT);
        let mut flow = Flow {
            recovery,
            outcome: Outcome::default(),
            now: Time::from_millis(1),
            oldest: first,
            ranges: vec![first.prev()..=first.prev()],
        };
        flow.send(flight);
        flow
    }

    fn send(&mut self, count: u64) {
        for _ in 0..count {
            let number = self.recovery.next_number();
            let start = Offset::new(number.get() * 1_400);
            let contents = Contents {
                data: start..start.plus(1_400),
                ..Contents::default()
            };
            let packet = SentPacket {
                number,
                size: 1_472,
                imm: false,
                contents,
            };
            self.recovery.on_sent(self.now, packet, false);
        }
    }

    /// Acknowledges the next `count` packets along with the earlier ranges. Returns how many
    /// packets were newly acknowledged or declared lost.
    fn acknowledge(&mut self, count: u64) -> u64 {
        self.now += Duration::from_micros(1);
        let newest = self.oldest.plus(count - 1);
        self.oldest = newest.next();
        self.ranges[0] = *self.ranges[0].start()..=newest;
        self.outcome.acked.clear();
        self.outcome.lost.clear();
        let ranges = self.ranges.iter().cloned();
        self.recovery
            .on_ack(self.now, ranges, Duration::ZERO, None, &mut self.outcome)
            .expect("only what was sent is acknowledged");
        let settled = self.outcome.acked.len() + self.outcome.lost.len();
        u64::try_from(settled).unwrap_or(u64::MAX)
    }

    /// Treats the next packet as lost, and starts a new ACK range after it.
    fn skip(&mut self) {
        let start = self.oldest.next();
        self.oldest = start;
        self.ranges.insert(0, start..=start);
        self.ranges.truncate(32);
    }
}

fn in_order(c: &mut Criterion) {
    let mut group = c.benchmark_group("recovery_ack/in_order");
    for newly in [1, 8, 64] {
        group.throughput(Throughput::Elements(newly));
        for flight in [100, 2_000, 20_000, 200_000] {
            let id = BenchmarkId::new(format!("acks_{newly}"), flight);
            group.bench_function(id, |b| {
                let mut flow = Flow::new(flight);
                b.iter(|| {
                    flow.send(newly);
                    assert_eq!(flow.acknowledge(newly), newly);
                });
                black_box(flow.recovery.snapshot());
            });
        }
    }
    group.finish();
}

/// Loses one packet in 64. Every ACK block then has 32 ranges, and the sender still tracks the lost
/// packets between those ranges.
fn with_losses(c: &mut Criterion) {
    let mut group = c.benchmark_group("recovery_ack/one_in_64_lost");
    group.throughput(Throughput::Elements(64));
    for flight in [2_000, 20_000, 200_000] {
        group.bench_function(BenchmarkId::from_parameter(flight), |b| {
            let mut flow = Flow::new(flight);
            b.iter(|| {
                flow.send(64);
                flow.skip();
                flow.acknowledge(63)
            });
            assert!(flow.recovery.snapshot().packets_lost > 0);
        });
    }
    group.finish();
}

/// Measures an ACK block that acknowledges nothing new.
fn duplicate(c: &mut Criterion) {
    c.bench_function("recovery_ack/nothing_new", |b| {
        let mut flow = Flow::new(200_000);
        flow.acknowledge(100_000);
        let ranges = flow.ranges.clone();
        b.iter(|| {
            let ranges = ranges.iter().cloned();
            flow.recovery
                .on_ack(flow.now, ranges, Duration::ZERO, None, &mut flow.outcome)
        });
    });
}

/// Returns the mean nanoseconds needed to send one packet and acknowledge one packet.
#[expect(clippy::disallowed_methods, reason = "a benchmark measures time")]
fn nanos_each(flow: &mut Flow) -> f64 {
    const EACH: u32 = 20_000;
    let begin = Instant::now();
    for _ in 0..EACH {
        flow.send(1);
        assert_eq!(flow.acknowledge(1), 1);
    }
    begin.elapsed().as_secs_f64() * 1e9 / f64::from(EACH)
}

/// Checks that sending and acknowledging a packet takes at most twice as long with 200,000 packets
/// in flight as with 100.
///
/// The two cases are timed back to back, so that other load on the machine affects both equally,
/// and the median ratio is used. The factor of two allows only for cache misses: the 4.8 MB ring of
/// sent packets exceeds the inner CPU caches. A unit test of loss recovery checks that the number
/// of ring slots visited differs by at most 10%.
fn ratio(_: &mut Criterion) {
    const RATIO_MAX: f64 = 2.0;
    let (mut small, mut large) = (Flow::new(100), Flow::new(200_000));
    let mut pairs: Vec<(f64, f64)> = (0..15)
        .map(|_| (nanos_each(&mut small), nanos_each(&mut large)))
        .collect();
    pairs.sort_by(|a, b| (a.1 / a.0).total_cmp(&(b.1 / b.0)));
    let (few, many) = percentile(&pairs, 50);
    let ratio = many / few;
    println!(
        "recovery_ack/ratio: {few:.0} ns with 100 in flight, {many:.0} ns with 200,000: {ratio:.2}"
    );
    assert!(ratio <= RATIO_MAX, "{pairs:?}");
}

criterion_group!(benches, ratio, in_order, with_losses, duplicate);
criterion_main!(benches);
