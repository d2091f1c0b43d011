//! Tests the MTU state machine alone, against simulated paths with a given MTU and loss rate.

use aqueduct_testkit::random::Random;
use aqueduct_testkit::tier;
use proptest::prelude::*;

use super::*;

mod black_hole;

const BULK_SENDER: SenderState = SenderState {
    waiting: u64::MAX,
    cwnd: u64::MAX,
    is_near: true,
};
const V4: &str = "192.0.2.1:1";
const V6: &str = "[2001:db8::1]:1";
const LO: &str = "127.0.0.1:1";
/// The most probes that any MTU search needs. Four probes try the Ethernet size, the jumbo size,
/// the negotiated maximum and 8,988 bytes. Twelve more bisect the remaining range of 56,499 bytes
/// down to 16.
const PROBES_MAX: usize = 16;
/// The most probes that a search needs if the path MTU is at most Ethernet's.
const PROBES_ETHERNET: usize = 8;
/// The bound on the number of failed sizes that are remembered.
const REFUSED_MAX: usize = 20;

fn mtu_to(remote: &str, ceiling: u16) -> Mtu {
    Mtu::new(remote.parse().expect("an address"), ceiling, u16::MAX)
}

fn at(secs: u64) -> Time {
    Time::from_millis(1_000 * secs)
}

/// A simulated path, which drops probes that are too large and loses others at random.
struct Path {
    carries: u16,
    /// The largest datagram that the local interface accepts.
    local: u16,
    loss: u64,
    random: Random,
}

/// The record of one search.
#[derive(Debug, Default, PartialEq, Eq)]
struct Search {
    /// The sizes of the probes sent, in order.
    sent: Vec<u16>,
    /// The number of probes that the local host refused.
    local_refusals: usize,
    /// The number of probes sent up to the last one that was acknowledged.
    until_found: usize,
}

impl Path {
    fn of(carries: u16) -> Self {
        Path {
            carries,
            local: u16::MAX,
            loss: 0,
            random: Random::quiet(1),
        }
    }

    /// Runs the search at `now` until it requests no more probes.
    fn search(&mut self, mtu: &mut Mtu, now: Time) -> Search {
        let mut search = Search::default();
        while let Some(size) = mtu.next_probe(now, BULK_SENDER) {
            let before = mtu.size();
            mtu.on_probe_sent(size);
            assert_eq!(mtu.next_probe(now, BULK_SENDER), None, "one at a time");
            if size > self.local {
                search.local_refusals += 1;
                assert!(!mtu.on_local_refusal(now, size));
            } else {
                search.sent.push(size);
                if size > self.carries || self.random.next() % 100 < self.loss {
                    mtu.on_probe_lost(now, size);
                } else {
                    assert!(mtu.on_probe_acked(size));
                    search.until_found = search.sent.len();
                }
            }
            assert!(mtu.size() >= before && mtu.size() <= self.carries.max(BASE));
            assert!(mtu.refused.is_sorted_by(|a, b| a.size > b.size));
            assert!(mtu.refused.len() <= REFUSED_MAX, "{:?}", mtu.refused);
            assert!(
                search.sent.len() + search.local_refusals < 1_000,
                "the search does not end: {search:?}"
            );
        }
        search
    }
}

#[test]
fn base_and_minimum_mtu_match_protocol_limits() {
    assert_eq!(usize::from(BASE), crate::limits::DATAGRAM_MIN);
    assert_eq!(usize::from(FLOOR), crate::limits::DATAGRAM_FLOOR);
    assert!(COMMON_SIZES.is_sorted() && COMMON_SIZES[0] > BASE);
}

#[test]
fn common_mtus_are_found_with_few_probes() {
    // Columns: path MTU, size found, probes until it is found, total probes.
    let table = [
        (1_472, 1_472, 1, 5),
        (1_464, 1_462, 4, 6),
        (1_452, 1_452, 3, 6),
        (1_420, 1_420, 2, 6),
        (1_392, 1_392, 3, 6),
        (1_252, 1_252, 7, 10),
        (1_232, 1_232, 4, 10),
        (1_200, 1_200, 0, 7),
        (8_972, 8_972, 2, 6),
    ];
    for (carries, found, until_found, in_all) in table {
        let mut mtu = mtu_to(V4, 65_487);
        let search = Path::of(carries).search(&mut mtu, Time::ZERO);
        let numbers = (mtu.size(), search.until_found, search.sent.len());
        assert_eq!(
            numbers,
            (found, until_found, in_all),
            "{carries}: {search:?}"
        );
    }
}

#[test]
fn ethernet_interface_needs_only_one_probe() {
    let mut mtu = mtu_to(V4, 65_487);
    let mut path = Path::of(65_487);
    path.local = 1_472;
    let search = path.search(&mut mtu, Time::ZERO);
    assert_eq!(
        (mtu.size(), search.sent.as_slice()),
        (1_472, [1_472].as_slice())
    );
    assert_eq!(search.local_refusals, 2, "8,972 and 1,488");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(tier(500, 20_000)))]

    #[test]
    fn any_mtu_is_found_within_sixteen_bytes(
        carries in prop_oneof![1_200_u16..=1_600, 1_200_u16..=9_100, 1_200_u16..=65_487],
        v6: bool,
        loopback: bool,
    ) {
        let remote = if loopback { LO } else if v6 { V6 } else { V4 };
        let mut mtu = mtu_to(remote, 65_487);
        let search = Path::of(carries).search(&mut mtu, Time::ZERO);
        prop_assert!(mtu.size() <= carries && carries - mtu.size() < PRECISION, "{}", mtu.size());
        let most = if carries <= ETHERNET_V4 && !loopback { PROBES_ETHERNET } else { PROBES_MAX };
        prop_assert!(search.until_found <= most, "{search:?}");
    }

    #[test]
    fn interface_limit_is_found_without_lost_probes(local in 1_200_u16..=65_487, v6: bool) {
        let mut mtu = mtu_to(if v6 { V6 } else { V4 }, 65_487);
        let mut path = Path::of(u16::MAX);
        path.local = local;
        let search = path.search(&mut mtu, Time::ZERO);
        prop_assert!(mtu.size() <= local && local - mtu.size() < PRECISION);
        prop_assert_eq!(search.until_found, search.sent.len(), "every probe sent was acknowledged");
    }

    #[test]
    fn probes_never_exceed_negotiated_maximum(ceiling in 1_200_u16..=65_487, loopback: bool) {
        let mut mtu = mtu_to(if loopback { LO } else { V4 }, ceiling);
        let search = Path::of(u16::MAX).search(&mut mtu, Time::ZERO);
        prop_assert_eq!(mtu.size(), ceiling);
        prop_assert!(search.sent.iter().all(|size| *size <= ceiling));
    }

    /// Under any ACKs, losses and local refusals, the MTU stays between the base size and the
    /// negotiated maximum, and memory stays bounded.
    #[test]
    fn mtu_stays_within_bounds_for_any_input(
        ceiling in 1_200_u16..=65_487,
        ops in prop::collection::vec((0_u8..8, any::<u16>()), 1..600),
    ) {
        let mut mtu = mtu_to(V4, ceiling);
        let mut has_refused_base = false;
        for (step, (op, word)) in (0_u64..).zip(ops) {
            let (now, next) = (at(step * 100), PacketNumber::new(step));
            let probe = mtu.next_probe(now, BULK_SENDER);
            if let Some(size) = probe {
                mtu.on_probe_sent(size);
            }
            let size = probe.unwrap_or(1_200);
            match op {
                0 | 1 => drop(mtu.on_probe_lost(now, size)),
                2 => drop(mtu.on_probe_acked(size)),
                3 => {
                    let refused = if word % 2 == 0 { size } else { mtu.size() };
                    has_refused_base |= refused <= BASE;
                    mtu.on_local_refusal(now, refused);
                }
                4 => drop(mtu.on_acked(next, word.min(ceiling))),
                5 => mtu.on_sent(next, mtu.size()),
                _ => mtu.on_timeout(next),
            }
            if probe.is_some() {
                mtu.on_probe_lost(now, size);
            }
            // Only the local host's refusal of a small datagram may lower the size below the base.
            let least = if has_refused_base { FLOOR } else { BASE };
            prop_assert!((least..=ceiling.max(BASE)).contains(&mtu.size()));
            prop_assert!(mtu.refused.is_sorted_by(|a, b| a.size > b.size));
            prop_assert!(mtu.refused.last().is_none_or(|least| least.size > mtu.size()));
            prop_assert!(mtu.refused.len() <= REFUSED_MAX, "{:?}", mtu.refused);
        }
    }

    /// Random loss may end a search too early, but one of the later searches finds the MTU.
    #[test]
    fn random_loss_only_delays_the_search(
        carries in 1_200_u16..=65_487,
        loss in 0_u64..=30,
        seed: u64,
    ) {
        let mut mtu = mtu_to(V4, 65_487);
        let mut path = Path::of(carries);
        (path.loss, path.random) = (loss, Random::quiet(seed));
        let mut searches = 0;
        while carries - mtu.size() >= PRECISION {
            path.search(&mut mtu, at(searches * 600));
            searches += 1;
            prop_assert!(searches < 40, "{} of {carries}", mtu.size());
        }
    }
}

#[test]
fn smallest_failed_mtu_is_reprobed_every_ten_minutes() {
    let mut mtu = mtu_to(V4, 65_487);
    let mut path = Path::of(1_420);
    let search = path.search(&mut mtu, at(1));
    assert_eq!(search.sent, [1_472, 1_420, 1_452, 1_436, 1_436, 1_436]);
    let least = mtu.refused.last().expect("one was lost").size;
    let tries = search.sent.iter().filter(|size| **size == least).count();
    assert_eq!(tries, usize::from(TRIES_MAX));
    assert_eq!(path.search(&mut mtu, at(600)).sent, [0_u16; 0]);
    assert_eq!(path.search(&mut mtu, at(601)).sent, [least]);
    assert_eq!(path.search(&mut mtu, at(1_200)).sent, [0_u16; 0]);
    path.carries = 1_472;
    path.search(&mut mtu, at(1_201));
    assert_eq!(mtu.size(), 1_472, "a path that has grown is found");
}

#[test]
fn probe_needs_enough_queued_data_and_cwnd() {
    let mut mtu = mtu_to(V4, 65_487);
    let wants = |mtu: &Mtu, waiting, cwnd| {
        let sender = SenderState {
            waiting,
            cwnd,
            ..BULK_SENDER
        };
        mtu.next_probe(Time::ZERO, sender)
    };
    assert_eq!(
        wants(&mtu, 4 * 1_472 - 1, u64::MAX),
        None,
        "a short exchange"
    );
    assert_eq!(wants(&mtu, u64::MAX, 8 * 1_472 - 1), None, "a small window");
    assert_eq!(wants(&mtu, 4 * 1_472, 8 * 1_472), Some(1_472));
    let initial = crate::congestion::initial_window(BASE);
    assert_eq!(wants(&mtu, 4 * 1_472, initial), Some(1_472), "at the start");
    mtu.on_probe_sent(1_472);
    mtu.on_probe_acked(1_472);
    assert_eq!(wants(&mtu, u64::MAX, 8 * 8_972 - 1), None);
    assert_eq!(wants(&mtu, 4 * 8_972, 8 * 8_972), Some(8_972));
    let loopback = mtu_to(LO, 65_487);
    assert_eq!(wants(&loopback, 4 * 1_200 - 1, u64::MAX), None);
    assert_eq!(
        wants(&loopback, 4 * 1_200, 0),
        Some(LOOPBACK),
        "loopback needs no spare cwnd"
    );
}

/// The peer on loopback may be a relay that forwards to a network. Large datagrams are then
/// fragmented, and one lost fragment loses the whole datagram.
#[test]
fn largest_loopback_mtu_needs_low_rtt_and_large_cwnd() {
    let mut mtu = mtu_to(LO, 65_487);
    mtu.on_probe_sent(LOOPBACK);
    mtu.on_probe_acked(LOOPBACK);
    let far = SenderState {
        is_near: false,
        ..BULK_SENDER
    };
    let narrow = SenderState {
        cwnd: 4 * 65_487 - 1,
        ..BULK_SENDER
    };
    let probes = [far, narrow, BULK_SENDER].map(|sender| mtu.next_probe(Time::ZERO, sender));
    assert_eq!(probes, [None, None, Some(65_487)]);
}

#[test]
fn new_path_restarts_the_search() {
    let mut mtu = mtu_to(V4, 65_487);
    let mut path = Path::of(1_300);
    path.search(&mut mtu, at(1));
    mtu.on_new_path();
    assert_eq!(
        (mtu.size(), mtu.next_probe(at(1), BULK_SENDER)),
        (BASE, Some(1_472))
    );
    mtu.on_probe_sent(1_472);
    mtu.on_new_path();
    assert_eq!(
        mtu.next_probe(at(1), BULK_SENDER),
        Some(1_472),
        "the probe of the old path is forgotten"
    );
}

#[test]
fn late_ack_of_lost_probe_raises_mtu() {
    let mut mtu = mtu_to(V4, 1_472);
    mtu.on_probe_sent(1_472);
    mtu.on_probe_lost(at(1), 1_472);
    mtu.on_probe_sent(1_420);
    assert!(mtu.on_probe_acked(1_472));
    assert_eq!((mtu.size(), mtu.refused.len()), (1_472, 0));
    assert!(!mtu.on_probe_acked(1_420), "a smaller one changes nothing");
    mtu.on_probe_lost(at(2), 1_420);
    assert_eq!(
        (mtu.size(), mtu.next_probe(at(2), BULK_SENDER)),
        (1_472, None)
    );
}

#[test]
fn emsgsize_restarts_search_from_base_mtu() {
    let mut mtu = mtu_to(V4, 65_487);
    Path::of(9_000).search(&mut mtu, at(1));
    let size = mtu.size();
    assert!(mtu.on_local_refusal(at(2), size));
    assert_eq!((mtu.size(), mtu.black_holes()), (BASE, 0));
    assert!(
        !mtu.on_local_refusal(at(2), FLOOR),
        "below the floor nothing helps"
    );
    let mut path = Path::of(9_000);
    path.local = 1_400;
    let search = path.search(&mut mtu, at(2));
    assert!((1_385..=1_400).contains(&mtu.size()), "{}", mtu.size());
    assert!(search.sent.iter().all(|sent| *sent < size));
}
