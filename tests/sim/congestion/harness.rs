//! The test harness, which runs and measures long flows over a shared bottleneck.
//!
//! ```text
//!   sender 0 --+                                +-- receiver 0    Each flow has its own hosts,
//!              +-- one queue, one rate (queue) --+                RTT and loss. The return
//!   sender 1 --+                                +-- receiver 1    path is never congested.
//! ```
#![allow(dead_code, reason = "each test uses only some helpers")]

use std::time::Duration;

use aqueduct::config::Config;
use aqueduct::protocol::congestion::Congestion;
use aqueduct::protocol::connection::{Info, ReadError, WriteError};
use aqueduct::protocol::time::Time;
use aqueduct::sim::{
    App, Bottleneck, BottleneckId, ConnectionKey, HostId, Io, Link, Loss, QueueMeter, Sim,
};

/// A buffer and window size large enough not to limit any flow.
const BUFFER: u32 = 256 << 20;
/// The timer granularity of RFC 9002, also used as the default sampling step.
const MILLISECOND: Duration = Duration::from_millis(1);

pub(crate) const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

pub(crate) const fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

/// Converts Mbit/s to bit/s.
pub(crate) const fn mbit(megabits: u64) -> u64 {
    megabits * 1_000_000
}

/// Returns the bandwidth-delay product (BDP) in bytes.
pub(crate) fn bdp(rate_bits: u64, rtt: Duration) -> u64 {
    u64::try_from(u128::from(rate_bits) * rtt.as_nanos() / 8_000_000_000).expect("a small product")
}

/// Returns a bottleneck with a drop-tail queue of `bdps` bandwidth-delay products.
pub(crate) fn drop_tail(rate_bits: u64, rtt: Duration, bdps: f64) -> Bottleneck {
    let queue = (bdp(rate_bits, rtt) as f64 * bdps).max(3_000.0) as u64;
    Bottleneck::new().rate_bits(rate_bits).queue_bytes(queue)
}

/// Returns a configuration in which only congestion control limits a flow.
pub(crate) fn config(congestion: Congestion) -> Config {
    Config::default()
        .with_congestion(congestion)
        .with_send_buffer(BUFFER as usize)
        .with_receive_window(BUFFER)
        .with_user_timeout(None)
}

/// An application that writes indefinitely.
///
/// It keeps about `BACKLOG / 2` unsent bytes buffered. The sender then never runs out of data, and
/// the simulation stays cheap.
#[derive(Debug, Default)]
pub(crate) struct BulkSender;

/// [`BulkSender`] stops writing while more than half this many bytes are unsent.
const BACKLOG: u64 = 512 << 10;

impl App for BulkSender {
    fn on_wake(&mut self, io: &mut Io<'_>) {
        static BYTES: [u8; 64 << 10] = [0x5a; 64 << 10];
        loop {
            let info = io.info();
            if info.bytes_written.saturating_sub(info.bytes_sent) > BACKLOG / 2 {
                break;
            }
            match io.write(&BYTES) {
                Ok(_) => {}
                Err(WriteError::Blocked) => break,
                Err(_) => return,
            }
        }
        // The simulator wakes a writer only after a blocked write, so set a timer instead. It fires
        // after a quarter of the time that sending the buffered data takes at the current rate.
        let rate = io.info().pacing_rate.max(1);
        let lasts = Duration::from_micros((BACKLOG / 8).saturating_mul(1_000_000) / rate);
        io.wake_after(lasts.clamp(MILLISECOND, ms(50)));
    }
}

/// An application that reads and discards data until the stream ends.
#[derive(Debug)]
pub(crate) struct Sink {
    buffer: Vec<u8>,
}

impl Sink {
    pub(crate) fn new() -> Self {
        Sink {
            buffer: vec![0; 256 << 10],
        }
    }
}

impl App for Sink {
    fn on_wake(&mut self, io: &mut Io<'_>) {
        loop {
            match io.read(&mut self.buffer) {
                Ok(0) => return io.close(),
                Ok(_) => {}
                Err(ReadError::Blocked) => return,
                Err(_) => return io.close(),
            }
        }
    }
}

/// The parameters of a flow.
#[derive(Clone, Debug)]
pub(crate) struct FlowPlan {
    /// The sender's congestion controller.
    pub(crate) congestion: Congestion,
    /// The RTT without queuing delay.
    pub(crate) rtt: Duration,
    /// Loss before the bottleneck.
    pub(crate) loss: Loss,
    /// Loss on the return path.
    pub(crate) loss_back: Loss,
    /// The maximum random delay added to each packet on the forward path, which reorders packets.
    pub(crate) reordering: Duration,
    /// Whether the flow goes through the bottleneck.
    pub(crate) is_shared: bool,
}

impl FlowPlan {
    pub(crate) fn new(congestion: Congestion, rtt: Duration) -> Self {
        FlowPlan {
            congestion,
            rtt,
            loss: Loss::None,
            loss_back: Loss::None,
            reordering: Duration::ZERO,
            is_shared: true,
        }
    }

    pub(crate) fn loss(mut self, loss: Loss) -> Self {
        self.loss = loss;
        self
    }

    pub(crate) fn reordering(mut self, reordering: Duration) -> Self {
        self.reordering = reordering;
        self
    }

    pub(crate) fn loss_back(mut self, loss: Loss) -> Self {
        self.loss_back = loss;
        self
    }
}

/// A running flow.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Flow {
    pub(crate) key: ConnectionKey,
    pub(crate) sender: HostId,
    pub(crate) receiver: HostId,
    pub(crate) started: Time,
}

/// A snapshot of a flow's state.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Snapshot {
    pub(crate) at: Time,
    pub(crate) cwnd: u64,
    pub(crate) ssthresh: u64,
    pub(crate) inflight: u64,
    pub(crate) srtt: Duration,
    pub(crate) pacing_rate: u64,
    /// Bytes acknowledged since the flow started.
    pub(crate) acked: u64,
    pub(crate) packets_lost: u64,
    /// Bytes of all flows in the bottleneck's queue.
    pub(crate) queued: u64,
}

/// The start of a measurement: the time, and how many bytes each receiver had read by then.
#[derive(Clone, Debug)]
pub(crate) struct Mark {
    at: Time,
    read: Vec<u64>,
}

/// A simulation of flows that share one bottleneck.
#[derive(Debug)]
pub(crate) struct Testbed {
    pub(crate) sim: Sim,
    pub(crate) queue: BottleneckId,
    pub(crate) flows: Vec<Flow>,
    /// The configuration of the receivers of later flows.
    pub(crate) receiver_config: Config,
}

impl Testbed {
    /// Creates a bottleneck without flows. `AQUEDUCT_SEED` overrides `seed`.
    pub(crate) fn new(seed: u64, bottleneck: Bottleneck) -> Self {
        let mut sim = Sim::new(aqueduct::sim::seed(seed));
        sim.trace_mut().keep(0);
        let queue = sim.add_bottleneck(bottleneck);
        Testbed {
            sim,
            queue,
            flows: Vec::new(),
            receiver_config: config(Congestion::default()),
        }
    }

    /// Starts a flow that writes indefinitely, and returns its index.
    pub(crate) fn start(&mut self, plan: FlowPlan) -> usize {
        let config = config(plan.congestion.clone());
        self.start_with(plan, config, BulkSender)
    }

    /// Starts a flow with the given configuration and sending application, and returns its index.
    pub(crate) fn start_with(
        &mut self,
        plan: FlowPlan,
        config: Config,
        app: impl App + 'static,
    ) -> usize {
        let number = self.flows.len();
        let sender = self.sim.add_host(&format!("sender {number}"));
        let receiver = self.sim.add_host(&format!("receiver {number}"));
        let link = Link::new().delay(plan.rtt / 2);
        let mut forward = link.clone().loss(plan.loss);
        if !plan.reordering.is_zero() {
            forward = forward.reordering_jitter(plan.reordering);
        }
        if plan.is_shared {
            forward = forward.through(self.queue);
        }
        self.sim.link_one_way(sender, receiver, forward);
        let back = link.loss(plan.loss_back);
        self.sim.link_one_way(receiver, sender, back);
        let listening = self.receiver_config.clone();
        self.sim.listen(receiver, listening, Sink::new);
        let started = self.sim.now();
        let key = self.sim.connect(sender, receiver, config, app);
        self.flows.push(Flow {
            key,
            sender,
            receiver,
            started,
        });
        number
    }

    /// Changes the direction of the flow's path that carries its data.
    pub(crate) fn change_forward_link(&mut self, flow: usize, change: impl Fn(Link) -> Link) {
        let (sender, receiver) = (self.flows[flow].sender, self.flows[flow].receiver);
        self.sim.change_link(sender, receiver, &change);
    }

    /// Changes both directions of the flow's path.
    pub(crate) fn change_links(&mut self, flow: usize, change: impl Fn(Link) -> Link) {
        let (sender, receiver) = (self.flows[flow].sender, self.flows[flow].receiver);
        self.sim.change_link(sender, receiver, &change);
        self.sim.change_link(receiver, sender, &change);
    }

    pub(crate) fn run_for(&mut self, time: Duration) {
        self.sim.run_for(time);
    }

    /// Returns the statistics of the flow's sender.
    pub(crate) fn info(&self, flow: usize) -> Info {
        self.sim
            .info(self.flows[flow].key)
            .expect("the flow is open")
    }

    /// Starts a measurement period, and resets the queue meter.
    pub(crate) fn mark(&mut self) -> Mark {
        self.sim.reset_queue_meter(self.queue);
        Mark {
            at: self.sim.now(),
            read: (0..self.flows.len()).map(|flow| self.read(flow)).collect(),
        }
    }

    /// Returns the number of bytes that the flow's receiver has read.
    pub(crate) fn read(&self, flow: usize) -> u64 {
        self.sim
            .peer(self.flows[flow].key)
            .map_or(0, |peer| self.sim.report(peer).read)
    }

    /// Returns the flow's goodput since the mark, in bit/s.
    pub(crate) fn goodput(&self, flow: usize, since: &Mark) -> f64 {
        let read = self.read(flow) - since.read.get(flow).copied().unwrap_or(0);
        read as f64 * 8.0 / (self.sim.now() - since.at).as_secs_f64()
    }

    /// Returns the goodput of every flow since the mark, in bit/s.
    pub(crate) fn goodputs(&self, since: &Mark) -> Vec<f64> {
        (0..self.flows.len())
            .map(|flow| self.goodput(flow, since))
            .collect()
    }

    /// Returns the bottleneck's statistics since the last mark.
    pub(crate) fn meter(&self) -> QueueMeter {
        self.sim.queue_meter(self.queue)
    }

    pub(crate) fn snapshot(&self, flow: usize) -> Snapshot {
        let info = self.info(flow);
        Snapshot {
            at: self.sim.now(),
            cwnd: info.cwnd,
            ssthresh: info.ssthresh,
            inflight: info.bytes_in_flight,
            srtt: info.srtt.unwrap_or_default(),
            pacing_rate: info.pacing_rate,
            acked: info.bytes_acked,
            packets_lost: info.packets_lost,
            queued: self.sim.queued_bytes(self.queue),
        }
    }

    /// Runs for `time`, and samples the flow every `step`.
    pub(crate) fn series(&mut self, flow: usize, step: Duration, time: Duration) -> Vec<Snapshot> {
        let end = self.sim.now() + time;
        let mut samples = Vec::new();
        while self.sim.now() < end {
            self.sim.run_for(step);
            samples.push(self.snapshot(flow));
        }
        samples
    }

    /// Runs for `time`, and samples the flow once per smoothed RTT.
    pub(crate) fn series_by_rtt(&mut self, flow: usize, time: Duration) -> Vec<Snapshot> {
        let end = self.sim.now() + time;
        let mut samples = Vec::new();
        while self.sim.now() < end {
            let rtt = self.info(flow).srtt.unwrap_or(MILLISECOND);
            self.sim.run_for(rtt.max(Duration::from_micros(10)));
            samples.push(self.snapshot(flow));
        }
        samples
    }

    /// Runs for `time`, and returns the length and end of the receiver's longest stall, to within
    /// 250 µs.
    pub(crate) fn longest_gap(&mut self, flow: usize, time: Duration) -> (Duration, Time) {
        let end = self.sim.now() + time;
        let (mut read, mut since) = (self.read(flow), self.sim.now());
        let mut longest = (Duration::ZERO, since);
        while self.sim.now() < end {
            self.sim.run_for(Duration::from_micros(250));
            let now = self.sim.now();
            let is_new = self.read(flow) > read;
            if now - since > longest.0 {
                longest = (now - since, now);
            }
            if is_new {
                (read, since) = (self.read(flow), now);
            }
        }
        longest
    }

    /// Computes the flow's probe timeout without backoff (RFC 9002 s6.2.1).
    pub(crate) fn probe_timeout(&self, flow: usize) -> Duration {
        let info = self.info(flow);
        let delay = Config::default().max_ack_delay();
        info.srtt.unwrap_or_default() + (4 * info.rttvar).max(MILLISECOND) + delay
    }

    /// Returns the mean congestion window of the samples, in bytes.
    pub(crate) fn mean_cwnd(samples: &[Snapshot]) -> f64 {
        samples
            .iter()
            .map(|snapshot| snapshot.cwnd as f64)
            .sum::<f64>()
            / samples.len() as f64
    }
}
