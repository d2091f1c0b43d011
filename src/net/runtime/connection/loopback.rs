//! Streams to one address of this machine take turns, once they fill the buffer of the socket there.
//!
//! Over loopback a datagram lies in the receiver's buffer as soon as it was sent, or is dropped: nothing else slows a
//! sender down. Of a thousand streams that send at once each learnt by losses to send crumbs, and some next to nothing.
//! So beyond what the buffer holds new data waits, and when something was acknowledged, the stream that has waited
//! longest sends its batches.
//!
//! Invariant: whoever waits is looked after by the next one who lets go of any stream to the same address, himself
//! included: between his look at the room and his place in the queue nothing is missed.

use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use aqueduct_proto::connection::Crowd;

use crate::runtime::sys::{AtomicBool, AtomicU64, AtomicUsize, Mutex, lock};

/// The least that may be under way, bytes: what a single stream may have in flight at first.
const ROOM_MIN: u64 = 256 << 10;

/// New bytes after which a turn has no further batch, so that it has four: so much is worth a wake-up at the peer. What is
/// sent again, or asks, is not counted.
const QUANTUM_BYTES: u64 = 3 * BATCH + BATCH / 2;
const BATCH: u64 = 64 << 10;
/// Unsent bytes that never wait for others: a message does not stand behind flows.
const MESSAGE_MAX: u64 = 4 << 10;

/// What the streams to one address have under way, and who waits.
#[derive(Debug)]
pub(crate) struct LoopbackScheduler<W> {
    /// Bytes that may be under way.
    room: u64,
    in_flight: AtomicU64,
    waiting: Mutex<VecDeque<Weak<W>>>,
    /// How many wait; spares the lock where nobody does.
    queued: AtomicUsize,
    /// One of the streams has found the peer to be near: it is no relay that holds packets back.
    is_near: AtomicBool,
}

impl<W> LoopbackScheduler<W> {
    fn new(room: u64) -> Self {
        LoopbackScheduler {
            room: room.max(ROOM_MIN),
            in_flight: AtomicU64::new(0),
            waiting: Mutex::default(),
            queued: AtomicUsize::new(0),
            is_near: AtomicBool::new(false),
        }
    }

    /// Whether the peer is near, as this stream has `found`, or any other.
    pub(crate) fn is_near(&self, found: bool) -> bool {
        let is_known = self.is_near.load(Ordering::Relaxed);
        if found && !is_known {
            self.is_near.store(true, Ordering::Relaxed);
        }
        found || is_known
    }

    /// Whether a stream with this much `traffic` may send its next batch. If not, it has its place in the queue.
    pub(crate) fn admit(&self, waiter: &Arc<W>, quota: &mut SendQuota, traffic: Traffic) -> Crowd {
        let Traffic {
            in_flight,
            unsent,
            sent,
        } = traffic;
        self.note(
            std::mem::replace(&mut quota.in_flight, in_flight),
            in_flight,
        );
        if !self.is_crowded(in_flight) {
            return Crowd::None;
        }
        if unsent <= MESSAGE_MAX {
            return Crowd::Pass;
        }
        match quota.until.saturating_sub(sent) {
            0 => {}
            1..=BATCH => return Crowd::Last,
            _ => return Crowd::Turn,
        }
        if !std::mem::replace(&mut quota.is_queued, true) {
            lock(&self.waiting).push_back(Arc::downgrade(waiter));
            self.queued.fetch_add(1, Ordering::AcqRel);
        }
        Crowd::Wait
    }

    /// A stream had `before` bytes under way, and has `now`.
    fn note(&self, before: u64, now: u64) {
        if now > before {
            self.in_flight.fetch_add(now - before, Ordering::AcqRel);
        } else if now < before {
            self.in_flight.fetch_sub(before - now, Ordering::AcqRel);
        }
    }

    /// Whether the others leave no room beside a stream's `own` bytes, or came first.
    fn is_crowded(&self, own: u64) -> bool {
        let all = self.in_flight.load(Ordering::Acquire);
        self.queued.load(Ordering::Acquire) > 0 || (all >= self.room && all > own)
    }

    /// The stream whose turn it is, if there is room.
    pub(crate) fn next(&self) -> Option<Arc<W>> {
        while self.queued.load(Ordering::Acquire) > 0 {
            let mut waiting = lock(&self.waiting);
            if self.in_flight.load(Ordering::Acquire) >= self.room {
                return None;
            }
            let first = waiting.pop_front()?;
            self.queued.fetch_sub(1, Ordering::AcqRel);
            if let Some(waiter) = first.upgrade() {
                return Some(waiter);
            }
        }
        None
    }
}

/// What a stream has to do with the others, bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Traffic {
    pub(crate) in_flight: u64,
    pub(crate) unsent: u64,
    /// Sent since it began.
    pub(crate) sent: u64,
}

/// One stream at its crossing.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SendQuota {
    /// Bytes under way that the others know of.
    in_flight: u64,
    /// It waits for its turn.
    is_queued: bool,
    /// Its turn lasts until it has sent so many bytes.
    until: u64,
}

impl SendQuota {
    /// It has waited long enough; `sent` bytes have left since it began.
    pub(crate) fn begin_quantum(&mut self, sent: u64) {
        self.is_queued = false;
        self.until = sent.saturating_add(QUANTUM_BYTES);
    }
}

/// The crossings of a shard, by where they lead.
#[derive(Debug)]
pub(crate) struct LoopbackSchedulers<W>(HashMap<SocketAddr, Weak<LoopbackScheduler<W>>>);

impl<W> Default for LoopbackSchedulers<W> {
    fn default() -> Self {
        LoopbackSchedulers(HashMap::new())
    }
}

impl<W> LoopbackSchedulers<W> {
    /// The crossing to an address of this machine, whose socket has a buffer like `receive_buffer`, bytes. There is none to
    /// others: the network there has a say, and the congestion control listens.
    pub(crate) fn toward(
        &mut self,
        to: SocketAddr,
        receive_buffer: usize,
    ) -> Option<Arc<LoopbackScheduler<W>>> {
        if !to.ip().is_loopback() {
            return None;
        }
        if let Some(known) = self.0.get(&to).and_then(Weak::upgrade) {
            return Some(known);
        }
        if self.0.len() == self.0.capacity() {
            self.0.retain(|_, scheduler| scheduler.strong_count() > 0);
        }
        // The kernel charges for more than the payload.
        let room = u64::try_from(receive_buffer / 2).unwrap_or(u64::MAX);
        let scheduler = Arc::new(LoopbackScheduler::new(room));
        self.0.insert(to, Arc::downgrade(&scheduler));
        Some(scheduler)
    }
}
