//! Draws scenarios. Rates, RTTs and queue sizes are uniform in their logarithms.

use std::time::Duration;

use aqueduct_proto::congestion::Congestion;
use aqueduct_sim::{Bottleneck, Link, Loss, Rng};

use crate::capacity::{self, Capacity, SLOT_BITS};
use crate::linux_bbr::linux_bbr;
use crate::scenario::{Fade, Flow, Load, Scenario, Uplink};

/// The time that the full queue of a link before a policer takes to drain.
const LINE_QUEUE: Duration = Duration::from_millis(100);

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
    /// Up to 25% random loss of data, with bursts and jitter; the loss of ACKs is drawn separately
    Loss,
    /// The same, but no ACKs are lost
    OneWayLoss,
    /// 1 to 10% loss of data alone, on a link that may be near, uneven, shallow or policed
    Wireless,
    /// 30 to 55% scattered loss of data alone
    HeavyLoss,
    /// The ten seconds after a fade: 40 to 90% loss for 1 to 6 s, with 0.5 to 5% before and after
    Fade,
    /// The same for one to eight streams through a token bucket
    FadePolicer,
    /// The same for one to eight streams beside one to eight CUBIC flows
    FadeNeighbors,
    /// A token bucket that refills in ticks, behind a faster link
    Policer,
    /// One to eight streams through a bucket that lasts for seconds at the rate of that link
    Throttled,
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
    /// The same with jitter
    CodelJitter,
    /// One stream that joins two to eight CUBIC flows in a queue of 4 to 22 ms
    Crowded,
    /// Two to eight streams through a token bucket
    SharedPolicer,
    /// One to eight streams beside one to eight CUBIC flows, through a token bucket
    CubicPolicer,
    /// A slow link with an RTT below 2 ms and a deep queue
    Near,
    /// One to six transfers of 100 kB to 100 MB, at up to 1 Gbit/s and an RTT of 60 to 800 ms
    Far,
    /// The same with up to 5% random loss of data; the loss of ACKs is drawn separately
    FarLoss,
    /// The same with jitter, or with ACKs that arrive in clumps
    FarJitter,
    /// The same with a very short queue
    FarShallow,
    /// The same through a token bucket
    FarPolicer,
    /// The same on a radio link
    FarRadio,
    /// The same beside one flow of CUBIC or Linux's BBR, which starts earlier
    FarShared,
}

impl Kind {
    /// Returns the scenario of this kind for `seed`.
    pub fn draw(self, seed: u64) -> Scenario {
        let mut draft = Draft::new(self, seed);
        match self {
            Kind::Steady | Kind::Near => {}
            Kind::Jitter if draft.rng.chance(0.5) => draft.add_jitter(draft.scenario.rtt),
            Kind::Jitter => draft.add_bursts([0.002, 0.2]),
            Kind::Shallow => draft.add_jitter(draft.scenario.rtt),
            Kind::Radio => draft.add_radio(),
            Kind::Steps => {
                let slots = capacity::steps(&mut draft.rng, draft.rate);
                draft.set_slots(slots);
            }
            Kind::Reroute => draft.add_reroutes(),
            Kind::Loss => draft.add_loss(true),
            Kind::OneWayLoss => draft.add_loss(false),
            Kind::Wireless => draft.set_wireless(),
            Kind::HeavyLoss => draft.set_heavy_loss(),
            Kind::Fade => draft.add_fade(),
            Kind::FadePolicer => draft.set_faded_policer(),
            Kind::FadeNeighbors => {
                draft.add_fade();
                draft.add_neighbors();
            }
            Kind::Policer => draft.add_policer(),
            Kind::Throttled => draft.set_throttled(),
            Kind::Cubic => draft.add_flows(1, Some(Congestion::Cubic)),
            Kind::Bbr => draft.add_flows(1, Some(Congestion::Bbr)),
            Kind::Peers => {
                let count = draft.rng.pick(&[1, 1, 3, 7]);
                draft.add_flows(count, None);
            }
            Kind::Short => draft.set_transfers(1, [2e4, 1e6]),
            Kind::Many => draft.set_many_transfers(),
            Kind::ManyLoss => {
                draft.add_loss(true);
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
            Kind::Codel => draft.add_codel(),
            Kind::CodelJitter => {
                draft.add_codel();
                draft.add_jitter(Duration::from_millis(10));
            }
            Kind::Crowded => draft.set_crowded(),
            Kind::CubicPolicer => {
                draft.add_policer();
                draft.add_neighbors();
            }
            Kind::SharedPolicer => {
                draft.add_policer();
                draft.set_streams(2);
            }
            Kind::Far | Kind::FarShallow => draft.set_far(|_| ()),
            Kind::FarLoss => draft.set_far(Draft::add_light_loss),
            Kind::FarJitter => draft.set_far(Draft::add_uneven_acks),
            Kind::FarPolicer => draft.set_far(Draft::add_policer),
            Kind::FarRadio => draft.set_far(Draft::add_radio),
            Kind::FarShared => draft.set_far(Draft::add_earlier_flow),
        }
        draft.scenario
    }
}

/// A scenario that is being drawn.
struct Draft {
    rng: Rng,
    rate: f64,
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
            NarrowUplink | BothWays | Neighbors | LinuxBbr | Codel | CodelJitter | Crowded => {
                [[2.0, 20.0], [10.0, 150.0], [0.5, 10.0]]
            }
            SharedPolicer | CubicPolicer | FadePolicer => [[0.5, 10.0], [10.0, 150.0], [1.0, 1.0]],
            Throttled => [[0.128, 2.0], [10.0, 150.0], [1.0, 1.0]],
            HeavyLoss => [[2.0, 20.0], [10.0, 100.0], [0.5, 10.0]],
            Fade | FadeNeighbors => [[3.0, 30.0], [10.0, 200.0], [0.3, 10.0]],
            Wireless => [[2.0, 100.0], [2.0, 200.0], [1.0, 1.0]],
            Near => [[5.0, 50.0], [0.3, 1.5], [100.0, 1_000.0]],
            Shallow => [[20.0, 100.0], [10.0, 40.0], [0.05, 0.3]],
            Short => [[2.0, 300.0], [10.0, 300.0], [0.3, 10.0]],
            Many => [[0.064, 5.0], [20.0, 200.0], [1.0, 30.0]],
            ManyLoss | ManyCubic => [[1.0, 10.0], [20.0, 100.0], [1.0, 10.0]],
            Far | FarLoss | FarJitter => [[2.0, 1_000.0], [60.0, 800.0], [0.25, 4.0]],
            FarShallow => [[2.0, 1_000.0], [60.0, 800.0], [0.02, 0.25]],
            FarPolicer | FarShared => [[2.0, 50.0], [60.0, 800.0], [0.25, 4.0]],
            FarRadio => [[2.0, 50.0], [60.0, 800.0], [1.0, 10.0]],
            _ => [[0.128, 100.0], [3.0, 400.0], [0.1, 10.0]],
        };
        let [mbit, millis, bdps] = ranges.map(|range| log_uniform(&mut rng, range));
        let (rate, rtt) = (mbit * 1e6, Duration::from_secs_f64(millis / 1e3));
        let queue = (rate / 8.0 * rtt.as_secs_f64() * bdps).max(3_000.0) as u64;
        let (warm_up, measured) = match kind {
            Radio | Steps | Reroute => (1.0, 30.0),
            Cubic | Bbr | Peers | Neighbors | LinuxBbr | Codel => (5.0, 30.0),
            CodelJitter | Crowded | CubicPolicer => (5.0, 30.0),
            NarrowUplink | BothWays | SharedPolicer => (5.0, 15.0),
            HeavyLoss => (20.0, 20.0),
            Throttled => (1.0, 30.0),
            Fade | FadePolicer | FadeNeighbors => (4.0, 10.0),
            _ => (2.0, (500.0 * SLOT_BITS / rate).max(6.0)),
        };
        let scenario = Scenario {
            seed,
            label: match kind {
                Wireless | Crowded => format!("{mbit:.2} Mbit/s, {millis:.0} ms"),
                _ => format!("{mbit:.2} Mbit/s, {millis:.0} ms, queue of {bdps:.1} BDP"),
            },
            bottleneck: Bottleneck::new().rate_bits(rate as u64).queue_bytes(queue),
            capacity: Capacity::Rate(rate),
            rtt,
            loss: 0.0,
            links: [(); 2].map(|()| Link::new().delay(rtt / 2)),
            fade: None,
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
            scenario,
        }
    }

    fn change_links(&mut self, change: impl Fn(Link) -> Link) {
        self.scenario.links = self.scenario.links.clone().map(change);
    }

    /// Draws the time that the queue holds, which is at least that of three datagrams.
    fn set_queue(&mut self, seconds: [f64; 2]) {
        let bytes = (self.rate / 8.0 * log_uniform(&mut self.rng, seconds)).max(4_500.0);
        let it = &mut self.scenario;
        it.bottleneck = it.bottleneck.clone().queue_bytes(bytes as u64);
        it.label += &format!(", queue of {:.0} ms", bytes * 8e3 / self.rate);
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

    fn add_jitter(&mut self, most: Duration) {
        let jitter = self.rng.duration(most);
        self.change_links(|link| link.jitter(jitter));
        self.scenario.label += &format!(", jitter {jitter:.0?}");
    }

    fn add_bursts(&mut self, seconds: [f64; 2]) {
        let every = Duration::from_secs_f64(log_uniform(&mut self.rng, seconds));
        self.scenario.bottleneck = self.scenario.bottleneck.clone().bursts_every(every);
        self.scenario.label += &format!(", bursts every {every:.0?}");
    }

    fn add_reroutes(&mut self) {
        let every = Duration::from_millis(self.rng.between(4_000, 15_000));
        let delays = [(); 8].map(|()| self.rng.duration(Duration::from_millis(75)));
        self.change_links(|link| link.recorded_delays(every, delays));
    }

    /// Sets the rates at which data and ACKs are lost, in bursts of this mean length.
    fn set_loss(&mut self, rates: [f64; 2], burst: f64) {
        for (link, rate) in self.scenario.links.iter_mut().zip(rates) {
            let loss = match burst > 1.0 && rate > 0.0 {
                true => Loss::bursts(rate, burst),
                false => Loss::random(rate),
            };
            *link = link.clone().loss(loss).lose_after_queue();
        }
        let [data, acks] = rates;
        self.scenario.loss = data;
        self.scenario.label += &format!(", loss {data:.3} and {acks:.3} in bursts of {burst}");
    }

    /// Draws the loss rates of data and of ACKs. Lost ACKs are evidence of random loss, so a third
    /// of the paths lose none, a third as many as of the data, and a third an unrelated share.
    fn draw_loss_rates(&mut self, draw: fn(&mut Rng) -> f64) -> [f64; 2] {
        let [data, unrelated] = [(); 2].map(|()| draw(&mut self.rng));
        [data, self.rng.pick(&[0.0, data, unrelated])]
    }

    fn add_loss(&mut self, may_lose_acks: bool) {
        let [data, acks] = self.draw_loss_rates(|rng| 0.25 * rng.unit().powi(2));
        let burst = log_uniform(&mut self.rng, [0.4, 15.0]).round().max(1.0);
        self.set_loss([data, acks * f64::from(may_lose_acks)], burst);
        if self.rng.chance(0.5) {
            self.add_jitter(self.scenario.rtt);
        }
    }

    fn set_wireless(&mut self) {
        let rate = log_uniform(&mut self.rng, [0.01, 0.1]);
        self.set_loss([rate, 0.0], 1.0);
        // Even a short queue holds a whole burst.
        let burst = log_uniform(&mut self.rng, [0.002, 0.02]);
        match self.rng.index(10) {
            0 => self.add_policer(),
            1..=3 => self.set_queue([burst + 0.001, burst + 0.013]),
            _ => self.set_queue([0.03, 0.3]),
        }
        match self.rng.index(3) {
            0 => self.add_jitter(Duration::from_millis(10)),
            1 => self.add_bursts([burst; 2]),
            _ => {}
        }
    }

    fn set_heavy_loss(&mut self) {
        let rate = log_uniform(&mut self.rng, [0.3, 0.55]);
        self.set_loss([rate, 0.0], 1.0);
        self.add_jitter(Duration::from_millis(3));
    }

    /// Half of the paths lose as many ACKs as data, both in the fade and outside it.
    fn add_fade(&mut self) {
        let [usual, heavy, seconds] =
            [[0.005, 0.05], [0.4, 0.9], [1.0, 6.0]].map(|it| log_uniform(&mut self.rng, it));
        let acks = f64::from(self.rng.chance(0.5));
        self.set_loss([usual, usual * acks], 1.0);
        self.add_jitter(Duration::from_millis(3));
        self.scenario.fade = Some(Fade {
            loss: [heavy, heavy * acks],
            time: Duration::from_secs_f64(seconds),
        });
        self.scenario.label += &format!(", fade of {heavy:.2} for {seconds:.1} s");
    }

    fn set_faded_policer(&mut self) {
        self.add_policer();
        self.add_fade();
        self.set_streams(1);
    }

    fn add_policer(&mut self) {
        let [seconds, speedup] =
            [[0.01, 1.0], [1.2, 20.0]].map(|it| log_uniform(&mut self.rng, it));
        self.set_policer(seconds, speedup);
    }

    /// The bucket runs out after the flows have measured the link before it.
    fn set_throttled(&mut self) {
        let [seconds, speedup] = [[2.0, 6.0], [3.0, 40.0]].map(|it| log_uniform(&mut self.rng, it));
        self.set_policer(seconds * (speedup - 1.0), speedup);
        self.set_streams(1);
    }

    /// Sets a bucket that holds `seconds` at the policer's rate. The link before it is `speedup` times
    /// as fast, and spreads the packets that left together.
    fn set_policer(&mut self, seconds: f64, speedup: f64) {
        let bucket = (self.rate / 8.0 * seconds).max(6e3) as u64;
        let tick = log_uniform(&mut self.rng, [0.000_1, 0.01]).min(seconds / 2.0);
        let (tick, line) = (Duration::from_secs_f64(tick), self.rate * speedup);
        let it = &mut self.scenario;
        it.bottleneck = (Bottleneck::new().policer(self.rate as u64, bucket)).refill_every(tick);
        it.links[0] = (it.links[0].clone().rate_bits(line as u64))
            .queue_bytes((line / 8.0 * LINE_QUEUE.as_secs_f64()).max(6e3) as u64);
        it.label += &format!(
            ", bucket of {bucket} bytes refilled every {tick:.1?}, behind {:.1} Mbit/s",
            line / 1e6
        );
    }

    fn add_flows(&mut self, count: usize, rival: Option<Congestion>) {
        // Without jitter, the phase of the flows would decide whose packets are dropped.
        self.change_links(|link| link.jitter(Duration::from_millis(1)));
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

    fn add_codel(&mut self) {
        self.add_neighbors();
        self.scenario.bottleneck = self.scenario.bottleneck.clone().codel();
    }

    fn set_crowded(&mut self) {
        self.set_queue([0.004, 0.022]);
        let count = 2 + self.rng.index(7);
        self.add_flows(count, Some(Congestion::Cubic));
        self.scenario.flows.sort_by_key(|it| it.rival.is_none());
    }

    fn set_streams(&mut self, least: u64) {
        let count = self.rng.pick(&[1, 1, 2, 4, 6, 8]).max(least);
        self.scenario = self.scenario.clone().with_streams(count);
        self.scenario.label += &format!(", {count} streams");
    }

    fn add_light_loss(&mut self) {
        let rates = self.draw_loss_rates(|rng| log_uniform(rng, [0.002, 0.05]));
        self.set_loss(rates, 1.0);
    }

    fn add_uneven_acks(&mut self) {
        let time = Duration::from_secs_f64(log_uniform(&mut self.rng, [0.002, 0.06]));
        if self.rng.chance(0.5) {
            self.change_links(|link| link.jitter(time));
            self.scenario.label += &format!(", jitter {time:.0?}");
        } else {
            let acks = &mut self.scenario.links[1];
            *acks = acks.clone().recorded_capacity(vec![time; 1_000]);
            self.scenario.label += &format!(", ACKs every {time:.0?}");
        }
    }

    fn add_earlier_flow(&mut self) {
        let rival = match self.rng.chance(0.5) {
            true => Congestion::Cubic,
            false => linux_bbr(),
        };
        self.add_flows(1, Some(rival));
        let it = &mut self.scenario;
        it.flows.sort_by_key(|it| it.rival.is_none());
        it.flows[1].after += it.rtt * 15;
    }

    /// Sets transfers that together need the link for at most eight seconds.
    fn set_far(&mut self, impair: fn(&mut Self)) {
        impair(self);
        let count = self.rng.pick(&[1, 1, 1, 2, 6]);
        self.set_transfers(count, [1e5, self.rate.min(1e8) / count as f64]);
    }

    fn set_many_transfers(&mut self) {
        let count = self.rng.between(10, 100);
        self.set_transfers(count, [2e4, (self.rate / 16.0).max(2e4)]);
    }

    fn set_transfers(&mut self, count: u64, sizes: [f64; 2]) {
        let bytes = log_uniform(&mut self.rng, sizes) as u64;
        self.scenario.load = Load::Transfers { count, bytes };
        self.scenario.label += &format!(", {count} of {bytes} bytes");
    }
}
