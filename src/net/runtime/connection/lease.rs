//! Lets a thread that blocks on a stream sleep on the stream's own socket.
//!
//! If the event loop received the datagram and then woke that thread, a request would cost twice as
//! many wakeups as with kernel TCP. So a stream on which threads block often gets a *lease*: a poll
//! and receive buffers for its socket alone. If it shares a socket, it leases a dedicated one. One of
//! these holds the socket at any time:
//!
//! ```text
//!               a thread blocks           it leaves, and is expected back at once
//!   EventLoop ------------------> Thread -----------------------------------------> Nobody
//!       ^                          |  ^                                              | |
//!       +--------- it leaves ------+  +--------------- a thread blocks --------------+ |
//!       +----------------------- after `KEEP_FOR`, or when another waiter comes -------+
//! ```
//!
//! Invariant: while anything waits on the stream, a thread or the event loop holds the socket.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use aqueduct_proto::time::Time;

use super::{ConnectionState, SharedConnection, Udp};
use crate::runtime::context::{ShardContext, WAKER};
use crate::runtime::reader::{KEEP_FOR, Reader, Waits};
use crate::runtime::sys::leasing::{CAN_LEASE, Permit, count_busy, has_enough};
use crate::runtime::sys::{Poll, ThreadId, Waker, current_id};

/// A stream gets a lease after this many waits within a [`PERIOD`], which would have saved more than
/// a lease costs to set up. It keeps the lease while its threads receive as often. The concurrency
/// model has only short scenarios.
const WAITS_MIN: u8 = if cfg!(model) { 2 } else { 32 };
/// A stream competes for a lease after this many waits within a [`PERIOD`]. It is more than a
/// connection for one request needs. It is far below [`WAITS_MIN`], so that a stream still counts when
/// the leases of others have slowed it down.
const WAITS_BUSY: u8 = 4;
/// All streams count their waits in the same periods, which begin at multiples of this.
const PERIOD: Duration = Duration::from_millis(250);

/// A stream's lease, and the count of waits that decides whether it has one.
#[derive(Debug, Default)]
pub(crate) struct Leasing {
    /// The start of the [`PERIOD`] that `waits` is about.
    since: Time,
    waits: u8,
    /// A dedicated socket has received for other connections too, so the stream gets no other.
    is_peer_shared: bool,
    lease: Option<Box<Lease>>,
}

#[derive(Debug)]
pub(crate) struct Lease {
    udp: Arc<Udp>,
    /// The address of the socket that is registered with the lease's poll.
    local: SocketAddr,
    waker: Arc<Waker>,
    holder: Holder,
    /// When the event loop takes the socket back, unless a thread holds it then.
    kept_until: Option<Time>,
    /// It is `None` while a thread has borrowed it.
    borrowed: Option<Box<Borrowed>>,
    _permit: Permit,
}

/// What the thread that holds the socket works with.
#[derive(Debug)]
pub(crate) struct Borrowed {
    pub(crate) udp: Arc<Udp>,
    pub(crate) reader: Reader,
    pub(crate) waits: Waits,
    /// The socket may have datagrams that no event will report.
    pub(crate) has_unread: bool,
    /// Closing the waker would cancel the wakeup that tells the thread of the lease's end.
    _waker: Arc<Waker>,
}

/// Who is woken by a datagram on a leased socket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Holder {
    EventLoop,
    Thread(ThreadId),
    /// The datagram waits for the thread's return. The event loop would only slow that thread down.
    Nobody,
}

impl Lease {
    pub(crate) fn new((permit, poll): (Permit, Poll), udp: Arc<Udp>) -> io::Result<Self> {
        let waker = Arc::new(Waker::new(poll.registry(), WAKER)?);
        Ok(Lease {
            local: udp.register_borrower(poll.registry())?,
            holder: Holder::EventLoop,
            kept_until: None,
            borrowed: Some(Box::new(Borrowed {
                udp: udp.clone(),
                reader: Reader::new(poll),
                waits: Waits::new(),
                has_unread: false,
                _waker: waker.clone(),
            })),
            udp,
            waker,
            _permit: permit,
        })
    }

    fn is_stale(&self, remote: SocketAddr) -> bool {
        let has_moved = self.udp.shared().is_some() && self.udp.options.peer != Some(remote);
        has_moved || self.udp.is_peer_shared() || !self.udp.is_at(self.local)
    }

    fn pass_to(&mut self, holder: Holder, context: &ShardContext) {
        match (std::mem::replace(&mut self.holder, holder), holder) {
            (Holder::EventLoop, Holder::EventLoop) => {}
            (Holder::EventLoop, _) => self.udp.lend(&context.registry, self.local),
            (_, Holder::EventLoop) => {
                self.kept_until = None;
                self.udp.take_back(&context.registry);
            }
            _ => {}
        }
    }
}

impl Leasing {
    /// Counts a call that is about to block. Returns true if the stream should now get a lease, which
    /// happens at most once in a [`PERIOD`].
    pub(crate) fn on_blocked(&mut self, clock: impl FnOnce() -> Time) -> bool {
        if !CAN_LEASE || self.lease.is_some() {
            return false;
        }
        let now = clock();
        if now >= self.since + PERIOD {
            self.begin_period(now);
        }
        self.count_wait();
        self.waits == WAITS_MIN && !self.is_peer_shared && has_enough(self.period())
    }

    fn begin_period(&mut self, now: Time) {
        let elapsed = Duration::from_nanos(now.as_nanos() % PERIOD.as_nanos() as u64);
        (self.since, self.waits) = (now - elapsed, 0);
    }

    /// Returns the number of the current period. It wraps around.
    fn period(&self) -> u32 {
        (self.since.as_nanos() / PERIOD.as_nanos() as u64) as u32
    }

    fn count_wait(&mut self) {
        self.waits = self.waits.saturating_add(1);
        if self.waits == WAITS_BUSY {
            count_busy(self.period());
        }
    }

    /// Returns when [`SharedConnection::check_lease`] must be called.
    #[inline]
    pub(super) fn deadline(&self) -> Option<Time> {
        let lease = self.lease.as_ref()?;
        Some(lease.kept_until.unwrap_or(self.since + PERIOD))
    }

    /// Returns the dedicated socket, if the stream has one.
    pub(crate) fn dedicated(&self) -> Option<Arc<Udp>> {
        let udp = &self.lease.as_ref()?.udp;
        udp.shared().map(|_| udp.clone())
    }

    /// Whether the calling thread holds the socket.
    #[inline]
    pub(crate) fn is_held_here(&self) -> bool {
        (self.lease.as_ref()).is_some_and(|it| it.holder == Holder::Thread(current_id()))
    }

    /// Returns the waker of another thread that holds the socket. No other wakeup reaches it.
    #[inline]
    pub(super) fn other_holder(&self) -> Option<Arc<Waker>> {
        let lease = self.lease.as_ref()?;
        matches!(lease.holder, Holder::Thread(id) if id != current_id())
            .then(|| lease.waker.clone())
    }
}

impl SharedConnection {
    /// Starts a lease, unless the connection has ended or has got another meanwhile.
    pub(in crate::runtime) fn begin_lease(&self, lease: Lease) {
        let mut state = self.lock();
        self.context.leases.on_begin();
        if state.closed || state.orphaned || state.leasing.lease.is_some() {
            return self.dispose(lease);
        }
        state.leasing.lease = Some(Box::new(lease));
        let end = state.leasing.since + PERIOD;
        self.advance_deadline(&mut state, end);
    }

    /// Leaves the socket to the event loop for good, and wakes a thread that holds it.
    pub(in crate::runtime) fn end_lease(&self, state: &mut ConnectionState) {
        state.leasing.other_holder().inspect(|it| wake(it));
        if let Some(lease) = state.leasing.lease.take() {
            state.leasing.is_peer_shared = lease.udp.is_peer_shared();
            self.dispose(*lease);
        }
    }

    fn dispose(&self, mut lease: Lease) {
        lease.pass_to(Holder::EventLoop, &self.context);
        self.context.leases.on_end();
        self.context.close_if_dedicated(&lease.udp);
    }

    /// Makes the calling thread the holder of the socket, if there is a lease and no other thread
    /// holds it.
    pub(in crate::runtime) fn borrow_socket(
        &self,
        state: &mut ConnectionState,
    ) -> Option<Box<Borrowed>> {
        let lease = state.leasing.lease.as_mut()?;
        let borrowed = lease.borrowed.take()?;
        lease.pass_to(Holder::Thread(current_id()), &self.context);
        Some(borrowed)
    }

    /// Counts a wait on the leased socket if it has brought datagrams. Ends the lease if that
    /// socket has been replaced or closed, or is no longer the peer's alone.
    pub(in crate::runtime) fn on_leased_wait(&self, state: &mut ConnectionState, datagrams: usize) {
        let remote = state.connection().current_remote();
        let leasing = &mut state.leasing;
        if datagrams > 0 {
            leasing.count_wait();
        }
        if (leasing.lease.as_ref()).is_some_and(|it| it.is_stale(remote)) {
            self.end_lease(state);
        }
    }

    /// Undoes [`SharedConnection::borrow_socket`]. If the thread is expected to block again at once
    /// (`is_hot`), and nothing else waits, the event loop gets the socket only after [`KEEP_FOR`].
    pub(in crate::runtime) fn return_socket(
        &self,
        state: &mut ConnectionState,
        borrowed: Box<Borrowed>,
        is_hot: bool,
        now: Time,
    ) {
        let is_kept = is_hot && !self.has_waiters();
        let is_held = state.leasing.is_held_here();
        let Some(lease) = state.leasing.lease.as_mut().filter(|_| is_held) else {
            return;
        };
        lease.borrowed = Some(borrowed);
        if is_kept {
            let until = (now + KEEP_FOR).next_millisecond();
            (lease.holder, lease.kept_until) = (Holder::Nobody, Some(until));
            self.advance_deadline(state, until);
        } else {
            lease.pass_to(Holder::EventLoop, &self.context);
        }
    }

    /// Gives the event loop a socket that nobody holds. Call this before waiting for that loop.
    #[inline]
    pub(in crate::runtime) fn rely_on_event_loop(&self, state: &mut ConnectionState) {
        let lease = state.leasing.lease.as_mut();
        if let Some(lease) = lease.filter(|it| it.holder == Holder::Nobody) {
            lease.pass_to(Holder::EventLoop, &self.context);
        }
    }

    /// Takes back a socket whose thread has not returned, and ends a lease that is rarely used or that
    /// not every busy stream can have.
    pub(super) fn check_lease(&self, state: &mut ConnectionState, now: Time) {
        let Some(lease) = &mut state.leasing.lease else {
            return;
        };
        if lease.kept_until.take_if(|it| *it <= now).is_some() {
            self.rely_on_event_loop(state);
        }
        if now >= state.leasing.since + PERIOD {
            let was_used = state.leasing.waits >= WAITS_MIN;
            state.leasing.begin_period(now);
            if !was_used || !has_enough(state.leasing.period()) {
                self.end_lease(state);
            }
        }
    }
}

/// Wakes the thread that sleeps in a lease's poll.
pub(super) fn wake(waker: &Waker) {
    if let Err(error) = waker.wake() {
        aqueduct_proto::log!(WARN, %error, "cannot wake a blocked thread");
    }
}
