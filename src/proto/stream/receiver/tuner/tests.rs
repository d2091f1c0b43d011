use std::time::Duration;

use aqueduct_testkit::tier;
use proptest::prelude::*;

use super::{EXTRA_PACKETS, LARGE_ROUNDS, LOCAL_WINDOW_MAX, ROUNDS, Round, WindowTuner};
use crate::config::Config;
use crate::stream::{RecvCredit, SMALL_WINDOW};
use crate::time::{Nanos, Time};
use crate::wire::Offset;

const MSS: u64 = 1_452;
const INITIAL: u64 = 256 << 10;
const RTT: Duration = Duration::from_millis(40);

/// A tuner with a simulated reader.
struct Reader {
    tuner: WindowTuner,
    round: Round,
    /// The payload of each packet in bytes.
    packet: u64,
}

impl Reader {
    fn new(config: &Config) -> Self {
        let mut tuner = WindowTuner::new(Time::ZERO, config);
        tuner.on_sample(Time::ZERO, Offset::ZERO);
        Reader {
            tuner,
            round: Round {
                now: Time::ZERO,
                rtt: Some(Nanos::of(RTT)),
                min_rtt: Some(Nanos::of(RTT)),
                is_loopback: false,
                read: Offset::ZERO,
                received: Offset::ZERO,
                packets: 0,
                mss: MSS,
                window: u64::from(config.receive_window()),
            },
            packet: MSS,
        }
    }

    /// Runs a round of length `time` in which the application reads `drained` bytes. Returns the
    /// new window.
    fn round(&mut self, time: Duration, drained: u64) -> u64 {
        self.round.now += time;
        self.round.read = self.round.read.plus(drained);
        self.round.received = self.round.read;
        self.round.packets += drained.div_ceil(self.packet);
        assert!(self.tuner.is_due(self.round.now));
        self.round.window = self.tuner.on_round(self.round).window;
        self.round.window
    }
}

#[test]
fn window_is_three_times_bytes_read_per_rtt() {
    let mut reader = Reader::new(&Config::default());
    reader.round(RTT, 500_000);
    for _ in 0..3 {
        let window = reader.round(RTT, 500_000);
        assert_eq!(window, ROUNDS * 500_000 + EXTRA_PACKETS * MSS);
    }
}

#[test]
fn slow_reader_keeps_initial_window() {
    let mut reader = Reader::new(&Config::default());
    for _ in 0..100 {
        assert_eq!(reader.round(RTT, 75_000), INITIAL);
    }
    assert_eq!(
        reader.round(RTT, 0),
        INITIAL,
        "a pause does not change the window"
    );
}

#[test]
fn window_stays_ahead_of_slow_start() {
    let mut reader = Reader::new(&Config::default());
    let mut drained = 15_000;
    for _ in 0..9 {
        drained *= 2;
        let window = reader.round(RTT, drained);
        // The application reads twice as much in the next RTT, and the data in flight doubles again
        // meanwhile.
        assert!(window >= 4 * drained.min(8 << 20), "{window} for {drained}");
    }
}

#[test]
fn window_grows_to_maximum_and_stays_there() {
    let mut reader = Reader::new(&Config::default().with_receive_window_max(1 << 20));
    for drained in [600_000, 600_000, 1, 0, 2_000_000, 5] {
        assert!(reader.round(RTT, drained) <= 1 << 20);
    }
    assert_eq!(reader.round.window, 1 << 20);
}

#[test]
fn fixed_window_is_not_tuned() {
    let mut reader = Reader::new(&Config::default().with_receive_window(10_000));
    for _ in 0..9 {
        assert_eq!(reader.round(RTT, 1 << 20), 10_000);
    }
}

#[test]
fn burst_after_pause_is_not_mistaken_for_slow_start() {
    let mut reader = Reader::new(&Config::default());
    reader.round(RTT, 10);
    let window = reader.round(Duration::from_secs(60), 250_000);
    assert_eq!(
        window,
        ROUNDS * 250_000 + EXTRA_PACKETS * MSS,
        "no growth is predicted after a pause"
    );
}

#[test]
fn low_rtt_caps_window_at_half_the_socket_buffer() {
    let mut reader = Reader::new(&Config::default());
    reader.tuner.set_socket_buffer(800_000);
    reader.round.min_rtt = Some(Nanos::of(Duration::from_micros(300)));
    for _ in 0..9 {
        assert!(reader.round(RTT, 1 << 20) <= 400_000);
    }
    assert_eq!(reader.round.window, 400_000);
    reader.round.min_rtt = Some(Nanos::of(Duration::from_millis(1)));
    assert!(
        reader.round(RTT, 1 << 20) > 1 << 20,
        "a longer path is not limited by the socket buffer"
    );
    reader.round.min_rtt = Some(Nanos::of(Duration::from_micros(999)));
    assert_eq!(
        reader.round(RTT, 1 << 20),
        400_000,
        "a late sample shows that the path is short"
    );
}

#[test]
fn same_host_window_grows_to_cap_with_large_packets() {
    let mut reader = Reader::new(&Config::default());
    reader.tuner.set_socket_buffer(8 << 20);
    reader.round.min_rtt = Some(Nanos::of(Duration::from_micros(249)));
    for _ in 1..LARGE_ROUNDS {
        assert_eq!(reader.round(RTT, 1 << 20), INITIAL, "not yet");
    }
    assert_eq!(reader.round(RTT, 1 << 20), LOCAL_WINDOW_MAX);
    assert_eq!(
        reader.round(RTT, 1_000),
        LOCAL_WINDOW_MAX,
        "a small read in full packets keeps the window"
    );
    reader.round.min_rtt = Some(Nanos::of(Duration::from_millis(3)));
    reader.round.is_loopback = true;
    reader.packet = 16_304;
    assert_eq!(
        reader.round(RTT, 1 << 20),
        LOCAL_WINDOW_MAX,
        "a busy machine"
    );
    reader.tuner.set_socket_buffer(800_000);
    assert_eq!(
        reader.round(RTT, 1 << 20),
        400_000,
        "half of the socket buffer"
    );
}

#[test]
fn loopback_window_does_not_grow_with_small_packets() {
    let mut reader = Reader::new(&Config::default());
    reader.tuner.set_socket_buffer(8 << 20);
    reader.round.is_loopback = true;
    for round in 0..50 {
        // Every eighth round has small packets, which restarts the count of large rounds.
        reader.packet = if round % 8 == 0 { 1_000 } else { 16_304 };
        assert_eq!(reader.round(RTT, 1 << 20), INITIAL);
    }
}

#[test]
fn loopback_window_is_tuned_at_most_once_per_millisecond() {
    let mut reader = Reader::new(&Config::default());
    reader.round.is_loopback = true;
    reader.round.rtt = Some(Nanos::of(Duration::from_micros(40)));
    reader.round(RTT, 1 << 20);
    assert!(
        !reader
            .tuner
            .is_due(reader.round.now + Duration::from_micros(999))
    );
    assert!(
        reader
            .tuner
            .is_due(reader.round.now + Duration::from_millis(1))
    );
}

#[test]
fn window_returns_to_its_initial_size_after_memory_pressure() {
    let mut reader = Reader::new(&Config::default());
    reader.round(RTT, 1 << 20);
    reader.round.window = SMALL_WINDOW.into();
    assert_eq!(reader.round(RTT, 0), INITIAL);
}

#[test]
fn busy_receiver_samples_rtt_once_a_second() {
    let mut reader = Reader::new(&Config::default());
    let mut samples = 0;
    for _ in 0..250 {
        reader.round(RTT, 100_000);
        let seen = reader.tuner.sampled_at == Some(reader.round.now);
        samples += u32::from(seen);
    }
    assert_eq!(samples, 10, "in ten seconds");
    let mut idle = Reader::new(&Config::default());
    for _ in 0..250 {
        idle.round(RTT, 200);
        assert_eq!(
            idle.tuner.sampled_at,
            Some(Time::ZERO),
            "a nearly idle receiver needs no RTT sample"
        );
    }
}

#[test]
fn unknown_rtt_prevents_growth_and_requests_a_sample() {
    let mut tuner = WindowTuner::new(Time::ZERO, &Config::default());
    let tuned = tuner.on_round(Round {
        now: Time::from_millis(2_000),
        rtt: None,
        min_rtt: None,
        is_loopback: false,
        read: Offset::new(1 << 20),
        received: Offset::new(1 << 20),
        packets: 1_000,
        mss: MSS,
        window: INITIAL,
    });
    assert_eq!((tuned.window, tuned.wants_sample), (INITIAL, true));
}

#[derive(Clone, Debug)]
enum Op {
    /// This many bytes arrive, as far as the window allows.
    Receive(u64),
    /// The application reads this many bytes.
    Read(u64),
    /// Time passes, and the window is tuned.
    Round { millis: u64, is_tight: bool },
    /// An ACK block advertises the window.
    Advertise,
    /// The connection is idle for a second.
    Idle,
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        6 => (1..2_000_000_u64).prop_map(Op::Receive),
        6 => (1..2_000_000_u64).prop_map(Op::Read),
        6 => (1..200_u64, prop::bool::weighted(0.2))
            .prop_map(|(millis, is_tight)| Op::Round { millis, is_tight }),
        6 => Just(Op::Advertise),
        1 => Just(Op::Idle),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(tier(64, 512)))]

    /// Under any reads and memory pressure, the advertised right edge never moves back, and is
    /// never further ahead of the read offset than the largest window so far.
    #[test]
    fn advertised_right_edge_never_moves_back(
        ops in prop::collection::vec(op(), 1..200),
        rtt_micros in prop_oneof![1..1_000_u64, 1_000..500_000_u64],
        socket_buffer in 1_000..10_000_000_u64,
    ) {
        let config = Config::default();
        let mut tuner = WindowTuner::new(Time::ZERO, &config);
        tuner.set_socket_buffer(socket_buffer);
        let mut credit = RecvCredit::new(config.receive_window());
        let (mut now, mut received, mut read) = (Time::ZERO, Offset::ZERO, Offset::ZERO);
        let (mut advertised, mut widest) = (credit.edge(), INITIAL);
        for op in ops {
            match op {
                Op::Receive(bytes) => received = received.plus(bytes).min(advertised),
                Op::Read(bytes) => read = read.plus(bytes).min(received),
                Op::Round { millis, is_tight } => {
                    now += Duration::from_millis(millis);
                    if tuner.is_due(now) {
                        let tuned = tuner.on_round(Round {
                            now,
                            rtt: Some(Nanos::of(Duration::from_micros(rtt_micros))),
                            min_rtt: Some(Nanos::of(Duration::from_micros(rtt_micros))),
                            is_loopback: false,
                            read,
                            received,
                            packets: received.get() / MSS,
                            mss: MSS,
                            window: credit.window(),
                        });
                        credit.set_window(if is_tight { SMALL_WINDOW.into() } else { tuned.window });
                    }
                }
                Op::Idle => credit.set_window(tuner.initial()),
                Op::Advertise => {
                    let edge = credit.advertise(read, MSS);
                    prop_assert!(edge >= advertised, "{edge:?} after {advertised:?}");
                    advertised = edge;
                }
            }
            widest = widest.max(credit.window());
            prop_assert!(widest <= u64::from(config.receive_window_max()));
            prop_assert!(advertised.since(read) <= widest, "{advertised:?} with {read:?} read");
        }
    }
}
