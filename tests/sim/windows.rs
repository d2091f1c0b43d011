//! Automatic tuning of receive windows and send buffers.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use aqueduct::config::{Config, EndpointConfig};
use aqueduct::error::{CloseReason, ResetCode};
use aqueduct::protocol::congestion::Congestion;
use aqueduct::sim::apps::{Ending, Transfer};
use aqueduct::sim::{ConnectionKey, Fate, Io, Link, Loss, Reorder, Rng, Sim, content, seeds};
use aqueduct_testkit::tier;

use crate::sim::{Pair, ms, secs};

/// Returns a path with this rate and RTT whose queue absorbs the overshoot of slow start.
fn long_path(seed: u64, bits: u64, rtt: Duration) -> Pair {
    let link = Link::new()
        .rate_bits(bits)
        .queue_bytes(64 << 20)
        .delay(rtt / 2);
    Pair::new(seed, link)
}

/// Returns the goodput in the second half of `time`, in thousandths of the link rate.
fn share_of_link(pair: &mut Pair, bits: u64, time: Duration) -> u64 {
    pair.listen(|| Transfer::sink().expecting(4));
    pair.connect(Transfer::send(1 << 40).label(4));
    pair.sim.run_for(time / 2);
    let before = pair.sim.bytes_delivered();
    pair.sim.run_for(time / 2);
    let got = pair.sim.bytes_delivered() - before;
    let capacity = bits / 8 * u64::try_from((time / 2).as_millis()).expect("short") / 1_000;
    got * 1_000 / capacity
}

#[test]
fn autotuning_fills_100_mbit_high_rtt_path() {
    let mut pair = long_path(1, 100_000_000, ms(200));
    let share = share_of_link(&mut pair, 100_000_000, secs(6));
    println!("100 Mbit/s, 200 ms: {share} thousandths of the link");
    assert!(share >= 950, "{share}");
}

#[test]
#[ignore = "runs in the full tier"]
fn autotuning_fills_500_mbit_high_rtt_path() {
    let mut pair = long_path(2, 500_000_000, ms(100));
    let share = share_of_link(&mut pair, 500_000_000, secs(4));
    println!("500 Mbit/s, 100 ms: {share} thousandths of the link");
    assert!(share >= 950, "{share}");
}

/// Window tuning delays a transfer by at most one RTT compared with large fixed windows.
#[test]
fn autotuned_transfer_finishes_within_one_rtt_of_large_fixed_window() {
    let took = |config: Config| {
        let mut pair = long_path(3, 500_000_000, ms(100));
        pair.sim.listen(pair.server, config.clone(), || {
            Transfer::sink().expecting(4)
        });
        let app = Transfer::send(20_000_000).label(4);
        let key = pair.sim.connect(pair.client, pair.server, config, app);
        pair.run_to_close(key, secs(30));
        pair.sim.report(pair.peer(key)).end_at.expect("the end")
    };
    let wide = Config::default()
        .with_receive_window(64 << 20)
        .with_send_buffer(64 << 20);
    let (tuned, wide) = (took(Config::default()), took(wide));
    println!("20 MB over 500 Mbit/s, 100 ms: {tuned:?} tuned, {wide:?} wide");
    assert!(tuned - wide <= ms(100), "a round trip at most");
}

fn upload_to(pair: &mut Pair, reader: Transfer) -> ConnectionKey {
    pair.listen(move || reader.clone().expecting(4));
    pair.connect(Transfer::send(1 << 40).label(4))
}

/// Returns the receiver's peak memory use during `time`, sampled every 10 ms.
fn peak_memory(pair: &mut Pair, key: ConnectionKey, time: Duration) -> usize {
    let mut most = 0;
    let end = pair.sim.now() + time;
    while pair.sim.now() < end {
        pair.sim.run_for(ms(10));
        let peer = pair.sim.peer(key);
        let connection = peer.and_then(|peer| pair.sim.connection(peer));
        most = most.max(connection.map_or(0, |connection| connection.memory()));
    }
    most
}

/// The receive window does not grow for a reader that consumes a tenth of the link rate.
#[test]
fn receive_window_does_not_grow_for_slow_reader() {
    let mut pair = long_path(4, 100_000_000, ms(40));
    let key = upload_to(
        &mut pair,
        Transfer::sink().reads_of(12_500).reads_every(ms(10)),
    );
    let most = peak_memory(&mut pair, key, secs(10));
    println!("a reader of 10 Mbit/s on 100 Mbit/s: {most} bytes held at most");
    assert!(
        pair.sim.bytes_delivered() > 9 * 1_250_000,
        "the reader keeps its rate"
    );
    assert!(most <= (256 + 40) << 10, "{most}");
}

/// A stalled reader buffers no more than its initial window, and fills the link once it resumes.
/// The test's throughput threshold is lower for BBR than for CUBIC, because BBR drains the queue
/// for 200 ms every 5 s and paces 1% below the link rate.
#[test]
fn transfer_fills_link_after_stalled_reader_resumes() {
    for (congestion, time, least) in [(Congestion::Cubic, 2, 950), (Congestion::Bbr, 5, 930)] {
        let mut pair = long_path(5, 100_000_000, ms(100));
        let reader = || Transfer::sink().reads_after(secs(20)).expecting(4);
        pair.listen(reader);
        let config = Config::default().with_congestion(congestion.clone());
        let app = Transfer::send(1 << 40).label(4);
        let key = pair.sim.connect(pair.client, pair.server, config, app);
        let most = peak_memory(&mut pair, key, secs(20));
        assert!(most <= (256 + 40) << 10, "{most} bytes while nobody reads");
        pair.sim.run_for(secs(4));
        let before = pair.sim.bytes_delivered();
        pair.sim.run_for(secs(time));
        let share = (pair.sim.bytes_delivered() - before) * 1_000 / (time * 12_500_000);
        println!("{congestion:?}: {most} bytes held in 20 s, then {share} thousandths of the link");
        assert!(share >= least, "{share}");
    }
}

/// A receiver that sends no data has only the handshake's RTT sample. When the RTT grows tenfold,
/// the receiver must send a probe to measure the new RTT.
#[test]
fn receive_window_adapts_to_rtt_increase() {
    let mut pair = long_path(6, 100_000_000, ms(20));
    pair.listen(|| Transfer::sink().expecting(4));
    // Use NewReno, because CUBIC's HyStart++ would mistake the longer RTT for queuing and leave
    // slow start. This test is about the receive window.
    let config = Config::default().with_congestion(Congestion::NewReno);
    let app = Transfer::send(1 << 40).label(4);
    let key = pair.sim.connect(pair.client, pair.server, config, app);
    pair.sim.run_for(secs(1));
    let (client, server) = (pair.client, pair.server);
    for (from, to) in [(client, server), (server, client)] {
        pair.sim.change_link(from, to, |link| link.delay(ms(100)));
    }
    pair.sim.run_for(secs(6));
    let before = pair.sim.bytes_delivered();
    pair.sim.run_for(secs(4));
    let share = (pair.sim.bytes_delivered() - before) * 1_000 / (4 * 12_500_000);
    let srtt = pair.sim.info(pair.peer(key)).and_then(|info| info.srtt);
    println!(
        "20 ms became 200 ms: {share} thousandths of the link, the receiver's srtt is {srtt:?}"
    );
    assert!(share >= 950, "{share}");
}

/// An idle connection releases its buffers, and its next burst starts from the initial window.
#[test]
fn connection_frees_buffers_when_idle_and_resumes_at_speed() {
    let mut pair = long_path(7, 100_000_000, ms(100));
    pair.listen(|| Transfer::sink().expecting(4));
    let app = Transfer::send(0).ending(Ending::Stay);
    let key = pair.connect(app);
    let mut sent = 0;
    for _ in 0..2 {
        let begin = pair.sim.now();
        let end = sent + 20_000_000;
        while sent < end {
            let mut data = vec![0; 16 << 10];
            content::fill(4, sent, &mut data);
            let taken = pair.sim.with(key, |io| io.write(&data)).expect("open");
            match taken {
                Ok(taken) => sent += u64::try_from(taken).expect("small"),
                Err(_) => pair.sim.run_for(ms(1)),
            }
        }
        assert!(
            pair.sim
                .run_until(secs(9), |sim| sim.bytes_delivered() >= end)
        );
        println!("20 MB took {:?}", pair.sim.now() - begin);
        assert!(pair.sim.now() - begin < secs(4));
        pair.sim.run_for(secs(5));
        for key in [key, pair.peer(key)] {
            let held = pair.sim.connection(key).expect("open").memory();
            assert!(held < 4_096, "{held} bytes while idle");
        }
    }
}

/// Runs readers of random speeds over a path with loss and reordering. The simulator checks that no
/// ACK block moves the right edge of the window back.
#[test]
fn advertised_window_edge_never_retreats() {
    let mut widest = 0;
    for seed in seeds(1, tier(4, 24)) {
        let mut pace = Rng::new(seed, "pace");
        let link = Link::new()
            .rate_bits(50_000_000)
            .queue_bytes(1 << 20)
            .delay(ms(5 + pace.below(60)))
            .loss(Loss::random(0.001))
            .reorder(0.01, Reorder::Distance(3));
        let mut pair = Pair::new(seed, link);
        let reader = Transfer::sink()
            .reads_of(usize::try_from(1 + pace.below(16 << 10)).expect("small"))
            .reads_every(Duration::from_micros(pace.below(1_000)))
            .reads_after(ms(pace.below(2_000)))
            .expecting(4);
        pair.listen(move || reader.clone());
        let key = pair.connect(Transfer::send(1 << 40).label(4));
        for _ in 0..4 {
            pair.sim.run_for(secs(1));
            let window = pair.sim.info(key).map_or(0, |info| info.window);
            widest = widest.max(window);
            // Pause the server occasionally, so that it receives packets in bursts.
            let server = pair.server;
            pair.sim.pause(server, ms(pace.below(300)));
        }
    }
    println!("the widest window was {widest} bytes");
    assert!(widest > 512 << 10, "some window grew");
}

/// Twenty connections that are never read exhaust the server's memory. A new client is still
/// served.
#[test]
fn server_out_of_memory_evicts_unread_connections_to_serve_new_client() {
    let mut sim = Sim::new(aqueduct::sim::seed(9));
    let memory = EndpointConfig::default().with_memory(1 << 20);
    let (client, server) = (sim.add_host("client"), sim.add_host_with("server", memory));
    sim.link(
        client,
        server,
        Link::new().rate_bits(50_000_000).delay(ms(10)),
    );
    sim.listen(server, Config::default(), || {
        Transfer::sink().reads_after(secs(3_600))
    });
    let upload = || Transfer::send(1_000_000).label(4);
    let idle: Vec<_> = (0..20)
        .map(|_| sim.connect(client, server, Config::default(), upload()))
        .collect();
    sim.run_for(secs(5));
    sim.listen(server, Config::default(), || Transfer::sink().expecting(4));
    let key = sim.connect(client, server, Config::default(), upload());
    let begin = sim.now();
    assert!(sim.run_until(secs(60), |sim| sim.is_closed(key)));
    println!("served in {:?}", sim.now() - begin);
    assert!(sim.is_delivered(key));
    let eviction = CloseReason::Reset(ResetCode::RESOURCES);
    let evicted = idle
        .iter()
        .filter(|key| sim.report(**key).failure.as_ref() == Some(&eviction))
        .count();
    println!("{evicted} of 20 evicted");
    assert!((1..20).contains(&evicted), "{evicted}");
}

/// Unread datagrams do not make a connection eligible for eviction, so they must not be able to
/// exhaust the memory budget.
#[test]
fn unread_datagrams_do_not_starve_streams() {
    let mut sim = Sim::new(aqueduct::sim::seed(10));
    let memory = EndpointConfig::default().with_memory(1 << 20);
    let (client, server) = (sim.add_host("client"), sim.add_host_with("server", memory));
    let link = Link::new().rate_bits(50_000_000).delay(ms(10));
    sim.link(client, server, link);
    sim.listen(server, Config::default(), || |_: &mut Io<'_>| {});
    for _ in 0..20 {
        sim.connect(client, server, Config::default(), |io: &mut Io<'_>| {
            let _ = io.send_datagram(&[7; 1_000]);
            io.wake_after(ms(10));
        });
    }
    sim.run_for(secs(5));
    sim.listen(server, Config::default(), || Transfer::sink().expecting(4));
    let upload = Transfer::send(1_000_000).label(4);
    let key = sim.connect(client, server, Config::default(), upload);
    assert!(sim.run_until(secs(60), |sim| sim.is_closed(key)));
    assert!(sim.is_delivered(key));
}

/// The configured burst limit holds from the first datagram on, and after idle periods.
#[test]
fn bursts_respect_configured_segment_limit() {
    for (most, congestion) in [2, 4, 44].into_iter().flat_map(|most| {
        [Congestion::NewReno, Congestion::Cubic, Congestion::Bbr].map(|choice| (most, choice))
    }) {
        let link = Link::new()
            .rate_bits(20_000_000)
            .queue_bytes(100_000)
            .delay(ms(20));
        let mut pair = Pair::new(5, link);
        let bursts = Rc::new(RefCell::new((None, 0_u16, 0_u16)));
        let seen = Rc::clone(&bursts);
        pair.sim.filter(pair.client, pair.server, move |passing| {
            let (latest, run, longest) = &mut *seen.borrow_mut();
            *run = if *latest == Some(passing.now) {
                *run + 1
            } else {
                1
            };
            (*latest, *longest) = (Some(passing.now), (*longest).max(*run));
            Fate::Pass
        });
        pair.listen(Transfer::sink);
        let config = Config::default()
            .with_congestion(congestion.clone())
            .with_max_burst_segments(most);
        let app = Transfer::send(4_000_000)
            .writes_of(400_000)
            .writes_every(ms(200));
        let key = pair.sim.connect(pair.client, pair.server, config, app);
        pair.run_to_close(key, secs(60));
        assert!(pair.sim.is_delivered(key));
        let longest = bursts.borrow().2;
        println!("{congestion:?}: {longest} of {most}");
        assert!(longest <= most, "{congestion:?}: {longest} of {most}");
        assert!(longest >= 2, "{congestion:?}: no burst was sent");
    }
}

/// No burst exceeds the initial window, including the first burst after an idle period.
#[test]
fn bursts_after_idle_stay_within_initial_cwnd() {
    let mut pair = Pair::new(2, Link::new().delay(ms(50)));
    let bursts = Rc::new(RefCell::new(
        Vec::<(aqueduct::protocol::time::Time, usize)>::new(),
    ));
    let seen = Rc::clone(&bursts);
    pair.sim.filter(pair.client, pair.server, move |passing| {
        let mut bursts = seen.borrow_mut();
        match bursts.last_mut().filter(|(at, _)| *at == passing.now) {
            Some((_, bytes)) => *bytes += passing.bytes.len(),
            None => bursts.push((passing.now, passing.bytes.len())),
        }
        Fate::Pass
    });
    pair.listen(|| Transfer::sink().ending(Ending::Stay));
    let key = pair.connect(|_: &mut Io<'_>| {});
    pair.sim.run_for(secs(1));
    for _ in 0..3 {
        pair.sim.with(key, |io| io.write(&vec![1; 300_000]));
        pair.sim.run_for(secs(20));
    }
    let largest = bursts.borrow().iter().map(|(_, bytes)| *bytes).max();
    println!("largest burst {largest:?} bytes");
    assert!(largest <= Some(10 * 1_472 + 1_472), "{largest:?}");
}

#[test]
fn last_write_on_a_slow_link_is_nearly_sent() {
    for size in [500_000, 4_000_000] {
        let link = Link::new().rate_bits(1_000_000).queue_bytes(16_000);
        let mut pair = Pair::new(1, link.delay(ms(25)));
        pair.listen(Transfer::sink);
        let key = pair.connect(Transfer::send(size));
        assert!(
            pair.sim
                .run_until(secs(60), |sim| sim.report(key).written == size)
        );
        let is_delivered = |sim: &Sim| sim.bytes_delivered() == size;
        assert!(pair.sim.run_until(secs(1), is_delivered), "{size}");
    }
}

#[test]
fn whole_send_buffer_fills_once_the_peers_window_closes() {
    let mut pair = long_path(1, 1_000_000, ms(50));
    let key = upload_to(&mut pair, Transfer::sink().reads_after(secs(3_600)));
    pair.sim.run_for(secs(10));
    let written = pair.sim.report(key).written;
    assert!(written >= (1 << 20) + (250 << 10), "{written}");
}
