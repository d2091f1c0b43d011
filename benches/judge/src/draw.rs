//! Draws scenarios. Rates, RTTs and queue sizes are uniform in their logarithms.

use std::time::Duration;

use aqueduct_proto::congestion::Congestion;
use aqueduct_sim::{Bottleneck, Link, Loss, Rng};

use crate::capacity::{self, Capacity, SLOT_BITS};
use crate::linux_bbr::linux_bbr;
use crate::scenario::{Flow, Load, Scenario, Uplink};

/// A family of scenarios.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Kind {
    /// A constant rate
    Steady,
    /// A constant rate, with jitter or with packets that arrive in bursts
    Jitter,
    /// A fast link with jitter and a very short queue
    Shallow,
    /// A rate that wanders and pauses, in both directions, behind a deep queue
    Radio,
    /// A rate that jumps every few seconds
    Steps,
    /// An RTT that jumps every few seconds
    Reroute,
    /// Up to 25% random loss in both directions, with bursts and jitter
    Loss,
    /// The same, but no ACKs are lost
    OneWayLoss,
    /// A token bucket without a queue
    Policer,
    /// One CUBIC flow, which starts earlier or later
    Cubic,
    /// One BBR flow, which starts earlier or later
    Bbr,
    /// Two to eight scored flows that start at different times
    Peers,
    /// One transfer of 20 kB to 1 MB
    Short,
    /// Up to 100 transfers at once between two hosts on a slow link
    Many,
    /// The same with random loss, on a faster link
    ManyLoss,
    /// The same beside up to 50 CUBIC flows
    ManyCubic,
    /// One to eight streams whose ACKs pass an uplink with a tenth to a hundredth of the rate
    NarrowUplink,
    /// An upload with the scored controller or CUBIC, which fills the uplink
    BothWays,
    /// One to eight streams beside one to eight CUBIC flows
    Neighbors,
    /// One flow of Linux's BBR, which starts earlier or later
    LinuxBbr,
    /// One to eight streams beside one to eight CUBIC flows, in a CoDel queue
    Codel,
    /// Two to eight streams through a token bucket
    SharedPolicer,
    /// A slow link with an RTT below 2 ms and a deep queue
    Near,
}

impl Kind {
    /// Returns the scenario of this kind for `seed`.
    pub fn draw(self, seed: u64) -> Scenario {
        let mut draft = Draft::new(self, seed);
        match self {
            Kind::Steady | Kind::Near => {}
            Kind::Jitter if draft.rng.chance(0.5) => draft.add_jitter(),
            Kind::Jitter => draft.add_bursts(),
            Kind::Shallow => draft.add_jitter(),
            Kind::Radio => draft.add_radio(),
            Kind::Steps => {
                let slots = capacity::steps(&mut draft.rng, draft.rate);
                draft.set_slots(slots);
            }
            Kind::Reroute => draft.add_reroutes(),
            Kind::Loss => draft.add_loss(2),
            Kind::OneWayLoss => draft.add_loss(1),
            Kind::Policer => draft.add_policer(),
            Kind::Cubic => draft.add_flows(1, Some(Congestion::Cubic)),
            Kind::Bbr => draft.add_flows(1, Some(Congestion::Bbr)),
            Kind::Peers => {
                let count = draft.rng.pick(&[1, 1, 3, 7]);
                draft.add_flows(count, None);
            }
            Kind::Short => draft.set_transfers(1, 1e6),
            Kind::Many => draft.set_many_transfers(),
            Kind::ManyLoss => {
                draft.add_loss(2);
                draft.set_many_transfers();
            }
            Kind::ManyCubic => {
                let count = draft.rng.pick(&[4, 15, 50]);
                draft.add_flows(count, Some(Congestion::Cubic));
                draft.scenario.flows.sort_by_key(|it| it.rival.is_none());
                draft.set_many_transfers();
            }
            Kind::NarrowUplink => {
                draft.add_uplink([0.01, 0.1], None);
                draft.set_streams(1);
            }
            Kind::BothWays => {
                let rival = draft.rng.chance(0.5).then_some(Congestion::Cubic);
                draft.add_uplink(
                    [0.05, 1.0],
                    Some(Flow {
                        rival,
                        ..Flow::default()
                    }),
                );
            }
            Kind::Neighbors => draft.add_neighbors(),
            Kind::LinuxBbr => draft.add_flows(1, Some(linux_bbr())),
            Kind::Codel => {
                draft.add_neighbors();
                draft.scenario.bottleneck = draft.scenario.bottleneck.codel();
            }
            Kind::SharedPolicer => {
                draft.add_policer();
                draft.set_streams(2);
            }
        }
        draft.scenario
    }
}

/// A scenario that is being drawn.
struct Draft {
    rng: Rng,
    rate: f64,
    rtt: Duration,
    scenario: Scenario,
}

fn log_uniform(rng: &mut Rng, [low, high]: [f64; 2]) -> f64 {
    low * (high / low).powf(rng.unit())
}

impl Draft {
    fn new(kind: Kind, seed: u64) -> Self {
        use Kind::*;
        let mut rng = Rng::new(seed, &format!("{kind:?}"));
        // The rate in Mbit/s, the RTT in ms, and the queue in bandwidth-delay products.
        let ranges = match kind {
            Radio | Steps => [[0.5, 20.0], [20.0, 120.0], [3.0, 40.0]],
            Cubic | Bbr | Peers | Reroute => [[2.0, 30.0], [10.0, 150.0], [0.5, 10.0]],
            NarrowUplink | BothWays | Neighbors | LinuxBbr | Codel => {
                [[2.0, 20.0], [10.0, 150.0], [0.5, 10.0]]
            }
            SharedPolicer => [[0.5, 10.0], [10.0, 150.0], [1.0, 1.0]],
            Near => [[5.0, 50.0], [0.3, 1.5], [100.0, 1_000.0]],
            Shallow => [[20.0, 100.0], [10.0, 40.0], [0.05, 0.3]],
            Short => [[2.0, 300.0], [10.0, 300.0], [0.3, 10.0]],
            Many => [[0.064, 5.0], [20.0, 200.0], [1.0, 30.0]],
            ManyLoss | ManyCubic => [[1.0, 10.0], [20.0, 100.0], [1.0, 10.0]],
            _ => [[0.128, 100.0], [3.0, 400.0], [0.1, 10.0]],
        };
        let [mbit, millis, bdps] = ranges.map(|range| log_uniform(&mut rng, range));
        let (rate, rtt) = (mbit * 1e6, Duration::from_secs_f64(millis / 1e3));
        let queue = (rate / 8.0 * rtt.as_secs_f64() * bdps).max(3_000.0) as u64;
        let (warm_up, measured) = match kind {
            Radio | Steps | Reroute => (1.0, 30.0),
            Cubic | Bbr | Peers | Neighbors | LinuxBbr | Codel => (5.0, 30.0),
            NarrowUplink | BothWays | SharedPolicer => (5.0, 15.0),
            _ => (2.0, (500.0 * SLOT_BITS / rate).max(6.0)),
        };
        let scenario = Scenario {
            seed,
            label: format!("{mbit:.2} Mbit/s, {millis:.0} ms, queue of {bdps:.1} BDP"),
            bottleneck: Bottleneck::new().rate_bits(rate as u64).queue_bytes(queue),
            capacity: Capacity::Rate(rate),
            loss: 0.0,
            links: [(); 2].map(|()| Link::new().delay(rtt / 2)),
            uplink: None,
            flows: vec![Flow::default()],
            load: Load::Bulk {
                count: 1,
                warm_up: Duration::from_secs_f64(warm_up).max(rtt * 20),
                measured: Duration::from_secs_f64(measured).max(rtt * 40),
            },
        };
        Draft {
            rng,
            rate,
            rtt,
            scenario,
        }
    }

    fn change_links(&mut self, directions: usize, change: impl Fn(Link) -> Link) {
        for link in &mut self.scenario.links[..directions] {
            *link = change(link.clone());
        }
    }

    fn set_slots(&mut self, slots: Vec<Duration>) {
        let it = &mut self.scenario;
        it.bottleneck = it.bottleneck.clone().recorded_capacity(slots.clone());
        it.capacity = Capacity::Slots(slots);
    }

    fn add_radio(&mut self) {
        let [data, acks] = [1.0, 0.5].map(|it| capacity::radio(&mut self.rng, self.rate * it));
        self.set_slots(data);
        self.scenario.links[1] = self.scenario.links[1].clone().recorded_capacity(acks);
    }

    fn add_jitter(&mut self) {
        let jitter = self.rng.duration(self.rtt);
        self.change_links(2, |link| link.jitter(jitter));
        self.scenario.label += &format!(", jitter {jitter:.0?}");
    }

    fn add_bursts(&mut self) {
        let every = Duration::from_secs_f64(log_uniform(&mut self.rng, [0.002, 0.2]));
        self.scenario.bottleneck = self.scenario.bottleneck.clone().bursts_every(every);
        self.scenario.label += &format!(", bursts every {every:.0?}");
    }

    fn add_reroutes(&mut self) {
        let every = Duration::from_millis(self.rng.between(4_000, 15_000));
        let delays = [(); 8].map(|()| self.rng.duration(Duration::from_millis(75)));
        self.change_links(2, |link| link.recorded_delays(every, delays));
    }

    fn add_loss(&mut self, directions: usize) {
        let rate = 0.25 * self.rng.unit().powi(2);
        let burst = log_uniform(&mut self.rng, [0.4, 15.0]).round().max(1.0);
        let loss = match burst > 1.0 {
            true => Loss::bursts(rate, burst),
            false => Loss::random(rate),
        };
        self.change_links(directions, |it| it.loss(loss.clone()).lose_after_queue());
        self.scenario.loss = rate;
        self.scenario.label += &format!(", loss {rate:.3} in bursts of {burst}");
        if self.rng.chance(0.5) {
            self.add_jitter();
        }
    }

    fn add_policer(&mut self) {
        let seconds = log_uniform(&mut self.rng, [0.01, 1.0]);
        let (rate, bucket) = (
            self.rate as u64,
            (self.rate / 8.0 * seconds).max(6e3) as u64,
        );
        self.scenario.bottleneck = Bottleneck::new().rate_bits(rate * 10).policer(rate, bucket);
        self.scenario.label += &format!(", bucket of {bucket} bytes");
    }

    fn add_flows(&mut self, count: usize, rival: Option<Congestion>) {
        // Without jitter, the phase of the flows would decide whose packets are dropped.
        self.change_links(2, |link| link.jitter(Duration::from_millis(1)));
        let after = self.rng.duration(Duration::from_secs(8)) / count as u32;
        let flows = &mut self.scenario.flows;
        flows[0].after = after;
        flows.extend(vec![Flow { rival, after }; count]);
        let position = self.rng.index(2);
        flows.swap(0, position);
        self.scenario.label += &format!(", flow {} of {}", position + 1, count + 1);
    }

    fn add_uplink(&mut self, shares: [f64; 2], upload: Option<Flow>) {
        let rate = self.rate * log_uniform(&mut self.rng, shares);
        let queue = Duration::from_secs_f64(log_uniform(&mut self.rng, [0.03, 1.0]));
        self.scenario.label += &format!(", uplink of {:.2} Mbit/s and {queue:.0?}", rate / 1e6);
        self.scenario.uplink = Some(Uplink {
            rate,
            queue,
            upload,
        });
    }

    fn add_neighbors(&mut self) {
        let count = 1 + self.rng.index(8);
        self.add_flows(count, Some(Congestion::Cubic));
        self.set_streams(1);
    }

    fn set_streams(&mut self, least: u64) {
        let count = self.rng.pick(&[1, 1, 2, 4, 6, 8]).max(least);
        self.scenario = self.scenario.clone().with_streams(count);
        self.scenario.label += &format!(", {count} streams");
    }

    fn set_many_transfers(&mut self) {
        let count = self.rng.between(10, 100);
        self.set_transfers(count, (self.rate / 16.0).max(2e4));
    }

    fn set_transfers(&mut self, count: u64, bytes_max: f64) {
        let bytes = log_uniform(&mut self.rng, [2e4, bytes_max]) as u64;
        self.scenario.load = Load::Transfers { count, bytes };
        self.scenario.label += &format!(", {count} of {bytes} bytes");
    }
}
