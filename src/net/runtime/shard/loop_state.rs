//! The state of an event loop, which moves between threads with the driver lock.

use std::collections::VecDeque;
use std::sync::Arc;

use aqueduct_proto::endpoint::Handle;
use aqueduct_proto::time::Time;

use super::read_ahead::ReadAhead;
use crate::runtime::busy_poll::Spin;
use crate::runtime::busy_poll::contention::Contention;
use crate::runtime::connection::{SharedConnection, Udp};
use crate::runtime::sys::socket::{Receiver, RecvBatch};
use crate::runtime::sys::{Events, Poll};

/// The most events that one poll returns.
const EVENTS_MAX: usize = 256;

/// A connection with an expired timer that a packet from the peer could cancel.
#[derive(Debug)]
pub(crate) struct Overdue {
    pub(crate) conn: Arc<SharedConnection>,
    pub(crate) since: Time,
    /// Its socket's count of datagrams at that time.
    pub(crate) received: usize,
    /// The datagrams that had been read ahead by then.
    pub(crate) backlog: usize,
}

/// The state that only the holder of the driver lock may use.
#[derive(Debug)]
pub(crate) struct LoopState {
    pub(crate) poll: Poll,
    pub(crate) events: Events,
    pub(crate) receiver: Receiver,
    /// The batches of the last receive call, whose bytes are in `receiver`.
    pub(crate) received: Vec<RecvBatch>,
    /// The buffer for reading links. It is empty until the first link.
    pub(crate) link_buffer: Vec<u8>,
    /// Sockets that may be readable, served round-robin.
    pub(crate) ready: VecDeque<Arc<Udp>>,
    /// Whether a socket was added to `ready` because of an event. Polling will not report that
    /// socket's datagrams again.
    pub(crate) has_consumed_event: bool,
    /// Set while the loop is behind with a socket, which stays in `ready` meanwhile.
    pub(crate) read_ahead: Option<ReadAhead>,
    /// The bulk senders that the loop has served since it last emptied its sockets.
    pub(crate) bulk_senders: Vec<Handle>,
    /// Sockets whose error queue may have entries.
    pub(crate) with_errors: Vec<Arc<Udp>>,
    /// Sockets that have reported space in their send buffer.
    pub(crate) writable: Vec<Arc<Udp>>,
    /// Sockets whose queued packets are due for a retry.
    pub(crate) retries: Vec<Arc<Udp>>,
    /// The last active socket, which busy polling reads directly.
    pub(crate) hot: Option<Arc<Udp>>,
    /// The number of consecutive iterations that read ready sockets without polling for events.
    pub(crate) skipped_polls: u32,
    /// The flush list: connections that must be flushed before the loop sleeps.
    pub(crate) touched: VecDeque<Arc<SharedConnection>>,
    /// The number of connections added to the accept queue since its waiters were last woken.
    pub(crate) admitted: usize,
    /// The timers that wait for their sockets to be read, oldest first. A connection has at most one.
    pub(crate) overdue: VecDeque<Overdue>,
    /// The busy-polling history.
    pub(crate) spin: Spin,
    pub(crate) contention: Contention,
    /// How many consecutive waits of application threads were brief. A wait is brief if it ends
    /// soon after the previous one. In a bulk transfer, only its own duration counts.
    pub(crate) brief_waits: u8,
    pub(crate) wait_ended_at: Time,
    /// Connections flushed since a tokio task last reset this count.
    pub(crate) served: usize,
}

impl LoopState {
    pub(crate) fn new(poll: Poll) -> Self {
        LoopState {
            poll,
            events: Events::with_capacity(EVENTS_MAX),
            receiver: Receiver::new(),
            received: Vec::new(),
            link_buffer: Vec::new(),
            ready: VecDeque::new(),
            has_consumed_event: false,
            read_ahead: None,
            bulk_senders: Vec::new(),
            with_errors: Vec::new(),
            writable: Vec::new(),
            retries: Vec::new(),
            hot: None,
            skipped_polls: 0,
            touched: VecDeque::new(),
            admitted: 0,
            overdue: VecDeque::new(),
            spin: Spin::new(),
            contention: Contention::default(),
            brief_waits: 0,
            wait_ended_at: Time::ZERO,
            served: 0,
        }
    }

    /// Whether another iteration must run without waiting for an event, because the last one left
    /// work undone or did not collect all events.
    #[cfg(all(feature = "tokio", target_os = "linux"))]
    pub(crate) fn has_more(&self) -> bool {
        let is_done =
            self.with_errors.is_empty() && self.touched.is_empty() && self.overdue.is_empty();
        !is_done || self.has_unread() || self.skipped_polls > 0
    }

    /// Whether sockets are known to be readable, or the last poll did not collect all events.
    pub(crate) fn has_unread(&self) -> bool {
        !self.ready.is_empty() || self.events.iter().nth(EVENTS_MAX - 1).is_some()
    }
}
