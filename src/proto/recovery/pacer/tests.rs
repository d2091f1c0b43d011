use aqueduct_testkit::tier;
use proptest::prelude::*;

use super::*;

const ALL: u64 = u64::MAX;

fn paced(mtu: u16, rate: u64) -> Pacer {
    let mut pacer = Pacer::new(mtu);
    pacer.set_rate(Time::ZERO, rate);
    pacer
}

/// Sends everything allowed at `now`. Returns the bytes sent and the next send time.
fn burst(pacer: &mut Pacer, now: Time, size: u16) -> (u64, Time) {
    let mut bytes = 0;
    loop {
        if let Some(at) = pacer.ready_at(now, size, ALL) {
            assert!(at > now, "a wait ends after it began");
            return (bytes, at);
        }
        pacer.on_sent(now, size, false);
        bytes += u64::from(size);
    }
}

#[test]
fn zero_rate_disables_pacing() {
    let mut pacer = Pacer::new(1_200);
    for _ in 0..10_000 {
        assert_eq!(pacer.ready_at(Time::ZERO, 1_200, ALL), None);
        pacer.on_sent(Time::ZERO, 1_200, false);
    }
    // Unpaced packets incur no debt, but they have used up the first burst.
    pacer.set_rate(Time::ZERO, 1_200_000);
    assert_eq!(
        pacer.ready_at(Time::ZERO, 1_200, ALL),
        Some(Time::from_millis(1))
    );
}

#[test]
fn the_first_burst_is_an_initial_window() {
    for (mtu, datagrams) in [(1_200, 13), (1_472, 10), (9_000, 2)] {
        let (bytes, _) = burst(&mut paced(mtu, 1_000_000), Time::ZERO, mtu);
        assert_eq!(bytes, datagrams * u64::from(mtu));
    }
}

#[test]
fn bucket_capacity_and_send_quantum_scale_with_pacing_rate() {
    // Each row is (mtu, rate, capacity, quantum), with sizes in bytes.
    let table = [
        (1_200, 0, 3_600, 2_400),
        (1_200, 1_000, 3_600, 2_400),
        (1_200, 6_000_000, 12_000, 6_000),
        (1_472, 12_500_000, 25_000, 11_776),
        (1_472, 125_000_000, 250_000, 64_768),
        (1_472, 10_000_000_000, 262_144, 64_768),
        (65_487, 1_000_000, 196_461, 130_974),
        (1_472, u64::MAX, 262_144, 64_768),
    ];
    for (mtu, rate, capacity, quantum) in table {
        let pacer = paced(mtu, rate);
        assert_eq!(pacer.capacity(), capacity, "capacity at {rate}");
        assert_eq!(pacer.quantum(), quantum, "quantum at {rate}");
    }
}

#[test]
fn slow_rates_cap_quantum_at_eight_datagrams() {
    // (mtu, rate, wanted, quantum in datagrams)
    let table = [
        (1_200, 12_499_999, None, 8),
        (1_200, 12_500_000, None, 10),
        (1_472, 12_499_999, None, 8),
        (1_472, 12_499_999, Some(64 << 10), 8),
        (1_472, 12_500_000, Some(64 << 10), 44),
        (1_472, 3_000_000, None, 2),
        (1_472, 3_000_000, Some(1_472), 1),
        (9_000, 125_000_000, None, 7),
    ];
    for (mtu, rate, wanted, datagrams) in table {
        let mut pacer = paced(mtu, rate);
        pacer.set_quantum(wanted);
        assert_eq!(
            pacer.quantum(),
            datagrams * u64::from(mtu),
            "{rate}, {wanted:?}"
        );
    }
}

/// A rate-limiting router drops the tail of a burst that exceeds the configured limit, so the limit
/// must hold at the start, after a pause and after a late wakeup.
#[test]
fn bursts_never_exceed_the_configured_limit() {
    for rate in [1_000_000, 12_500_000, 125_000_000] {
        for datagrams in [2, 3, 4, 8, 43] {
            let most = 1_472 * u64::from(datagrams);
            let mut pacer = Pacer::new(1_472).with_burst_max(datagrams);
            pacer.set_rate(Time::ZERO, rate);
            let (first, mut next) = burst(&mut pacer, Time::ZERO, 1_472);
            assert!(first <= most.min(14_720), "{first} at first");
            for late in [0, 0, 50, 5_000, 0, 3_600_000_000, 0] {
                let now = next + Duration::from_micros(late);
                pacer.on_drained(true);
                let (bytes, again) = burst(&mut pacer, now, 1_472);
                assert!((1..=most).contains(&bytes), "{bytes}, {late} us late");
                next = again;
            }
            pacer.restart(next);
            assert!(burst(&mut pacer, next, 1_472).0 <= most, "after a pause");
        }
    }
}

/// Like `burst`, but then reports that more data is waiting for the pacer.
fn drain(pacer: &mut Pacer, now: Time) -> (u64, Time) {
    let sent = burst(pacer, now, 1_472);
    pacer.on_drained(true);
    sent
}

#[test]
fn wakeups_under_16_ms_late_lose_no_throughput() {
    for rate in [300_000, 1_000_000, 12_500_000] {
        for late in [0, 3, 8, 15] {
            let mut pacer = paced(1_472, rate);
            let (_, mut next) = drain(&mut pacer, Time::ZERO);
            let (begun, mut bytes) = (next, 0);
            while next < begun + Duration::from_secs(1) {
                let (sent, again) = drain(&mut pacer, next + Duration::from_millis(late));
                (bytes, next) = (bytes + sent, again);
            }
            let share = bytes as f64 / (rate as f64 * (next - begun).as_secs_f64());
            assert!(
                (0.97..=1.03).contains(&share),
                "{rate}, {late} ms late: {share}"
            );
        }
    }
}

#[test]
fn cwnd_limited_sender_earns_no_tokens_beyond_bucket_capacity() {
    let rate = 12_500_000;
    let mut pacer = paced(1_472, rate);
    let (_, next) = drain(&mut pacer, Time::ZERO);
    // The window is full, so the time that passes is not a late wakeup.
    pacer.on_drained(false);
    let (bytes, _) = burst(&mut pacer, next + Duration::from_millis(500), 1_472);
    assert!(bytes <= pacer.capacity(), "{bytes}");
    // Extra credit that is left over after a late wakeup is discarded.
    let (_, next) = drain(&mut pacer, Time::from_millis(1_000));
    let late = next + Duration::from_millis(500);
    pacer.on_sent(late, 1_472, false);
    pacer.on_drained(false);
    let (bytes, _) = burst(&mut pacer, late, 1_472);
    assert!(bytes <= pacer.capacity(), "{bytes}");
}

#[test]
fn burst_after_long_suspension_is_bounded() {
    for (rate, most) in [(1_000_000, 2 * 1_472 + 16_000), (125_000_000, 256 << 10)] {
        let mut pacer = paced(1_472, rate);
        let (_, next) = drain(&mut pacer, Time::ZERO);
        let (bytes, _) = drain(&mut pacer, next + Duration::from_secs(60));
        assert!(bytes <= most, "{rate}: {bytes}");
    }
}

#[test]
fn burst_limit_costs_no_throughput_if_timers_are_punctual() {
    for (rate, datagrams) in [(1_000_000, 2), (12_500_000, 4), (125_000_000, 16)] {
        let mut pacer = Pacer::new(1_472).with_burst_max(datagrams);
        pacer.set_rate(Time::ZERO, rate);
        let (mut bytes, mut now) = (0, burst(&mut pacer, Time::ZERO, 1_472).1);
        let begin = now;
        while now < begin + Duration::from_secs(1) {
            let (sent, next) = burst(&mut pacer, now, 1_472);
            bytes += sent;
            now = next;
        }
        let expected = rate * u64::try_from((now - begin).as_nanos()).unwrap() / 1_000_000_000;
        assert!(
            bytes.abs_diff(expected) * 100 <= expected,
            "{bytes} instead of {expected}"
        );
    }
}

/// Polling timers once a millisecond loses no throughput, as long as the largest bucket holds two
/// milliseconds of data.
#[test]
fn millisecond_timers_sustain_a_gigabit() {
    for rate in [100_000, 1_250_000, 12_500_000, 125_000_000] {
        let mut pacer = paced(1_472, rate);
        burst(&mut pacer, Time::ZERO, 1_472);
        let mut bytes = 0;
        for tick in 1..=10_000 {
            bytes += burst(&mut pacer, Time::from_millis(tick), 1_472).0;
        }
        let expected = rate * 10;
        assert!(
            bytes.abs_diff(expected) * 100 <= expected,
            "{bytes} instead of {expected}"
        );
    }
}

#[test]
fn sub_nanosecond_remainders_are_not_lost() {
    // At three bytes per nanosecond, no packet takes a whole number of nanoseconds.
    let mut pacer = paced(1_472, 3_000_000_000);
    let (_, mut at) = burst(&mut pacer, Time::ZERO, 1_472);
    let (began, mut bytes) = (at, 0);
    for _ in 0..10_000 {
        let (sent, next) = burst(&mut pacer, at, 1_472);
        bytes += sent;
        at = next;
    }
    let nanos = u64::try_from((at - began).as_nanos()).unwrap();
    assert!(
        (nanos * 3).abs_diff(bytes) <= 10_000,
        "{bytes} bytes in {nanos} ns"
    );
}

#[test]
fn unpaced_burst_limit_is_max_of_256_kib_and_half_cwnd() {
    for (cwnd, burst) in [(12_000, 1 << 18), (1 << 19, 1 << 18), (1 << 20, 1 << 19)] {
        let mut pacer = Pacer::new(1_472);
        pacer.renew_burst(cwnd);
        assert_eq!(pacer.burst_room(), burst);
        pacer.on_sent(Time::ZERO, 1_472, false);
        assert_eq!(pacer.burst_room(), burst - 1_472);
        for _ in 0..1_000 {
            pacer.on_sent(Time::ZERO, 1_472, false);
        }
        assert_eq!(pacer.burst_room(), 0);
        pacer.renew_burst(cwnd);
        assert_eq!(pacer.burst_room(), burst);
        pacer.set_rate(Time::ZERO, 1_000_000);
        assert_eq!(
            pacer.burst_room(),
            u64::MAX,
            "pacing replaces the burst limit"
        );
    }
}

#[test]
fn pacer_releases_whole_quanta() {
    let rate = 125_000_000;
    let mut pacer = paced(1_472, rate);
    let (_, mut at) = burst(&mut pacer, Time::ZERO, 1_472);
    for _ in 0..1_000 {
        let (bytes, next) = burst(&mut pacer, at, 1_472);
        assert_eq!(bytes, pacer.quantum(), "44 datagrams of 1472 bytes");
        let nanos = u64::try_from((next - at).as_nanos()).unwrap();
        assert!(nanos.abs_diff(pacer.quantum() * 1_000_000_000 / rate) <= 1);
        at = next;
    }
}

#[test]
fn small_window_does_not_wait_for_whole_quantum() {
    let mut pacer = paced(1_000, 50_000_000);
    burst(&mut pacer, Time::ZERO, 1_000);
    let ready = |room| pacer.ready_at(Time::ZERO, 1_000, room);
    assert_eq!(ready(ALL), Some(Time::from_micros(1_000)));
    assert_eq!(ready(3_000), Some(Time::from_micros(60)));
    assert_eq!(ready(0), Some(Time::from_micros(20)));
}

#[test]
fn packet_after_queue_empties_waits_only_for_its_own_tokens() {
    let mut pacer = paced(1_000, 50_000_000);
    for _ in 0..15 {
        pacer.on_sent(Time::ZERO, 1_000, false);
    }
    pacer.on_sent(Time::ZERO, 1_000, true);
    assert_eq!(
        pacer.ready_at(Time::ZERO, 100, ALL),
        Some(Time::from_micros(2))
    );
}

#[test]
fn late_wakeup_spends_at_most_one_bucket() {
    let mut pacer = paced(1_250, 12_500_000);
    let (_, at) = burst(&mut pacer, Time::ZERO, 1_250);
    let late = at + Duration::from_secs(3_600);
    assert_eq!(
        burst(&mut pacer, late, 1_250).0,
        25_000,
        "two milliseconds' worth"
    );
}

#[test]
fn packets_that_bypass_pacer_incur_bounded_debt() {
    let mut pacer = paced(1_000, 1_000_000);
    burst(&mut pacer, Time::ZERO, 1_000);
    let before = pacer.ready_at(Time::ZERO, 1_000, 0).unwrap();
    pacer.on_sent(Time::ZERO, 1_000, false);
    let after = pacer.ready_at(Time::ZERO, 1_000, 0).unwrap();
    assert_eq!(after - before, Duration::from_millis(1));
    // The debt is bounded by the bucket.
    for _ in 0..1_000 {
        pacer.on_sent(Time::ZERO, 1_000, false);
    }
    assert_eq!(
        pacer.ready_at(Time::ZERO, 1_000, 0),
        Some(Time::from_millis(4))
    );
}

#[test]
fn lowering_the_rate_discards_excess_credit() {
    let mut pacer = paced(1_200, 1_000_000_000);
    burst(&mut pacer, Time::ZERO, 1_200);
    let later = Time::from_millis(100);
    pacer.set_rate(later, 10_000);
    assert_eq!(burst(&mut pacer, later, 1_200).0, 3_600);
}

#[test]
fn average_rate_is_accurate_despite_late_timers() {
    for mtu in [1_200, 1_472, 9_000, 65_487] {
        for rate in [20_000, 1_000_003, 12_500_000, 1_250_000_000, 7_000_000_000] {
            for late_percent in [0, 50, 90] {
                let mut pacer = paced(mtu, rate);
                let (_, mut at) = burst(&mut pacer, Time::ZERO, mtu);
                let began = at;
                let mut bytes = 0;
                for _ in 0..2_000 {
                    // Wake late, but not so late that the bucket overflows.
                    let slack = (pacer.capacity() - pacer.quantum()) * 1_000_000_000 / rate;
                    let now = at + Duration::from_nanos(slack * late_percent / 100);
                    let (sent, next) = burst(&mut pacer, now, mtu);
                    bytes += sent;
                    at = next;
                }
                let expected = u128::from(rate) * (at - began).as_nanos() / 1_000_000_000;
                let error = expected.abs_diff(u128::from(bytes)) * 1_000 / expected;
                assert!(
                    error < 10,
                    "{bytes} instead of {expected} at {rate}, mtu {mtu}"
                );
            }
        }
    }
}

#[test]
fn extreme_values_do_not_overflow() {
    let mut pacer = paced(u16::MAX, u64::MAX);
    for step in 0..100 {
        let now = Time::from_nanos(u64::MAX / 100 * step);
        pacer.ready_at(now, u16::MAX, ALL);
        pacer.on_sent(now, u16::MAX, false);
        pacer.set_rate(now, u64::MAX >> step.min(63));
    }
    pacer.set_rate(Time::MAX, 1);
    assert_eq!(
        pacer
            .ready_at(Time::MAX, u16::MAX, ALL)
            .unwrap_or(Time::MAX),
        Time::MAX
    );
}

#[derive(Clone, Debug)]
enum Op {
    /// Advances time by this many nanoseconds.
    Pass(u64),
    /// Advances time to the pacer's deadline.
    Wake,
    /// Sends a packet if the pacer allows it.
    Send(u16, bool),
    /// Sends a packet that bypasses the pacer.
    Force(u16),
    /// Changes the pacing rate.
    Rate(u64),
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        3 => (0_u64..3_000_000).prop_map(Op::Pass),
        4 => Just(Op::Wake),
        16 => (1_u16..=1_472, prop::bool::weighted(0.1)).prop_map(|(size, last)| Op::Send(size, last)),
        1 => (1_u16..=1_472).prop_map(Op::Force),
        1 => (1_000_u64..2_000_000_000).prop_map(Op::Rate),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: tier(32, 256), failure_persistence: None, ..ProptestConfig::default() })]

    /// Compares the pacer with a reference model: a plain token bucket that does not batch packets,
    /// and tracks how far the sender is ahead of the pacing rate.
    #[test]
    fn sender_exceeds_rate_by_at_most_one_bucket(ops in prop::collection::vec(op(), 1..400)) {
        let mut pacer = paced(1_472, 5_000_000);
        let (mut now, mut wake) = (Time::ZERO, Time::ZERO);
        let mut rate = 5_000_000_u64;
        let mut ahead = 0_u128;
        let mut allowed = u128::from(pacer.capacity()).max(16_000) * 1_000_000_000;
        let pass = |from: Time, to: Time, ahead: u128, rate: u64| {
            ahead.saturating_sub((to - from).as_nanos() * u128::from(rate))
        };
        for op in ops {
            match op {
                Op::Pass(nanos) => {
                    let later = now + Duration::from_nanos(nanos);
                    ahead = pass(now, later, ahead, rate);
                    now = later;
                }
                Op::Wake => {
                    let later = wake.max(now);
                    ahead = pass(now, later, ahead, rate);
                    now = later;
                    prop_assert!(pacer.ready_at(now, 1, 0).is_none_or(|at| at > now));
                }
                Op::Send(size, last) => match pacer.ready_at(now, size, ALL) {
                    Some(at) => {
                        prop_assert!(at > now);
                        prop_assert_eq!(pacer.ready_at(at, size, ALL), None, "the packet is allowed at the deadline");
                        wake = at;
                    }
                    None => {
                        pacer.on_sent(now, size, last);
                        ahead += u128::from(size) * 1_000_000_000;
                        prop_assert!(ahead <= allowed, "{} ahead of {}", ahead, allowed);
                    }
                },
                Op::Force(size) => pacer.on_sent(now, size, false),
                Op::Rate(new) => {
                    rate = new;
                    pacer.set_rate(now, rate);
                    allowed = allowed.max(u128::from(pacer.capacity()) * 1_000_000_000);
                }
            }
        }
    }
}

/// Guards against the bug in picoquic #1548, whose pacer charged every packet as full-sized, so
/// that a flow of short packets got a tenth of its rate.
#[test]
fn short_packets_are_charged_their_actual_size() {
    let rate = 1_000_000;
    let mut pacer = paced(1_200, rate);
    let (_, mut at) = burst(&mut pacer, Time::ZERO, 120);
    let (began, mut bytes) = (at, 0);
    for _ in 0..1_000 {
        let (sent, next) = burst(&mut pacer, at, 120);
        (bytes, at) = (bytes + sent, next);
    }
    let expected = rate * u64::try_from((at - began).as_nanos()).unwrap() / 1_000_000_000;
    assert!(
        bytes.abs_diff(expected) * 100 <= expected,
        "{bytes} instead of {expected}"
    );
}

#[test]
fn sizes_depend_only_on_the_current_rate() {
    let rates = [1, 1_000_000, 131_071_999, 131_072_000, 10_000_000_000];
    for (mtu, burst) in [(1_200, 44), (1_200, 4), (65_507, 44), (65_507, 40)] {
        let sizes = |rates: &[u64]| {
            let mut pacer = Pacer::new(mtu).with_burst_max(burst);
            rates.iter().for_each(|it| pacer.set_rate(Time::ZERO, *it));
            (pacer.quantum(), pacer.capacity())
        };
        for (before, rate) in rates.iter().flat_map(|it| rates.map(|rate| (*it, rate))) {
            assert_eq!(sizes(&[before, rate]), sizes(&[rate]), "{before} to {rate}");
        }
    }
}
