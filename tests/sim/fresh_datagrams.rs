//! A feed of datagrams whose link falls below its rate.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use aqueduct::Config;
use aqueduct::protocol::congestion::Congestion;
use aqueduct::protocol::time::Time;
use aqueduct::sim::apps::Transfer;
use aqueduct::sim::{Bottleneck, Io, Link, Loss, seeds};

use crate::sim::{Pair, ms, secs};

const FEED_BITS: u64 = 110_000;
const MAX_AGE: Duration = ms(100);

/// When each reading was taken, and when it arrived.
type Arrivals = Rc<RefCell<Vec<(Time, Time)>>>;

/// Starts a feed of readings of `len` bytes.
fn start_feed(pair: &mut Pair, len: usize) -> Arrivals {
    let arrivals = Arrivals::default();
    let recorded = arrivals.clone();
    pair.listen(move || {
        let recorded = recorded.clone();
        move |io: &mut Io<'_>| {
            while let Ok(reading) = io.recv_datagram() {
                let taken = u64::from_be_bytes(reading[..8].try_into().expect("8 bytes"));
                assert_eq!(reading[8..], vec![7; len - 8]);
                (recorded.borrow_mut()).push((Time::from_micros(taken), io.now()));
            }
        }
    });
    let (mut due, period) = (pair.sim.now(), secs(len as u64 * 8) / FEED_BITS as u32);
    pair.connect(move |io: &mut Io<'_>| {
        if io.is_open() && io.now() >= due {
            io.connection().set_datagram_max_age(Some(MAX_AGE));
            let taken = (io.now() - Time::ZERO).as_micros() as u64;
            let reading = [&taken.to_be_bytes()[..], &vec![7; len - 8]].concat();
            io.send_datagram(&reading).expect("it is open");
            due = io.now() + period;
            io.wake_at(due);
        }
    });
    arrivals
}

/// Runs for `time`. Returns the p95 of the newest reading's age, and the readings that arrived.
fn watch(pair: &mut Pair, arrivals: &Arrivals, time: Duration) -> (Duration, usize) {
    let before = arrivals.borrow().len();
    let mut ages = Vec::from_iter((0..500).map(|_| {
        pair.sim.run_for(time / 500);
        pair.sim.now() - arrivals.borrow().last().expect("a reading").0
    }));
    ages.sort();
    (ages[475], arrivals.borrow().len() - before)
}

/// The link falls from 1 Mbit/s to 64 kbit/s for 30 s. Without a maximum age, readings are 6 s old.
#[test]
fn readings_stay_fresh_when_the_link_falls_below_the_feed() {
    let cases = [
        (275, 80, 0.0, 700),
        (100, 80, 0.0, 700),
        (550, 40, 0.0, 700),
        (1_000, 80, 0.0, 1_000),
        (275, 80, 0.01, 1_000),
        (1_000, 200, 0.01, 1_500),
    ];
    for (seed, (len, rtt, loss, limit)) in seeds(1, 4).flat_map(|seed| cases.map(|it| (seed, it))) {
        let link = Link::new().delay(ms(rtt / 2)).rate_bits(1_000_000);
        let mut pair = Pair::new(seed, link.queue_bytes(100_000).loss(Loss::random(loss)));
        let arrivals = start_feed(&mut pair, len);
        pair.sim.run_for(secs(10 + seed % 5));
        // Returns the age and the delivered rate, from 5 s after the change.
        let mut run_at = |bits, seconds| {
            (pair.sim).change_link(pair.client, pair.server, |it| it.rate_bits(bits));
            pair.sim.run_for(secs(5));
            let (age, count) = watch(&mut pair, &arrivals, secs(seconds));
            let rate = (count * len * 8) as u64 / seconds;
            println!(
                "seed {seed}, {len} bytes, {rtt} ms, loss {loss}: {age:.2?} old at {rate} of {bits} bit/s"
            );
            (age, rate)
        };
        let (age, rate) = run_at(64_000, 25);
        assert!(age <= ms(limit) && rate > 40_000);
        let (age, rate) = run_at(1_000_000, 10);
        assert!(age <= ms(rtt + 150) && rate > FEED_BITS * 9 / 10);
    }
}

/// CUBIC keeps the shared queue at up to 800 ms, and its overflow drops some readings too.
#[test]
fn queue_of_another_flow_does_not_starve_the_feed() {
    let link = Link::new().delay(ms(20));
    let mut pair = Pair::new(1, link.clone());
    let shared = Bottleneck::new().rate_bits(1_000_000).queue_bytes(100_000);
    let shared = pair.sim.add_bottleneck(shared);
    (pair.sim).change_link(pair.client, pair.server, |it| it.through(shared));
    let arrivals = start_feed(&mut pair, 275);
    pair.sim.run_for(secs(10));
    let [from, to] = ["rival", "sink"].map(|it| pair.sim.add_host(it));
    pair.sim.link(from, to, link);
    pair.sim.change_link(from, to, |it| it.through(shared));
    pair.sim.listen(to, Config::new(), Transfer::sink);
    let config = Config::new().with_congestion(Congestion::Cubic);
    pair.sim.connect(from, to, config, Transfer::send(1 << 40));
    let (age, count) = watch(&mut pair, &arrivals, secs(30));
    assert!(
        age < ms(1_500) && count > 1_200,
        "{count} of 1,500, {age:?} old"
    );
}

/// A run of lucky RTT samples can still cause a rare pause.
#[test]
fn jitter_is_not_taken_for_a_queue() {
    for (seed, jitter) in seeds(1, 4).flat_map(|seed| [(seed, 60), (seed, 150)]) {
        let link = Link::new().delay(ms(40)).jitter(ms(jitter));
        let mut pair = Pair::new(seed, link.rate_bits(1_000_000));
        let arrivals = start_feed(&mut pair, 275);
        pair.sim.run_for(secs(5));
        let (_, count) = watch(&mut pair, &arrivals, secs(60));
        assert!(count > 2_970, "seed {seed}, {jitter} ms: {count} of 3,000");
    }
}

/// The outage begins in every phase of a pause, and takes the flight that the pause waits for.
#[test]
fn feed_resumes_after_an_outage_on_a_slow_link() {
    for offset in 0..10 {
        let mut pair = Pair::new(1, Link::new().delay(ms(40)).rate_bits(64_000));
        let arrivals = start_feed(&mut pair, 275);
        pair.sim.run_for(ms(5_000 + 100 * offset));
        pair.sim.partition(pair.client, pair.server);
        pair.sim.run_for(secs(20));
        pair.sim.heal(pair.client, pair.server);
        pair.sim.run_for(secs(5));
        let (age, count) = watch(&mut pair, &arrivals, secs(5));
        assert!(
            age < secs(2) && count > 75,
            "{offset}: {count}, {age:?} old"
        );
    }
}
