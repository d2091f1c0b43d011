//! Failover to a new socket, and the time that a connection takes to resume after an outage.

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use aqueduct::config::Config;
use aqueduct::error::CloseReason;
use aqueduct::protocol::wire::{Body, Kind, PacketBuilder, PacketNumber};
use aqueduct::sim::apps::{Requests, Responder};
use aqueduct::sim::{
    ConnectionKey, Fate, HostId, Io, Link, Loss, Rejecter, Rng, Sim, content, seed, seeds,
};
use aqueduct_secure::{PrivateKey, Security};
use aqueduct_testkit::tier;

use crate::sim::random::{block_flow, scenario_count};
use crate::sim::{Pair, ms, secs};

const HOUR: Duration = secs(3_600);
/// The longest time between two idle probes.
const IDLE_PROBE_MAX: Duration = ms(16_700);

/// An open, idle connection whose ends read everything and write on request.
struct Session {
    sim: Sim,
    client: HostId,
    server: HostId,
    /// The client's end, and the server's.
    ends: [ConnectionKey; 2],
}

#[derive(Clone, Copy, Debug)]
enum Direction {
    Up,
    Down,
    Both,
}

const DIRECTIONS: [Direction; 3] = [Direction::Up, Direction::Down, Direction::Both];

/// Returns a plaintext and a secure configuration, both without a user timeout.
fn configs() -> [Config; 2] {
    let key = PrivateKey::generate().expect("randomness");
    // A fixed send buffer takes each test's data in one write.
    let plain = Config::default()
        .with_user_timeout(None)
        .with_send_buffer(1 << 20);
    let security = Security::new(&key, [key.public_key()]);
    [plain.clone(), plain.with_security(security)]
}

/// A path with an RTT of 80 ms.
fn path() -> Link {
    Link::new().delay(ms(40)).rate_bits(20_000_000)
}

fn elsewhere(number: u8) -> SocketAddr {
    SocketAddr::from(([172, 16, number, 1], 4_000))
}

fn read_all(io: &mut Io<'_>) {
    while matches!(io.read(&mut [0; 4_096]), Ok(1..)) {}
}

impl Session {
    fn new(seed: u64, link: Link, config: &Config) -> Self {
        let mut session = Session::on_shared_socket(seed, link, config);
        session.sim.enable_failover(session.ends[0], &[]);
        session
    }

    fn on_shared_socket(seed: u64, link: Link, config: &Config) -> Self {
        let Pair {
            mut sim,
            client,
            server,
        } = Pair::new(seed, link);
        sim.listen(server, config.clone(), || read_all);
        let key = sim.connect(client, server, config.clone(), read_all);
        sim.enable_outage_probes(key);
        assert!(sim.run_until(secs(20), |sim| !sim.accepted(server).is_empty()));
        let ends = [key, sim.accepted(server)[0]];
        let mut session = Session {
            sim,
            client,
            server,
            ends,
        };
        for end in [0, 1] {
            session.write(end, 100);
            session.deliver_within(secs(20));
        }
        session.sim.run_for(secs(2));
        session
    }

    /// Writes at the client (`end` 0) or the server (`end` 1).
    fn write(&mut self, end: usize, len: usize) {
        let mut data = vec![0; len];
        content::fill(0, self.sim.report(self.ends[end]).written, &mut data);
        let written = self.sim.with(self.ends[end], |io| io.write(&data).ok());
        assert_eq!(written, Some(Some(len)));
    }

    /// Writes at the server once per `interval`, for `time`.
    fn feed(&mut self, interval: Duration, len: usize, time: Duration) {
        for _ in 0..time.as_millis() / interval.as_millis() {
            self.write(1, len);
            self.sim.run_for(interval);
        }
    }

    /// Runs until all written data has been read and acknowledged.
    #[track_caller]
    fn deliver_within(&mut self, limit: Duration) {
        let is_done = |sim: &Sim, key| {
            sim.is_delivered(key) && sim.connection(key).is_some_and(|it| it.is_all_acked())
        };
        let ends = self.ends;
        let done = (self.sim).run_until(limit, |sim| ends.iter().all(|it| is_done(sim, *it)));
        let failures = ends.map(|key| self.sim.report(key).failure.clone());
        if !done || failures != [None, None] {
            let what = format!("not delivered within {limit:?}: {failures:?}");
            self.sim.fail(&what);
        }
    }

    /// Drops the datagrams of the client's first socket from now on.
    fn block_flow(&mut self, direction: Direction) {
        let (client, server) = (self.client, self.server);
        if !matches!(direction, Direction::Down) {
            block_flow(&mut self.sim, client, (client, server), HOUR);
        }
        if !matches!(direction, Direction::Up) {
            block_flow(&mut self.sim, client, (server, client), HOUR);
        }
    }

    fn cut(&mut self, direction: Direction) {
        match direction {
            Direction::Up => self.sim.partition_one_way(self.client, self.server),
            Direction::Down => self.sim.partition_one_way(self.server, self.client),
            Direction::Both => self.sim.partition(self.client, self.server),
        }
    }

    fn heal(&mut self) {
        self.sim.heal(self.client, self.server);
    }

    fn trials(&self) -> u64 {
        self.sim.trials(self.ends[0])
    }
}

#[test]
fn request_survives_a_blocked_flow() {
    for config in configs() {
        for direction in DIRECTIONS {
            let mut session = Session::new(seed(1), path(), &config);
            session.block_flow(direction);
            session.write(0, 100);
            session.deliver_within(ms(1_500));
            session.sim.run_for(secs(60));
            session.write(1, 100);
            session.deliver_within(ms(100));
            assert_eq!(session.trials(), 1, "{direction:?}");
        }
    }
}

#[test]
fn lost_trial_is_followed_by_another() {
    for config in configs() {
        for direction in DIRECTIONS {
            let mut session = Session::new(seed(1), path(), &config);
            session.block_flow(Direction::Both);
            session.cut(direction);
            session.write(0, 100);
            let key = session.ends[0];
            assert!(session.sim.run_until(secs(2), |sim| sim.trials(key) == 1));
            session.sim.run_for(ms(500));
            session.heal();
            // The next timeout takes up to 2.5 s with its jitter, and its trial follows after 250 ms.
            // The move then takes three round trips.
            session.deliver_within(ms(2_500 + 250 + 3 * 80 - 500));
            assert_eq!(session.trials(), 2, "{direction:?}");
        }
    }
}

/// With the shortest waits that the jitter allows, 8 s hold nine timeouts and three trials. The first
/// timeout sends a second packet if two are in flight.
#[test]
fn silent_server_gets_few_packets_at_times_that_differ() {
    let (mut last_times, mut counts) = (std::collections::BTreeSet::new(), Vec::new());
    for (seed, config) in seeds(1, tier(20, 200)).zip(configs().into_iter().cycle()) {
        for (len, most) in [(100, 12), (5_000, 13)] {
            let mut session = Session::new(seed, Link::new().delay(ms(1) / 2), &config);
            let sent = Rc::new(Cell::new((0, session.sim.now())));
            let counter = sent.clone();
            session
                .sim
                .filter(session.client, session.server, move |it| {
                    counter.set((counter.get().0 + 1, it.now));
                    Fate::Drop
                });
            session.write(0, len);
            session.sim.run_for(ms(1));
            let originals = sent.get().0;
            session.sim.run_for(secs(8));
            let (count, last) = sent.get();
            assert!(
                count - originals <= most,
                "seed {seed}: {originals} of {count} for {len} bytes"
            );
            last_times.insert(last);
            counts.push(count - originals);
        }
    }
    assert!(
        counts.iter().sum::<usize>() < 12 * counts.len(),
        "{counts:?}"
    );
    assert!(last_times.len() >= 20, "the timeouts have no jitter");
}

#[test]
fn earlier_queue_does_not_delay_failover() {
    let mut session = Session::new(seed(1), path(), &Config::default());
    let (client, server) = (session.client, session.server);
    for delay in [ms(450), ms(40)] {
        (session.sim).change_link(client, server, |link| link.delay(delay));
        session.write(0, 100);
        session.deliver_within(secs(2));
        session.sim.run_for(secs(2));
    }
    session.block_flow(DIRECTIONS[0]);
    session.write(0, 100);
    session.deliver_within(secs(3));
}

#[test]
fn slow_handshake_does_not_delay_failover() {
    let mut session = Session::new(seed(1), path().delay(ms(450)), &Config::default());
    let (client, server) = (session.client, session.server);
    (session.sim).change_link(client, server, |link| link.delay(ms(40)));
    (session.sim).change_link(server, client, |link| link.delay(ms(40)));
    session.write(0, 100);
    session.deliver_within(secs(1));
    session.block_flow(Direction::Both);
    session.write(0, 100);
    session.deliver_within(ms(1_500));
}

#[test]
fn transfers_survive_a_blocked_flow() {
    for config in configs() {
        for (direction, end) in DIRECTIONS.into_iter().flat_map(|it| [(it, 0), (it, 1)]) {
            let mut session = Session::new(seed(2), path(), &config);
            session.write(end, 400_000);
            session.sim.run_for(ms(200));
            session.block_flow(direction);
            session.deliver_within(secs(3));
        }
    }
}

/// The client has all the data and nothing in flight. Only the retransmissions tell it of the loss.
#[test]
fn reader_notices_that_its_acks_are_lost() {
    let mut session = Session::new(seed(3), path(), &configs()[0]);
    session.block_flow(Direction::Up);
    session.write(1, 100);
    // The jitter of the backoff can lengthen the server's wait of 2 s by a quarter.
    session.deliver_within(secs(3) + secs(2) / 4);
}

/// The server writes without being asked.
#[test]
fn feed_survives_blocked_flows() {
    for config in configs() {
        for direction in DIRECTIONS {
            for (interval, len) in [(ms(20), 20_000), (ms(100), 100), (secs(1), 100)] {
                println!("{direction:?}, {len} bytes every {interval:?}");
                let mut session = Session::new(seed(12), path(), &config);
                session.feed(interval, len, secs(4));
                session.block_flow(direction);
                session.write(1, len);
                session.deliver_within(secs(3));
            }
        }
    }
}

#[test]
fn feed_is_probed_no_more_often_than_an_idle_stream() {
    // With a fixed window, no probes are sent for RTT samples.
    let config = Config::default().with_receive_window(1 << 20);
    let probes = |run: Duration, pause: Duration| {
        let mut session = Session::new(seed(13), path(), &config);
        let count = Rc::new(Cell::new(0));
        // Either end of an idle stream may probe first.
        for (from, to) in [
            (session.client, session.server),
            (session.server, session.client),
        ] {
            let counter = count.clone();
            session.sim.filter(from, to, move |it| {
                let is_probe = matches!(it.packet().unwrap().body, Body::Probe(_));
                counter.set(counter.get() + u32::from(is_probe));
                Fate::Pass
            });
        }
        for _ in 0..secs(300).as_millis() / (run + pause).as_millis() {
            session.feed(ms(100), 100, run);
            session.sim.run_for(pause);
        }
        assert_eq!(session.trials(), 0);
        count.get()
    };
    let idle = probes(secs(0), secs(300));
    assert_eq!(probes(secs(300), secs(0)), 0);
    for (run, pause) in [(ms(100), ms(1_900)), (secs(1), secs(2)), (secs(8), secs(2))] {
        let paused = probes(run, pause);
        assert!(paused <= idle, "{run:?}, {pause:?}: {paused} > {idle}");
    }
}

#[test]
fn both_kinds_of_socket_follow_a_route_change() {
    for config in configs() {
        for open in [Session::new, Session::on_shared_socket] {
            let mut session = open(seed(4), path(), &config);
            session.sim.change_route(session.client, elsewhere(1));
            session.write(0, 100);
            session.deliver_within(secs(1));
        }
    }
}

/// In a one-way outage the server sees every trial, and reaches its limit on address changes.
#[test]
fn data_arrives_soon_after_a_long_outage() {
    let [plain, secure] = configs();
    let outages = [secs(3), secs(40), secs(265), tier(HOUR / 4, HOUR * 8)];
    for (outage, direction) in outages.into_iter().flat_map(|a| DIRECTIONS.map(|b| (a, b))) {
        for (end, config) in [(0, &plain), (1, &plain), (0, &secure), (1, &secure)] {
            for change in [Sim::change_route, Sim::rebind_to] {
                println!("{outage:?} {direction:?}, written at {end}");
                let mut session = Session::new(seed(5), path(), config);
                session.cut(direction);
                session.write(end, 100);
                session.sim.run_for(outage);
                let tracked = session.ends.map(|it| session.sim.info(it).unwrap());
                assert!(tracked.iter().all(|it| it.packets_in_flight < 600));
                change(&mut session.sim, session.client, elsewhere(1));
                session.heal();
                session.deliver_within(match (direction, end) {
                    // An idle client learns of an outage only from its idle probe.
                    (_, 1) if outage < IDLE_PROBE_MAX => IDLE_PROBE_MAX,
                    (Direction::Down, _) if outage > secs(60) => secs(10),
                    (_, 1) if outage >= HOUR => secs(5),
                    // The longest backoff, and the round trips of a trial.
                    _ => secs(3),
                });
            }
        }
    }
}

#[test]
fn server_tracks_few_packets_until_its_user_timeout() {
    for (config, len) in configs().into_iter().zip([100, 100_000]) {
        let config = config.with_user_timeout(Some(HOUR * 6));
        let mut session = Session::new(seed(5), path(), &config);
        let server = session.ends[1];
        session.cut(Direction::Both);
        session.write(1, len);
        for _ in 0..35 {
            session.sim.run_for(HOUR / 6);
            let tracked = session.sim.info(server).unwrap().packets_in_flight;
            assert!((1..200).contains(&tracked), "{tracked} packets");
        }
        session.sim.run_for(HOUR / 6 + secs(1));
        let failure = &session.sim.report(server).failure;
        assert!(
            matches!(failure, Some(CloseReason::TimedOut { .. })),
            "{failure:?}"
        );
    }
}

#[test]
fn wrong_servers_only_fail_their_trials() {
    for config in configs() {
        let mut session = Session::on_shared_socket(seed(6), path(), &config);
        let (client, sim) = (session.client, &mut session.sim);
        let others = ["running", "dead"].map(|name| sim.add_host(name));
        for other in others {
            sim.link(client, other, path());
            sim.listen(other, config.clone(), || read_all);
        }
        sim.kill(others[1]);
        sim.enable_failover(session.ends[0], &others.map(|it| sim.address(it)));
        sim.filter(client, others[0], |passing| {
            assert!(passing.bytes.len() <= 48, "a trial carries no data");
            Fate::Pass
        });
        session.cut(Direction::Both);
        session.write(0, 100);
        session.sim.run_for(secs(60));
        let unknowns = session.sim.link_stats(others[0], client);
        assert!(unknowns.entered >= 5, "{unknowns:?}");
        session.heal();
        session.deliver_within(secs(3));
    }
}

#[test]
fn reset_on_a_trial_is_ignored() {
    let mut session = Session::new(seed(11), path(), &configs()[0]);
    let first = session.sim.address(session.client);
    let cid = session.sim.connection(session.ends[0]).unwrap().local_cid();
    (session.sim).filter(session.server, session.client, move |it| {
        if it.to == first {
            return Fate::Drop;
        }
        let number = PacketNumber::new(it.packet().unwrap().pn.get().into());
        let mut reset = vec![0; 64];
        let len = PacketBuilder::new(&mut reset, Kind::Rst, Some(cid), number).finish();
        reset.truncate(len);
        Fate::Replace(reset)
    });
    session.write(0, 100);
    // With the jitter of the timeouts, the fourth trial comes within 10.3 s, and the fifth after 14 s.
    session.sim.run_for(secs(11));
    assert_eq!(session.trials(), 4);
    session.sim.unfilter(session.server, session.client);
    session.deliver_within(secs(2));
}

/// The server works through a backlog of trials whose sockets have closed since.
#[test]
fn paused_server_survives_stale_trials() {
    for config in configs() {
        for (delay, pause) in [(1, 2), (1, 30), (40, 7), (40, 300)] {
            let mut session = Session::new(seed(7), Link::new().delay(ms(delay)), &config);
            session.sim.pause(session.server, secs(pause));
            session.write(0, 100_000);
            session.deliver_within(secs(pause + 2));
            assert!((1..=4 + pause / 6).contains(&session.trials()));
        }
    }
}

/// The server first answers the probes on the old port, and then follows a trial.
#[test]
fn download_resumes_with_its_paused_server() {
    for config in configs() {
        for pause in [ms(2_000), ms(3_000), ms(4_500), secs(10), secs(30)] {
            let mut session = Session::new(seed(1), path().rate_bits(4_000_000), &config);
            session.write(1, 600_000);
            session.sim.run_for(ms(700));
            session.write(0, 100);
            session.sim.pause(session.server, pause);
            session.sim.run_for(pause);
            session.deliver_within(ms(2_500));
        }
    }
}

#[test]
fn held_link_neither_moves_the_stream_nor_inflates_its_timers() {
    for (config, hold) in configs()
        .iter()
        .flat_map(|it| [3, 4, 6, 8].map(|s| (it, secs(s))))
    {
        let mut session = Session::new(seed(14), path(), config);
        session.sim.hold(session.client, session.server, hold);
        session.write(0, 200);
        session.write(1, 200);
        session.deliver_within(hold + ms(100));
        session.sim.run_for(secs(1));
        assert!(session.trials() > 0);
        let server = session.sim.connection(session.ends[1]).unwrap();
        assert_eq!(server.current_remote(), session.sim.address(session.client));
        for info in session.ends.map(|it| session.sim.info(it).unwrap()) {
            assert!(info.srtt.unwrap() + info.rttvar * 4 < ms(250), "{info:?}");
        }
    }
}

#[test]
fn lasting_rise_of_the_rtt_is_not_taken_for_a_pause() {
    let link = path().recorded_delays(secs(100), [ms(0), secs(1)]);
    let mut session = Session::new(seed(15), link, &configs()[0]);
    session.sim.run_for(secs(100));
    for _ in 0..20 {
        session.write(0, 100);
        session.deliver_within(ms(2_200));
    }
    let info = session.sim.info(session.ends[0]).unwrap();
    assert!(info.srtt > Some(ms(1_800)), "{info:?}");
}

/// The server hears the client throughout, so only its own backoff says when to retransmit.
#[test]
fn download_resumes_soon_after_its_packets_were_dropped() {
    for open in [Session::new, Session::on_shared_socket] {
        for outage in [secs(30), secs(100)] {
            let mut session = open(seed(16), path(), &configs()[0]);
            session.cut(Direction::Down);
            session.write(1, 100);
            session.sim.run_for(outage);
            session.heal();
            session.deliver_within(secs(3));
        }
    }
}

#[test]
fn idle_secure_stream_costs_at_most_fifty_kilobytes_an_hour() {
    const IP_AND_UDP_BYTES: u64 = 28;
    let Session {
        mut sim,
        client,
        server,
        ..
    } = Session::new(seed(17), path(), &configs()[1]);
    let [before, after] = [secs(60), HOUR].map(|time| {
        sim.run_for(time);
        let links = [
            sim.link_stats(client, server),
            sim.link_stats(server, client),
        ];
        links
            .iter()
            .map(|it| it.entered_bytes + it.entered * IP_AND_UDP_BYTES)
            .sum::<u64>()
    });
    assert!(after - before <= 50_000, "{}", after - before);
}

#[test]
fn probes_do_not_postpone_the_user_timeout() {
    let config = Config::default().with_user_timeout(Some(secs(400)));
    // The first path carries nothing. The second carries probes, but no data.
    for largest in [0, 100] {
        let mut session = Session::new(seed(8), path().delay(ms(300)), &config);
        let (key, sim) = (session.ends[0], &mut session.sim);
        sim.change_link(session.client, session.server, |it| it.mtu(largest));
        session.write(0, 100);
        session.sim.run_for(secs(399));
        assert!(!session.sim.is_closed(key));
        session.sim.run_for(secs(2));
        let failure = session.sim.with(key, |io| io.take_error()).flatten();
        let failure = failure.or(session.sim.report(key).failure.clone());
        assert_eq!(failure, Some(CloseReason::TimedOut { after: secs(400) }));
    }
}

#[test]
fn probes_do_not_hide_a_narrow_path() {
    for delay in [1, 40, 300] {
        let mut session = Session::new(seed(9), path().delay(ms(delay)), &configs()[0]);
        (session.sim).change_link(session.client, session.server, |it| it.mtu(548));
        session.write(0, 2_000);
        session.deliver_within(secs(1) + ms(delay) * 100);
    }
}

/// Runs requests, or an idle connection, for ten minutes. Returns the number of trials and the hash
/// of all datagrams.
fn ten_minutes(seed: u64, link: Link, requests: Option<u32>, has_failover: bool) -> (u64, u64) {
    let mut pair = Pair::new(seed, link);
    pair.listen(|| Responder::new(100, 1_000));
    if !has_failover {
        pair.sim.disable_failover(pair.client);
    }
    let key = match requests {
        Some(count) => pair.connect(Requests::new(count, 100, 1_000)),
        None => pair.connect(read_all),
    };
    pair.sim.run_for(secs(600));
    assert_eq!(pair.sim.report(key).failure, None);
    (pair.sim.trials(key), pair.sim.trace().hash())
}

#[test]
fn failover_adds_nothing_on_a_clean_path() {
    for requests in [None, Some(500)] {
        let [with, without] = [true, false].map(|on| ten_minutes(seed(10), path(), requests, on));
        assert_eq!(with, without);
    }
}

#[test]
fn random_loss_rarely_causes_a_trial() {
    let (mut runs, mut trials) = (0, 0);
    for seed in seeds(1, tier(1, 50)) {
        for (delay, requests) in [(40, None), (40, Some(u32::MAX)), (150, Some(u32::MAX))] {
            let link = path().delay(ms(delay)).loss(Loss::random(0.05));
            trials += ten_minutes(seed, link, requests, true).0;
            runs += 1;
        }
    }
    println!("{trials} trials in {runs} runs of ten minutes");
    assert!(trials * 3 <= runs);
}

/// Applies up to four faults in a row, with writes at both ends during each. After each fault a
/// path exists, though the first socket's flow may stay blocked.
fn random_outages(seed: u64, config: &Config) {
    let mut rng = Rng::new(seed, "outages");
    let link = path().delay(ms(rng.pick(&[1, 10, 40, 100])));
    let mut session = Session::new(seed, link, config);
    let (client, server) = (session.client, session.server);
    for host in [client, server] {
        session.sim.limit_icmp(host, secs(rng.below(2)));
    }
    for number in 0..rng.pick(&[1, 2, 4]) {
        let longest = rng.pick(&[secs(2), secs(20), secs(600)]);
        let (mut time, direction) = (rng.duration(longest), rng.pick(&DIRECTIONS));
        let host = rng.pick(&[client, server]);
        match rng.below(6) {
            0 => session.block_flow(direction),
            1 => session.sim.reject(host, Rejecter::Router, time),
            2 => {
                time = rng.duration(ms(4_900));
                session.sim.reject(host, Rejecter::Host, time);
            }
            3 => session.sim.pause(server, time),
            _ => session.cut(direction),
        }
        session.write(0, rng.pick(&[1, 3_000]));
        session.write(1, rng.pick(&[1, 3_000]));
        let (address, change) = (elsewhere(number), rng.below(4));
        session
            .sim
            .after(rng.duration(time), move |sim| match change {
                0 => sim.change_route(client, address),
                1 => sim.rebind_to(client, address),
                2 => sim.rebind(client),
                _ => {}
            });
        session.sim.run_for(time);
        session.heal();
        // The client may have gone idle before its address changed.
        session.write(0, 1);
        session.deliver_within(secs(10));
        session.sim.run_for(rng.duration(secs(20)));
    }
}

#[test]
fn random_scenarios_resume_within_ten_seconds() {
    let configs = configs();
    // In the last, an outage follows a long pause and a single timely RTT sample.
    for seed in seeds(1, scenario_count()).chain([4_955]) {
        random_outages(seed, &configs[usize::from(seed % 2 == 0)]);
    }
}
