//! ECN: the response to congestion marks, and paths that mishandle the ECN field.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use aqueduct::EcnState;
use aqueduct::Info;
use aqueduct::config::Config;
use aqueduct::protocol::congestion::Congestion;
use aqueduct::protocol::wire::{Ecn, Kind};
use aqueduct::sim::apps::{Ending, Transfer};
use aqueduct::sim::{Bottleneck, ConnectionKey, EcnFault, Fate, Link, Loss, Reorder, seeds};

use crate::sim::{Pair, ms, secs};

fn path() -> Link {
    Link::new()
        .rate_bits(20_000_000)
        .queue_bytes(200_000)
        .delay(ms(20))
}

fn config_with(congestion: Congestion) -> Config {
    Config::default().with_congestion(congestion)
}

/// Starts an upload whose connection stays open after the last byte.
fn begin(pair: &mut Pair, bytes: u64, config: Config) -> ConnectionKey {
    pair.listen(|| Transfer::sink().expecting(8).ending(Ending::Stay));
    let app = Transfer::send(bytes).label(8).ending(Ending::Stay);
    pair.sim.connect(pair.client, pair.server, config, app)
}

/// Runs an upload until all of it is acknowledged, and returns the sender's statistics.
fn upload(pair: &mut Pair, bytes: u64, config: Config) -> Info {
    let key = begin(pair, bytes, config);
    let done = pair.sim.run_until(secs(600), |sim| {
        let is_acked = sim.connection(key).is_some_and(|it| it.is_all_acked());
        sim.bytes_delivered() == bytes && sim.is_delivered(key) && is_acked
    });
    assert!(done, "{} bytes arrived", pair.sim.bytes_delivered());
    pair.sim.info(key).expect("the connection is open")
}

/// Returns a pair whose uplink marks packets when more than one bandwidth-delay product is queued.
fn pair_with_marking_queue(seed: u64) -> Pair {
    let mut pair = Pair::new(seed, Link::new().delay(ms(20)));
    let queue = Bottleneck::new()
        .rate_bits(20_000_000)
        .queue_bytes(1_000_000)
        .mark_above(100_000);
    let queue = pair.sim.add_bottleneck(queue);
    let (client, server) = (pair.client, pair.server);
    pair.sim
        .change_link(client, server, |link| link.through(queue));
    pair
}

/// With a queue that marks instead of dropping, the link is filled without any retransmission.
#[test]
fn flow_saturates_ecn_marking_link_without_retransmissions() {
    for congestion in [Congestion::NewReno, Congestion::Cubic] {
        let mut pair = pair_with_marking_queue(1);
        let begin = pair.sim.now();
        let info = upload(&mut pair, 20_000_000, config_with(congestion.clone()));
        let took = pair.sim.now() - begin;
        println!(
            "{congestion:?}: 20 MB in {took:?}, {} packets marked of {}",
            info.packets_marked, info.packets_sent
        );
        assert_eq!(info.ecn, EcnState::Capable);
        assert_eq!((info.packets_lost, info.packets_retransmitted), (0, 0));
        assert!(info.packets_marked > 0);
        // 20 MB take 8 s at the link rate, plus slow start and header overhead.
        assert!(took < ms(8_800), "{took:?}");
    }
}

/// When every packet is marked, the window is halved once per RTT. Marks on packets that were sent
/// before the last reduction are ignored.
#[test]
fn ecn_marks_reduce_window_once_per_rtt() {
    let mut pair = Pair::new(2, Link::new().delay(ms(50)));
    let config = config_with(Congestion::NewReno).with_send_buffer(8 << 20);
    let key = begin(&mut pair, 50_000_000, config);
    // By now slow start has grown cwnd, but the 256 KiB receive window does not limit it yet.
    pair.sim.run_for(ms(400));
    let before = pair.sim.info(key).expect("open");
    assert_eq!(before.ecn, EcnState::Capable);
    assert_eq!(before.packets_marked, 0);
    pair.sim
        .filter(pair.client, pair.server, |passing| match passing.ecn {
            Some(_) => Fate::Remark(Some(Ecn::Ce)),
            None => Fate::Pass,
        });
    let mut reductions = Vec::new();
    let mut ssthresh = before.ssthresh;
    // The first marked packet is acknowledged one RTT from now.
    for _ in 0..800 {
        pair.sim.run_for(ms(1));
        let info = pair.sim.info(key).expect("open");
        if info.ssthresh != ssthresh {
            reductions.push((pair.sim.now(), ssthresh.min(before.cwnd * 2), info.ssthresh));
            ssthresh = info.ssthresh;
        }
    }
    let after = pair.sim.info(key).expect("open");
    println!(
        "{} packets marked: {reductions:?}, from {} bytes",
        after.packets_marked, before.cwnd
    );
    assert!(after.packets_marked > 100);
    // The window cannot shrink below two datagrams, so later reductions are not visible.
    assert!((5..=8).contains(&reductions.len()), "{reductions:?}");
    for pair in reductions.windows(2) {
        let apart = pair[1].0 - pair[0].0;
        assert!(apart >= ms(100), "two reductions within {apart:?}");
    }
    assert_eq!((after.packets_lost, after.packets_retransmitted), (0, 0));
}

/// The receiver counts each packet that the link marked exactly once.
#[test]
fn every_ecn_mark_is_counted_once() {
    for seed in seeds(1, 4) {
        let mut pair = Pair::new(seed, path().duplicate(0.05, 2));
        let (client, server) = (pair.client, pair.server);
        pair.sim.change_link(client, server, |link| link.mark(0.01));
        let info = upload(&mut pair, 3_000_000, config_with(Congestion::NewReno));
        let marked = pair.sim.link_stats(client, server).marked;
        println!(
            "seed {seed}: {marked} marks, {} counted",
            info.packets_marked
        );
        assert!(info.packets_marked > 0);
        // The link marks a datagram before duplicating it. Marked packets that are lost are not
        // counted.
        assert!(info.packets_marked <= marked && marked <= info.packets_marked + info.packets_lost);
        assert_eq!(info.ecn, EcnState::Capable);
    }
}

/// Loss, duplication and reordering must not disable ECN (quic-go #4088, neqo #2741).
#[test]
fn loss_and_reordering_do_not_disable_ecn() {
    let bad = path()
        .loss(Loss::random(0.05))
        .reorder(0.05, Reorder::Delay(ms(30)))
        .reordering_jitter(ms(8))
        .duplicate(0.05, 3)
        .mark(0.01);
    for seed in seeds(1, 20) {
        let mut pair = Pair::new(seed, bad.clone());
        let info = upload(&mut pair, 1_000_000, config_with(Congestion::NewReno));
        assert_eq!(info.ecn, EcnState::Capable, "seed {seed}");
    }
}

/// A five-second outage must not be mistaken for a path that drops ECN-capable packets.
#[test]
fn outage_does_not_disable_ecn() {
    let mut pair = Pair::new(3, path());
    let (client, server) = (pair.client, pair.server);
    pair.sim
        .after(secs(1), move |sim| sim.partition(client, server));
    pair.sim.after(secs(6), move |sim| sim.heal(client, server));
    let info = upload(&mut pair, 10_000_000, config_with(Congestion::NewReno));
    assert_eq!(info.ecn, EcnState::Capable);
}

/// Applies each kind of ECN fault, from the start or in mid-transfer. The transfer continues
/// without ECN, almost as fast as on a correct path.
#[test]
fn faulty_ecn_path_disables_ecn() {
    let clean = {
        let mut pair = Pair::new(4, path());
        let begin = pair.sim.now();
        upload(&mut pair, 5_000_000, config_with(Congestion::NewReno));
        pair.sim.now() - begin
    };
    for fault in [
        EcnFault::Bleach,
        EcnFault::Ect1,
        EcnFault::Ce,
        EcnFault::Drop,
    ] {
        for from in [ms(0), ms(700)] {
            let mut pair = Pair::new(4, path());
            let (client, server) = (pair.client, pair.server);
            pair.sim.after(from, move |sim| {
                sim.change_link(client, server, |link| link.ecn(fault));
            });
            let begin = pair.sim.now();
            let info = upload(&mut pair, 5_000_000, config_with(Congestion::NewReno));
            let took = pair.sim.now() - begin;
            println!(
                "{fault:?} from {from:?} on: {:?} after {took:?}, without fault {clean:?}",
                info.ecn
            );
            // Marking every packet from mid-transfer on looks like real congestion at first.
            if fault != EcnFault::Ce || from == ms(0) {
                assert_eq!(info.ecn, EcnState::Failed, "{fault:?} from {from:?} on");
                assert!(
                    took < clean + secs(2),
                    "{fault:?}: {took:?} after {clean:?}"
                );
            }
        }
    }
}

/// The path drops the first packets because they are ECN-capable. The probe sent after the timeout
/// is not ECN-capable, so it gets through.
#[test]
fn path_that_drops_ecn_packets_costs_one_timeout() {
    let mut pair = Pair::new(5, path().ecn(EcnFault::Drop));
    let took = pair.upload_with(Congestion::NewReno, 1_000, secs(20));
    println!("1 kB over a path that drops marked packets: {took:?}");
    assert!(took < secs(1), "{took:?}");
}

/// ECN validation starts again when the connection moves to a new path.
#[test]
fn ecn_is_revalidated_on_new_path() {
    let mut pair = Pair::new(6, path().ecn(EcnFault::Bleach));
    let (client, server) = (pair.client, pair.server);
    pair.sim
        .listen(server, config_with(Congestion::NewReno), || {
            Transfer::send(6_000_000).label(8).ending(Ending::Stay)
        });
    let app = Transfer::sink().expecting(8).ending(Ending::Stay);
    let key = pair
        .sim
        .connect(client, server, config_with(Congestion::NewReno), app);
    pair.sim.run_for(ms(800));
    let sender = pair.peer(key);
    assert_eq!(pair.sim.info(sender).expect("open").ecn, EcnState::Failed);
    let elsewhere = "10.9.9.9:999".parse().expect("an address");
    pair.sim.rebind_to(client, elsewhere);
    for (from, to) in [(client, server), (server, client)] {
        pair.sim
            .change_link(from, to, |link| link.ecn(EcnFault::None));
    }
    // The client only receives, so it must write to reveal its new address.
    pair.sim.with(key, |io| io.write(b"here"));
    let done = pair
        .sim
        .run_until(secs(60), |sim| sim.report(key).read == 6_000_000);
    assert!(done, "{:?}", pair.sim.report(key));
    assert_eq!(pair.sim.info(sender).expect("open").ecn, EcnState::Capable);
}

/// Packets are sent as ECN-capable (ECT) only if the congestion controller responds to ECN marks.
#[test]
fn only_ecn_aware_controllers_send_ect() {
    for (congestion, marks) in [
        (Congestion::NewReno, true),
        (Congestion::Cubic, true),
        (Congestion::Bbr, false),
        // On this path, `Auto` selects BBR.
        (Congestion::Auto, false),
    ] {
        let mut pair = Pair::new(7, path());
        let marked = Rc::new(Cell::new(0));
        let count = Rc::clone(&marked);
        pair.sim.filter(pair.client, pair.server, move |passing| {
            if passing.ecn.is_some() {
                let packet = passing.packet().expect("whole");
                assert_eq!(passing.ecn, Some(Ecn::Ect0));
                assert!(packet.kind().is_numbered(), "{:?} is marked", packet.kind());
                assert_ne!(packet.kind(), Kind::Path);
                count.set(count.get() + 1);
            }
            Fate::Pass
        });
        let info = upload(&mut pair, 500_000, config_with(congestion.clone()));
        assert_eq!(marked.get() > 0, marks, "{congestion:?}");
        let state = if marks {
            EcnState::Capable
        } else {
            EcnState::Off
        };
        assert_eq!(info.ecn, state, "{congestion:?}");
    }
}

/// On a low-RTT path, the default controller selects CUBIC and enables ECN from then on.
#[test]
fn default_controller_uses_ecn_at_low_rtt() {
    let mut pair = Pair::new(8, path().delay(Duration::from_micros(300)));
    let info = upload(&mut pair, 500_000, Config::default());
    assert_eq!((info.congestion, info.ecn), ("CUBIC", EcnState::Capable));
}

/// A middlebox starts to mark every packet in mid-transfer. The sender treats that as congestion
/// until it has spent 30 RTTs at the minimum window. It then disables ECN, and its rate recovers.
#[test]
fn transfer_recovers_when_middlebox_marks_every_packet() {
    for congestion in [Congestion::NewReno, Congestion::Cubic] {
        let mut pair = Pair::new(5, path());
        let key = begin(&mut pair, 1 << 40, config_with(congestion.clone()));
        pair.sim.run_for(secs(2));
        pair.sim
            .filter(pair.client, pair.server, |passing| match passing.ecn {
                Some(_) => Fate::Remark(Some(Ecn::Ce)),
                None => Fate::Pass,
            });
        let since = pair.sim.now();
        let has_failed = |sim: &aqueduct::sim::Sim| {
            sim.info(key)
                .is_some_and(|info| info.ecn == EcnState::Failed)
        };
        assert!(pair.sim.run_until(secs(10), has_failed), "ECN is disabled");
        let took = pair.sim.now() - since;
        let before = pair.sim.bytes_delivered();
        pair.sim.run_for(secs(10));
        let rate = (pair.sim.bytes_delivered() - before) * 8 / 10;
        println!("{congestion:?}: {took:?}, then {rate} bit/s");
        assert!(took > ms(40 * 20), "ECN was disabled too early");
        assert!(rate > 10_000_000, "{rate}");
    }
}
