//! The blocking driver, which runs one session on one stream with a reader and a writer thread.
//!
//! A mutex guards the session. It is never held while reading, writing or running application code.
//! A thread that queues output wakes the writer.

use std::io::{self, Write};
use std::net::Shutdown;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use aqueduct_net::{Stream, system_clock};
use aqueduct_proto::crypto::PeerKey;
use aqueduct_proto::time::Time;
use bytes::Bytes;

use super::calls::{Action, Calls, Done, linger};
use super::error::RpcError;
use super::ext::Ext;
use super::link_core::{Handler, LinkCore, READ_BYTES, WRITE_BYTES, fill_batch};
use super::session::{Session, WRITE_TIMEOUT};
use super::user_timeout::shorten_timeouts;

/// How often a blocked writer checks deadlines.
const DEADLINE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The connection state, with atomic flags as cancellation signals.
pub(super) type Core = Calls<Arc<AtomicBool>>;

/// A session with its stream, and the condition variables of the threads that use it.
pub(super) struct Link {
    stream: Stream,
    pub(super) peer_key: Option<PeerKey>,
    core: Mutex<Core>,
    /// Wakes the writer when there is output or an earlier deadline.
    output: Condvar,
    /// The time until which the writer sleeps, or `None` if it is running. The writer also handles
    /// deadlines.
    waits_until: Mutex<Option<Time>>,
    /// Wakes the reader, which pauses while too many responses are queued.
    input: Condvar,
    /// Wakes threads that wait for a body, for the peer's HELLO or for the connection to be idle.
    bodies: Condvar,
    handler: Option<Handler<Link>>,
    /// How long a write may make no progress.
    write_timeout: Duration,
}

impl Link {
    /// Starts the reader and writer threads. The connection fails if a write makes no progress for
    /// `write_timeout`.
    pub(super) fn start(
        stream: Stream,
        session: Session,
        handler: Option<Handler<Link>>,
        write_timeout: Duration,
    ) -> io::Result<Arc<Self>> {
        stream.set_write_timeout(Some(DEADLINE_POLL_INTERVAL))?;
        shorten_timeouts(&stream);
        let session = session.with_offset(stream.info().bytes_written);
        let link = Arc::new(Link {
            peer_key: stream.peer_key(),
            stream,
            core: Mutex::new(Core::new(session)),
            output: Condvar::new(),
            waits_until: Mutex::new(None),
            input: Condvar::new(),
            bodies: Condvar::new(),
            handler,
            write_timeout,
        });
        let (reader, writer) = (link.clone(), link.clone());
        let spawn = |name: &str| thread::Builder::new().name(name.to_owned());
        spawn("aqueduct-msg-read").spawn(move || reader.read())?;
        let started = spawn("aqueduct-msg-write").spawn(move || writer.write());
        if let Err(error) = started {
            link.close("cannot start the writer thread");
            return Err(error);
        }
        Ok(link)
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Core> {
        self.core.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the writer's wakeup time. Hold this lock only briefly, and only while holding the lock
    /// on the connection state (`Core`).
    fn waits_until(&self) -> MutexGuard<'_, Option<Time>> {
        self.waits_until
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the stream, for querying its status.
    pub(super) fn stream(&self) -> &Stream {
        &self.stream
    }

    /// Waits until the state of a body or of the connection changes.
    pub(super) fn wait<'c>(&self, core: MutexGuard<'c, Core>) -> MutexGuard<'c, Core> {
        self.bodies
            .wait(core)
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Like [`Link::wait`], but returns `None` if the deadline `until` has passed.
    pub(super) fn wait_until<'c>(
        &self,
        core: MutexGuard<'c, Core>,
        until: Option<Time>,
    ) -> Option<MutexGuard<'c, Core>> {
        let Some(until) = until else {
            return Some(self.wait(core));
        };
        let left = until - system_clock::now();
        if left.is_zero() {
            return None;
        }
        let waited = self.bodies.wait_timeout(core, left);
        Some(waited.unwrap_or_else(PoisonError::into_inner).0)
    }

    /// Waits until all responses have been sent. Returns false if the deadline `until` passes
    /// first.
    pub(super) fn wait_idle(&self, until: Time) -> bool {
        let mut core = self.lock();
        while core.session.is_serving() {
            match self.wait_until(core, Some(until)) {
                Some(again) => core = again,
                None => return false,
            }
        }
        true
    }

    /// Takes the session's events, releases the lock, wakes waiting threads and dispatches the
    /// events.
    fn unlock_and_dispatch(self: &Arc<Self>, mut core: MutexGuard<'_, Core>) {
        let actions = core.take_events();
        let has_output = core.session.has_output() || core.session.is_closed();
        let due = core.session.poll_timeout();
        let waits_until = *self.waits_until();
        let is_sooner = waits_until.is_some_and(|until| due.is_some_and(|due| due < until));
        drop(core);
        if has_output || is_sooner {
            self.output.notify_one();
        }
        self.bodies.notify_all();
        for action in actions {
            if matches!(action, Action::Done(..)) {
                // A panicking callback must not end the connection's thread. The panic hook has
                // already reported it.
                let _ = catch_unwind(AssertUnwindSafe(|| self.dispatch(action)));
            } else {
                self.dispatch(action);
            }
        }
    }

    /// Starts a call. `done` receives the complete response, on one of the link's threads or on any
    /// other thread that modifies the session.
    pub(super) fn call(
        self: &Arc<Self>,
        method: u16,
        ext: Ext,
        body: Bytes,
        limits: (Option<Duration>, usize),
        done: Done,
    ) {
        let call = (method, ext, body);
        let begun = self.with(|core, now| core.call(now, call, limits, done));
        if let Err((error, done)) = begun {
            done(Err(error));
        }
    }

    fn read(self: &Arc<Self>) {
        loop {
            let mut core = self.lock();
            while !core.session.wants_input() && !core.session.is_closed() {
                core = self
                    .input
                    .wait(core)
                    .unwrap_or_else(PoisonError::into_inner);
            }
            if core.session.is_closed() {
                return;
            }
            drop(core);
            match self.stream.read_bytes(READ_BYTES) {
                Ok(bytes) if bytes.is_empty() => {
                    return self.close("the peer has closed the connection");
                }
                Ok(bytes) => self.with(|core, now| core.session.handle_bytes(now, &bytes)),
                Err(error) => return self.close(&error.to_string()),
            }
        }
    }

    fn write(self: &Arc<Self>) {
        let mut batch = Vec::with_capacity(WRITE_BYTES);
        let mut is_writable = true;
        while self.next_batch(&mut batch) {
            let written = if is_writable {
                self.write_batch(&self.stream, &batch)
            } else {
                Ok(())
            };
            // The peer's last frames may still be unread, so leave it to the reader to end the
            // session at the end of the stream.
            if let Err(error) = written {
                is_writable = false;
                self.with(|core, _| core.session.handle_unwritable(&error.to_string()));
            }
        }
        // Wake the reader, which may be blocked in a read.
        let _ = self.stream.shutdown(Shutdown::Both);
        self.input.notify_all();
    }

    fn write_batch(self: &Arc<Self>, mut stream: impl Write, mut rest: &[u8]) -> io::Result<()> {
        let mut stalled_since = None;
        while !rest.is_empty() {
            match stream.write(rest) {
                Ok(len) => {
                    rest = &rest[len..];
                    // Progress resets the stall timer. A closed session is the exception, because
                    // it has a fixed time to send its last frames.
                    stalled_since = stalled_since.filter(|_| self.lock().session.is_closed());
                    // Check deadlines after each partial write, because on a slow path the batch
                    // may take longer than a call's timeout.
                    drop(self.handle_due_deadlines(self.lock(), system_clock::now()));
                }
                // Deadlines must also expire while the peer is not reading.
                Err(error) if is_timeout(&error) => {
                    let now = system_clock::now();
                    let is_closed = self.with(|core, now| {
                        self.handle_deadlines(core, now);
                        core.session.is_closed()
                    });
                    let limit = if is_closed {
                        linger(self.write_timeout)
                    } else {
                        self.write_timeout
                    };
                    if now - *stalled_since.get_or_insert(now) >= limit {
                        self.close("the peer has stopped reading");
                        self.stream.abort(0);
                        return Err(error);
                    }
                }
                Err(error) => return Err(error),
            }
        }
        stream.flush()
    }

    /// Waits for frames and fills `batch`. Returns false once the session is closed and has no more
    /// output.
    fn next_batch(self: &Arc<Self>, batch: &mut Vec<u8>) -> bool {
        batch.clear();
        let mut core = self.lock();
        loop {
            // Check deadlines in every iteration, so that continuous output cannot delay them.
            let now = system_clock::now();
            core = self.handle_due_deadlines(core, now);
            fill_batch(&mut core.session, batch);
            if !batch.is_empty() {
                self.input.notify_all();
                // Taking output may have resumed input processing, which produces events, and may
                // have freed buffer space for bodies.
                self.unlock_and_dispatch(core);
                return true;
            }
            if core.session.is_closed() {
                return false;
            }
            core = self.wait_for_output(core, now);
        }
    }

    /// Handles expired deadlines, if there are any. This releases the lock temporarily.
    fn handle_due_deadlines<'c>(
        self: &'c Arc<Self>,
        mut core: MutexGuard<'c, Core>,
        now: Time,
    ) -> MutexGuard<'c, Core> {
        if core.session.poll_timeout().is_none_or(|at| at > now) {
            return core;
        }
        self.handle_deadlines(&mut core, now);
        self.unlock_and_dispatch(core);
        self.lock()
    }

    fn handle_deadlines(&self, core: &mut Core, now: Time) {
        core.session.on_delivery(now, self.stream.info().into());
        core.session.handle_timeout(now);
    }

    /// Waits until there is output or the next deadline expires.
    fn wait_for_output<'c>(&self, core: MutexGuard<'c, Core>, now: Time) -> MutexGuard<'c, Core> {
        let due = core.session.poll_timeout();
        *self.waits_until() = Some(due.unwrap_or(Time::MAX));
        let core = match due {
            None => self
                .output
                .wait(core)
                .unwrap_or_else(PoisonError::into_inner),
            Some(at) => {
                let waited = self.output.wait_timeout(core, at - now);
                waited.unwrap_or_else(PoisonError::into_inner).0
            }
        };
        *self.waits_until() = None;
        core
    }
}

impl LinkCore for Link {
    type Signal = Arc<AtomicBool>;

    fn with<T>(self: &Arc<Self>, change: impl FnOnce(&mut Core, Time) -> T) -> T {
        let mut core = self.lock();
        let result = change(&mut core, system_clock::now());
        self.unlock_and_dispatch(core);
        result
    }

    fn inspect<T>(&self, read: impl FnOnce(&Core) -> T) -> T {
        read(&self.lock())
    }

    fn now(&self) -> Time {
        system_clock::now()
    }

    fn handler(&self) -> Option<&Handler<Self>> {
        self.handler.as_ref()
    }

    fn on_closed(&self) {
        self.input.notify_all();
    }
}

fn is_timeout(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut
    )
}

/// Starts a session on a stream, and waits for the peer's HELLO.
pub(super) fn connect(stream: Stream, session: Session) -> Result<Arc<Link>, RpcError> {
    let link = Link::start(stream, session, None, WRITE_TIMEOUT);
    let link = link.map_err(|error| RpcError::NotSent(error.to_string()))?;
    let mut core = link.lock();
    let handshake = loop {
        if let Some(handshake) = core.handshake() {
            break handshake;
        }
        core = link.wait(core);
    };
    drop(core);
    if handshake.is_err() {
        link.close("the peer is shutting down");
    }
    handshake.map(|()| link)
}

impl std::fmt::Debug for Link {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Link")
            .field("stream", &self.stream)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
