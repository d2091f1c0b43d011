//! A rate-limited queue that several links share, so that their flows compete.
//!
//! A datagram on a link routed [through](super::Link::through) a bottleneck passes the policer,
//! waits in the queue and is sent at the bottleneck's rate. The delay of the datagram's own link is
//! added afterwards, so flows that share a queue can have different RTTs.
//!
//! ```text
//!   link a: loss, corruption, rate --+                                  +-- delay, jitter of a
//!                                    +-- policer, queue, rate, bursts --+
//!   link b: loss, corruption, rate --+                                  +-- delay, jitter of b
//! ```

mod codel;
mod meter;

use std::collections::VecDeque;
use std::time::Duration;

use aqueduct_proto::time::Time;
use aqueduct_proto::wire::Ecn;

use super::Sim;
use super::datagram::Datagram;
use super::recording::{Capacity, SlotQueue};

use codel::Codel;
pub use meter::QueueMeter;

/// The identifier of a bottleneck.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct BottleneckId(pub(super) usize);

/// A queue and rate limit that several links can share.
///
/// ```
/// # mod aqueduct { pub use {aqueduct_proto::*, aqueduct_sim as sim}; }
/// use aqueduct::config::Config;
/// use aqueduct::sim::{Bottleneck, Link, Sim, apps};
/// use std::time::Duration;
///
/// let mut sim = Sim::new(3);
/// let [near, far, server] = ["near", "far", "server"].map(|name| sim.add_host(name));
/// let queue = sim.add_bottleneck(Bottleneck::new().rate_bits(10_000_000).queue_bytes(50_000));
/// for (host, millis) in [(near, 5), (far, 50)] {
///     let way = Link::new().delay(Duration::from_millis(millis));
///     sim.link_one_way(host, server, way.clone().through(queue));
///     sim.link_one_way(server, host, way);
/// }
/// sim.listen(server, Config::default(), apps::Transfer::sink);
/// let both = [near, far].map(|host| {
///     sim.connect(host, server, Config::default(), apps::Transfer::send(1_000_000))
/// });
/// assert!(sim.run_until(Duration::from_secs(60), |sim| {
///     both.iter().all(|key| sim.is_closed(*key))
/// }));
/// assert!(sim.queue_meter(queue).bytes() > 2_000_000);
/// ```
#[derive(Clone, Debug, Default)]
pub struct Bottleneck {
    rate_bits: Option<u64>,
    capacity: Option<Capacity>,
    queue_bytes: Option<u64>,
    mark_above: Option<u64>,
    policer: Option<Policer>,
    refill_every: Duration,
    burst_every: Duration,
    has_codel: bool,
}

/// A token bucket that drops traffic above its rate instead of delaying it.
#[derive(Clone, Copy, Debug)]
struct Policer {
    rate_bits: u64,
    bucket_bytes: u64,
}

impl Bottleneck {
    /// Creates a bottleneck without limits or marking.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the rate in bits per second.
    #[must_use]
    pub fn rate_bits(mut self, bits_per_second: u64) -> Self {
        (self.rate_bits, self.capacity) = (Some(bits_per_second.max(1)), None);
        self
    }

    /// Replaces the rate by a recording, as
    /// [`Link::recorded_capacity`](super::Link::recorded_capacity) does. The time at which a
    /// datagram leaves is fixed when it enters the queue.
    ///
    /// # Panics
    /// Panics unless the times ascend and end after zero.
    #[must_use]
    pub fn recorded_capacity(mut self, times: impl IntoIterator<Item = Duration>) -> Self {
        self.capacity = Some(Capacity::new(times.into_iter().collect()));
        self.rate_bits = None;
        self
    }

    /// Sets the size of the drop-tail queue, including the datagram being sent. An empty queue
    /// accepts a datagram of any size.
    #[must_use]
    pub fn queue_bytes(mut self, bytes: u64) -> Self {
        self.queue_bytes = Some(bytes);
        self
    }

    /// Sets CE on ECN-capable datagrams that arrive when more than this many bytes are queued.
    #[must_use]
    pub fn mark_above(mut self, bytes: u64) -> Self {
        self.mark_above = Some(bytes);
        self
    }

    /// Adds a token-bucket policer with this rate and bucket size. It drops excess traffic before
    /// the queue.
    #[must_use]
    pub fn policer(mut self, bits_per_second: u64, bucket_bytes: u64) -> Self {
        self.policer = Some(Policer {
            rate_bits: bits_per_second.max(1),
            bucket_bytes,
        });
        self
    }

    /// Refills the [policer's](Bottleneck::policer) bucket at this interval, as hardware does, instead
    /// of continuously. A bucket that holds less than one refill lowers the policer's rate.
    #[must_use]
    pub fn refill_every(mut self, time: Duration) -> Self {
        self.refill_every = time;
        self
    }

    /// Drops datagrams as CoDel does with its defaults (RFC 8289), and counts them as overflowed.
    /// It applies only with a constant [rate](Bottleneck::rate_bits).
    #[must_use]
    pub fn codel(mut self) -> Self {
        self.has_codel = true;
        self
    }

    /// Removes the policer.
    #[must_use]
    pub fn without_policer(mut self) -> Self {
        self.policer = None;
        self
    }

    /// Releases datagrams in bursts at this interval, like Wi-Fi frame aggregation.
    #[must_use]
    pub fn bursts_every(mut self, time: Duration) -> Self {
        self.burst_every = time;
        self
    }

    /// Returns the time needed to transmit `bytes` bytes at the configured rate.
    fn serialization(&self, bytes: usize) -> Duration {
        self.rate_bits.map_or(Duration::ZERO, |rate| {
            transmission_time(length(bytes), rate)
        })
    }
}

/// Returns the time needed to transmit `bytes` bytes at `rate` bits per second.
fn transmission_time(bytes: u64, rate: u64) -> Duration {
    let nanos = u128::from(bytes) * 8_000_000_000 / u128::from(rate);
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

/// The datagram counters of a bottleneck.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct BottleneckStats {
    /// Datagrams that arrived at the bottleneck.
    pub entered: u64,
    /// Datagrams that were forwarded.
    pub passed: u64,
    /// Bytes that were forwarded.
    pub passed_bytes: u64,
    /// Datagrams dropped because the queue was full.
    pub overflowed: u64,
    /// Datagrams dropped by the policer.
    pub policed: u64,
    /// Datagrams marked with ECN CE instead of being dropped.
    pub marked: u64,
}

/// The outcome for a datagram that arrives at a bottleneck.
#[derive(Debug)]
pub(super) enum Admission {
    /// The datagram is forwarded at once, because there is no rate limit.
    Forwarded(Datagram),
    /// The datagram is queued behind others.
    Queued,
    /// The queue was empty, so transmission starts now and ends at this time.
    Started(Time),
    /// The queue is full.
    Overflowed(Datagram),
    /// The token bucket is empty.
    Policed(Datagram),
}

/// A datagram that the bottleneck has finished transmitting.
#[derive(Debug)]
pub(super) struct Transmitted {
    pub(super) link: usize,
    pub(super) datagram: Datagram,
    /// When the datagram continues on its link: now, or with the next burst.
    pub(super) leaves_at: Time,
}

/// The runtime state of a bottleneck.
#[derive(Debug)]
pub(super) struct BottleneckState {
    config: Bottleneck,
    stats: BottleneckStats,
    meter: QueueMeter,
    /// The queued datagrams. The first is being transmitted.
    waiting: VecDeque<Waiting>,
    waiting_bytes: u64,
    slots: SlotQueue,
    /// When the transmission of the first queued datagram ends.
    done_at: Time,
    /// When the policer's bucket will be full again.
    full_at: Time,
    codel: Codel,
}

#[derive(Debug)]
struct Waiting {
    link: usize,
    datagram: Datagram,
    since: Time,
    /// When a recorded capacity lets the datagram leave.
    slot: Option<Time>,
}

impl BottleneckState {
    fn new(now: Time, config: Bottleneck) -> Self {
        BottleneckState {
            config,
            stats: BottleneckStats::default(),
            meter: QueueMeter::new(now),
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            slots: SlotQueue::default(),
            done_at: now,
            full_at: Time::ZERO,
            codel: Codel::default(),
        }
    }

    /// Polices, marks and enqueues a datagram that arrives from `link`.
    pub(super) fn enter(&mut self, now: Time, link: usize, mut datagram: Datagram) -> Admission {
        self.stats.entered += 1;
        let bytes = length(datagram.bytes.len());
        if !self.conforms(now, bytes) {
            self.stats.policed += 1;
            return Admission::Policed(datagram);
        }
        let is_idle = self.waiting.is_empty();
        let queued = self.waiting_bytes + bytes;
        let is_full = !is_idle && self.config.queue_bytes.is_some_and(|most| queued > most);
        if is_full || self.is_dropped_by_codel(now) {
            self.stats.overflowed += 1;
            return Admission::Overflowed(datagram);
        }
        if self.config.mark_above.is_some_and(|most| queued > most) && datagram.ecn.is_some() {
            self.stats.marked += u64::from(datagram.ecn != Some(Ecn::Ce));
            datagram.ecn = Some(Ecn::Ce);
        }
        let slot = (self.config.capacity.as_ref()).map(|it| self.slots.enqueue(now, it, bytes));
        if self.config.rate_bits.is_none() && slot.is_none() && is_idle {
            self.count(now, Duration::ZERO, bytes);
            return Admission::Forwarded(datagram);
        }
        self.waiting_bytes = queued;
        self.waiting.push_back(Waiting {
            link,
            datagram,
            since: now,
            slot,
        });
        if is_idle {
            Admission::Started(self.begin(now))
        } else {
            Admission::Queued
        }
    }

    /// CoDel drops at the head of the queue. At a constant rate, the time at which a datagram will get
    /// there is already known when it enters.
    fn is_dropped_by_codel(&mut self, now: Time) -> bool {
        let Some(rate) = self.config.rate_bits.filter(|_| self.config.has_codel) else {
            return false;
        };
        let on_wire = self
            .waiting
            .front()
            .map_or(0, |it| length(it.datagram.bytes.len()));
        let delay = transmission_time(self.waiting_bytes - on_wire, rate);
        self.codel.drops(self.done_at.max(now) + delay, delay)
    }

    /// Returns whether the policer admits `bytes` bytes, and consumes their tokens if so.
    fn conforms(&mut self, now: Time, bytes: u64) -> bool {
        let Some(policer) = self.config.policer else {
            return true;
        };
        let tick = u64::try_from(self.config.refill_every.as_nanos()).unwrap_or(u64::MAX);
        let now = Time::from_nanos(now.as_nanos() - now.as_nanos().checked_rem(tick).unwrap_or(0));
        // The bucket's level is stored as the time at which it will be full again.
        let full_at = self.full_at.max(now) + transmission_time(bytes, policer.rate_bits);
        if full_at - now > transmission_time(policer.bucket_bytes, policer.rate_bits) {
            return false;
        }
        self.full_at = full_at;
        true
    }

    /// Starts transmitting the first queued datagram, and returns when the transmission ends.
    fn begin(&mut self, now: Time) -> Time {
        let bytes = self
            .waiting
            .front()
            .map_or(0, |first| first.datagram.bytes.len());
        let takes = self.config.serialization(bytes);
        let slot = self.waiting.front().and_then(|first| first.slot);
        self.done_at = slot.map_or(now + takes, |at| at.max(now));
        self.meter.on_busy(now, self.done_at);
        self.done_at
    }

    /// Dequeues the datagram whose transmission ends now. Also returns when the next datagram's
    /// transmission will end. Returns `None` if the transmission does not end now, because a rate
    /// change has rescheduled it.
    pub(super) fn serve(&mut self, now: Time) -> Option<(Transmitted, Option<Time>)> {
        if self.done_at != now {
            return None;
        }
        let first = self.waiting.pop_front()?;
        let bytes = length(first.datagram.bytes.len());
        self.waiting_bytes -= bytes;
        let takes = self.config.serialization(first.datagram.bytes.len());
        self.count(now, (now - first.since).saturating_sub(takes), bytes);
        let next = (!self.waiting.is_empty()).then(|| self.begin(now));
        let transmitted = Transmitted {
            link: first.link,
            datagram: first.datagram,
            leaves_at: self.next_burst(now),
        };
        Some((transmitted, next))
    }

    fn count(&mut self, now: Time, waited: Duration, bytes: u64) {
        self.stats.passed += 1;
        self.stats.passed_bytes += bytes;
        self.meter.on_passed(now, waited, bytes);
    }

    fn next_burst(&self, now: Time) -> Time {
        let every = u64::try_from(self.config.burst_every.as_nanos()).unwrap_or(u64::MAX);
        if every == 0 {
            return now;
        }
        let nanos = now.as_nanos().div_ceil(every).saturating_mul(every);
        Time::from_nanos(nanos)
    }

    /// Replaces the configuration. Returns the new end time of the current transmission, if any.
    fn change(&mut self, now: Time, config: Bottleneck) -> Option<Time> {
        let (before, after) = (self.config.rate_bits, config.rate_bits);
        self.config = config;
        if self.waiting.front()?.slot.is_some() {
            return None;
        }
        let left = (self.done_at - now).as_nanos();
        let left = match (before, after) {
            (Some(before), Some(after)) => left * u128::from(before) / u128::from(after),
            (_, None) => 0,
            (None, Some(_)) => left,
        };
        let left = Duration::from_nanos(u64::try_from(left).unwrap_or(u64::MAX));
        self.done_at = now + left;
        self.meter.on_busy_until(self.done_at);
        Some(self.done_at)
    }
}

fn length(bytes: usize) -> u64 {
    u64::try_from(bytes).unwrap_or(u64::MAX)
}

impl Sim {
    /// Adds a bottleneck for use with [`Link::through`](super::Link::through).
    pub fn add_bottleneck(&mut self, bottleneck: Bottleneck) -> BottleneckId {
        let state = BottleneckState::new(self.now, bottleneck);
        self.network.bottlenecks.push(state);
        BottleneckId(self.network.bottlenecks.len() - 1)
    }

    /// Modifies a bottleneck. A new rate also applies to the datagram being sent.
    pub fn change_bottleneck(
        &mut self,
        id: BottleneckId,
        change: impl FnOnce(Bottleneck) -> Bottleneck,
    ) {
        let now = self.now;
        let state = &mut self.network.bottlenecks[id.0];
        let config = change(state.config.clone());
        if let Some(at) = state.change(now, config) {
            self.network.serve_at(id.0, at);
        }
    }

    /// Returns the counters of a bottleneck.
    pub fn bottleneck_stats(&self, id: BottleneckId) -> BottleneckStats {
        self.network.bottlenecks[id.0].stats
    }

    /// Returns the utilization and queueing delays of a bottleneck since its creation or the last
    /// [`Sim::reset_queue_meter`].
    pub fn queue_meter(&self, id: BottleneckId) -> QueueMeter {
        self.network.bottlenecks[id.0].meter.at(self.now)
    }

    /// Starts a new measurement period for [`Sim::queue_meter`].
    pub fn reset_queue_meter(&mut self, id: BottleneckId) {
        let state = &mut self.network.bottlenecks[id.0];
        state.meter = QueueMeter::new(self.now);
        if !state.waiting.is_empty() {
            state.meter.on_busy(self.now, state.done_at);
        }
    }

    /// Returns the number of bytes currently queued at a bottleneck.
    pub fn queued_bytes(&self, id: BottleneckId) -> u64 {
        self.network.bottlenecks[id.0].waiting_bytes
    }
}

#[cfg(test)]
mod tests;
