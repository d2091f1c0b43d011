//! Switches between UDP and TCP in virtual time.

mod firewalled;

use std::time::Duration;

use aqueduct::sim::{Link, TcpFault};
use aqueduct::{CloseReason, Config, TcpMode, Transport};
use aqueduct_secure::{PrivateKey, Security};
use aqueduct_testkit::random::Random;
use aqueduct_testkit::tier;

use self::firewalled::{CLIENT, Filter, Pair, RTT, SERVER};

const PASS: [Filter; 2] = [Filter::Pass; 2];
const DROP: [Filter; 2] = [Filter::Drop; 2];

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

fn fallback() -> Config {
    Config::new().with_tcp(TcpMode::Fallback)
}

/// Returns an open connection whose sides each write `rates` bytes per 10 ms.
fn flowing(config: Config, rates: [usize; 2]) -> Pair {
    let mut pair = Pair::new(config);
    pair.rates = rates;
    pair.run_for(seconds(2));
    pair
}

#[test]
fn working_udp_opens_no_link() {
    let mut pair = flowing(fallback(), [50, 50]);
    pair.run_for(seconds(120));
    assert_eq!(
        (pair.links_opened(), pair.transports()),
        (0, [Transport::Udp; 2])
    );
}

#[test]
fn fallback_adds_no_packet_on_working_udp() {
    let [off, on] = [Config::new(), fallback()].map(|config| {
        let mut pair = flowing(config, [50, 50]);
        // Idle, then with closed windows, then busy.
        for (rate, is_reading) in [(0, true), (2_000, false), (50, true)] {
            (pair.rates, pair.is_reading) = ([rate; 2], is_reading);
            pair.run_for(seconds(10));
        }
        pair.assert_all_delivered();
        (
            pair.sim.trace().count(),
            pair.sent.each_ref().map(|it| it.bytes.get()),
            pair.links_opened(),
        )
    });
    assert_eq!(on, off);
}

#[test]
fn resumed_client_stays_on_udp() {
    for pause in [3, 20] {
        let mut pair = flowing(fallback(), [0, 50]);
        pair.rates = [0; 2];
        pair.sim.pause(pair.hosts[CLIENT], seconds(pause));
        pair.run_for(seconds(pause));
        pair.assert_all_delivered();
        assert_eq!(pair.switches, 0, "{pause} s");
    }
}

#[test]
fn answers_to_checks_stay_within_threefold() {
    for tcp in [TcpFault::None, TcpFault::Stall] {
        let mut pair = Pair::new(fallback());
        pair.udp = DROP;
        pair.run_for(seconds(1));
        pair.udp = [Filter::Drop, Filter::Pass];
        pair.run_until(|it| it.checks() == 1);
        // The check arrives, and no challenge does.
        let before = pair.sent[SERVER].bytes.get();
        (pair.udp, pair.tcp) = (DROP, tcp);
        pair.run_for(seconds(10));
        let sent = pair.sent[SERVER].bytes.get() - before;
        assert!((1_200..=3 * 1_200).contains(&sent), "{tcp:?}: {sent}");
    }
}

#[test]
fn connect_waits_a_quarter_second_for_udp() {
    let head_starts = [
        (Filter::Drop, Duration::from_millis(250)),
        (Filter::Reject, RTT),
    ];
    for (filter, head_start) in head_starts {
        let mut pair = Pair::new(fallback());
        pair.udp = [filter; 2];
        let took = pair.run_until(|it| it.end(CLIENT).is_open());
        assert_eq!(
            (took, pair.end(CLIENT).transport()),
            (head_start + 2 * RTT, Transport::Tcp)
        );
    }
}

/// Returns a plaintext configuration, and secure ones with and without the fast handshake.
fn handshakes() -> [Config; 3] {
    let key = PrivateKey::generate().expect("randomness");
    let secure = fallback().with_security(Security::new(&key, [key.public_key()]));
    [
        fallback(),
        secure.clone(),
        secure.with_fast_handshake(false),
    ]
}

#[test]
fn stalled_handshake_continues_over_tcp() {
    let (syn, pass) = (Filter::PassSyn, Filter::Pass);
    for (index, config) in handshakes().into_iter().enumerate() {
        for udp in [[syn, syn], [syn, pass], [pass, syn]] {
            for rates in [[500, 0], [0, 500]] {
                let mut pair = Pair::new(config.clone());
                (pair.udp, pair.rates) = (udp, rates);
                pair.run_for(seconds(3));
                let case = format!("{index}, {udp:?}, {rates:?}");
                assert_eq!(pair.transports(), [Transport::Tcp; 2], "{case}");
                pair.assert_all_delivered();
                assert_eq!((pair.links_opened(), pair.switches), (1, 1), "{case}");
            }
        }
    }
}

#[test]
fn handshake_survives_a_block_at_any_time() {
    let (drop, pass) = (Filter::Drop, Filter::Pass);
    for config in handshakes() {
        for udp in [DROP, [drop, pass], [pass, drop]] {
            // UDP may return while the handshake is moving, or be the only way.
            let ends = [1_400, 1_560, 1_640, 1_720, 5_000]
                .map(|end| [(end, TcpFault::None), (end, TcpFault::Stall)]);
            for (end, tcp) in ends.into_iter().flatten().step_by(tier(3, 1)) {
                for start in (40..=240).step_by(tier(80, 20)) {
                    let mut pair = Pair::new(config.clone());
                    (pair.rates, pair.tcp) = ([100; 2], tcp);
                    pair.run_for(Duration::from_millis(start));
                    pair.udp = udp;
                    pair.run_for(Duration::from_millis(end - start));
                    pair.udp = PASS;
                    pair.run_for(seconds(4));
                    println!("{udp:?} from {start} to {end} ms, TCP {tcp:?}");
                    pair.assert_all_delivered();
                }
            }
        }
    }
}

#[test]
fn refused_udp_and_silent_tcp_fail_soon() {
    let mut pair = Pair::new(fallback());
    (pair.udp, pair.tcp) = ([Filter::Reject; 2], TcpFault::Stall);
    assert!(pair.run_until(|it| it.end(CLIENT).is_failed()) < seconds(3));
    assert_eq!(pair.take_error(CLIENT), Some(CloseReason::Refused));
}

#[test]
fn cut_udp_pauses_the_stream_briefly() {
    let one_way =
        |at, filter| [CLIENT, SERVER].map(|it| if it == at { filter } else { Filter::Pass });
    let cuts = [Filter::Drop, Filter::Reject].map(|it| [[it; 2], one_way(0, it), one_way(1, it)]);
    for udp in cuts.into_iter().flatten() {
        // A client that only receives must first notice that the data has stopped.
        for (rates, limit) in [([200, 0], 2), ([200, 200], 2), ([0, 200], 4)] {
            let mut pair = flowing(fallback(), rates);
            pair.udp = udp;
            let took = pair.run_until(|it| it.transports() == [Transport::Tcp; 2]);
            assert!(took < seconds(limit), "{udp:?}, {rates:?}: {took:?}");
            pair.run_for(seconds(25));
            pair.assert_all_delivered();
            assert_eq!(
                (pair.switches, pair.links_opened()),
                (1, 1),
                "{udp:?}, {rates:?}"
            );
        }
    }
}

#[test]
fn idle_client_outlasts_rejected_server_packets() {
    let mut pair = flowing(fallback(), [0, 0]);
    (pair.udp, pair.rates) = ([Filter::Reject; 2], [0, 100]);
    pair.run_for(seconds(30));
    pair.assert_all_delivered();
}

#[test]
fn returns_to_udp_within_sixteen_seconds() {
    for (rates, blocked) in [[0, 0], [200, 0], [0, 200]].into_iter().zip([600, 3, 21]) {
        let mut pair = Pair::new(fallback());
        (pair.udp, pair.rates) = (DROP, rates);
        pair.run_for(seconds(blocked));
        // An idle stream rarely checks UDP, but does so once it is used again.
        (pair.udp, pair.rates) = (PASS, if rates == [0, 0] { [1, 0] } else { rates });
        let took = pair.run_until(|it| it.transports() == [Transport::Udp; 2]);
        assert!(took < seconds(16), "{rates:?}: {took:?}");
        pair.run_for(seconds(25));
        pair.assert_all_delivered();
        assert!(!pair.has_link() && pair.links_opened() == 1);
    }
}

#[test]
fn relapsing_udp_is_tried_ever_less() {
    let mut pair = flowing(fallback(), [10, 0]);
    let mut stays = Vec::new();
    for _ in 0..8 {
        pair.udp = DROP;
        pair.run_until(|it| it.transports() == [Transport::Tcp; 2]);
        pair.udp = PASS;
        stays.push(
            pair.run_until(|it| it.transports() == [Transport::Udp; 2])
                .as_secs()
                / 10,
        );
    }
    assert_eq!(stays, [1, 2, 4, 8, 16, 32, 60, 60]);
    pair.assert_all_delivered();
}

#[test]
fn stalled_tcp_causes_no_retransmission() {
    let mut pair = flowing(Config::new().with_tcp(TcpMode::Only), [2_000, 2_000]);
    for stall in [1, 3, 6] {
        pair.tcp = TcpFault::Stall;
        pair.run_for(seconds(stall));
        pair.tcp = TcpFault::None;
        pair.run_for(seconds(5));
    }
    pair.assert_all_delivered();
    for info in pair.infos() {
        assert_eq!((info.bytes_retransmitted, info.repair_bytes_sent), (0, 0));
        assert_eq!(info.limited_by_pacing, Duration::ZERO);
    }
    assert_eq!(
        (
            pair.links_opened(),
            pair.sent[CLIENT].bytes.get() + pair.sent[SERVER].bytes.get()
        ),
        (1, 0)
    );
}

#[test]
fn long_tcp_outage_ends_with_a_new_link() {
    let mut pair = flowing(Config::new().with_tcp(TcpMode::Only), [10, 10]);
    pair.tcp = TcpFault::Stall;
    pair.run_for(seconds(7));
    assert_eq!(pair.links_opened(), 1);
    pair.run_for(seconds(300));
    pair.tcp = TcpFault::None;
    pair.run_for(seconds(5));
    pair.assert_all_delivered();
    assert!(pair.links_opened() < 100, "{}", pair.links_opened());
}

#[test]
fn closed_link_and_refusals_end_both_sides() {
    for survivor in [CLIENT, SERVER] {
        let mut pair = flowing(Config::new().with_tcp(TcpMode::Only), [0, 0]);
        pair.sim.kill(pair.hosts[1 - survivor]);
        pair.run_for(seconds(5));
        assert!(!pair.end(survivor).is_failed());
        pair.run_for(seconds(6));
        assert_eq!(pair.take_error(survivor), Some(CloseReason::Gone));
    }
}

#[test]
fn resets_are_tolerated_for_thirty_seconds() {
    for mode in [TcpMode::Only, TcpMode::Fallback] {
        let config = (Config::new().with_tcp(mode)).with_user_timeout(Some(seconds(100)));
        let chosen = config.clone().with_unreachable_timeout(seconds(60));
        for (config, timeout) in [(config, 30), (chosen, 60)] {
            let mut pair = Pair::new(config);
            (pair.udp, pair.rates) = (DROP, [10, 10]);
            pair.run_for(seconds(2));
            pair.tcp = TcpFault::Reset;
            pair.run_for(seconds(timeout - 5));
            pair.tcp = TcpFault::None;
            pair.run_for(seconds(5));
            pair.assert_all_delivered();

            // An idle stream does not wait forever for a peer that was killed.
            pair.tcp = TcpFault::Reset;
            let took = pair.run_until(|it| it.end(CLIENT).is_failed());
            assert!((timeout..timeout + 5).contains(&took.as_secs()), "{took:?}");
            pair.run_for(seconds(21));
            assert_eq!(pair.take_error(CLIENT), Some(CloseReason::Gone));
            assert_eq!(pair.take_error(SERVER), Some(CloseReason::Gone));
        }
    }
}

#[test]
fn silence_between_resets_does_not_count() {
    let only = Config::new().with_tcp(TcpMode::Only);
    let mut pair = flowing(only.with_unreachable_timeout(seconds(6)), [10, 10]);
    for (fault, time) in [
        (TcpFault::Reset, 2),
        (TcpFault::Stall, 10),
        (TcpFault::Reset, 4),
    ] {
        pair.tcp = fault;
        pair.run_for(seconds(time));
    }
    pair.tcp = TcpFault::None;
    pair.run_for(seconds(5));
    pair.assert_all_delivered();
}

#[test]
fn udp_that_drops_only_data_is_left() {
    let (small, pass) = (Filter::DropLarge, Filter::Pass);
    let cases = [
        ([small, small], [500, 0]),
        ([small, small], [0, 500]),
        ([small, small], [500, 500]),
        ([pass, small], [500, 0]),
        ([small, pass], [0, 500]),
    ];
    let key = PrivateKey::generate().expect("randomness");
    let secure = fallback().with_security(Security::new(&key, [key.public_key()]));
    let cases = cases.map(|case| [(fallback(), case), (secure.clone(), case)]);
    for (config, (udp, rates)) in cases.into_iter().flatten() {
        let mut pair = flowing(config, rates);
        pair.udp = udp;
        pair.run_for(seconds(4));
        assert_eq!(pair.transports(), [Transport::Tcp; 2], "{udp:?}, {rates:?}");
        pair.run_for(seconds(25));
        pair.assert_all_delivered();
        assert_eq!(pair.switches, 1, "{udp:?}, {rates:?}");
    }
}

/// The client's small datagrams overtake the PROBE on its new link.
#[test]
fn stalled_stream_moves_to_a_slower_link() {
    for config in handshakes() {
        let mut pair = flowing(config, [10, 500]);
        pair.udp = [Filter::DropLarge, Filter::Pass];
        for _ in 0..40 {
            for (tcp, millis) in [(TcpFault::Stall, 90), (TcpFault::None, 10)] {
                pair.tcp = tcp;
                pair.run_for(Duration::from_millis(millis));
            }
        }
        assert_eq!(pair.transports(), [Transport::Tcp; 2]);
        pair.assert_all_delivered();
        assert_eq!((pair.links_opened(), pair.switches), (1, 1));
    }
}

/// A server follows its client only after a probe timeout, which starts at three handshake RTTs.
#[test]
fn client_keeps_its_link_until_a_slow_server_follows() {
    for millis in (100..=1_500).step_by(tier(700, 50)) {
        let slow = Duration::from_millis(millis);
        for later in [RTT / 2, slow] {
            let mut pair = Pair::new(fallback());
            let [client, server] = pair.hosts;
            pair.sim.link(client, server, Link::new().delay(slow));
            pair.run_for(seconds(3));
            pair.sim.link(client, server, Link::new().delay(later));
            (pair.udp, pair.rates) = ([Filter::DropLarge; 2], [500, 0]);
            // The stall alone takes eight probe timeouts.
            pair.run_for(seconds(40).max(slow * 80));
            let outcome = (pair.transports(), pair.switches);
            assert_eq!(
                outcome,
                ([Transport::Tcp; 2], 1),
                "{slow:?}, then {later:?}"
            );
            pair.assert_all_delivered();
        }
    }
}

#[test]
fn lost_check_delays_the_return_little() {
    for lost in 0..3 {
        let mut pair = Pair::new(fallback());
        (pair.udp, pair.rates) = (DROP, [10, 0]);
        // UDP returns just after a check, and later loses one.
        pair.run_until(|it| it.checks() == 5);
        let mut took = Duration::ZERO;
        for check in 0..=lost {
            let sent = pair.checks();
            pair.udp = if check == lost { DROP } else { PASS };
            took += pair.run_until(|it| it.checks() > sent) + RTT;
            pair.run_for(RTT);
        }
        pair.udp = PASS;
        took += pair.run_until(|it| it.transports() == [Transport::Udp; 2]);
        assert!(took < seconds(16), "check {lost}: {took:?}");
    }
}

#[test]
fn idle_stream_checks_udp_rarely() {
    let mut pair = Pair::new(fallback());
    pair.udp = DROP;
    pair.run_for(seconds(1));
    pair.sim.run_for(seconds(3_600));
    assert!((6..=12).contains(&pair.checks()), "{}", pair.checks());
    pair.udp = PASS;
    let took = pair.run_until(|it| it.transports() == [Transport::Udp; 2]);
    assert!(took < seconds(605), "{took:?}");
}

#[test]
fn checks_of_udp_spare_the_idle_timeout() {
    let mut pair = Pair::new(fallback().with_idle_timeout(Some(seconds(30))));
    pair.udp = DROP;
    pair.run_for(seconds(45));
    assert!(matches!(
        pair.take_error(SERVER),
        Some(CloseReason::Idle { .. })
    ));
}

#[test]
fn random_blocks_lose_no_byte() {
    for seed in 0..tier(5, 150) {
        println!("seed {seed}");
        let mut random = Random::new(seed);
        let config = fallback().with_unreachable_timeout(seconds(3_600));
        let mut pair = flowing(config, [0; 2].map(|_| random.below(3) * 30));
        for _ in 0..40 {
            let mut draw =
                || [Filter::Pass, Filter::Pass, Filter::Drop, Filter::Reject][random.below(4)];
            pair.udp = [draw(), draw()];
            pair.tcp = match draw() {
                Filter::Drop => TcpFault::Stall,
                Filter::Reject => TcpFault::Reset,
                _ => TcpFault::None,
            };
            pair.run_for(Duration::from_millis(1 << random.below(15)));
        }
        (pair.udp, pair.tcp) = [(PASS, TcpFault::Stall), (DROP, TcpFault::None)][random.below(2)];
        pair.run_for(seconds(75));
        pair.assert_all_delivered();
    }
}

/// The stall must not inflate the server's probe timeout, which spaces its address changes.
#[test]
fn server_leaves_a_closed_link_despite_earlier_stall() {
    let mut pair = flowing(Config::new().with_tcp(TcpMode::Only), [0, 50]);
    (pair.rates, pair.tcp) = ([0; 2], TcpFault::Stall);
    pair.run_for(seconds(7));
    pair.tcp = TcpFault::None;
    pair.run_for(RTT * 2);
    assert!(pair.infos()[SERVER].srtt < Some(RTT * 2));
    for _ in 0..2 {
        pair.tcp = TcpFault::Reset;
        pair.run_for(RTT / 8);
        pair.tcp = TcpFault::None;
        pair.run_for(RTT * 6);
    }
    pair.rates = [0, 50];
    pair.run_for(RTT);
    pair.assert_all_delivered();
}

/// After a move, the server has no RTT sample, so each UDP trial occupies it for a second.
#[test]
fn one_way_udp_trials_do_not_delay_a_link() {
    let times = [0, 10, 50, 100, 200, 500].map(|millis| {
        [[Filter::Pass, Filter::Drop], [Filter::Drop, Filter::Pass]].map(|one_way| {
            let mut pair = flowing(fallback(), [10, 0]);
            pair.udp = DROP;
            pair.run_until(|it| it.transports() == [Transport::Tcp; 2]);
            (pair.udp, pair.tcp) = (PASS, TcpFault::Stall);
            pair.run_until(|it| it.transports() == [Transport::Udp; 2]);
            pair.run_for(Duration::from_millis(millis));
            (pair.udp, pair.tcp) = (one_way, TcpFault::None);
            let took = pair.run_until(|it| it.transports() == [Transport::Tcp; 2]);
            pair.assert_all_delivered();
            took
        })
    });
    println!("{times:?}");
    assert!(times.as_flattened().iter().all(|it| *it < seconds(4)));
}
