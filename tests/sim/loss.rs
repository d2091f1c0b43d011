//! Packet loss: all data arrives, and recovery takes no longer than expected.

use std::cell::RefCell;
use std::fmt::Write;
use std::rc::Rc;
use std::time::Duration;

use aqueduct::config::Config;
use aqueduct::protocol::congestion::Congestion;
use aqueduct::protocol::wire::{Body, Kind};
use aqueduct::sim::{Fate, Link, Loss, apps, seeds};
use aqueduct_testkit::cases;

use crate::sim::scripts::runner;
use crate::sim::{Pair, ms, secs};

fn path() -> Link {
    Link::new()
        .rate_bits(20_000_000)
        .queue_bytes(100_000)
        .delay(ms(20))
}

#[test]
fn transfer_survives_up_to_50_percent_loss() {
    for (seed, loss) in seeds(1, 5).zip([0.001, 0.01, 0.05, 0.2, 0.5].into_iter().cycle()) {
        let bytes = if loss > 0.1 { 100_000 } else { 500_000 };
        Pair::new(seed, path().loss(Loss::random(loss))).upload(bytes, secs(1_800));
    }
}

#[test]
fn transfer_survives_burst_loss() {
    for (seed, length) in seeds(1, 3).zip([5.0, 50.0, 200.0].into_iter().cycle()) {
        let mut pair = Pair::new(seed, path().loss(Loss::bursts(0.1, length)));
        let no_user_timeout = || Config::default().with_user_timeout(None);
        pair.sim
            .listen(pair.server, no_user_timeout(), apps::Transfer::sink);
        let app = apps::Transfer::send(300_000);
        let key = pair
            .sim
            .connect(pair.client, pair.server, no_user_timeout(), app);
        pair.run_to_close(key, secs(7_200));
        assert!(pair.sim.is_delivered(key));
    }
}

/// Losing any single DATA packet of a transfer costs at most one probe timeout plus one RTT.
#[test]
fn any_single_loss_adds_little_delay() {
    let clean = transfer_without(None);
    let mut worst = ms(0);
    for nth in 0..40 {
        let took = transfer_without(Some(nth));
        worst = worst.max(took.saturating_sub(clean));
    }
    println!("clean {clean:?}, worst with one loss {worst:?} more");
    assert!(worst < ms(200), "{worst:?} more than {clean:?}");
}

/// Returns the duration of a transfer whose `nth` DATA packet is lost.
fn transfer_without(nth: Option<u64>) -> std::time::Duration {
    let mut pair = Pair::new(1, path());
    let mut seen = 0;
    pair.sim.filter(pair.client, pair.server, move |passing| {
        if !passing
            .packet()
            .is_some_and(|packet| packet.kind() == Kind::Data)
        {
            return Fate::Pass;
        }
        seen += 1;
        if nth == Some(seen - 1) {
            Fate::Drop
        } else {
            Fate::Pass
        }
    });
    pair.upload(50_000, secs(30))
}

/// The first three transmissions of one stream offset are lost.
#[test]
fn lost_retransmission_is_recovered_without_timeout() {
    let mut pair = Pair::new(2, path());
    let mut dropped = 0;
    pair.sim.filter(pair.client, pair.server, move |passing| {
        let Some(Body::Data(data)) = passing.packet().map(|packet| packet.body) else {
            return Fate::Pass;
        };
        let covers = data.offset.get() <= 40_000 && data.offset.get() + 1_400 > 40_000;
        if covers && !data.payload.is_empty() && dropped < 3 {
            dropped += 1;
            return Fate::Drop;
        }
        Fate::Pass
    });
    let took = pair.upload(400_000, secs(30));
    // Allows for three window reductions in slow start, but not for a probe timeout.
    assert!(took < ms(1_400), "{took:?}");
}

/// Lost ACKs cost little time and cause no retransmissions. The test compares totals over many
/// seeds, because even without ACK loss the overshoot of slow start varies by 150 kB between seeds.
#[test]
fn ack_loss_adds_little_time_or_traffic() {
    for congestion in [Congestion::Cubic, Congestion::Bbr] {
        let (clean, needed) = forty_uploads(&congestion, 0.0);
        for loss in cases([0.3, 0.5]) {
            let (lossy, bytes) = forty_uploads(&congestion, loss);
            println!(
                "{congestion:?}: clean {clean:?}, {needed} bytes; without {loss} of the acknowledgements {lossy:?}, {bytes} bytes"
            );
            assert!(
                lossy.as_secs_f64() < clean.as_secs_f64() / 0.85,
                "{lossy:?} for {clean:?}"
            );
            assert!(bytes < needed * 102 / 100, "{bytes} bytes for {needed}");
            assert!(bytes < 40 * 2_300_000, "{bytes} bytes");
        }
    }
}

/// Runs forty uploads of 2 MB with this ACK loss rate, and returns their total time and bytes sent.
fn forty_uploads(congestion: &Congestion, loss: f64) -> (Duration, u64) {
    let (mut took, mut bytes) = (Duration::ZERO, 0);
    for seed in seeds(1, 40) {
        let mut pair = Pair::new(seed, path());
        let (client, server) = (pair.client, pair.server);
        // Start the loss after the handshake.
        pair.sim.after(ms(100), move |sim| {
            sim.change_link(server, client, |link| link.loss(Loss::random(loss)));
        });
        took += pair.upload_with(congestion.clone(), 2_000_000, secs(300));
        bytes += pair.sim.link_stats(client, server).entered_bytes;
    }
    (took, bytes)
}

/// Even with 90% of the ACKs lost, the sender retransmits little. It sends 1.13 times the data on
/// average, with a standard deviation of 0.07 between seeds.
#[test]
#[ignore = "runs in the full tier"]
fn heavy_ack_loss_causes_few_retransmissions() {
    let sent = |seed| {
        let mut pair = Pair::new(seed, path());
        let (client, server) = (pair.client, pair.server);
        pair.sim.after(ms(100), move |sim| {
            sim.change_link(server, client, |link| link.loss(Loss::random(0.9)));
        });
        pair.upload(2_000_000, secs(3_600));
        pair.sim.link_stats(client, server).entered_bytes
    };
    let totals: Vec<_> = seeds(0, 400).map(sent).collect();
    let bytes = totals.iter().sum::<u64>() / totals.len() as u64;
    assert!(bytes < 2_000_000 * 115 / 100, "{bytes} bytes sent");
}

/// With 90% of the ACKs lost, the sender sees gaps in the packet numbers of the ACKs that arrive,
/// and requests more frequent ACKs.
#[test]
fn heavy_ack_loss_keeps_85_percent_of_throughput() {
    let run = |seed: u64, loss: f64| {
        let mut pair = Pair::new(seed, path());
        let (client, server) = (pair.client, pair.server);
        pair.sim.after(ms(300), move |sim| {
            sim.change_link(server, client, |link| link.loss(Loss::random(loss)));
        });
        pair.listen(apps::Transfer::sink);
        pair.connect(apps::Transfer::send(200_000_000));
        pair.sim.run_for(secs(3));
        let before = pair.sim.bytes_delivered();
        pair.sim.run_for(secs(20));
        let entered = pair.sim.link_stats(client, server).entered_bytes;
        (
            pair.sim.bytes_delivered() - before,
            entered,
            pair.sim.bytes_delivered(),
        )
    };
    let (clean, ..) = run(1, 0.0);
    for seed in seeds(1, 3) {
        let (lossy, entered, delivered) = run(seed, 0.9);
        let share = lossy * 100 / clean;
        println!("seed {seed}: {lossy} of {clean} bytes, {share} %");
        assert!(share >= 85, "{share} %");
        assert!(entered < delivered * 115 / 100, "{entered} for {delivered}");
    }
}

/// Losing the last packet of a flight delays its data by at most one probe timeout plus one RTT.
#[test]
fn tail_loss_costs_one_pto_plus_one_rtt() {
    for congestion in [
        Congestion::NewReno,
        Congestion::Cubic,
        Congestion::Bbr,
        Congestion::Auto,
    ] {
        println!("{congestion:?}");
        lose_tails(&congestion);
    }
}

/// Drops the last packet of flights of several sizes, on paths with several RTTs.
fn lose_tails(congestion: &Congestion) {
    for packets in [1_u64, 2, 3, 4, 9, 10, 11, 40] {
        for delay in [1, 20, 100] {
            let run = |is_lost: bool| {
                let link = Link::new().rate_bits(100_000_000).queue_bytes(200_000);
                let mut pair = Pair::new(7, link.delay(ms(delay)));
                pair.listen(apps::Transfer::sink);
                let bytes = packets * 1_168;
                // Keep the stream open, because a FIN would reveal the tail loss early.
                let app = apps::Transfer::send(bytes).ending(apps::Ending::Stay);
                let config = Config::default().with_congestion(congestion.clone());
                let key = pair.sim.connect(pair.client, pair.server, config, app);
                let mut left = u32::from(is_lost);
                pair.sim.filter(pair.client, pair.server, move |passing| {
                    let Some(Body::Data(data)) = passing.packet().map(|packet| packet.body) else {
                        return Fate::Pass;
                    };
                    let end = data.offset.get()
                        + u64::try_from(data.payload.len()).expect("a payload is short");
                    if end == bytes && left > 0 {
                        left -= 1;
                        return Fate::Drop;
                    }
                    Fate::Pass
                });
                let done = |sim: &aqueduct::sim::Sim| sim.bytes_delivered() == bytes;
                assert!(pair.sim.run_until(secs(20), done), "{packets} packets");
                (pair.sim.now(), pair.sim.info(key).expect("open"))
            };
            let (clean, info) = run(false);
            let (lossy, _) = run(true);
            let srtt = info.srtt.expect("measured");
            let timeout = srtt + (info.rttvar * 4).max(ms(1)) + ms(8);
            let took = lossy - clean;
            println!("{packets} packets, {delay} ms: {took:?} more, timeout {timeout:?}, {srtt:?}");
            assert!(
                took <= timeout + srtt + ms(1),
                "{took:?} of {timeout:?} + {srtt:?}"
            );
        }
    }
}

/// Every probe that the probe timeout (PTO) sends requests an immediate ACK, whether it carries old
/// or new data, because the next PTO assumes that the ACK is not delayed. The interval between
/// probes doubles (RFC 9002 s6.2.1).
#[test]
fn pto_probes_request_immediate_ack_and_back_off() {
    let mut pair = Pair::new(6, path());
    let (client, server) = (pair.client, pair.server);
    pair.listen(apps::Transfer::sink);
    // With failover, one of the timeouts would send no data.
    pair.sim.disable_failover(client);
    let key = pair.connect(apps::Transfer::send(50_000_000));
    pair.sim.run_for(secs(3));
    let seen = Rc::new(RefCell::new(Vec::new()));
    let probes = Rc::clone(&seen);
    pair.sim.filter(client, server, move |passing| {
        let packet = passing
            .packet()
            .filter(|packet| packet.kind() == Kind::Data);
        if let Some(packet) = packet {
            probes.borrow_mut().push((passing.now, packet.flags.imm));
        }
        Fate::Drop
    });
    pair.sim.run_for(secs(9));
    let mut seen = seen.borrow().clone();
    // The timer restarts at the last packet of each timeout, which the pacer may delay.
    seen.reverse();
    let all = seen.clone();
    seen.dedup_by(|earlier, last| last.0 - earlier.0 < ms(2));
    // Five timeouts send data. The earlier packets filled the window.
    seen.truncate(5);
    let mut probes = all.iter().filter(|(at, _)| *at + ms(2) > seen[4].0);
    assert!(probes.all(|(_, imm)| *imm), "{all:?}");
    seen.reverse();
    let intervals: Vec<_> = seen.windows(2).map(|pair| pair[1].0 - pair[0].0).collect();
    println!("{intervals:?}");
    assert!(intervals.len() >= 4, "{intervals:?}");
    let info = pair.sim.info(key).expect("the connection is open");
    let pto = info.srtt.expect("measured") + (4 * info.rttvar).max(ms(1));
    // The timeout may include the ACK delay.
    let [least, most] = [pto, pto + Config::default().max_ack_delay()].map(|it| it.max(ms(64)));
    for (interval, factor) in intervals.iter().zip([2, 4, 8, 16]) {
        assert!(
            (least * factor * 3 / 4..=most * factor * 5 / 4).contains(interval),
            "{intervals:?}"
        );
    }
}

/// The path alternates between a 5 s outage and 2 s of service.
#[test]
fn transfer_survives_repeated_outages() {
    let mut pair = Pair::new(
        4,
        Link::new()
            .rate_bits(2_000_000)
            .queue_bytes(30_000)
            .delay(ms(20)),
    );
    let (client, server) = (pair.client, pair.server);
    for cycle in 0..300 {
        let begin = ms(1_000) + secs(7) * cycle;
        pair.sim
            .after(begin, move |sim| sim.partition(client, server));
        pair.sim
            .after(begin + secs(5), move |sim| sim.heal(client, server));
    }
    let no_user_timeout = || Config::default().with_user_timeout(None);
    pair.sim
        .listen(server, no_user_timeout(), apps::Transfer::sink);
    let begin = pair.sim.now();
    let key = pair.sim.connect(
        client,
        server,
        no_user_timeout(),
        apps::Transfer::send(1_000_000),
    );
    pair.run_to_close(key, secs(2_000));
    assert!(pair.sim.is_delivered(key));
    let took = pair.sim.now() - begin;
    println!("1 MB at 2 Mbit/s through a path that is there 2 of 7 s: {took:?}");
}

/// Drops every subset of six consecutive packets from the server, starting with its FIN.
#[test]
fn close_completes_despite_lost_final_acks() {
    for mask in 0..64_u64 {
        let mut pair = Pair::new(mask, path());
        let mut after_fin = None;
        pair.sim.filter(pair.server, pair.client, move |passing| {
            let fin = passing.packet().is_some_and(|packet| packet.flags.fin);
            if fin && after_fin.is_none() {
                after_fin = Some(passing.index);
            }
            let position = after_fin.map(|first| passing.index - first);
            let is_dropped =
                position.is_some_and(|position| position < 6 && mask >> position & 1 == 1);
            if is_dropped { Fate::Drop } else { Fate::Pass }
        });
        pair.upload(10_000, secs(60));
    }
}

/// The FIN is lost, either alone or together with data.
#[test]
fn lost_fin_is_retransmitted() {
    for (bytes, copies) in [(0, 1), (0, 4), (5_000, 1), (5_000, 4)] {
        let mut pair = Pair::new(5, path());
        let mut left = copies;
        pair.sim.filter(pair.client, pair.server, move |passing| {
            if left > 0 && passing.packet().is_some_and(|packet| packet.flags.fin) {
                left -= 1;
                return Fate::Drop;
            }
            Fate::Pass
        });
        let took = pair.upload(bytes, secs(30));
        assert!(took < secs(6), "{took:?} for {copies} lost");
    }
}

/// A corrupted datagram has the same effect as a lost one.
#[test]
fn transfer_survives_corrupted_datagrams() {
    for seed in seeds(1, 3) {
        let mut pair = Pair::new(seed, path().corrupt(0.1));
        pair.upload(600_000, secs(120));
        assert!(pair.sim.link_stats(pair.client, pair.server).corrupted > 10);
    }
}

/// Sixteen packets lost from one window are all retransmitted within two RTTs.
#[test]
fn sixteen_losses_are_recovered_in_two_rtts() {
    let mut pair = Pair::new(1, path());
    let (mut data, first_loss) = (0, Rc::new(std::cell::Cell::new(None)));
    let lost_at = Rc::clone(&first_loss);
    pair.sim.filter(pair.client, pair.server, move |passing| {
        if !passing
            .packet()
            .is_some_and(|packet| packet.kind() == Kind::Data)
        {
            return Fate::Pass;
        }
        data += 1;
        if (60..92).contains(&data) && data % 2 == 0 {
            lost_at.set(lost_at.get().or(Some(passing.now)));
            return Fate::Drop;
        }
        Fate::Pass
    });
    pair.listen(apps::Transfer::sink);
    let key = pair.connect(apps::Transfer::send(400_000));
    assert!(pair.sim.run_until(secs(5), |sim| {
        sim.info(key).is_some_and(|info| info.packets_lost >= 16)
    }));
    let hole = pair.sim.bytes_delivered();
    // Each loss takes one RTT to detect and another to recover, and the recoveries overlap.
    assert!(
        pair.sim
            .run_until(secs(5), |sim| sim.bytes_delivered() > hole + 40_000)
    );
    let took = pair.sim.now() - first_loss.get().expect("lost");
    println!("16 holes filled {took:?} after the first loss");
    assert!(took < ms(40) * 3 + ms(30), "{took:?}");
    pair.run_to_close(key, secs(10));
    assert!(pair.sim.is_delivered(key));
}

/// Flipping any single bit of a datagram makes the receiver drop it.
#[test]
fn every_single_bit_flip_is_detected() {
    let mut text = String::from("listen\n0.0 < S\n> SA\n0.1 < P cookie\n> A\n");
    let bits = (32 + 28 + 100) * 8;
    for bit in 0..bits {
        writeln!(text, "< D 0:100 F I pn 1 ack none flip {bit}\nquiet").expect("a string");
    }
    text.push_str("read = blocked\n< D 0:100 F I pn 1 ack none\n> A up 101\nread 100\n");
    runner::run(&text).unwrap_or_else(|failure| panic!("{failure}"));
    println!("{bits} flipped bits");
}
