//! Divides a socket's receive buffer among the connections that share it.
//!
//! Each connection has its own receive window, and together they can promise far more than the
//! socket holds. On a short path all of that arrives at once, and congestion control cannot help:
//! the minimum windows of a hundred senders already overflow a stock buffer.
//!
//! So senders with a backlog take turns to get *credit*: permission to send a number of bytes. The
//! credit that is granted and not yet used stays within a *pool* that fits the buffer. This limit
//! starts when the event loop is behind with more such senders than the pool has grants, or when the
//! kernel drops a datagram. It is lifted after some seconds in which no sender had to wait.
//!
//! Invariant: while a connection is queued for credit, another one holds a grant with a deadline.
//! The thread that flushes the grant's holder calls [`SharedCredit::next`].
//!
//! Senders take turns because equal shares would be a packet each. The limit starts before the
//! first drop, because recovering from that costs more than the turns do. For the same reason, the
//! pool does not grow until the next drop: that costs retransmissions, and does not raise the rate.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use aqueduct_proto::connection::Inflow;
use aqueduct_proto::time::Time;

use crate::runtime::sys::{AtomicBool, Mutex, lock};

/// The bounds on one grant of receive credit while other senders wait. Within them, a grant is half
/// of the pool. A small grant costs too many wakeups. The largest fits into four offload batches
/// with its headers, which is what a sender may send without waiting for an ACK.
const GRANT_MIN: u64 = 60 << 10;
const GRANT_MAX: u64 = 240 << 10;
/// The bytes that a sender with no further data queued may always send. They are not charged to the
/// socket's credit pool.
const ALLOWANCE: u64 = 32 << 10;
/// How long a grant of credit counts against the socket's credit pool. A dead or slow sender delays
/// others by at most this.
const GRANT_LIFETIME: Duration = Duration::from_millis(20);
/// A sender with at least this RTT needs no credit, because its data in flight is mostly in the
/// network and not in the socket buffer.
const LOW_RTT: Duration = Inflow::NEAR_RTT;
/// A busy machine can inflate a low RTT up to this. So an RTT between [`LOW_RTT`] and this is
/// measured again before its sender may send without credit.
const DOUBTFUL_RTT: Duration = Duration::from_millis(30);
/// The number of probes that measure an RTT again because load may have inflated it. They are a
/// [`GRANT_LIFETIME`] apart.
const RTT_PROBES: u8 = 8;
/// How long a socket counts as the bottleneck after the event loop was behind with many senders.
const BOTTLENECK_FOR: Duration = Duration::from_millis(200);
/// The time without a dropped datagram or a waiting sender after which the socket stops limiting
/// credit.
const LIFT_AFTER: Duration = Duration::from_secs(4);
/// The largest credit pool of a socket, in bytes. More would only lengthen the queue in the socket,
/// until senders retransmit.
const POOL_MAX: u64 = 2 << 20;

/// The pool of receive credit of one socket, and the connections (of type `W`) that wait for
/// credit.
#[derive(Debug)]
pub(crate) struct SharedCredit<W> {
    pool: u64,
    /// Whether credit is being limited. It changes only under the lock, but can be read without it.
    is_active: AtomicBool,
    state: Mutex<State<W>>,
}

#[derive(Debug)]
struct State<W> {
    /// When a datagram was last dropped, or a sender last left the queue for credit.
    contended_at: Time,
    /// Until then, every RTT includes the socket's own queue, so no probe can settle a doubt.
    bottleneck_until: Time,
    /// The sum of [`Share::charged`], plus grants that are reserved but not yet applied.
    charged: u64,
    queue: VecDeque<Weak<W>>,
}

/// One connection's part of its socket's credit pool.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Share {
    /// The stream offset up to which the peer may send, or 0 without a limit.
    limit: u64,
    /// The bytes below `limit` that count against the pool.
    charged: u64,
    /// The size of the last grant.
    granted: u64,
    expires: Time,
    queue_state: QueueState,
    rtt_probes: u8,
    probed_at: Time,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum QueueState {
    #[default]
    NotQueued,
    Queued,
    /// The connection has left the queue for credit, and a grant is reserved for it.
    Admitted,
}

/// Credit that [`SharedCredit::next`] has reserved for one connection.
#[derive(Debug)]
#[must_use = "pass it to `Share::admit`"]
pub(crate) struct Grant(());

/// Whether a sender would certainly have to wait for grants while credit is limited.
pub(crate) fn needs_grants(inflow: Inflow) -> bool {
    inflow.has_more && inflow.min_rtt.is_some_and(|rtt| rtt < LOW_RTT)
}

impl Share {
    /// Accepts a grant. [`SharedCredit::update`] must follow.
    pub(crate) fn admit(&mut self, _grant: Grant) {
        self.queue_state = QueueState::Admitted;
    }

    /// Whether the share has no limit and is not queued, and so may be dropped.
    pub(crate) fn is_unused(&self) -> bool {
        self.limit == 0 && self.charged == 0 && self.queue_state == QueueState::NotQueued
    }

    /// Returns the time by which [`SharedCredit::update`] must be called again.
    pub(crate) fn deadline(&self) -> Option<Time> {
        (self.charged > 0).then_some(self.expires)
    }

    /// Returns true if a PROBE must be sent now, because the true RTT may be lower than measured.
    pub(crate) fn take_rtt_probe(&mut self, now: Time, inflow: Inflow) -> bool {
        let is_due =
            inflow.has_more && self.is_in_doubt(inflow) && now - self.probed_at >= GRANT_LIFETIME;
        if is_due {
            (self.rtt_probes, self.probed_at) = (self.rtt_probes + 1, now);
        }
        is_due
    }

    fn is_in_doubt(&self, inflow: Inflow) -> bool {
        let doubtful = LOW_RTT..DOUBTFUL_RTT;
        self.rtt_probes < RTT_PROBES && inflow.min_rtt.is_none_or(|rtt| doubtful.contains(&rtt))
    }

    fn is_limited(&self, inflow: Inflow, is_bottleneck: bool) -> bool {
        let exempt = if is_bottleneck { DOUBTFUL_RTT } else { LOW_RTT };
        inflow.min_rtt.is_some_and(|rtt| rtt < exempt) || self.is_in_doubt(inflow)
    }

    fn grant(&mut self, now: Time, inflow: Inflow, bytes: u64) {
        self.granted = bytes.min(inflow.window_end.saturating_sub(inflow.received));
        self.limit = inflow.received + self.granted;
        self.charged = self.granted;
        self.expires = now + GRANT_LIFETIME;
    }
}

impl<W> SharedCredit<W> {
    pub(crate) fn new(receive_buffer: usize) -> Self {
        // The kernel charges about 2,300 bytes of buffer for a 1,500-byte Ethernet frame, so only
        // about three fifths of the buffer holds payload.
        let payload = u64::try_from(receive_buffer / 5 * 3).unwrap_or(u64::MAX);
        SharedCredit {
            pool: payload.clamp(GRANT_MIN, POOL_MAX),
            is_active: AtomicBool::new(false),
            state: Mutex::new(State {
                contended_at: Time::ZERO,
                bottleneck_until: Time::ZERO,
                charged: 0,
                queue: VecDeque::new(),
            }),
        }
    }

    /// Returns how many senders can hold a grant at once.
    pub(crate) fn grants(&self) -> usize {
        usize::try_from(self.pool / self.grant_size()).unwrap_or(usize::MAX)
    }

    /// Records that the event loop has served more senders than [`SharedCredit::grants`] without
    /// emptying the socket.
    pub(crate) fn on_bottleneck(&self, now: Time) {
        lock(&self.state).bottleneck_until = now + BOTTLENECK_FOR;
        self.on_overflow(now);
    }

    /// Records that the buffer has overflowed, or is about to.
    pub(crate) fn on_overflow(&self, now: Time) {
        let mut state = lock(&self.state);
        state.contended_at = now;
        self.is_active.store(true, Ordering::Release);
    }

    /// Whether credit is being limited.
    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Acquire)
    }

    /// Returns the bytes of credit in one grant while other senders are waiting.
    fn grant_size(&self) -> u64 {
        (self.pool / 2).clamp(GRANT_MIN, GRANT_MAX)
    }

    /// Accounts for what a connection has received, and returns the flow-control limit to
    /// advertise. If the connection needs credit and there is none, it is queued.
    pub(crate) fn update(
        &self,
        now: Time,
        waiter: &Arc<W>,
        share: &mut Share,
        inflow: Option<Inflow>,
    ) -> Option<u64> {
        let mut state = lock(&self.state);
        let reserved = match share.queue_state {
            QueueState::Admitted => {
                share.queue_state = QueueState::NotQueued;
                Some(self.grant_size())
            }
            QueueState::NotQueued | QueueState::Queued => None,
        };
        state.charged -= share.charged + reserved.unwrap_or(0);
        if state.queue.is_empty() && now - state.contended_at >= LIFT_AFTER {
            self.is_active.store(false, Ordering::Release);
        }
        let (is_active, is_bottleneck) = (self.is_active(), now < state.bottleneck_until);
        let Some(inflow) = inflow.filter(|it| is_active && share.is_limited(*it, is_bottleneck))
        else {
            (share.limit, share.charged) = (0, 0);
            return None;
        };
        let left = share.limit.saturating_sub(inflow.received);
        share.charged = match now < share.expires {
            true => share.charged.min(left),
            false => 0,
        };
        let is_short = left <= share.granted.max(GRANT_MIN) / 2 && share.limit < inflow.window_end;
        if !inflow.has_more {
            // A sender with no further data queued gets `ALLOWANCE` bytes of credit, so short
            // messages never wait. If it has more to send, the packets within that allowance will
            // say so.
            (share.limit, share.charged) = (inflow.received + ALLOWANCE, 0);
        } else if let Some(bytes) = reserved {
            share.grant(now, inflow, bytes);
        } else if is_short && share.queue_state == QueueState::NotQueued {
            let free = self.pool.saturating_sub(state.charged);
            if state.queue.is_empty() && free >= self.grant_size() {
                share.grant(now, inflow, free);
            } else {
                state.queue.push_back(Arc::downgrade(waiter));
                share.queue_state = QueueState::Queued;
            }
        }
        state.charged += share.charged;
        share.limit = share.limit.max(inflow.received);
        Some(share.limit)
    }

    /// Dequeues the first connection and reserves a grant for it, if the pool has enough credit.
    pub(crate) fn next(&self, now: Time) -> Option<(Arc<W>, Grant)> {
        if !self.is_active() {
            return None;
        }
        let mut state = lock(&self.state);
        if state.charged + self.grant_size() > self.pool {
            return None;
        }
        let waiter = std::iter::from_fn(|| state.queue.pop_front()).find_map(|it| it.upgrade())?;
        state.charged += self.grant_size();
        state.contended_at = state.contended_at.max(now);
        Some((waiter, Grant(())))
    }
}

#[cfg(test)]
mod tests;
