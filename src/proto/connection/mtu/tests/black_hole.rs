//! Tests that a black hole is declared only on positive evidence. The cases come from bugs in other
//! implementations.

use super::*;

const SIZE: u16 = 1_472;

fn number(number: u64) -> PacketNumber {
    PacketNumber::new(number)
}

/// Returns an `Mtu` whose search has found a path MTU of `SIZE`.
fn found() -> Mtu {
    let mut mtu = mtu_to(V4, 65_487);
    Path::of(SIZE).search(&mut mtu, Time::ZERO);
    assert_eq!(mtu.size(), SIZE);
    mtu
}

/// Returns a state after one probe timeout. The packets sent after it are numbered from 20.
fn stalled() -> Mtu {
    let mut mtu = found();
    mtu.on_sent(number(5), SIZE);
    mtu.on_timeout(number(20));
    assert_eq!(mtu.timeout_probe_size(1), SIZE, "the first of two");
    mtu.on_sent(number(20), SIZE);
    assert_eq!(mtu.timeout_probe_size(1), BASE, "the second of two");
    mtu
}

/// Returns a state that suspects a black hole, and tests whether `SIZE` still passes.
fn suspecting() -> Mtu {
    let mut mtu = stalled();
    assert!(mtu.on_acked(number(21), BASE));
    assert_eq!((mtu.size(), mtu.black_holes()), (BASE, 0));
    mtu
}

/// The anti-amplification limit may allow only one packet per timeout. That packet must be small
/// enough to pass, or the connection would stall forever.
#[test]
fn second_pto_shrinks_probe_to_base_mtu() {
    let mut mtu = found();
    mtu.on_sent(number(5), SIZE);
    mtu.on_timeout(number(10));
    assert_eq!(mtu.timeout_probe_size(1), SIZE);
    mtu.on_sent(number(10), SIZE);
    mtu.on_timeout(number(11));
    assert_eq!(mtu.timeout_probe_size(2), BASE);
    assert!(
        mtu.on_acked(number(11), BASE),
        "the ACK of the small probe raises the suspicion"
    );
}

#[test]
fn probe_timeouts_without_acks_do_not_lower_mtu() {
    let mut mtu = stalled();
    for from in (30..500).step_by(10) {
        mtu.on_timeout(number(from));
    }
    assert_eq!(
        (mtu.size(), mtu.black_holes()),
        (SIZE, 0),
        "an outage is not a black hole"
    );
    assert!(
        !mtu.on_acked(number(500), SIZE),
        "the path recovers for all sizes"
    );
    assert!(!mtu.on_acked(number(501), BASE));
    assert_eq!(mtu.size(), SIZE);
}

#[test]
fn ack_of_packet_sent_before_timeout_keeps_mtu() {
    let mut mtu = stalled();
    assert!(!mtu.on_acked(number(19), BASE));
    assert_eq!(mtu.size(), SIZE);
}

/// The ACK of a packet exactly as large as the current MTU must count as evidence against a black
/// hole (quinn #2791 compared with `>`).
#[test]
fn ack_of_full_size_packet_clears_black_hole_suspicion() {
    for size in [SIZE, SIZE + 1, 9_000] {
        let mut mtu = stalled();
        assert!(!mtu.on_acked(number(20), size));
        assert!(!mtu.on_acked(number(21), BASE));
        assert_eq!(mtu.suspicion, Suspicion::None, "{size}");
        assert_eq!(mtu.size(), SIZE);
    }
}

/// Returns a state in which only packets slightly above the base size were sent and acknowledged.
/// That does not show whether larger packets are dropped, so a probe checks `SIZE`.
fn checking() -> Mtu {
    let mut mtu = stalled();
    for n in 22..40 {
        mtu.on_sent(number(n), BASE + 32);
        assert!(!mtu.on_acked(number(n - 1), BASE + 32));
    }
    let nothing = SenderState {
        is_near: true,
        waiting: 0,
        cwnd: 0,
    };
    assert_eq!(mtu.next_probe(Time::ZERO, nothing), Some(SIZE));
    mtu.on_probe_sent(SIZE);
    assert_eq!(mtu.next_probe(Time::ZERO, nothing), None, "once");
    assert_eq!(mtu.size(), SIZE);
    mtu
}

#[test]
fn ack_of_mid_size_packet_triggers_one_mtu_probe() {
    let mut mtu = checking();
    assert!(!mtu.on_probe_acked(SIZE));
    assert_eq!((mtu.size(), mtu.suspicion), (SIZE, Suspicion::None));

    let mut mtu = checking();
    assert!(
        mtu.on_probe_lost(Time::ZERO, SIZE),
        "data uses the base size"
    );
    let tested = Suspicion::Testing {
        size: SIZE,
        lost: 1,
    };
    assert_eq!((mtu.size(), mtu.suspicion), (BASE, tested));
}

#[test]
fn timeouts_of_small_packets_do_not_lower_mtu() {
    let mut mtu = found();
    mtu.on_sent(number(5), 100);
    assert_eq!(mtu.newest_large, None);
    for from in [10, 20, 30] {
        mtu.on_timeout(number(from));
        mtu.on_sent(number(from), 100);
        assert!(!mtu.on_acked(number(from), 100));
    }
    assert_eq!((mtu.size(), mtu.suspicion), (SIZE, Suspicion::None));
}

/// A burst of loss in which some small packets arrive is no black hole (quinn #1855, #2212).
#[test]
fn acks_of_only_small_packets_do_not_lower_mtu() {
    let mut mtu = found();
    for n in 0..10_000 {
        mtu.on_sent(number(2 * n), SIZE);
        mtu.on_sent(number(2 * n + 1), 100);
        assert!(
            !mtu.on_acked(number(2 * n + 1), 100),
            "only the small ones arrive"
        );
    }
    assert_eq!(mtu.size(), SIZE);
}

#[test]
fn ack_of_full_size_packet_restores_lowered_mtu() {
    let mut mtu = suspecting();
    for _ in 0..BLACK_HOLE_PROBES - 1 {
        assert_eq!(mtu.next_probe(Time::ZERO, BULK_SENDER), Some(SIZE));
        mtu.on_probe_sent(SIZE);
        mtu.on_probe_lost(at(1), SIZE);
        assert_eq!((mtu.size(), mtu.black_holes()), (BASE, 0));
    }
    assert!(
        mtu.on_acked(number(5), SIZE),
        "a late ACK of an old packet suffices"
    );
    assert_eq!((mtu.size(), mtu.suspicion), (SIZE, Suspicion::None));
    let mut mtu = suspecting();
    mtu.on_probe_sent(SIZE);
    assert!(mtu.on_probe_acked(SIZE));
    assert_eq!((mtu.size(), mtu.suspicion), (SIZE, Suspicion::None));
}

#[test]
fn search_resumes_a_minute_after_black_hole() {
    let mut mtu = suspecting();
    for _ in 0..BLACK_HOLE_PROBES {
        mtu.on_probe_sent(SIZE);
        mtu.on_probe_lost(at(10), SIZE);
    }
    assert_eq!((mtu.size(), mtu.black_holes()), (BASE, 1));
    assert_eq!(mtu.next_probe(at(69), BULK_SENDER), None);
    let search = Path::of(1_280).search(&mut mtu, at(70));
    assert!((1_265..=1_280).contains(&mtu.size()), "{search:?}");
    assert!(search.sent.iter().all(|size| *size < SIZE));
}

#[test]
fn emsgsize_is_not_counted_as_a_black_hole() {
    let mut mtu = suspecting();
    mtu.on_probe_sent(SIZE);
    assert!(!mtu.on_local_refusal(at(1), SIZE));
    assert_eq!(
        (mtu.size(), mtu.black_holes(), mtu.suspicion),
        (BASE, 0, Suspicion::None)
    );
    assert!(
        mtu.next_probe(at(1), BULK_SENDER)
            .is_some_and(|size| size < SIZE)
    );
}

#[test]
fn base_mtu_packets_raise_no_black_hole_suspicion() {
    let mut mtu = mtu_to(V4, 65_487);
    mtu.on_sent(number(1), BASE);
    assert_eq!(mtu.newest_large, None);
    assert_eq!(mtu.timeout_probe_size(1), BASE);
}

/// A sender with a window of a few packets, on a path that loses packets and ACKs at random.
struct Flow {
    mtu: Mtu,
    random: Random,
    loss: u64,
    carries: u16,
    next: u64,
    suspicions: u64,
    timeouts: u64,
}

impl Flow {
    fn new(seed: u64, loss: u64) -> Self {
        Flow {
            mtu: found(),
            random: Random::quiet(seed),
            loss,
            carries: SIZE,
            next: 0,
            suspicions: 0,
            timeouts: 0,
        }
    }

    fn arrives(&mut self, size: u16) -> bool {
        size <= self.carries && self.random.next() % 100 >= self.loss
    }

    /// Sends packets of these sizes. Returns the newest number and the largest size that were
    /// acknowledged.
    fn flight(&mut self, sizes: &[u16]) -> Option<(u64, u16)> {
        let mut acked: Option<(u64, u16)> = None;
        for size in sizes {
            let sent = self.next;
            self.next += 1;
            self.mtu.on_sent(number(sent), *size);
            // An ACK also covers the packets that arrived before.
            if self.arrives(*size) && self.arrives(60) {
                let largest = acked.map_or(0, |(_, largest)| largest).max(*size);
                acked = Some((sent, largest));
            }
        }
        acked
    }

    fn take(&mut self, acked: Option<(u64, u16)>) -> bool {
        let Some((newest, largest)) = acked else {
            return false;
        };
        let before = self.mtu.size();
        self.mtu.on_acked(number(newest), largest);
        self.suspicions += u64::from(self.mtu.size() < before);
        true
    }

    /// Sends one flight, and runs probe timeouts until a packet is acknowledged. Then sends an MTU
    /// probe, if one is wanted.
    fn round(&mut self, packets: u64) {
        let sizes = vec![self.mtu.size(); usize::try_from(packets).expect("a small number")];
        let mut acked = self.flight(&sizes);
        let mut in_a_row = 0;
        while !self.take(acked) {
            in_a_row += 1;
            self.timeouts += 1;
            self.mtu.on_timeout(number(self.next));
            let first = self.mtu.timeout_probe_size(in_a_row);
            acked = self.flight(&[first]);
            let second = self.mtu.timeout_probe_size(in_a_row);
            acked = self.flight(&[second]).map_or(acked, |(newest, largest)| {
                Some((
                    newest,
                    acked.map_or(largest, |(_, other)| largest.max(other)),
                ))
            });
        }
        if let Some(size) = self.mtu.next_probe(at(1), BULK_SENDER) {
            self.mtu.on_probe_sent(size);
            if self.arrives(size) {
                self.mtu.on_probe_acked(size);
            } else {
                self.mtu.on_probe_lost(at(1), size);
            }
        }
    }
}

#[test]
fn random_loss_is_never_a_black_hole() {
    let (mut suspicions, mut timeouts) = (0, 0);
    for seed in 0..10_000 {
        let mut flow = Flow::new(seed, seed % 31);
        for _ in 0..200 {
            let packets = 1 + flow.random.next() % 8;
            flow.round(packets);
        }
        assert_eq!(flow.mtu.black_holes(), 0, "seed {seed}");
        suspicions += flow.suspicions;
        timeouts += flow.timeouts;
    }
    println!("10,000 runs: {timeouts} timeouts, {suspicions} suspicions, no black hole");
    assert!(
        suspicions > 100,
        "too few suspicions for a valid test: {suspicions}"
    );
}

#[test]
fn real_black_hole_is_suspected_then_confirmed() {
    for seed in 0..1_000 {
        let mut flow = Flow::new(seed, 0);
        flow.round(5);
        flow.carries = 1_280;
        assert_eq!(flow.mtu.size(), SIZE);
        flow.round(5);
        assert_eq!((flow.mtu.size(), flow.timeouts), (BASE, 1));
        for _ in 0..BLACK_HOLE_PROBES {
            flow.round(5);
        }
        assert_eq!((flow.mtu.size(), flow.mtu.black_holes()), (BASE, 1));
    }
}

#[test]
fn black_hole_needs_more_probes_while_small_packets_are_lost_too() {
    let mut mtu = suspecting();
    let confirms = |_: &u8| {
        mtu.on_data_lost(1_100);
        mtu.on_probe_lost(Time::ZERO, SIZE);
        mtu.black_holes() > 0
    };
    assert_eq!((1..=u8::MAX).find(confirms), Some(LOSSY_BLACK_HOLE_PROBES));
}
