//! Runs flows over one bottleneck, and measures them.

use std::time::Duration;

use aqueduct_proto::config::Config;
use aqueduct_proto::congestion::Congestion;
use aqueduct_proto::time::Time;
use aqueduct_sim::{Bottleneck, BottleneckId, ConnectionKey, HostId, Link, Loss, Report, Sim};

use crate::apps::{Sink, Source};
use crate::capacity::Capacity;

/// The fraction of a full datagram that is stream data.
const PAYLOAD: f64 = 0.978;
/// The IPv4 and UDP headers, which are a large part of an ACK.
const HEADER_BYTES: u64 = 28;
/// Transfers that are incomplete after this time are scored on what has arrived.
const TRANSFER_MAX: Duration = Duration::from_secs(300);

/// A path and its traffic.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The seed of the simulation.
    pub seed: u64,
    /// The parameters, for people to read.
    pub label: String,
    /// The queue that all data passes.
    pub bottleneck: Bottleneck,
    /// What the bottleneck can carry.
    pub capacity: Capacity,
    /// The RTT without queues and jitter.
    pub rtt: Duration,
    /// The fraction of the data that is lost at random after the bottleneck.
    pub loss: f64,
    /// The links for data and for ACKs.
    pub links: [Link; 2],
    /// The heavy loss that comes between the warm-up and the measurement, if any.
    pub fade: Option<Fade>,
    /// The bottleneck that the ACKs pass, if any.
    pub uplink: Option<Uplink>,
    /// The flows, each between its own two hosts.
    pub flows: Vec<Flow>,
    /// What each scored flow sends. A competitor sends one endless stream.
    pub load: Load,
}

/// A time of heavy loss, after which the links are as they were before.
#[derive(Clone, Debug)]
pub struct Fade {
    /// The fractions of the data and of the ACKs that are lost.
    pub loss: [f64; 2],
    /// How long it lasts.
    pub time: Duration,
}

/// A bottleneck on the reverse path.
#[derive(Clone, Debug)]
pub struct Uplink {
    /// The rate in bit/s.
    pub rate: f64,
    /// The time that a full queue takes to drain.
    pub queue: Duration,
    /// An upload, which starts first and counts as a competitor.
    pub upload: Option<Flow>,
}

/// The traffic between two hosts.
#[derive(Clone, Debug, Default)]
pub struct Flow {
    /// The controller of a competitor, or `None` for the one that is scored.
    pub rival: Option<Congestion>,
    /// The time since the start of the previous flow.
    pub after: Duration,
}

/// What a flow sends.
#[derive(Clone, Copy, Debug)]
pub enum Load {
    /// Endless streams. A competitor has one.
    Bulk {
        /// The number of streams.
        count: u64,
        /// The time from the last flow's first data until the measurement.
        warm_up: Duration,
        /// The length of the measurement.
        measured: Duration,
    },
    /// Streams that start at once, and are measured until the last is complete.
    Transfers {
        /// The number of streams.
        count: u64,
        /// The size of each.
        bytes: u64,
    },
}

/// The result of a scenario.
#[derive(Clone, Copy, Debug)]
pub struct Score {
    /// The goodput of the scored flows, as a fraction of their equal share of the capacity. The
    /// capacity excludes headers and random loss.
    pub goodput: f64,
    /// The time from the connect to the last byte, as a multiple of the floor. The floor is one and a
    /// half round trips, plus the data's time at an equal share. Endless streams have none.
    pub time: Option<f64>,
    /// The goodput of the slowest flow, as a fraction of the mean of all flows.
    pub fairness: f64,
    /// The same measure as `goodput` for the competitors, or 1 without any. An upload's share is
    /// the whole uplink.
    pub neighbors: f64,
    /// The bytes that the scored flows' receivers sent per byte of their senders, with IP headers.
    pub acks: f64,
    /// The smallest datagram size in use by a scored flow at the end.
    pub mtu: u16,
    /// The 95th percentile of a packet's time in the queue.
    pub delay: Duration,
    /// The fraction of the scored flows' bytes that neither the data nor random loss required. It
    /// counts from the end of a fade, or else from the start.
    pub waste: f64,
    /// The number of packets that overflowed the queue.
    pub overflowed: u64,
    /// The number of scored streams whose connect failed. The other measures leave them out.
    pub failed_connects: usize,
}

/// A flow that has started.
struct Running {
    is_scored: bool,
    hosts: [HostId; 2],
    keys: Vec<ConnectionKey>,
    read_in_warm_up: u64,
    sent_in_warm_up: [u64; 2],
    /// The bytes that had been read, and that were [settled](Running::settled), when a fade ended.
    until_fade_ended: [u64; 2],
}

impl Running {
    fn set_links(&self, sim: &mut Sim, links: &[Link; 2]) {
        for (from, link) in links.iter().enumerate() {
            sim.change_link(self.hosts[from], self.hosts[1 - from], |_| link.clone());
        }
    }

    /// Returns the IP bytes that each host has sent.
    fn sent(&self, sim: &Sim) -> [u64; 2] {
        let links = [0, 1].map(|from| sim.link_stats(self.hosts[from], self.hosts[1 - from]));
        links.map(|it| it.entered_bytes + it.entered * HEADER_BYTES)
    }

    /// Returns the bytes of the sender's datagrams that are no longer in flight.
    fn settled(&self, sim: &Sim) -> u64 {
        let infos = self.keys.iter().filter_map(|key| sim.info(*key));
        let in_flight: u64 = infos.map(|it| it.bytes_in_flight).sum();
        sim.link_stats(self.hosts[0], self.hosts[1]).entered_bytes - in_flight
    }

    /// Returns the number of streams whose connect has not failed.
    fn streams(&self, sim: &Sim) -> usize {
        let has_failed = |it: &Report| it.opened_at.is_none() && it.closed_at.is_some();
        let reports = self.keys.iter().map(|key| sim.report(*key));
        reports.filter(|it| !has_failed(it)).count()
    }

    fn read(&self, sim: &Sim) -> u64 {
        let peers = self.keys.iter().filter_map(|key| sim.peer(*key));
        peers.map(|peer| sim.report(peer).read).sum()
    }
}

impl Scenario {
    /// Sets the number of endless streams that each scored flow has.
    pub fn with_streams(mut self, streams: u64) -> Self {
        if let Load::Bulk { count, .. } = &mut self.load {
            *count = streams;
        }
        self
    }

    /// Scores `controller`.
    pub fn run(&self, controller: &Congestion) -> Score {
        let mut sim = Sim::new(self.seed);
        sim.trace_mut().keep(0);
        let queue = sim.add_bottleneck(self.bottleneck.clone());
        let mut links = [self.links[0].clone().through(queue), self.links[1].clone()];
        let mut upload = self.add_uplink(&mut sim, &mut links, controller);
        let start = |flow| self.start(&mut sim, &links, flow, controller);
        let mut flows: Vec<_> = self.flows.iter().map(start).collect();
        if let Load::Bulk { warm_up, .. } = self.load {
            let has_begun = |it: &Running, sim: &Sim| it.read(sim) > 0 || it.streams(sim) == 0;
            sim.run_until(TRANSFER_MAX, |sim| {
                flows.iter().all(|it| has_begun(it, sim))
            });
            sim.run_for(warm_up);
        }
        if let Some(fade) = &self.fade {
            let faded = [0, 1].map(|it| links[it].clone().loss(Loss::random(fade.loss[it])));
            flows.iter().for_each(|it| it.set_links(&mut sim, &faded));
            sim.run_for(fade.time);
            for flow in &mut flows {
                flow.set_links(&mut sim, &links);
                flow.until_fade_ended = [flow.read(&sim), flow.settled(&sim)];
            }
        }
        sim.reset_queue_meter(queue);
        for flow in flows.iter_mut().chain(&mut upload) {
            flow.read_in_warm_up = flow.read(&sim);
            flow.sent_in_warm_up = flow.sent(&sim);
        }
        let began = sim.now();
        match self.load {
            Load::Bulk { measured, .. } => sim.run_for(measured),
            Load::Transfers { bytes, .. } => {
                let is_done = |sim: &Sim| {
                    let mut scored = flows.iter().filter(|it| it.is_scored);
                    scored.all(|it| it.read(sim) == it.streams(sim) as u64 * bytes)
                };
                while !is_done(&sim) && sim.now() - began < TRANSFER_MAX {
                    sim.run_for(Duration::from_millis(1));
                }
            }
        }
        let mut score = self.score(&sim, queue, &flows, began);
        if let Some((upload, uplink)) = upload.zip(self.uplink.as_ref()) {
            let capacity = uplink.rate / 8.0 * PAYLOAD * (sim.now() - began).as_secs_f64();
            score.neighbors = (upload.read(&sim) - upload.read_in_warm_up) as f64 / capacity;
        }
        score
    }

    /// Leads the ACKs through the uplink, and starts its upload.
    fn add_uplink(
        &self,
        sim: &mut Sim,
        links: &mut [Link; 2],
        ours: &Congestion,
    ) -> Option<Running> {
        let uplink = self.uplink.as_ref()?;
        let bytes = (uplink.rate / 8.0 * uplink.queue.as_secs_f64()) as u64;
        let queue = Bottleneck::new()
            .rate_bits(uplink.rate as u64)
            .queue_bytes(bytes.max(6_000));
        links[1] = links[1].clone().through(sim.add_bottleneck(queue));
        let mut upload = uplink.upload.clone()?;
        upload.rival.get_or_insert_with(|| ours.clone());
        Some(self.start(sim, &[links[1].clone(), links[0].clone()], &upload, ours))
    }

    fn start(&self, sim: &mut Sim, links: &[Link; 2], flow: &Flow, ours: &Congestion) -> Running {
        sim.run_for(flow.after);
        let [from, to] = ["sender", "receiver"].map(|name| sim.add_host(name));
        sim.link_one_way(from, to, links[0].clone());
        sim.link_one_way(to, from, links[1].clone());
        sim.listen(to, Config::new(), || Sink);
        let config = Config::new().with_congestion(flow.rival.as_ref().unwrap_or(ours).clone());
        let (count, bytes) = match self.load {
            Load::Transfers { count, bytes } if flow.rival.is_none() => (count, bytes),
            Load::Bulk { count, .. } if flow.rival.is_none() => (count, u64::MAX),
            _ => (1, u64::MAX),
        };
        let connect = |_| sim.connect(from, to, config.clone(), Source(bytes));
        Running {
            is_scored: flow.rival.is_none(),
            hosts: [from, to],
            keys: (0..count).map(connect).collect(),
            read_in_warm_up: 0,
            sent_in_warm_up: [0; 2],
            until_fade_ended: [0; 2],
        }
    }

    fn score(&self, sim: &Sim, queue: BottleneckId, flows: &[Running], began: Time) -> Score {
        let useful = PAYLOAD * (1.0 - self.loss);
        let until = |at: Time| self.capacity.bits_until(at - Time::ZERO) / 8.0 * useful;
        let streams: usize = flows.iter().map(|it| it.streams(sim)).sum();
        let share = (until(sim.now()) - until(began)) / streams.max(1) as f64;
        let measured = |it: &Running| {
            (it.read(sim) - it.read_in_warm_up) as f64 / it.streams(sim).max(1) as f64
        };
        let scored = || flows.iter().filter(|it| it.is_scored);
        let mean = flows.iter().map(measured).sum::<f64>() / flows.len() as f64;
        let sent = |it: &Running| match self.load {
            Load::Bulk { .. } => it.settled(sim).saturating_sub(it.until_fade_ended[1]),
            Load::Transfers { .. } => sim.link_stats(it.hosts[0], it.hosts[1]).entered_bytes,
        };
        let read = |it: &Running| it.read(sim) - it.until_fade_ended[0];
        let needed = scored().map(read).sum::<u64>() as f64 / useful;
        let rivals = || flows.iter().filter(|it| !it.is_scored);
        let [data, acks] = [0, 1].map(|from| {
            scored()
                .map(|it| it.sent(sim)[from] - it.sent_in_warm_up[from])
                .sum::<u64>() as f64
        });
        let infos = scored()
            .flat_map(|it| &it.keys)
            .filter_map(|key| sim.info(*key));
        let goodput = scored().map(measured).sum::<f64>() / scored().count() as f64 / share;
        let elapsed = (sim.now() - began).as_secs_f64();
        let floor = 1.5 * self.rtt.as_secs_f64() + goodput * elapsed;
        Score {
            time: matches!(self.load, Load::Transfers { .. }).then_some(elapsed / floor),
            neighbors: match rivals().count() {
                0 => 1.0,
                count => rivals().map(measured).sum::<f64>() / count as f64 / share,
            },
            acks: acks / data,
            mtu: infos.map(|it| it.path_mtu).min().unwrap_or(0),
            goodput,
            fairness: flows.iter().map(measured).fold(mean, f64::min) / mean.max(1.0),
            delay: sim.queue_meter(queue).delay_percentile(0.95),
            waste: (1.0 - needed / scored().map(sent).sum::<u64>() as f64).max(0.0),
            overflowed: sim.bottleneck_stats(queue).overflowed,
            failed_connects: scored().map(|it| it.keys.len() - it.streams(sim)).sum(),
        }
    }
}
