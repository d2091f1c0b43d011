//! Connection migration: the peer's port or IP address changes.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use aqueduct::config::{Config, Keepalive};
use aqueduct::error::CloseReason;
use aqueduct::protocol::congestion::Congestion;
use aqueduct::protocol::wire::Body;
use aqueduct::sim::apps::{Ending, Transfer};
use aqueduct::sim::{ConnectionKey, Fate, Link};
use aqueduct_testkit::tier;

use crate::sim::{Pair, ms, secs};

fn path() -> Link {
    Link::new()
        .rate_bits(10_000_000)
        .queue_bytes(60_000)
        .delay(ms(25))
}

/// A NAT repeatedly assigns the client a new port.
#[test]
fn upload_survives_repeated_port_changes() {
    let mut pair = Pair::new(1, path());
    let client = pair.client;
    for n in 1..8 {
        pair.sim.after(ms(700) * n, move |sim| sim.rebind(client));
    }
    let took = pair.upload(6_000_000, secs(60));
    println!("6 MB with 7 rebindings: {took:?}");
    assert!(took < secs(12), "{took:?}");
}

/// The server learns the new port only from the client's packets. The client only reads, so it must
/// probe when the data stops in mid-transfer.
#[test]
fn download_survives_repeated_port_changes() {
    let mut pair = Pair::new(2, path());
    let client = pair.client;
    for n in 1..8 {
        pair.sim.after(ms(700) * n, move |sim| sim.rebind(client));
    }
    pair.listen(|| Transfer::send(6_000_000).label(1));
    let begin = pair.sim.now();
    let key = pair.connect(Transfer::sink().expecting(1));
    pair.run_to_close(key, secs(120));
    let took = pair.sim.now() - begin;
    println!("6 MB with 7 rebindings: {took:?}");
    assert!(took < secs(75), "{took:?}, TIME_WAIT included");
    assert_eq!(pair.sim.report(key).read, 6_000_000);
}

/// If the client's port changes before a download's data is flowing, the client sends a probe after
/// 1.5 s, from which the server learns the new port.
#[test]
fn download_survives_port_change_before_data_flows() {
    for millis in (50..250).step_by(10) {
        let mut pair = Pair::new(3, path());
        let client = pair.client;
        pair.sim.after(ms(millis), move |sim| sim.rebind(client));
        pair.listen(|| Transfer::send(300_000).label(1));
        let key = pair.connect(Transfer::sink().expecting(1));
        let done = |sim: &aqueduct::sim::Sim| sim.report(key).read == 300_000;
        assert!(pair.sim.run_until(secs(4), done), "{millis} ms");
    }
}

/// The connection moves to a new IP address once the new address responds and the old one does not.
#[test]
fn connection_migrates_when_old_address_is_dead() {
    let mut pair = Pair::new(3, path());
    pair.listen(Transfer::sink);
    let key = pair.connect(Transfer::send(3_000_000));
    pair.sim.run_for(secs(1));
    let elsewhere = "10.9.9.9:999".parse().expect("an address");
    pair.sim.rebind_to(pair.client, elsewhere);
    pair.run_to_close(key, secs(60));
    assert!(pair.sim.is_delivered(key));
    assert_eq!(pair.sim.report(pair.peer(key)).failure, None);
}

/// Replaying old packets from another address does not redirect any traffic to it.
#[test]
fn replay_from_other_address_does_not_migrate() {
    let mut pair = Pair::new(4, path());
    pair.listen(|| Transfer::sink().ending(Ending::Stay));
    let seen = std::rc::Rc::new(std::cell::RefCell::new(Vec::new()));
    let copies = std::rc::Rc::clone(&seen);
    pair.sim.filter(pair.client, pair.server, move |passing| {
        copies.borrow_mut().push(passing.bytes.to_vec());
        Fate::Pass
    });
    let key = pair.connect(Transfer::send(200_000).ending(Ending::Stay));
    assert!(
        pair.sim
            .run_until(secs(10), |sim| sim.bytes_delivered() == 200_000)
    );
    // Let all packets arrive first, so that every replayed one is a duplicate.
    pair.sim.run_for(secs(1));
    let attacker = pair.sim.add_host("thief");
    pair.sim.link(pair.server, attacker, Link::new());
    let address = pair.sim.address(attacker);
    for bytes in seen.borrow().iter() {
        pair.sim.inject(address, pair.server, bytes);
    }
    pair.sim.run_for(secs(5));
    let replies = pair.sim.link_stats(pair.server, attacker);
    let replayed = seen.borrow().len();
    println!("{replayed} replays drew {} datagrams", replies.entered);
    assert_eq!(replies.entered, 1, "the SYN, answered as any SYN");
    assert_eq!(pair.sim.with(key, |io| io.write(&[1; 10])), Some(Ok(10)));
    pair.sim.run_for(secs(1));
    assert!(pair.sim.is_delivered(key));
}

/// An attacker's copy of a packet arrives before the original. The old address still responds, so
/// the connection does not move.
#[test]
fn attacker_racing_a_copied_packet_cannot_hijack_connection() {
    let mut pair = Pair::new(5, path());
    pair.sim
        .listen(pair.server, Config::default(), || Transfer::send(4_000_000));
    let attacker = pair.sim.add_host("thief");
    pair.sim.link(pair.server, attacker, Link::new());
    let address = pair.sim.address(attacker);
    let taken = std::rc::Rc::new(std::cell::RefCell::new(None));
    let copy = std::rc::Rc::clone(&taken);
    pair.sim.filter(pair.client, pair.server, move |passing| {
        if passing.index == 60 {
            *copy.borrow_mut() = Some(passing.bytes.to_vec());
        }
        Fate::Pass
    });
    let key = pair.connect(Transfer::sink());
    assert!(pair.sim.run_until(secs(20), |_| taken.borrow().is_some()));
    let bytes = taken.borrow().clone().expect("taken");
    // Inject the copy only 0.5 ms ahead of the original. Any earlier, its ACK would yield an RTT
    // sample far below that of this path.
    pair.sim.run_for(Duration::from_micros(24_500));
    pair.sim.inject(address, pair.server, &bytes);
    pair.run_to_close(key, secs(60));
    assert_eq!(pair.sim.report(key).read, 4_000_000);
    let stolen = pair.sim.link_stats(pair.server, attacker);
    println!(
        "the attacker got {} datagrams, {} bytes",
        stolen.entered, stolen.entered_bytes
    );
    assert!(
        (1..=3).contains(&stolen.entered),
        "the attacker must receive only path challenges"
    );
}

/// Gives the client a new port, and returns the longest delivery stall in the next second.
fn gap_after_rebinding(pair: &mut Pair) -> Duration {
    pair.sim.rebind(pair.client);
    gap_from_now(pair)
}

/// Returns the longest delivery stall in the next second.
fn gap_from_now(pair: &mut Pair) -> Duration {
    let (mut gap, mut since) = (Duration::ZERO, pair.sim.now());
    let mut delivered = pair.sim.bytes_delivered();
    for _ in 0..2_000 {
        pair.sim.run_for(Duration::from_micros(500));
        let now = pair.sim.now();
        if pair.sim.bytes_delivered() > delivered {
            delivered = pair.sim.bytes_delivered();
            since = now;
        }
        gap = gap.max(now - since);
    }
    gap
}

/// Returns every built-in congestion controller.
fn algorithms() -> [Congestion; 4] {
    [
        Congestion::NewReno,
        Congestion::Cubic,
        Congestion::Bbr,
        Congestion::Auto,
    ]
}

/// Runs an endless upload or download for `time`, and returns the client's end of it.
fn run_transfer(pair: &mut Pair, config: Config, upload: bool, time: Duration) -> ConnectionKey {
    let (client, server) = (pair.client, pair.server);
    let listening = config.clone();
    let key = if upload {
        pair.sim.listen(server, listening, Transfer::sink);
        let send = Transfer::send(1 << 40);
        pair.sim.connect(client, server, config, send)
    } else {
        let send = || Transfer::send(1 << 40);
        pair.sim.listen(server, listening, send);
        pair.sim.connect(client, server, config, Transfer::sink())
    };
    pair.sim.run_for(time);
    key
}

/// Returns the longest stall after one port change, in multiples of the sender's smoothed RTT.
fn stall_in_rtts(pair: &mut Pair, config: Config, upload: bool, time: Duration) -> f64 {
    let key = run_transfer(pair, config, upload, time);
    let ends = [key, pair.peer(key)];
    let srtt = ends.map(|key| pair.sim.info(key).expect("open").srtt.expect("measured"));
    let gap = gap_after_rebinding(pair);
    let failures = ends.map(|key| pair.sim.report(key).failure.clone());
    assert_eq!(failures, [None, None]);
    let round_trips = gap.as_secs_f64() / srtt[usize::from(!upload)].as_secs_f64();
    println!("{time:?}: {gap:?} {srtt:?} {round_trips:.2}");
    round_trips
}

/// A port change stalls the stream for at most two RTTs, whenever it happens.
#[test]
fn port_change_stalls_at_most_two_rtts() {
    for congestion in algorithms() {
        for upload in [true, false] {
            let mut worst = 0.0;
            for step in 0..tier(4, 50) {
                let mut pair = Pair::new(step, path());
                let time = ms(1_500) + ms(7) * u32::try_from(step).expect("few");
                let config = Config::default().with_congestion(congestion.clone());
                let lost = stall_in_rtts(&mut pair, config, upload, time);
                worst = f64::max(worst, lost);
            }
            println!("{congestion:?}, upload {upload}: the longest gap is {worst:.2} round trips");
            assert!(worst <= 2.0, "{worst}");
        }
    }
}

/// Without queuing delay, the bound is two RTTs too. But a client that has just filled its window
/// sends nothing from the new port until a probe timeout, which is a little longer than an RTT.
#[test]
fn port_change_stall_is_within_an_rtt_and_a_pto_when_rwnd_limited() {
    let rtt = ms(50);
    // RFC 9002 s6.2.1, with the granularity of the timer in place of the RTT's variation.
    let pto = rtt + ms(1) + Config::default().max_ack_delay();
    for congestion in algorithms() {
        for upload in [true, false] {
            for window in [16 << 10, 64 << 10, 256 << 10] {
                let mut worst = 0.0;
                for step in 0..tier(2, 10) {
                    let mut pair = Pair::new(step, Link::new().delay(rtt / 2));
                    let time = ms(1_500) + ms(17) * u32::try_from(step).expect("few");
                    let config = Config::default()
                        .with_congestion(congestion.clone())
                        .with_receive_window(window);
                    let lost = stall_in_rtts(&mut pair, config, upload, time);
                    worst = f64::max(worst, lost);
                }
                println!(
                    "{congestion:?}, upload {upload}, window {window}: {worst:.2} round trips"
                );
                assert!(worst <= (rtt + pto).div_duration_f64(rtt), "{worst}");
            }
        }
    }
}

/// A new IP address is used only after the old address has failed to respond for one probe timeout.
/// Otherwise anyone who has seen a packet could hijack the stream.
///
/// The stall has three parts. The client probes within one RTT. The server then challenges the new
/// address while it probes the old one. Finally, the data takes half an RTT to arrive.
#[test]
fn address_change_stall_is_within_two_rtts_plus_pto() {
    for congestion in algorithms() {
        for step in 0..tier(2, 10) {
            let mut pair = Pair::new(step, path());
            let time = ms(1_500) + ms(37) * u32::try_from(step).expect("few");
            let config = Config::default().with_congestion(congestion.clone());
            let key = run_transfer(&mut pair, config, false, time);
            let info = pair.sim.info(pair.peer(key)).expect("open");
            let srtt = info.srtt.expect("measured");
            let timeout = srtt + (info.rttvar * 4).max(ms(1)) + ms(8);
            let elsewhere = "10.9.9.9:999".parse().expect("an address");
            pair.sim.rebind_to(pair.client, elsewhere);
            let gap = gap_from_now(&mut pair);
            println!("{congestion:?}, {time:?}: {gap:?}, {srtt:?}, timeout {timeout:?}");
            assert!(gap <= 2 * srtt + timeout, "{gap:?}");
        }
    }
}

/// The client's port or IP address changes while the path toward it drops everything for minutes.
/// The server must keep validating the new address, even after sixteen unanswered attempts.
#[test]
fn migration_completes_after_long_one_way_outage() {
    let elsewhere = "10.9.9.9:999".parse().expect("an address");
    for (moves, longest) in [(false, secs(15)), (true, secs(130))] {
        for outage in [secs(30), secs(100), secs(250)] {
            let mut pair = Pair::new(7, path());
            let keepalive = Keepalive {
                idle: secs(10),
                interval: secs(10),
                count: 100,
            };
            let config = Config::default().with_keepalive(Some(keepalive));
            let key = run_transfer(&mut pair, config.with_user_timeout(None), false, secs(1));
            pair.sim.partition_one_way(pair.server, pair.client);
            if moves {
                pair.sim.rebind_to(pair.client, elsewhere);
            } else {
                pair.sim.rebind(pair.client);
            }
            pair.sim.run_for(outage);
            pair.sim.heal(pair.server, pair.client);
            let (healed, delivered) = (pair.sim.now(), pair.sim.bytes_delivered());
            let flows = |sim: &aqueduct::sim::Sim| sim.bytes_delivered() > delivered + 1_000_000;
            let found = pair.sim.run_until(longest, flows);
            println!(
                "another host: {moves}, outage of {outage:?}: a megabyte after {:?}",
                pair.sim.now() - healed
            );
            assert!(found, "{:?}", pair.sim.report(key));
        }
    }
}

/// Each port change makes the sender retransmit all data in flight, but must not restart the user
/// timeout.
#[test]
fn port_changes_do_not_postpone_user_timeout() {
    let mut pair = Pair::new(8, path());
    let config = Config::default().with_user_timeout(Some(secs(60)));
    let key = run_transfer(&mut pair, config, false, secs(1));
    pair.sim.partition_one_way(pair.server, pair.client);
    let (client, begin) = (pair.client, pair.sim.now());
    for n in 1..100 {
        pair.sim.after(ms(900) * n, move |sim| sim.rebind(client));
    }
    let server = pair.peer(key);
    let failed = |sim: &aqueduct::sim::Sim| sim.report(server).failure.is_some();
    assert!(pair.sim.run_until(secs(62), failed));
    let took = pair.sim.now() - begin;
    assert_eq!(
        pair.sim.report(server).failure,
        Some(CloseReason::TimedOut { after: secs(60) })
    );
    assert!(took >= secs(59), "{took:?}");
}

/// Returns a counter of the PROBE packets that the client sends.
fn count_probes(pair: &mut Pair) -> Rc<Cell<u64>> {
    let count = Rc::new(Cell::new(0));
    let counted = Rc::clone(&count);
    pair.sim.filter(pair.client, pair.server, move |passing| {
        let packet = passing.packet();
        let is_probe = packet.is_some_and(|packet| matches!(packet.body, Body::Probe(_)));
        counted.set(counted.get() + u64::from(is_probe));
        Fate::Pass
    });
    count
}

/// A reader probes only when data stops in mid-transfer. An idle stream, a pausing writer and a
/// slow reader cause neither probes nor timer wake-ups.
#[test]
fn receiver_sends_no_probes_when_idle_or_application_limited() {
    // A fixed receive window disables the RTT probes that window tuning needs.
    let config = || {
        Config::default()
            .with_idle_probe(None)
            .with_receive_window(100_000)
    };
    let server: [fn() -> Transfer; 3] = [
        || Transfer::send(1_000).ending(Ending::Stay),
        || {
            let pieces = Transfer::send(600_000).writes_of(6_000);
            pieces.writes_every(ms(400)).ending(Ending::Stay)
        },
        || Transfer::send(10_000_000).ending(Ending::Stay),
    ];
    for (case, make) in server.into_iter().enumerate() {
        let mut pair = Pair::new(6, path());
        pair.sim.listen(pair.server, config(), make);
        let probes = count_probes(&mut pair);
        let reader = Transfer::sink().ending(Ending::Stay);
        // In the last case the reader reads small chunks, so its window closes between reads.
        let reader = if case == 2 {
            reader.reads_of(1_000).reads_every(secs(3))
        } else {
            reader
        };
        // The third handshake packet is a PROBE if there is no data to send, so expect one.
        pair.sim.connect(pair.client, pair.server, config(), reader);
        pair.sim.run_for(secs(50));
        println!("case {case}: {} probes", probes.get());
        assert_eq!(probes.get(), 1, "case {case}");
        if case == 0 {
            let events = pair.sim.events();
            pair.sim.run_for(secs(3_600));
            assert!(pair.sim.events() - events <= 10);
        }
    }
}

/// A NAT that changes the port every 100 ms must not starve the transfer (erlang_quic #255).
#[test]
fn rapid_port_changes_do_not_starve_transfer() {
    for is_upload in [true, false] {
        let mut pair = Pair::new(9, Link::new().rate_bits(50_000_000).delay(ms(10)));
        let client = pair.client;
        for n in 1..300 {
            pair.sim.after(ms(100) * n, move |sim| sim.rebind(client));
        }
        let (up, down) = if is_upload {
            (5_000_000, 0)
        } else {
            (0, 5_000_000)
        };
        pair.listen(move || Transfer::send(down).label(1).expecting(2));
        let key = pair.connect(Transfer::send(up).label(2).expecting(1));
        let begin = pair.sim.now();
        let done = |sim: &aqueduct::sim::Sim| sim.bytes_delivered() == 5_000_000;
        assert!(pair.sim.run_until(secs(5), done), "upload: {is_upload}");
        println!("upload {is_upload}: {:?}", pair.sim.now() - begin);
        assert_eq!(pair.sim.report(key).failure, None);
    }
}
