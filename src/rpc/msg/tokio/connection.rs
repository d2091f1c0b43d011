//! The state of one RPC connection. It is shared by the driver task, which does the connection's
//! I/O, and the tasks that use the connection.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::mem::replace;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use aqueduct_net::Stream;
use aqueduct_proto::crypto::PeerKey;
use aqueduct_proto::time::Time;
use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::time::Sleep;
use tokio_util::sync::CancellationToken;

use crate::detect::Evidence;
use crate::msg::calls::{Action, Calls};
use crate::msg::error::{RpcError, unknown_method};
use crate::msg::ext::Ext;
use crate::msg::health::Health;
use crate::msg::session::{Request, Session};
use crate::msg::user_timeout::shorten_timeouts;
use crate::task_clock::TaskClock;

/// A message from the peer that needs a handler.
pub(super) enum Incoming {
    /// A call, with the signal that is raised when its caller stops waiting for the response.
    Call(Request, CancellationToken),
    Oneway(u16, Ext, Bytes),
}

/// Receives a connection's incoming messages.
pub(super) type Handler = Box<dyn Fn(&Arc<Connection>, Incoming) + Send + Sync>;

/// One connection's RPC session, and the wakers of the tasks that wait on it. The underlying stream
/// is owned by the driver task, which does the I/O.
pub(super) struct Connection {
    state: Mutex<State>,
    pub(super) peer_key: Option<PeerKey>,
    clock: TaskClock,
    /// The runtime of the driver task.
    runtime: Handle,
    /// A client has none.
    handler: Option<Handler>,
}

/// The state behind the connection's mutex.
pub(super) struct State {
    pub(super) core: Calls,
    driver: DriverState,
    waiters: Waiters,
    /// A second handle to the underlying stream, used to query and abort it. It is `None` if the
    /// transport is not an aqueduct `Stream`, and after the driver task has ended.
    transport: Option<Stream>,
    /// What the stream knew about the peer when the driver task ended, and the time of that.
    last_evidence: Option<(Evidence, Time)>,
}

/// How the driver task learns of output. Waking it while it runs would wake a further thread.
enum DriverState {
    /// It has looked for output since the last change, or is about to.
    Running,
    /// It must look for output again before it waits.
    Notified,
    Waiting(Waker),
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
    /// Raised once no incoming call is left to answer. Any number of tasks can wait for it.
    idle: Option<CancellationToken>,
}

impl Waiters {
    /// Removes and returns the wakers of the tasks that can make progress.
    fn due(&mut self, core: &Calls) -> Vec<Waker> {
        let mut due = Vec::new();
        let is_readable = |id: &u64| core.recv_buffers.get(id).is_none_or(|it| it.is_readable());
        let is_writable = |id: &u64| core.session.body_capacity(*id) != Some(0);
        take(&mut self.readers, is_readable, &mut due);
        take(&mut self.writers, is_writable, &mut due);
        if core.peer.is_some() || core.closed.is_some() {
            due.extend(self.handshake.take());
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

impl Connection {
    /// Creates the shared state of a connection. Nothing is sent until the driver task runs.
    pub(super) fn new(
        transport: Option<Stream>,
        begin: impl FnOnce(Time) -> Session,
        handler: Option<Handler>,
    ) -> Self {
        if let Some(stream) = &transport {
            shorten_timeouts(stream, handler.is_none());
        }
        let clock = TaskClock::start();
        let peer_key = transport.as_ref().and_then(Stream::peer_key);
        let offset = transport.as_ref().map_or(0, |it| it.info().bytes_written);
        let state = State {
            core: Calls::new(begin(clock.now()).with_offset(offset)),
            driver: DriverState::Notified,
            waiters: Waiters::default(),
            transport,
            last_evidence: None,
        };
        Connection {
            state: Mutex::new(state),
            peer_key,
            clock,
            runtime: Handle::current(),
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

    /// Starts a timer. The caller needs no runtime, and the thread of a blocking handler has none.
    pub(super) fn sleep(&self, duration: Duration) -> Sleep {
        let _entered = self.runtime.enter();
        tokio::time::sleep(duration)
    }

    /// Returns the time on the clock of the session's deadlines.
    pub(super) fn now(&self) -> Time {
        self.clock.now()
    }

    /// Runs `change` under the lock, then wakes the tasks that it affects and dispatches its
    /// events.
    pub(super) fn with<T>(self: &Arc<Self>, change: impl FnOnce(&mut Calls, Time) -> T) -> T {
        let mut state = self.lock();
        let result = change(&mut state.core, self.now());
        self.unlock_and_dispatch(state);
        result
    }

    /// Ends the session and fails its open calls.
    pub(super) fn close(self: &Arc<Self>, why: &str) {
        self.with(|core, _| core.session.handle_lost(why));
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
        let mut actions = state.core.take_events();
        let State { core, waiters, .. } = &mut *state;
        let mut due = waiters.due(core);
        let idle = waiters.idle.take_if(|_| !core.session.is_serving());
        actions.extend(idle.map(Action::Raise));
        if (core.session.has_output() || core.session.is_closed())
            && let DriverState::Waiting(waker) = replace(&mut state.driver, DriverState::Notified)
        {
            due.push(waker);
        }
        drop(state);
        due.into_iter().for_each(Waker::wake);
        for action in actions {
            self.dispatch(action);
        }
    }

    /// Performs an action. The lock must not be held.
    fn dispatch(self: &Arc<Self>, action: Action) {
        match (action, &self.handler) {
            (Action::Done(done, result), _) => done(result),
            (Action::Pong(on_pong, rtt), _) => on_pong(rtt),
            (Action::Request(request, cancelled), Some(handler)) => {
                handler(self, Incoming::Call(request, cancelled));
            }
            (Action::Oneway(method, ext, body), Some(handler)) => {
                handler(self, Incoming::Oneway(method, ext, body));
            }
            (Action::Request(request, _), None) => {
                let status = unknown_method(request.method);
                self.with(|core, _| core.refuse_unread(request.id, &status));
            }
            (Action::Oneway(..), None) => {}
            (Action::Raise(signal), _) => signal.cancel(),
        }
    }

    /// Resets the stream and discards its unsent data, because the peer has stopped reading.
    pub(super) fn abort(&self) {
        // Aborting the stream wakes tasks, so release the connection's lock first.
        let transport = self.lock().transport.as_ref().map(Stream::try_clone);
        if let Some(Ok(stream)) = transport {
            stream.abort(0);
        }
    }

    /// Records that the driver task is about to look for output.
    pub(super) fn on_driver_running(&self) {
        let replaced = replace(&mut self.lock().driver, DriverState::Running);
        drop(replaced);
    }

    /// Registers the driver task's waker, which is woken when the session has data to send. Returns
    /// false instead if there may be new data since [`Connection::on_driver_running`].
    pub(super) fn register_driver(&self, cx: &Context<'_>) -> bool {
        let mut state = self.lock();
        let may_wait = matches!(state.driver, DriverState::Running);
        if may_wait {
            state.driver = DriverState::Waiting(cx.waker().clone());
        }
        may_wait
    }

    /// Closes the session after the driver task has ended.
    pub(super) fn on_driver_dropped(self: &Arc<Self>) {
        // Drop the stream handle before closing the session. Closing wakes the waiting tasks, which
        // may check the connection's state at once. They must find the handle already gone.
        let mut state = self.lock();
        let transport = state.transport.take();
        state.last_evidence = transport.as_ref().map(|it| (evidence_of(it), self.now()));
        drop(state);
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
        let signal = {
            let mut state = self.lock();
            if !state.core.session.is_serving() {
                return;
            }
            state.waiters.idle.get_or_insert_default().clone()
        };
        signal.cancelled().await;
    }

    pub(super) fn health(&self) -> Health {
        let state = self.lock();
        state.core.health(state.transport.as_ref().map(evidence_of))
    }

    /// Returns what the transport knows about the peer. After the connection has ended, only the
    /// peer's silence still grows.
    pub(super) fn evidence(&self) -> Evidence {
        let state = self.lock();
        if let Some(stream) = &state.transport {
            return evidence_of(stream);
        }
        let Some((mut evidence, ended_at)) = state.last_evidence.clone() else {
            return Evidence::default();
        };
        if let Some(silence) = &mut evidence.since_heard {
            *silence += self.now() - ended_at;
        }
        evidence
    }
}

fn evidence_of(stream: &Stream) -> Evidence {
    Evidence::of(&stream.info(), stream.failure())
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

impl std::fmt::Debug for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let state = self.lock();
        f.debug_struct("Connection")
            .field("stream", &state.transport)
            .finish_non_exhaustive()
    }
}

/// Closes the connection when dropped. The client's clones and the bodies of its calls share it.
///
/// Open calls then fail, but queued one-way messages are still sent.
#[derive(Debug)]
pub(super) struct CloseOnDrop(pub(super) Arc<Connection>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        let why = "this side has closed the connection";
        self.0.with(|core, _| core.session.finish(why));
    }
}
