//! The state of an event loop, which moves between threads with the driver lock.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::runtime::busy_poll::Spin;
use crate::runtime::busy_poll::yield_policy::YieldPolicy;
use crate::runtime::connection::{SharedConnection, Udp};
use crate::runtime::sys::socket::Receiver;
use crate::runtime::sys::{Events, Poll};

/// Events that one wait takes.
const EVENTS_MAX: usize = 256;

/// Takes the turns of one shard.
#[derive(Debug)]
pub(crate) struct LoopState {
    pub(crate) poll: Poll,
    pub(crate) events: Events,
    pub(crate) receiver: Receiver,
    /// Sockets that may have something to receive, each in turn.
    pub(crate) ready: VecDeque<Arc<Udp>>,
    /// A socket in `ready` got there by an event, so the poll will not report its datagrams again.
    pub(crate) has_consumed_event: bool,
    /// Sockets with something in their error queue.
    pub(crate) erring: Vec<Arc<Udp>>,
    /// Sockets that may have room again.
    pub(crate) writable: Vec<Arc<Udp>>,
    /// Sockets that hold something, to be tried again.
    pub(crate) retries: Vec<Arc<Udp>>,
    /// The socket that something was received from last: a thread that looks again and again asks it alone.
    pub(crate) hot: Option<Arc<Udp>>,
    /// Turns in a row that received from sockets known to be ready, and did not ask for the others.
    pub(crate) unasked: u32,
    /// Connections to drain in this turn.
    pub(crate) touched: VecDeque<Arc<SharedConnection>>,
    /// How many have come in this turn, of whom nobody in `accept` was told yet.
    pub(crate) admitted: usize,
    /// Connections whose peer was silent for too long, unless their sockets say otherwise.
    pub(crate) overdue: Vec<Arc<SharedConnection>>,
    /// What it has brought to look again and again before a sleep.
    pub(crate) spin: Spin,
    pub(crate) yield_policy: YieldPolicy,
    /// How many of the application's last waits in a row were brief.
    pub(crate) brief_waits: u8,
    /// Connections flushed since a tokio task last reset this count.
    pub(crate) served: usize,
}

impl LoopState {
    pub(crate) fn new(poll: Poll) -> Self {
        LoopState {
            poll,
            events: Events::with_capacity(EVENTS_MAX),
            receiver: Receiver::new(),
            ready: VecDeque::new(),
            has_consumed_event: false,
            erring: Vec::new(),
            writable: Vec::new(),
            retries: Vec::new(),
            hot: None,
            unasked: 0,
            touched: VecDeque::new(),
            admitted: 0,
            overdue: Vec::new(),
            spin: Spin::new(),
            yield_policy: YieldPolicy::default(),
            brief_waits: 0,
            served: 0,
        }
    }

    /// Whether the next turn has something to do that no socket will report: what the latest one left, or did not
    /// ask for.
    pub(crate) fn has_more(&self) -> bool {
        let is_full = self.events.iter().nth(EVENTS_MAX - 1).is_some();
        let is_left = !self.ready.is_empty() || !self.erring.is_empty() || !self.touched.is_empty();
        is_full || is_left || self.unasked > 0
    }
}
