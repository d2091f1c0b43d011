//! Lets a thread that blocks on a stream sleep on the stream's own socket.
//!
//! If the event loop received the datagram and then woke that thread, a request would cost twice as
//! many wakeups as with kernel TCP. So a stream on which threads block often gets a *direct
//! reader*: a poll and receive buffers for its socket alone. If it shares a socket, it gets a
//! dedicated one. One of these holds the socket at any time:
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
use crate::runtime::sys::direct::{CAN_READ_DIRECTLY, Permit, count_busy, has_enough};
use crate::runtime::sys::{Poll, ThreadId, Waker, current_id};

/// A stream gets a direct reader after this many waits within a [`PERIOD`], which would have saved
/// more than it costs to set up. It keeps it while its threads receive as often. The concurrency
/// model has only short scenarios.
const WAITS_MIN: u8 = if cfg!(model) { 2 } else { 32 };
/// A stream competes for a direct reader after this many waits within a [`PERIOD`]. It is more than
/// a connection for one request needs. It is far below [`WAITS_MIN`], so that a stream still counts
/// when the direct readers of others have slowed it down.
const WAITS_BUSY: u8 = 4;
/// All streams count their waits in the same periods, which begin at multiples of this.
const PERIOD: Duration = Duration::from_millis(250);

/// A stream's direct reader, and the count of waits that decides whether it has one.
#[derive(Debug, Default)]
pub(crate) struct DirectState {
    /// The start of the [`PERIOD`] that `waits` is about.
    since: Time,
    waits: u8,
    /// A dedicated socket has received for other connections too, so the stream gets no other.
    is_peer_shared: bool,
    reader: Option<Box<DirectReader>>,
}

#[derive(Debug)]
pub(crate) struct DirectReader {
    udp: Arc<Udp>,
    /// The address of the socket that is registered with the direct reader's poll.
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
    /// Closing the waker would cancel the wakeup that tells the thread of the direct reader's end.
    _waker: Arc<Waker>,
}

/// Who is woken by a datagram on a direct reader's socket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Holder {
    EventLoop,
    Thread(ThreadId),
    /// The datagram waits for the thread's return. The event loop would only slow that thread down.
    Nobody,
}

impl DirectReader {
    pub(crate) fn new((permit, poll): (Permit, Poll), udp: Arc<Udp>) -> io::Result<Self> {
        let waker = Arc::new(Waker::new(poll.registry(), WAKER)?);
        Ok(DirectReader {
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

impl DirectState {
    /// Counts a call that is about to block. Returns true if the stream should now get a direct
    /// reader, which happens at most once in a [`PERIOD`].
    pub(crate) fn on_blocked(&mut self, clock: impl FnOnce() -> Time) -> bool {
        if !CAN_READ_DIRECTLY || self.reader.is_some() {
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

    /// Returns when [`SharedConnection::check_direct_reader`] must be called.
    #[inline]
    pub(super) fn deadline(&self) -> Option<Time> {
        let reader = self.reader.as_ref()?;
        Some(reader.kept_until.unwrap_or(self.since + PERIOD))
    }

    /// Returns the dedicated socket, if the stream has one.
    pub(crate) fn dedicated(&self) -> Option<Arc<Udp>> {
        let udp = &self.reader.as_ref()?.udp;
        udp.shared().map(|_| udp.clone())
    }

    /// Whether the calling thread holds the socket.
    #[inline]
    pub(crate) fn is_held_here(&self) -> bool {
        (self.reader.as_ref()).is_some_and(|it| it.holder == Holder::Thread(current_id()))
    }

    /// Returns the waker of another thread that holds the socket. No other wakeup reaches it.
    #[inline]
    pub(super) fn other_holder(&self) -> Option<Arc<Waker>> {
        let reader = self.reader.as_ref()?;
        matches!(reader.holder, Holder::Thread(id) if id != current_id())
            .then(|| reader.waker.clone())
    }
}

impl SharedConnection {
    /// Starts a direct reader, unless the connection has ended or has got another meanwhile.
    pub(in crate::runtime) fn begin_direct_reader(&self, reader: DirectReader) {
        let mut state = self.lock();
        self.context.direct_readers.on_begin();
        if state.closed || state.orphaned || state.direct.reader.is_some() {
            return self.dispose(reader);
        }
        state.direct.reader = Some(Box::new(reader));
        let end = state.direct.since + PERIOD;
        self.advance_deadline(&mut state, end);
    }

    /// Leaves the socket to the event loop for good, and wakes a thread that holds it.
    pub(in crate::runtime) fn end_direct_reader(&self, state: &mut ConnectionState) {
        state.direct.other_holder().inspect(|it| wake(it));
        if let Some(reader) = state.direct.reader.take() {
            state.direct.is_peer_shared = reader.udp.is_peer_shared();
            self.dispose(*reader);
        }
    }

    fn dispose(&self, mut reader: DirectReader) {
        reader.pass_to(Holder::EventLoop, &self.context);
        self.context.direct_readers.on_end();
        self.context.close_if_dedicated(&reader.udp);
    }

    /// Makes the calling thread the holder of the socket, if there is a direct reader and no other
    /// thread holds it.
    pub(in crate::runtime) fn borrow_socket(
        &self,
        state: &mut ConnectionState,
    ) -> Option<Box<Borrowed>> {
        let reader = state.direct.reader.as_mut()?;
        let borrowed = reader.borrowed.take()?;
        reader.pass_to(Holder::Thread(current_id()), &self.context);
        Some(borrowed)
    }

    /// Counts a wait in the direct reader if it has brought datagrams. Ends the direct reader if
    /// that socket has been replaced or closed, or is no longer the peer's alone.
    pub(in crate::runtime) fn on_direct_wait(&self, state: &mut ConnectionState, datagrams: usize) {
        let remote = state.connection().current_remote();
        let direct = &mut state.direct;
        if datagrams > 0 {
            direct.count_wait();
        }
        if (direct.reader.as_ref()).is_some_and(|it| it.is_stale(remote)) {
            self.end_direct_reader(state);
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
        let is_held = state.direct.is_held_here();
        let Some(reader) = state.direct.reader.as_mut().filter(|_| is_held) else {
            return;
        };
        reader.borrowed = Some(borrowed);
        if is_kept {
            let until = (now + KEEP_FOR).next_millisecond();
            (reader.holder, reader.kept_until) = (Holder::Nobody, Some(until));
            self.advance_deadline(state, until);
        } else {
            reader.pass_to(Holder::EventLoop, &self.context);
        }
    }

    /// Gives the event loop a socket that nobody holds. Call this before waiting for that loop.
    #[inline]
    pub(in crate::runtime) fn rely_on_event_loop(&self, state: &mut ConnectionState) {
        let reader = state.direct.reader.as_mut();
        if let Some(reader) = reader.filter(|it| it.holder == Holder::Nobody) {
            reader.pass_to(Holder::EventLoop, &self.context);
        }
    }

    /// Takes back a socket whose thread has not returned, and ends a direct reader that is rarely
    /// used or that not every busy stream can have.
    pub(super) fn check_direct_reader(&self, state: &mut ConnectionState, now: Time) {
        let Some(reader) = &mut state.direct.reader else {
            return;
        };
        if reader.kept_until.take_if(|it| *it <= now).is_some() {
            self.rely_on_event_loop(state);
        }
        if now >= state.direct.since + PERIOD {
            let was_used = state.direct.waits >= WAITS_MIN;
            state.direct.begin_period(now);
            if !was_used || !has_enough(state.direct.period()) {
                self.end_direct_reader(state);
            }
        }
    }
}

/// Wakes the thread that sleeps in a direct reader's poll.
pub(super) fn wake(waker: &Waker) {
    if let Err(error) = waker.wake() {
        aqueduct_proto::log!(WARN, %error, "cannot wake a blocked thread");
    }
}
