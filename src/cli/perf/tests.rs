//! Diagnoses simulated paths whose limit is known.

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use aqueduct::Config;
use aqueduct_sim::{Bottleneck, HostId, Io, Link, Loss, Rng, Sim, apps};

use super::protocol::{Direction, INTERVALS, Load, Received, WARM_UP_INTERVALS};
use super::report::{Limit, Ping, Test, Transport};
use super::{diagnosis, flow};

#[derive(Clone, Copy, PartialEq, Debug)]
enum Cause {
    Link,
    SlowLink,
    LongLink,
    /// A queue passes UDP at a fraction of the link's rate.
    Shaper,
    /// A token bucket does the same.
    Policer,
    Outage,
    Loss,
    Window,
    Mtu,
}

#[derive(Clone, Copy, Debug)]
struct Path {
    cause: Cause,
    mbps: f64,
    rtt_s: f64,
    /// The queue's size in bandwidth-delay products, or in units of ten packets if that is more.
    queue: f64,
    /// How strong the cause is, from 0 to 1.
    degree: f64,
}

impl Path {
    fn draw(cause: Cause, rng: &mut Rng) -> Path {
        let (mbps, rtt_s) = match cause {
            Cause::SlowLink => (0.03..1.0, 0.02..0.6),
            Cause::LongLink => (1.0..20.0, 0.3..2.0),
            _ => (4.0..20.0, 0.01..0.15),
        };
        let mut within = |it: Range<f64>| it.start * (it.end / it.start).powf(rng.unit());
        Path {
            cause,
            mbps: within(mbps),
            rtt_s: within(rtt_s),
            queue: within(0.5..4.0),
            degree: rng.unit(),
        }
    }

    /// Half of the slow and long links get the longer `--time` that a weak diagnosis asks for.
    fn load(self) -> Load {
        let seconds = match self.cause {
            Cause::SlowLink if self.degree > 0.5 => 60.0,
            Cause::LongLink if self.degree > 0.5 => 30.0 * self.rtt_s,
            _ => 8.0,
        };
        Load {
            direction: Direction::Up,
            time: Duration::from_secs_f64(seconds),
            rate: None,
        }
    }

    fn product(self) -> f64 {
        self.mbps * 1e6 / 8.0 * self.rtt_s
    }

    fn build(self, sim: &mut Sim, client: HostId, server: HostId) {
        let (bits, queue) = (self.mbps * 1e6, self.product().max(15e3) * self.queue);
        let throttled = (bits * (0.05 + 0.3 * self.degree)) as u64;
        let link = Link::new().delay(Duration::from_secs_f64(self.rtt_s / 2.0));
        let link = link.rate_bits(bits as u64).queue_bytes(queue as u64);
        sim.link(client, server, link.clone());
        let link = match self.cause {
            Cause::Shaper => link.rate_bits(throttled),
            Cause::Policer => {
                link.through(sim.add_bottleneck(Bottleneck::new().policer(throttled, 30_000)))
            }
            Cause::Loss => link.loss(Loss::random(0.05 + 0.1 * self.degree)),
            Cause::Mtu => link.mtu(700 + (400.0 * self.degree) as usize),
            _ => link,
        };
        sim.link_one_way(client, server, link);
    }
}

/// Starts to time round trips, as `perf connect` does.
fn start_pings(sim: &mut Sim, client: HostId, server: HostId) -> Rc<RefCell<Vec<Ping>>> {
    let (pings, start) = (Rc::new(RefCell::new(Vec::new())), sim.now());
    let (shared, mut sent, mut due) = (pings.clone(), None, start);
    let app = move |io: &mut Io<'_>| {
        if let Some(at) = sent.take_if(|_| io.read(&mut [0]).is_ok()) {
            let (at_s, rtt): (Duration, Duration) = (at - start, io.now() - at);
            let (at_s, rtt_ms) = (at_s.as_secs_f64(), rtt.as_secs_f64() * 1e3);
            shared.borrow_mut().push(Ping { at_s, rtt_ms });
            due = io.now() + Duration::from_millis(20);
            io.wake_at(due);
        } else if sent.is_none() && io.now() >= due && io.is_open() && io.write(&[0]).is_ok() {
            sent = Some(io.now());
        }
    };
    sim.connect(client, server, Config::new().with_nodelay(true), app);
    pings
}

fn measure(seed: u64, path: Path) -> Test {
    let (mut sim, config) = (Sim::new(seed), Config::new().with_nodelay(true));
    let (client, server) = (sim.add_host("client"), sim.add_host("server"));
    path.build(&mut sim, client, server);
    sim.listen(server, config.clone(), apps::Echo::default);
    let (origin, limit) = (sim.now(), Duration::from_secs(120));
    let pings = start_pings(&mut sim, client, server);
    assert!(sim.run_until(limit, |_| pings.borrow().len() == 10));
    let (idle, began) = (pings.take(), (sim.now() - origin).as_secs_f64());
    let window = (path.product() * (0.1 + 0.4 * path.degree)).max(4_096.0) as u32;
    let receiver = match path.cause {
        Cause::Window => config.clone().with_receive_window(window),
        _ => config.clone(),
    };
    sim.listen(server, receiver, apps::Transfer::sink);
    let upload = sim.connect(client, server, config, apps::Transfer::send(1 << 40));
    let read = |sim: &Sim| sim.peer(upload).map_or(0, |it| sim.report(it).read);
    assert!(sim.run_until(limit, |sim| read(sim) > 0));
    if path.cause == Cause::Outage {
        let start = Duration::from_secs_f64(0.2 + 6.0 * path.degree);
        sim.after(start, move |sim| sim.partition(client, server));
        let end = start + Duration::from_secs_f64(1.0 + path.queue);
        sim.after(end, move |sim| sim.heal(client, server));
    }
    let (mut received, mut baseline, mut window) = (Received::default(), None, 0);
    for index in 0..INTERVALS {
        let before = read(&sim);
        for _ in 0..4 {
            sim.run_for(path.load().time / INTERVALS / 4);
            received.note_silence(sim.info(sim.peer(upload).unwrap()).unwrap().since_heard);
        }
        received.bytes[index as usize] = read(&sim) - before;
        let info = sim.info(upload).unwrap();
        window = window.max(info.window + u64::from(info.unread_at_peer));
        if index + 1 == WARM_UP_INTERVALS {
            baseline = Some(info);
        }
    }
    let sent = flow::since(&baseline.unwrap(), &sim.info(upload).unwrap(), window);
    let count = pings.borrow().len();
    assert!(sim.run_until(limit, |_| pings.borrow().len() > count));
    let mut loaded = pings.take();
    loaded.iter_mut().for_each(|it| it.at_s -= began);
    Test::new(
        Transport::Aqueduct,
        path.load(),
        (&received, Some(sent)),
        (&idle, loaded),
    )
}

/// The simulator has no TCP. This is one that fills `share` of the link.
fn tcp(path: Path, share: f64) -> Test {
    let bytes = path.mbps * 1e6 / 8.0 * 0.96 * share * (path.load().time / INTERVALS).as_secs_f64();
    let received = Received {
        bytes: [bytes as u64; INTERVALS as usize],
        ..Received::default()
    };
    Test::new(
        Transport::Tcp,
        path.load(),
        (&received, None),
        (&[], Vec::new()),
    )
}

/// Every diagnosis is true or `Unknown`, and an ordinary path mostly gets the true one.
#[test]
fn diagnosis_is_true_on_seeded_paths() {
    let count = aqueduct_testkit::tier(4, 100);
    let mut wrong = Vec::new();
    for (cause, expected) in [
        (Cause::Link, Limit::Link),
        (Cause::SlowLink, Limit::Link),
        (Cause::LongLink, Limit::Link),
        (Cause::Shaper, Limit::UdpThrottled),
        (Cause::Policer, Limit::UdpThrottled),
        (Cause::Outage, Limit::Outage),
        (Cause::Loss, Limit::Loss),
        (Cause::Window, Limit::ReceiveWindow),
        (Cause::Mtu, Limit::Mtu),
    ] {
        let (mut paths, mut unknown) = (0, 0);
        for seed in aqueduct_sim::seeds(1, count) {
            let path = Path::draw(cause, &mut Rng::new(seed, &format!("{cause:?}")));
            let share = if cause == Cause::LongLink { 0.1 } else { 1.0 };
            let share = if cause == Cause::Loss { 0.2 } else { share };
            let tests = [measure(seed, path), tcp(path, share)];
            let (found, goodput) = (diagnosis::of(&tests).remove(0), tests[0].goodput_mbps);
            let is_rate_true =
                expected != Limit::Link || (0.8..1.05).contains(&(goodput / path.mbps));
            // The diagnosis of loss names a small buffer as a cause.
            let is_small_buffer =
                (expected, found.limit) == (Limit::Link, Limit::Loss) && path.queue < 1.0;
            paths += 1;
            if found.limit == Limit::Unknown {
                unknown += 1;
            } else if found.limit != expected && !is_small_buffer || !is_rate_true {
                wrong.push(format!(
                    "seed {seed}, {path:.3?}: {goodput:.3}, {}",
                    found.text
                ));
            }
        }
        println!("{cause:?}: {unknown} of {paths} are unknown");
        if !matches!(cause, Cause::SlowLink | Cause::LongLink) && unknown * 4 > paths {
            wrong.push(format!("{cause:?}: {unknown} of {paths} are unknown"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn data_that_a_loss_has_held_back_does_not_raise_the_goodput() {
    use super::report::goodput;

    for (first, last) in (1..12).flat_map(|first| (first..20).map(move |last| (first, last))) {
        let mut rates = [128.0; 32];
        rates[first..last].fill(0.0);
        rates[last] *= (last - first + 1) as f64;
        assert_eq!(goodput(&rates), 128.0, "a stall from {first} to {last}");
    }
    let slow_start = std::array::from_fn(|at| f64::from(1 << at.min(7)));
    assert_eq!(goodput(&slow_start), 128.0);
}
