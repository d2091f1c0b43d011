//! The state of one RPC connection. It is shared by the driver task, which does the connection's
//! I/O, and the tasks that use the connection.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use aqueduct_net::Stream;
use aqueduct_proto::crypto::PeerKey;
use aqueduct_proto::time::Time;
use tokio_util::sync::CancellationToken;

use crate::detect::Evidence;
use crate::msg::calls::{Calls, Signal};
use crate::msg::error::RpcError;
use crate::msg::health::Health;
use crate::msg::link_core::{Handler, LinkCore};
use crate::msg::session::Session;
use crate::msg::user_timeout::shorten_timeouts;
use crate::task_clock::TaskClock;

/// The state of the connection and its calls, using tokio's `CancellationToken` to cancel calls.
pub(super) type Core = Calls<CancellationToken>;

/// One connection's RPC session, and the wakers of the tasks that wait on it. The underlying stream
/// is owned by the driver task, which does the I/O.
pub(super) struct Link {
    state: Mutex<State>,
    pub(super) peer_key: Option<PeerKey>,
    clock: TaskClock,
    handler: Option<Handler<Link>>,
}

/// The state behind the link's mutex.
pub(super) struct State {
    pub(super) core: Core,
    /// The waker of the driver task, while it is waiting.
    driver: Option<Waker>,
    waiters: Waiters,
    /// A second handle to the underlying stream, used to query and abort it. It is `None` if the
    /// transport is not an aqueduct `Stream`, and after the driver task has ended.
    transport: Option<Stream>,
}

/// A lock guard for the connection's state. Wakers that are replaced while the lock is held are
/// dropped only after unlocking, because a waker's destructor may take the same lock.
pub(super) struct Guard<'l> {
    state: MutexGuard<'l, State>,
    replaced: Vec<Waker>,
}

impl Deref for Guard<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        &self.state
    }
}

impl DerefMut for Guard<'_> {
    fn deref_mut(&mut self) -> &mut State {
        &mut self.state
    }
}

/// The wakers of waiting tasks. Each request or response body has at most one reading task and one
/// writing task.
#[derive(Default)]
struct Waiters {
    readers: BTreeMap<u64, Waker>,
    writers: BTreeMap<u64, Waker>,
    handshake: Option<Waker>,
    idle: Option<Waker>,
}

impl Waiters {
    /// Removes and returns the wakers of the tasks that can make progress.
    fn due(&mut self, core: &Core) -> Vec<Waker> {
        let mut due = Vec::new();
        let is_readable = |id: &u64| core.recv_buffers.get(id).is_none_or(|it| it.is_readable());
        let is_writable = |id: &u64| core.session.body_capacity(*id) != Some(0);
        take(&mut self.readers, is_readable, &mut due);
        take(&mut self.writers, is_writable, &mut due);
        if core.peer.is_some() || core.closed.is_some() {
            due.extend(self.handshake.take());
        }
        if !core.session.is_serving() {
            due.extend(self.idle.take());
        }
        due
    }
}

fn take(waiters: &mut BTreeMap<u64, Waker>, is_due: impl Fn(&u64) -> bool, due: &mut Vec<Waker>) {
    waiters.retain(|id, waker| {
        let is_due = is_due(id);
        if is_due {
            due.push(waker.clone());
        }
        !is_due
    });
}

impl Link {
    /// Creates the shared state of a connection. Nothing is sent until the driver task runs.
    pub(super) fn new(
        transport: Option<Stream>,
        begin: impl FnOnce(Time) -> Session,
        handler: Option<Handler<Link>>,
    ) -> Self {
        transport.iter().for_each(shorten_timeouts);
        let clock = TaskClock::start();
        let peer_key = transport.as_ref().and_then(Stream::peer_key);
        let offset = transport.as_ref().map_or(0, |it| it.info().bytes_written);
        let state = State {
            core: Core::new(begin(clock.now()).with_offset(offset)),
            driver: None,
            waiters: Waiters::default(),
            transport,
        };
        Link {
            state: Mutex::new(state),
            peer_key,
            clock,
            handler,
        }
    }

    pub(super) fn lock(&self) -> Guard<'_> {
        Guard {
            state: self.state.lock().unwrap_or_else(PoisonError::into_inner),
            replaced: Vec::new(),
        }
    }

    pub(super) fn clock(&self) -> TaskClock {
        self.clock
    }

    /// Handles the session's timeouts. `at` is the session's deadline, which has just expired.
    pub(super) fn on_deadline(self: &Arc<Self>, at: Time) {
        let mut state = self.lock();
        let now = self.clock.now().max(at);
        if let Some(info) = state.transport.as_ref().map(Stream::info) {
            state.core.session.on_delivery(now, info.into());
        }
        state.core.session.handle_timeout(now);
        self.unlock_and_dispatch(state);
    }

    /// Takes the session's events, releases the lock, wakes waiting tasks and dispatches the
    /// events.
    pub(super) fn unlock_and_dispatch(self: &Arc<Self>, mut state: Guard<'_>) {
        let actions = state.core.take_events();
        let State { core, waiters, .. } = &mut *state;
        let mut due = waiters.due(core);
        if core.session.has_output() || core.session.is_closed() {
            due.extend(state.driver.take());
        }
        drop(state);
        due.into_iter().for_each(Waker::wake);
        for action in actions {
            self.dispatch(action);
        }
    }

    /// Resets the stream and discards its unsent data, because the peer has stopped reading.
    pub(super) fn abort(&self) {
        // Aborting the stream wakes tasks, so release the link's lock first.
        let transport = self.lock().transport.as_ref().map(Stream::try_clone);
        if let Some(Ok(stream)) = transport {
            stream.abort(0);
        }
    }

    /// Registers the driver task's waker, which is woken when the session has data to send.
    pub(super) fn register_driver(&self, cx: &Context<'_>) {
        let mut state = self.lock();
        let replaced = state.driver.replace(cx.waker().clone());
        drop(state);
        drop(replaced);
    }

    /// Closes the session after the driver task has ended.
    pub(super) fn on_driver_dropped(self: &Arc<Self>) {
        // Drop the stream handle before closing the session. Closing wakes the waiting tasks, which
        // may check the connection's state at once. They must find the handle already gone.
        let transport = self.lock().transport.take();
        drop(transport);
        self.close("the connection's task has ended");
    }

    /// Waits for the peer's HELLO.
    pub(super) async fn handshake(&self) -> Result<(), RpcError> {
        poll_fn(|cx| {
            let mut state = self.lock();
            if let Some(handshake) = state.core.handshake() {
                return Poll::Ready(handshake);
            }
            let replaced = state.waiters.handshake.replace(cx.waker().clone());
            state.replaced.extend(replaced);
            Poll::Pending
        })
        .await
    }

    /// Waits until this side has sent its responses to all of the peer's requests.
    pub(super) async fn idle(&self) {
        poll_fn(|cx| {
            let mut state = self.lock();
            if !state.core.session.is_serving() {
                return Poll::Ready(());
            }
            let replaced = state.waiters.idle.replace(cx.waker().clone());
            state.replaced.extend(replaced);
            Poll::Pending
        })
        .await;
    }

    pub(super) fn health(&self) -> Health {
        let state = self.lock();
        let evidence = |stream: &Stream| Evidence::of(&stream.info(), stream.failure());
        state.core.health(state.transport.as_ref().map(evidence))
    }
}

impl LinkCore for Link {
    type Signal = CancellationToken;

    fn with<T>(self: &Arc<Self>, change: impl FnOnce(&mut Core, Time) -> T) -> T {
        let mut state = self.lock();
        let result = change(&mut state.core, self.clock.now());
        self.unlock_and_dispatch(state);
        result
    }

    fn inspect<T>(&self, read: impl FnOnce(&Core) -> T) -> T {
        read(&self.lock().core)
    }

    fn now(&self) -> Time {
        self.clock.now()
    }

    fn handler(&self) -> Option<&Handler<Self>> {
        self.handler.as_ref()
    }
}

impl Guard<'_> {
    /// Registers the current task to be woken when the message body `id` has data to read or has
    /// ended.
    pub(super) fn register_reader(&mut self, id: u64, cx: &Context<'_>) {
        let replaced = self.state.waiters.readers.insert(id, cx.waker().clone());
        self.replaced.extend(replaced);
    }

    /// Registers the current task to be woken when the message body `id` has buffer space, or when
    /// the call that it belongs to has ended.
    pub(super) fn register_writer(&mut self, id: u64, cx: &Context<'_>) {
        let replaced = self.state.waiters.writers.insert(id, cx.waker().clone());
        self.replaced.extend(replaced);
    }

    pub(super) fn unregister_reader(&mut self, id: u64) {
        self.replaced.extend(self.state.waiters.readers.remove(&id));
    }

    pub(super) fn unregister_writer(&mut self, id: u64) {
        self.replaced.extend(self.state.waiters.writers.remove(&id));
    }
}

impl std::fmt::Debug for Link {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let state = self.lock();
        f.debug_struct("Link")
            .field("stream", &state.transport)
            .finish_non_exhaustive()
    }
}

impl Signal for CancellationToken {
    fn raise(&self) {
        self.cancel();
    }
}
