//! Whole transfers on long paths, where most of the time is Startup, and the memory that it takes.

use std::time::Duration;

use aqueduct::config::{Config, EndpointConfig};
use aqueduct::protocol::congestion::Congestion;
use aqueduct::sim::apps::Transfer;
use aqueduct::sim::{
    App, Bottleneck, ConnectionKey, Fate, HostId, Io, Link, Loss, Sim, seed, seeds,
};
use aqueduct_judge::{Kind, Score, linux_bbr};
use aqueduct_testkit::{cases, tier};

use crate::secure::identities::Identities;
use crate::sim::congestion::harness::{bdp, mbit, ms, secs};

const INITIAL_WINDOW: u64 = 256 << 10;

pub(super) fn link(rate: u64, rtt: Duration) -> Link {
    let link = Link::new().rate_bits(mbit(rate)).delay(rtt / 2);
    link.queue_bytes(bdp(mbit(rate), rtt))
}

pub(super) struct Path {
    pub(super) sim: Sim,
    pub(super) client: HostId,
    pub(super) server: HostId,
}

impl Path {
    pub(super) fn new(seed: u64, link: Link) -> Self {
        let mut sim = Sim::new(seed);
        sim.trace_mut().keep(0);
        let [client, server] = ["client", "server"].map(|name| sim.add_host(name));
        sim.link(client, server, link);
        Path {
            sim,
            client,
            server,
        }
    }

    pub(super) fn start(&mut self, config: Config, app: impl App + 'static) -> ConnectionKey {
        self.sim.connect(self.client, self.server, config, app)
    }

    /// Returns the time from the connect to the last byte.
    pub(super) fn download(&mut self, [client, server]: [Config; 2], bytes: u64) -> Duration {
        self.sim
            .listen(self.server, server, move || Transfer::send(bytes));
        let (began, key) = (self.sim.now(), self.start(client, Transfer::sink()));
        assert!(
            self.sim
                .run_until(secs(60), |sim| sim.report(key).read == bytes)
        );
        self.sim.now() - began
    }

    /// Returns the time from the connect until the server has read the last byte.
    pub(super) fn upload(&mut self, [client, server]: [Config; 2], bytes: u64) -> Duration {
        self.sim.listen(self.server, server, Transfer::sink);
        let (began, key) = (self.sim.now(), self.start(client, Transfer::send(bytes)));
        let is_read = |sim: &Sim| sim.peer(key).is_some_and(|it| sim.report(it).read == bytes);
        assert!(self.sim.run_until(secs(60), is_read));
        self.sim.now() - began
    }
}

pub(super) fn plaintext() -> [Config; 2] {
    [Config::new(), Config::new()]
}

/// Returns an application that reads this many bytes, and then no more.
fn stops_after(mut bytes: usize) -> impl App {
    move |io: &mut Io<'_>| {
        let mut buffer = [0; 4_096];
        while let Ok(read @ 1..) = io.read(&mut buffer[..bytes.min(4_096)]) {
            bytes -= read;
        }
    }
}

/// Doubling takes seven flights. A TLS handshake must not spoil the first measurement.
#[test]
fn megabyte_takes_at_most_four_flights_in_every_mode() {
    let secure = [Identities::keys(), Identities::certificates(3_000, 3_000)];
    let secure = secure.map(|it| [it.client, it.server]);
    for configs in secure.into_iter().chain([plaintext()]) {
        let time = |bytes| Path::new(seed(1), link(100, ms(600))).download(configs.clone(), bytes);
        let further = time(1_000_000) - time(1);
        assert!(further < ms(3 * 600 + 150), "{further:?}");
    }
}

/// A proxy passes on the first window in small pieces, so that the first flight meets no bottleneck.
#[test]
fn megabyte_takes_three_flights_although_its_first_writes_trickle_in() {
    let mut path = Path::new(seed(1), link(100, ms(200)).mtu(1_472));
    path.sim.listen(path.server, Config::new(), Transfer::sink);
    let key = path.start(Config::new(), |_: &mut Io<'_>| ());
    path.sim.run_for(secs(1));
    let (began, data, mut written) = (path.sim.now(), vec![0; 1_000_000], 0);
    while path.sim.bytes_delivered() < 1_000_000 && path.sim.now() - began < secs(2) {
        let end = if written < 20_000 {
            written + 3_300
        } else {
            data.len()
        };
        let accepted = path.sim.with(key, |io| io.write(&data[written..end]));
        written += accepted.and_then(Result::ok).unwrap_or(0);
        path.sim.run_for(ms(2));
    }
    let time = path.sim.now() - began;
    assert!(time < ms(680), "{time:?}");
}

/// A long path delivers a retransmitted SYN, so a secure server gets no RTT from the handshake.
#[test]
fn upload_is_as_fast_as_download_in_every_mode() {
    let secure = [Identities::keys(), Identities::certificates(3_000, 3_000)];
    let secure = secure.map(|it| [it.client, it.server]);
    for configs in secure.into_iter().chain([plaintext()]) {
        for (rtt, bytes) in [(ms(600), 1_000_000), (ms(250), 5_000_000)] {
            let further = |transfer: fn(&mut Path, [Config; 2], u64) -> Duration| {
                let time =
                    |it| transfer(&mut Path::new(seed(1), link(100, rtt)), configs.clone(), it);
                time(bytes) - time(1)
            };
            let (up, down) = (further(Path::upload), further(Path::download));
            assert!(up < down + rtt / 2, "{up:?} up, {down:?} down at {rtt:?}");
        }
    }
}

/// The server takes no RTT from the packets that follow a lost one.
#[test]
fn upload_loses_few_round_trips_with_its_first_packet() {
    let time = |is_lost: bool| {
        let mut path = Path::new(seed(1), link(100, ms(100)));
        path.sim.filter(path.client, path.server, move |it| {
            match is_lost && it.index == 1 {
                true => Fate::Drop,
                false => Fate::Pass,
            }
        });
        path.upload(plaintext(), 5_000_000)
    };
    let (with, without) = (time(true), time(false));
    assert!(with < without + ms(3 * 100), "{with:?} and {without:?}");
}

#[test]
fn random_loss_does_not_end_the_fast_growth() {
    let lossy = link(200, ms(200)).loss(Loss::random(0.02));
    let time = |seed| Path::new(seed, lossy.clone()).download(plaintext(), 10_000_000);
    let mut times = Vec::from_iter(seeds(1, tier(9, 45)).map(time));
    times.sort();
    assert!(times[times.len() / 2] < ms(2_400), "{times:?}");
}

/// The link is several times as fast as the receiver.
#[test]
fn flights_fit_a_slow_receiver_with_the_usual_socket_buffer() {
    let mut path = Path::new(seed(1), link(1_000, ms(300)));
    path.sim.set_socket_buffer(path.client, 425_984);
    path.sim
        .set_packet_cost(path.client, Duration::from_micros(50));
    let time = path.download(plaintext(), 5_000_000);
    let sent = path.sim.link_stats(path.server, path.client).entered_bytes;
    assert!(time < ms(2_400) && sent < 6_000_000, "{time:?}, {sent}");
}

/// Startup overflows the queue, and ACKs that repeated all of those gaps would fill the uplink.
#[test]
fn download_keeps_its_rate_with_a_hundredth_of_it_for_acks() {
    let link = Link::new().delay(ms(2)).mtu(1_472);
    let mut path = Path::new(
        seed(1),
        link.clone().rate_bits(mbit(10)).queue_bytes(100_000),
    );
    let uplink = link.rate_bits(100_000).queue_bytes(30_000);
    path.sim.link_one_way(path.client, path.server, uplink);
    let time = path.download(plaintext(), 10_000_000);
    assert!(time < secs(11), "{time:?}");
}

/// Linux's BBR grows by a fixed factor, so nothing can mislead it.
#[test]
#[ignore = "runs in the full tier"]
fn misleading_paths_cost_no_time_and_few_bytes() {
    for kind in [Kind::FarJitter, Kind::FarShallow, Kind::FarPolicer] {
        let scores = [Congestion::Auto, linux_bbr()]
            .map(|it| Vec::from_iter(seeds(1, 80).map(|seed| kind.draw(seed).run(&it))));
        let ratio = |measure: fn(&Score) -> f64| {
            let [ours, linux] = scores
                .each_ref()
                .map(|it| it.iter().map(measure).sum::<f64>());
            ours / linux
        };
        let time = ratio(|it| it.time.expect("a transfer"));
        let bytes = ratio(|it| 1.0 / (1.0 - it.waste));
        println!("{kind:?} from seed {}: time {time}, bytes {bytes}", seed(1));
        assert!(time < 1.0 && bytes < 1.2);
    }
}

/// The bursts lengthen the minimum RTT, so a flight seems faster than the link, and the next one
/// overflows the queue.
#[test]
fn overflow_of_a_flight_does_not_end_startup_below_the_rate() {
    let [even, uneven] = [0, 20].map(|every| {
        let link = Link::new().delay(ms(150)).mtu(1_472);
        let mut path = Path::new(seed(1), link.clone());
        let queue = Bottleneck::new().rate_bits(mbit(30)).queue_bytes(187_500);
        let queue = path.sim.add_bottleneck(queue.bursts_every(ms(every)));
        (path.sim).link_one_way(path.client, path.server, link.through(queue));
        path.upload(plaintext(), 9_000_000)
    });
    assert!(uneven < even.mul_f64(1.3), "{uneven:?} against {even:?}");
}

/// Retransmissions with the whole window of Startup would raise this to 2.5 bytes per byte.
#[test]
fn empty_token_bucket_is_not_overrun_twice() {
    let sent = [500_000, 600_000, 700_000].map(|bucket| {
        let link = Link::new().delay(ms(100)).mtu(1_472);
        let mut path = Path::new(seed(1), link.clone());
        let policer = Bottleneck::new()
            .rate_bits(mbit(50))
            .policer(mbit(4), bucket);
        let policed = link.through(path.sim.add_bottleneck(policer));
        path.sim.link_one_way(path.server, path.client, policed);
        path.download(plaintext(), 2_000_000);
        path.sim.link_stats(path.server, path.client).entered_bytes
    });
    assert!(sent.iter().sum::<u64>() / 3 <= 4_750_000, "{sent:?}");
}

#[test]
fn reader_that_stops_holds_a_multiple_of_what_it_has_read() {
    for loss in [0.0, 0.03] {
        for read in [0, 50_000, 256_000, 1_000_000] {
            let mut path = Path::new(seed(1), link(250, ms(600)).loss(Loss::random(loss)));
            path.sim
                .listen(path.server, Config::new(), || Transfer::send(1 << 30));
            let key = path.start(Config::new(), stops_after(read as usize));
            path.sim.run_for(secs(20));
            let held = path.sim.info(key).expect("open").bytes_received - read;
            // What waited behind a gap counted as read.
            let multiple = if loss > 0.0 { 64 } else { 8 };
            assert!(
                held <= (multiple * read).max(4 * INITIAL_WINDOW),
                "{read}: {held}"
            );
        }
    }
}

/// The larger windows of a lossy path come from a sixteenth of the budget.
#[test]
fn readers_that_stop_behind_gaps_share_one_allowance() {
    const READ: usize = 256_000;
    let (count, memory) = (tier(12, 40), 128 << 20);
    let mut sim = Sim::new(seed(1));
    sim.trace_mut().keep(0);
    let server = sim.add_host_with("server", EndpointConfig::default().with_memory(memory));
    sim.listen(server, Config::new(), || stops_after(READ));
    for _ in 0..count {
        let client = sim.add_host("client");
        sim.link(client, server, link(250, ms(600)).loss(Loss::random(0.03)));
        sim.connect(client, server, Config::new(), Transfer::send(1 << 30));
        sim.run_for(secs(1));
    }
    sim.run_for(secs(20));
    let received = |key| sim.info(key).expect("open").bytes_received as usize;
    let held: usize = sim
        .accepted(server)
        .into_iter()
        .map(|it| received(it) - READ)
        .sum();
    assert!(held <= count * 8 * READ + memory / 16, "{held}");
}

#[test]
fn slow_reader_keeps_the_initial_window() {
    let mut path = Path::new(seed(1), link(250, ms(200)));
    path.sim
        .listen(path.server, Config::new(), || Transfer::send(1 << 30));
    let reader = Transfer::sink().reads_of(10_000).reads_every(ms(100));
    let key = path.start(Config::new(), reader);
    path.sim.run_for(secs(30));
    let held = path.sim.info(key).expect("open").bytes_received - path.sim.report(key).read;
    assert!(held <= INITIAL_WINDOW, "{held}");
}

/// With a lead for each, the readers would hold twice the budget.
#[test]
fn many_readers_that_stop_are_not_aborted() {
    let count = tier(50, 1_000);
    for interval in cases([ms(0), ms(20)]) {
        let mut sim = Sim::new(seed(1));
        sim.trace_mut().keep(0);
        let config = EndpointConfig::default().with_memory(count << 20);
        let server = sim.add_host_with("server", config);
        sim.listen(server, Config::new(), || stops_after(256_000));
        for _ in 0..count {
            let client = sim.add_host("client");
            sim.link(client, server, link(100, ms(200)));
            sim.connect(client, server, Config::new(), Transfer::send(3_000_000));
            sim.run_for(interval);
        }
        sim.run_for(secs(30));
        let is_open = |key: &_| sim.report(*key).read == 256_000 && !sim.is_closed(*key);
        assert_eq!(
            sim.accepted(server).into_iter().filter(is_open).count(),
            count
        );
        assert!(sim.connections().all(|it| sim.report(it).failure.is_none()));
    }
}
