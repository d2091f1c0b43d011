//! One direction of a network path, which delays, drops and modifies datagrams.
//!
//! A datagram passes these stages in order: filters, partition, loss, MTU, ECN marking,
//! duplication, corruption, queue and rate limit, shared bottleneck, delay and jitter. All sizes
//! refer to the UDP payload and exclude the UDP and IP headers.

mod backlog;
mod stats;

use std::time::Duration;

use aqueduct_proto::time::Time;
use aqueduct_proto::wire::Ecn;

use self::backlog::Backlog;
use super::datagram::Datagram;
use super::fault::{Corruption, EcnFault, Loss, LossState};
use super::{BottleneckId, Rng};
use crate::recording::{Capacity, Delays, SlotQueue};

pub use stats::LinkStats;

/// The rate, delay and faults of one direction of a path.
///
/// ```
/// # mod aqueduct { pub use aqueduct_sim as sim; }
/// use aqueduct::sim::{Link, Loss};
/// use std::time::Duration;
///
/// let link = Link::new()
///     .rate_bits(10_000_000)
///     .queue_bytes(64_000)
///     .delay(Duration::from_millis(20))
///     .loss(Loss::random(0.01));
/// assert_eq!(link.serialization(1250), Duration::from_millis(1));
/// ```
#[derive(Clone, Debug)]
pub struct Link {
    pub(super) rate_bits: Option<u64>,
    capacity: Option<Capacity>,
    delays: Option<Delays>,
    pub(super) queue_bytes: u64,
    pub(super) delay: Duration,
    pub(super) jitter: Duration,
    pub(super) jitter_reorders: bool,
    pub(super) reorder: f64,
    pub(super) reorder_by: Reorder,
    pub(super) loss: Loss,
    pub(super) loses_after_queue: bool,
    pub(super) duplicate: f64,
    pub(super) copies_max: u32,
    pub(super) corrupt: f64,
    pub(super) replay: f64,
    pub(super) mtu: usize,
    pub(super) mark: f64,
    pub(super) ecn: EcnFault,
    pub(super) bottleneck: Option<BottleneckId>,
}

/// The way in which a link holds back a reordered datagram.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reorder {
    /// Adds this extra delay.
    Delay(Duration),
    /// Holds the datagram until this many later ones have passed it, for at most one second.
    Distance(u32),
}

impl Default for Link {
    fn default() -> Self {
        Self::new()
    }
}

impl Link {
    /// Creates a link with no delay, rate limit or faults.
    pub fn new() -> Self {
        Link {
            rate_bits: None,
            capacity: None,
            delays: None,
            queue_bytes: u64::MAX,
            delay: Duration::ZERO,
            jitter: Duration::ZERO,
            jitter_reorders: false,
            reorder: 0.0,
            reorder_by: Reorder::Distance(1),
            loss: Loss::None,
            loses_after_queue: false,
            duplicate: 0.0,
            copies_max: 1,
            corrupt: 0.0,
            replay: 0.0,
            mtu: usize::MAX,
            mark: 0.0,
            ecn: EcnFault::None,
            bottleneck: None,
        }
    }

    /// Sets the rate in bits per second.
    #[must_use]
    pub fn rate_bits(mut self, bits_per_second: u64) -> Self {
        self.rate_bits = Some(bits_per_second.max(1));
        self
    }

    /// Replays a recorded capacity instead of a constant rate. At each of `times`, 1,500 bytes may
    /// leave the queue, as in Mahimahi's traces. The recording starts with the simulation, and
    /// repeats.
    ///
    /// # Panics
    /// Unless the times ascend, and the last is after zero.
    #[must_use]
    pub fn recorded_capacity(mut self, times: impl IntoIterator<Item = Duration>) -> Self {
        self.capacity = Some(Capacity::new(times.into_iter().collect()));
        self
    }

    /// Adds each of `delays` to the propagation delay for one `interval`. The recording starts with
    /// the simulation, and repeats.
    ///
    /// # Panics
    /// If the interval is zero, or there are no delays.
    #[must_use]
    pub fn recorded_delays(
        mut self,
        interval: Duration,
        delays: impl IntoIterator<Item = Duration>,
    ) -> Self {
        self.delays = Some(Delays::new(interval, delays.into_iter().collect()));
        self
    }

    /// Sets the size of the drop-tail queue, including the datagram being sent. An empty queue
    /// accepts a datagram of any size.
    #[must_use]
    pub fn queue_bytes(mut self, bytes: u64) -> Self {
        self.queue_bytes = bytes;
        self
    }

    /// Sets the one-way propagation delay.
    #[must_use]
    pub fn delay(mut self, delay: Duration) -> Self {
        self.delay = delay;
        self
    }

    /// Adds a uniformly random delay of up to `jitter`, preserving order.
    #[must_use]
    pub fn jitter(mut self, jitter: Duration) -> Self {
        (self.jitter, self.jitter_reorders) = (jitter, false);
        self
    }

    /// Like [`Link::jitter`], but may reorder datagrams.
    #[must_use]
    pub fn reordering_jitter(mut self, jitter: Duration) -> Self {
        (self.jitter, self.jitter_reorders) = (jitter, true);
        self
    }

    /// Reorders datagrams with the given probability.
    #[must_use]
    pub fn reorder(mut self, probability: f64, by: Reorder) -> Self {
        (self.reorder, self.reorder_by) = (probability, by);
        self
    }

    /// Sets the loss model.
    #[must_use]
    pub fn loss(mut self, loss: Loss) -> Self {
        self.loss = loss;
        self
    }

    /// Applies the loss model after the queue and the bottleneck, so that a lost datagram consumes
    /// link time, as on a radio link.
    #[must_use]
    pub fn lose_after_queue(mut self) -> Self {
        self.loses_after_queue = true;
        self
    }

    /// Adds 1 to `copies_max` copies of a datagram with the given probability.
    #[must_use]
    pub fn duplicate(mut self, probability: f64, copies_max: u32) -> Self {
        (self.duplicate, self.copies_max) = (probability, copies_max.max(1));
        self
    }

    /// Applies a random [`Corruption`] with the given probability.
    #[must_use]
    pub fn corrupt(mut self, probability: f64) -> Self {
        self.corrupt = probability;
        self
    }

    /// Sets the probability that a datagram is followed by a replay of an earlier one. The link
    /// keeps 64 earlier datagrams to choose from.
    #[must_use]
    pub fn replay(mut self, probability: f64) -> Self {
        self.replay = probability;
        self
    }

    /// Silently drops datagrams whose UDP payload is larger than this.
    #[must_use]
    pub fn mtu(mut self, bytes: usize) -> Self {
        self.mtu = bytes;
        self
    }

    /// Sets CE on ECN-capable datagrams with the given probability.
    #[must_use]
    pub fn mark(mut self, probability: f64) -> Self {
        self.mark = probability;
        self
    }

    /// Simulates a middlebox that mishandles the ECN field.
    #[must_use]
    pub fn ecn(mut self, fault: EcnFault) -> Self {
        self.ecn = fault;
        self
    }

    /// Routes the link's output through a bottleneck, which other links may share.
    #[must_use]
    pub fn through(mut self, bottleneck: BottleneckId) -> Self {
        self.bottleneck = Some(bottleneck);
        self
    }

    /// Removes loss, duplication, corruption, marking and reordering, and keeps the other settings.
    #[must_use]
    pub fn without_faults(self) -> Self {
        Link {
            jitter_reorders: false,
            reorder: 0.0,
            loss: Loss::None,
            duplicate: 0.0,
            corrupt: 0.0,
            replay: 0.0,
            mark: 0.0,
            ecn: EcnFault::None,
            ..self
        }
    }

    /// Returns the time that the link takes to transmit `bytes` bytes.
    pub fn serialization(&self, bytes: usize) -> Duration {
        let Some(rate) = self.rate_bits else {
            return Duration::ZERO;
        };
        let bit_nanos = u128::try_from(bytes).expect("a length") * 8_000_000_000;
        Duration::from_nanos(u64::try_from(bit_nanos / u128::from(rate)).unwrap_or(u64::MAX))
    }
}

/// The next step for a datagram that a link has accepted.
#[derive(Debug)]
pub(super) enum LinkOutput {
    /// The datagram reaches the receiver at this time.
    At(Time, Datagram),
    /// The datagram reaches the shared bottleneck at this time.
    Bottleneck(Time, Datagram),
    /// The datagram is held back for reordering. The fields are the time by which it must be
    /// released, and its ID.
    Held(Time, u64),
}

/// The runtime state of a link.
#[derive(Debug)]
pub(super) struct LinkState {
    pub(super) link: Link,
    pub(super) stats: LinkStats,
    pub(super) is_down: bool,
    /// No transmission starts before this time.
    pub(super) paused_until: Time,
    /// The smallest propagation delay that this link has ever had.
    pub(super) delay_min: Duration,
    loss: LossState,
    rng: Rng,
    backlog: Backlog,
    slots: SlotQueue,
    last_arrival: Time,
    held: Vec<Held>,
    held_count: u64,
    history: Vec<Datagram>,
}

#[derive(Debug)]
struct Held {
    id: u64,
    left: u32,
    datagram: Datagram,
}

/// The number of past datagrams that a link keeps for replay.
const HISTORY: usize = 64;
/// The longest time that a reordered datagram waits for later ones to pass it.
const HOLD_MAX: Duration = Duration::from_secs(1);

impl LinkState {
    pub(super) fn new(link: Link, seed: u64, name: &str) -> Self {
        LinkState {
            delay_min: link.delay,
            link,
            stats: LinkStats::default(),
            is_down: false,
            paused_until: Time::ZERO,
            loss: LossState::default(),
            rng: Rng::new(seed, name),
            backlog: Backlog::default(),
            slots: SlotQueue::default(),
            last_arrival: Time::ZERO,
            held: Vec::new(),
            held_count: 0,
            history: Vec::new(),
        }
    }

    /// Replaces the link's configuration.
    pub(super) fn set(&mut self, link: Link) {
        self.delay_min = self.delay_min.min(link.delay);
        if let Some(old) = self
            .link
            .rate_bits
            .filter(|_| self.link.rate_bits != link.rate_bits)
        {
            self.backlog.on_change(old);
        }
        self.link = link;
    }

    /// Applies the link's faults to a datagram, and appends each surviving copy to `out`.
    pub(super) fn enter(&mut self, now: Time, mut datagram: Datagram, out: &mut Vec<LinkOutput>) {
        if self.is_dropped(&datagram) {
            return;
        }
        self.apply_ecn(&mut datagram);
        let old = self.record_for_replay(&datagram);
        let mut copies = 0;
        if self.rng.chance(self.link.duplicate) {
            copies = self.rng.between(1, u64::from(self.link.copies_max));
        }
        for _ in 0..copies {
            self.stats.duplicated += 1;
            self.transmit(now, datagram.clone(), out);
        }
        self.transmit(now, datagram, out);
        if let Some(old) = old {
            self.stats.replayed += 1;
            self.transmit(now, old, out);
        }
    }

    fn is_dropped(&mut self, datagram: &Datagram) -> bool {
        let stats = &mut self.stats;
        stats.entered += 1;
        stats.entered_bytes += length(&datagram.bytes);
        if self.is_down {
            stats.partitioned += 1;
        } else if !self.link.loses_after_queue && self.loss.is_lost(&self.link.loss, &mut self.rng)
        {
            stats.lost += 1;
        } else if datagram.bytes.len() > self.link.mtu {
            stats.too_large += 1;
        } else if datagram.ecn.is_some() && self.link.ecn == EcnFault::Drop {
            stats.ecn_dropped += 1;
        } else {
            return false;
        }
        true
    }

    /// Applies CE marking and the configured ECN fault to a datagram.
    fn apply_ecn(&mut self, datagram: &mut Datagram) {
        if datagram.ecn.is_none() {
            return;
        }
        if self.rng.chance(self.link.mark) {
            datagram.ecn = Some(Ecn::Ce);
            self.stats.marked += 1;
        }
        datagram.ecn = match self.link.ecn {
            EcnFault::Bleach => None,
            EcnFault::Ect1 if datagram.ecn == Some(Ecn::Ect0) => Some(Ecn::Ect1),
            EcnFault::Ce => Some(Ecn::Ce),
            EcnFault::Ect1 | EcnFault::None | EcnFault::Drop => datagram.ecn,
        };
    }

    /// Stores a copy of the datagram for replay, and may return an earlier one to replay now.
    fn record_for_replay(&mut self, datagram: &Datagram) -> Option<Datagram> {
        if self.link.replay <= 0.0 {
            return None;
        }
        let kept = self.history.len();
        let old = (kept > 0 && self.rng.chance(self.link.replay))
            .then(|| self.history[self.rng.index(kept)].clone());
        if kept < HISTORY {
            self.history.push(datagram.clone());
        } else {
            let slot = self.rng.index(kept);
            self.history[slot] = datagram.clone();
        }
        old
    }

    /// Applies corruption, queuing and the rate limit to one copy of a datagram, and then passes it
    /// to the bottleneck or propagates it.
    fn transmit(&mut self, now: Time, mut datagram: Datagram, out: &mut Vec<LinkOutput>) {
        if self.rng.chance(self.link.corrupt) {
            self.stats.corrupted += 1;
            Corruption::random(&mut self.rng).apply(&mut self.rng, &mut datagram.bytes);
        }
        let Some(sent_at) = self.enqueue(now, datagram.bytes.len()) else {
            self.stats.overflowed += 1;
            return;
        };
        if self.link.bottleneck.is_some() {
            out.push(LinkOutput::Bottleneck(sent_at, datagram));
        } else {
            self.propagate(sent_at, datagram, out);
        }
    }

    /// Applies reordering, delay and jitter to a datagram whose transmission ended at `sent_at`.
    pub(super) fn propagate(
        &mut self,
        sent_at: Time,
        datagram: Datagram,
        out: &mut Vec<LinkOutput>,
    ) {
        if self.link.loses_after_queue && self.loss.is_lost(&self.link.loss, &mut self.rng) {
            self.stats.lost += 1;
            return;
        }
        let is_reordered = self.rng.chance(self.link.reorder);
        self.stats.reordered += u64::from(is_reordered);
        match self.link.reorder_by {
            Reorder::Distance(left) if is_reordered && left > 0 => {
                self.hold(sent_at, left, datagram, out);
            }
            Reorder::Delay(delay) if is_reordered => {
                let at = sent_at + self.delay(sent_at) + self.reorder_jitter() + delay;
                self.deliver(at, datagram, out);
            }
            _ => {
                let at = self.arrival(sent_at);
                self.deliver(at, datagram, out);
                self.release_overtaken(at, out);
            }
        }
    }

    /// Returns when a TCP segment arrives. It never overflows the queue, and a loss costs `rtt`.
    pub(super) fn carry_segment(&mut self, now: Time, bytes: usize, rtt: Duration) -> Time {
        let sent_at = self.departure(now.max(self.paused_until), bytes);
        let is_lost = self.loss.is_lost(&self.link.loss, &mut self.rng);
        self.arrival(sent_at) + rtt * u32::from(is_lost)
    }

    /// Enqueues a datagram and returns when its transmission ends, or `None` if the queue is full.
    fn enqueue(&mut self, now: Time, bytes: usize) -> Option<Time> {
        let start = now.max(self.paused_until);
        let backlog = match (&self.link.capacity, self.link.rate_bits) {
            (Some(_), _) => self.slots.bytes(start).into(),
            (None, Some(rate)) => self.backlog.bytes(start, rate),
            (None, None) => 0,
        };
        let wanted = backlog + u128::from(length_of(bytes));
        let fits = backlog == 0 || wanted <= u128::from(self.link.queue_bytes);
        fits.then(|| self.departure(start, bytes))
    }

    fn departure(&mut self, start: Time, bytes: usize) -> Time {
        match (&self.link.capacity, self.link.rate_bits) {
            (Some(capacity), _) => self.slots.enqueue(start, capacity, length_of(bytes)),
            (None, Some(_)) => self.backlog.enqueue(start, self.link.serialization(bytes)),
            (None, None) => start,
        }
    }

    fn delay(&self, at: Time) -> Duration {
        let recorded = self.link.delays.as_ref().map(|it| it.at(at));
        self.link.delay + recorded.unwrap_or_default()
    }

    /// Returns the jitter for a reordered datagram. A link without jitter does not advance the RNG.
    fn reorder_jitter(&mut self) -> Duration {
        let jitter = self.link.jitter;
        if jitter.is_zero() {
            jitter
        } else {
            self.rng.duration(jitter)
        }
    }

    fn arrival(&mut self, sent_at: Time) -> Time {
        let at = sent_at + self.delay(sent_at) + self.rng.duration(self.link.jitter);
        if self.link.jitter_reorders {
            return at;
        }
        self.last_arrival = self.last_arrival.max(at);
        self.last_arrival
    }

    fn deliver(&mut self, at: Time, datagram: Datagram, out: &mut Vec<LinkOutput>) {
        self.stats.delivered += 1;
        self.stats.delivered_bytes += length(&datagram.bytes);
        out.push(LinkOutput::At(at, datagram));
    }

    fn hold(&mut self, sent_at: Time, left: u32, datagram: Datagram, out: &mut Vec<LinkOutput>) {
        let id = self.held_count;
        self.held_count += 1;
        self.held.push(Held { id, left, datagram });
        out.push(LinkOutput::Held(sent_at + HOLD_MAX, id));
    }

    /// Records that one more datagram has overtaken those held for reordering. Delivers each held
    /// datagram that has now been overtaken often enough.
    fn release_overtaken(&mut self, at: Time, out: &mut Vec<LinkOutput>) {
        let mut index = 0;
        while let Some(held) = self.held.get_mut(index) {
            held.left -= 1;
            if held.left == 0 {
                let held = self.held.remove(index);
                self.deliver(at, held.datagram, out);
            } else {
                index += 1;
            }
        }
    }

    /// Delivers the held datagram `id`, unless it has been delivered already.
    pub(super) fn release(&mut self, now: Time, id: u64, out: &mut Vec<LinkOutput>) {
        if let Some(index) = self.held.iter().position(|held| held.id == id) {
            let held = self.held.remove(index);
            self.deliver(now + self.delay(now), held.datagram, out);
        }
    }
}

fn length(bytes: &[u8]) -> u64 {
    length_of(bytes.len())
}

fn length_of(len: usize) -> u64 {
    u64::try_from(len).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
